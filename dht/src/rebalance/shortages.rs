//! Chooses the partitions whose history has to be compacted so that a new replica fits its node.
//!
//! A node has a *shortage* if it has room for the live data of a replica, but not for its history as well.
//!
//! The rebalancer, which moves replicas between nodes, calls [`HistoryShortages::record`] each time that it
//! finds no room for one. The node then compacts the partitions that [`HistoryShortages::pop_due`] returns.
//! For example, a replica has 60 MB of live data and 70 MB of history, and the receiver has room for 100 MB.
//! After 3 s, the history is compacted to 20 MB.
//!
//! A compaction cannot be undone, and a node's reported load lags behind the replicas that it drops and
//! receives. So only one partition for each node is chosen at a time, and only when its shortage has lasted.

use super::room::REPLICA_ROOM_PER_MILLE;
use crate::partition::Partition;
use core::time::Duration;
use ring::{Load, NodeId, PartitionId, Time};
use std::collections::BTreeMap;

/// How long a shortage lasts before history is given up. Nodes report their loads several times meanwhile.
const COMPACT_AFTER: Duration = Duration::from_secs(3);
/// A shortage has ended if no check has found it for this long.
const FORGET_AFTER: Duration = Duration::from_secs(1);

/// The partition that waits for room at one node.
#[derive(Debug)]
struct Shortage {
    partition: PartitionId,
    /// When the shortage was first found.
    since: Time,
    /// When it was last found.
    found_at: Time,
}

/// The replicas that would fit their nodes with less history.
#[derive(Debug, Default)]
pub(crate) struct HistoryShortages {
    /// The one partition that is chosen for each receiving node.
    chosen: BTreeMap<NodeId, Shortage>,
    /// The partitions to compact now, each with the bytes of history that it may keep.
    due: Vec<(PartitionId, usize)>,
}

impl HistoryShortages {
    /// Records that a node with this load has no room for a replica. Returns whether a compaction can change
    /// that.
    pub(super) fn record(&mut self, now: Time, node: NodeId, load: Load, p: &Partition) -> bool {
        let Some(bytes_max) = history_bytes_max(load, p) else { return false };
        self.chosen.retain(|_, shortage| now.since(shortage.found_at) < FORGET_AFTER);
        let shortage =
            self.chosen.entry(node).or_insert(Shortage { partition: p.id, since: now, found_at: now });
        if shortage.partition == p.id {
            shortage.found_at = now;
            if now.since(shortage.since) >= COMPACT_AFTER {
                self.due.push((p.id, bytes_max));
            }
        }
        true
    }

    /// A partition to compact now, with the bytes of history that it may keep.
    pub(crate) fn pop_due(&mut self) -> Option<(PartitionId, usize)> {
        self.due.pop()
    }
}

/// The history that a replica may keep: half of the room that its live data leaves at the receiver. The other
/// half is for the writes during the transfer. `None` if not even the live data fits.
fn history_bytes_max(load: Load, p: &Partition) -> Option<usize> {
    let live_bytes = p.records.bytes().saturating_sub(p.records.history_bytes());
    // A node takes new replicas only up to a share of its memory for data.
    let room_bytes = (load.data_bytes_max / 1000 * REPLICA_ROOM_PER_MILLE).checked_sub(load.data_bytes)?;
    Some(usize::try_from(room_bytes).ok()?.checked_sub(live_bytes)? / 2)
}
