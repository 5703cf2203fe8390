//! The snapshot streams of a log that hold the data of its replicas.
//!
//! A log also has the streams of earlier checkpoints, of replicas that were dropped, and those that a crash
//! has interrupted. Loading one of them beside the needed stream would take twice the replica's memory.
//!
//! Invariants:
//! 1. Only chunks are left out, so every promise and vote is still replayed.

use messages::storage::{WalRecord, WriteBatch};
use ring::PartitionId;
use std::collections::BTreeMap;

/// The stream of each replica's last checkpoint.
#[derive(Debug, Default)]
pub struct NeededStreams(BTreeMap<PartitionId, u64>);

impl NeededStreams {
    /// Notes the next record of the log.
    pub(crate) fn note(&mut self, record: &WalRecord) {
        match record {
            WalRecord::Checkpoint { partition, stream, .. } => _ = self.0.insert(*partition, *stream),
            WalRecord::Remove { partition } => _ = self.0.remove(partition),
            WalRecord::Clear => self.0.clear(),
            WalRecord::Node(_)
            | WalRecord::SharedCheckpoint { .. }
            | WalRecord::Log { .. }
            | WalRecord::Chunk { .. }
            | WalRecord::Times(_) => {}
        }
    }

    /// The batch without the chunks of other streams.
    pub fn filter(&self, mut batch: WriteBatch) -> WriteBatch {
        batch.records.retain(|record| {
            !matches!(record, WalRecord::Chunk { partition, stream, .. } if self.0.get(partition) != Some(stream))
        });
        batch
    }
}
