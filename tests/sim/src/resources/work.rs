//! The CPU time of messages, of applying entries and of replaying a WAL.
//!
//! The entries are taken from the messages and batches that carry them, and the size of a document from the
//! replica. A patch of 64 MiB of work takes 0.14 s on a real node, which sets the time per byte.

use super::SCALE;
use crate::invariants::{Violation, violated};
use core::time::Duration;
use dht::partition::Partition;
use messages::Message;
use messages::storage::{WalRecord, WriteBatch};
use paxos::{Entry, EntryPayload, Index, PaxosBody};
use ring::{NodeId, PartitionId};
use std::collections::BTreeMap;
use store::patch::Patch;
use store::{Action, Change, Command, Data, Key};

/// The time to encode or decode a byte of a message, in production.
const COPY_PICOS_PER_BYTE: usize = 500;
/// The time for one pass over a byte of a document, in production.
const PASS_PICOS_PER_BYTE: usize = 2000;
/// The headers of a message do not shrink with the scale, so this much of it is free.
const FREE_BYTES: usize = 512;
/// "About a second", with room for the work since the last checkpoint began.
const REPLAY_TIME_MAX: Duration = Duration::from_millis(1500);

fn time(bytes: usize, picos_per_byte: usize) -> Duration {
    Duration::from_nanos(u64::try_from(bytes * SCALE * picos_per_byte / 1000).unwrap_or(u64::MAX))
}

/// The time to send or receive a message of this size.
pub(super) fn copy_time(bytes: usize) -> Duration {
    time(bytes.saturating_sub(FREE_BYTES), COPY_PICOS_PER_BYTE)
}

/// How often a change processes the whole value of its key.
fn count_passes(change: &Change) -> usize {
    // A gateway logs a client's patch or list edit in this wrapper.
    if let Change::KeepingTtl(inner) = change {
        return count_passes(&inner.to_change());
    }
    if let Change::Patch { patch: Patch::Operations(list), .. } = change
        && let Data::List(operations) = list.decode()
    {
        return operations.len();
    }
    usize::from(matches!(change, Change::Patch { .. } | Change::AddDelOnList { .. }))
}

/// The entries that process a whole value: its key, and the number of passes over it.
#[derive(Debug, Default)]
pub(super) struct LoggedWork {
    entries: BTreeMap<(PartitionId, Index), (Key, usize)>,
    /// The first index of each operation. A retry is answered from its session, without work.
    first: BTreeMap<(PartitionId, Index, u64), Index>,
}

impl LoggedWork {
    /// Learns the entries in a message.
    pub(super) fn observe(&mut self, message: &Message) {
        if let Message::Log { partition, message } = message
            && let PaxosBody::Accept { after, entries, .. } | PaxosBody::Decided { after, entries, .. } =
                &message.body
        {
            (after + 1..).zip(entries).for_each(|(index, entry)| self.add(*partition, index, entry));
        }
    }

    fn add(&mut self, partition: PartitionId, index: Index, entry: &Entry<Command>) {
        if partition.is_shared_log() {
            return entry.parts().iter().for_each(|part| self.add(part.partition, part.index, &part.entry));
        }
        self.entries.remove(&(partition, index));
        let EntryPayload::Apply(Command::Execute { seq, action: Action::Change { key, change, .. } }) =
            &entry.command
        else {
            return;
        };
        let passes = count_passes(change);
        if passes > 0 && *self.first.entry((partition, seq.session, seq.seq)).or_insert(index) == index {
            self.entries.insert((partition, index), (key.clone(), passes));
        }
    }

    /// The time that a replica took to apply the entries after `after` up to `last`.
    pub(super) fn time(&self, p: &Partition, after: Index, last: Index) -> Duration {
        if last <= after {
            return Duration::ZERO;
        }
        let value_bytes =
            |key| p.records.lookup(key).record.and_then(|r| r.value).map_or(0, |v| v.as_bytes().len());
        let entries = self.entries.range((p.id, after + 1)..=(p.id, last));
        time(entries.map(|(_, (key, passes))| value_bytes(key) * passes).sum(), PASS_PICOS_PER_BYTE)
    }
}

/// The entries that a start applies again.
#[derive(Debug, Default)]
pub(crate) struct ReplayWork {
    work: LoggedWork,
    /// The index of each partition's last checkpoint.
    checkpoints: BTreeMap<PartitionId, Index>,
}

impl ReplayWork {
    /// Learns the entries in a batch that is being replayed.
    pub(crate) fn add(&mut self, batch: &WriteBatch) {
        for record in &batch.records {
            if let WalRecord::Checkpoint { partition, snapshot, .. } = record {
                self.checkpoints.insert(*partition, snapshot.index);
            }
            if let WalRecord::Log { partition, update } | WalRecord::Checkpoint { partition, update, .. } =
                record
            {
                (update.after + 1..)
                    .zip(&update.entries)
                    .for_each(|(index, (_, e))| self.work.add(*partition, index, e));
            }
        }
    }

    /// Checks the time of the entries between each replica's last checkpoint and its restored state.
    pub(crate) fn check<'a>(
        &self,
        node: NodeId,
        partitions: impl Iterator<Item = &'a Partition>,
    ) -> Result<(), Violation> {
        let time = |p: &Partition| Some(self.work.time(p, *self.checkpoints.get(&p.id)?, p.log.chosen()));
        let time: Duration = partitions.filter_map(time).sum();
        if time > REPLAY_TIME_MAX {
            return violated("replay", format!("the start of {node} repeats {time:?} of work"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use store::{Condition, Value};

    #[test]
    fn a_change_costs_the_same_in_the_form_that_is_logged() {
        let list = |length| Value::encode(&Data::List(vec![Data::Null; length]));
        let changes = [
            Change::Patch { patch: Patch::Operations(list(3)), condition: Condition::Always },
            Change::AddDelOnList { add: list(2), remove: list(0) },
            Change::Put { value: list(2), condition: Condition::Always },
        ];
        assert_eq!(changes.each_ref().map(count_passes), [3, 1, 0]);
        assert_eq!(changes.map(|change| count_passes(&change.into_safe_update())), [3, 1, 0]);
    }
}
