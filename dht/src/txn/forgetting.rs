//! Forgets the commit ids of the partitions that this node leads.
//!
//! A partition records the id of each commit, so that it recognises a repeated request. After the retention
//! time, its leader frees that memory by logging `ForgetCommits`. That command selects ids by *version*: the
//! position in the log of the entry that recorded them. A large number of ids is split into *slices*, each
//! with a command of its own.
//!
//! A partition has one timer, for the ids that it had when the timer began. Later ids wait for the next
//! timer, so an id is kept for between one and two retention times. For example, with a retention time of 60
//! s:
//!
//! | time | what happens |
//! |---|---|
//! | 0 s | An id is recorded at version 100, and a timer starts for it. |
//! | until 60 s | 10,000 further ids are recorded, up to version 20,000. |
//! | 60 s | The leader forgets the ids up to version 100. A new timer starts for those up to version 20,000. |
//! | 120 s | The leader forgets those in three slices, 10 ms apart. |
//!
//! Invariant: one log entry forgets a bounded number of ids.

use crate::context::Context;
use crate::partition::Partition;
use crate::replication::Replicas;
use core::time::Duration;
use paxos::Index;
use ring::{PartitionId, Time};
use std::collections::{BTreeMap, BTreeSet};
use store::Command;

/// The approximate number of ids in a slice. A partition has two tables of ids, one for each kind of commit,
/// and a slice may take this many from each.
const SLICE_IDS: usize = 4096;
/// The pause between two slices.
const SLICE_PAUSE: Duration = Duration::from_millis(10);

/// The ids that were recorded at the versions from `after` (exclusive) to `up_to` (inclusive).
#[derive(Debug)]
struct RecordedIds {
    after: Index,
    up_to: Index,
}

/// The timers after which commit ids are forgotten.
#[derive(Debug, Default)]
pub(super) struct Forgetting {
    /// The ids that each timer will forget, by its due time. That is a `Context::running_time`, which stands
    /// still while this node is stalled.
    timers: BTreeMap<(Time, PartitionId), RecordedIds>,
    partitions_with_timer: BTreeSet<PartitionId>,
}

impl Forgetting {
    /// Starts the timer of a partition that has ids, unless it is running.
    pub(super) fn start_timer(&mut self, ctx: &Context, replica: &mut Partition) {
        let Some(newest_version) = replica.records.commits_up_to() else { return };
        replica.set_id_timer(true);
        let had_no_timer = self.partitions_with_timer.insert(replica.id);
        if had_no_timer {
            let due = ctx.running_time + ctx.config.commit_id_retention;
            self.timers.insert((due, replica.id), RecordedIds { after: 0, up_to: newest_version });
        }
    }

    /// Handles the timers that are due. Returns the time until the next one.
    pub(super) fn run(&mut self, ctx: &Context, replicas: &mut Replicas) -> Option<Duration> {
        while let Some(timer) = self.timers.first_entry() {
            let (due, partition) = *timer.key();
            if due > ctx.running_time {
                return Some(due.since(ctx.running_time));
            }
            let ids = timer.remove();
            self.partitions_with_timer.remove(&partition);
            self.forget_first_slice(ctx, replicas, partition, &ids);
        }
        None
    }

    /// Proposes to forget the first slice of these ids, and sets a short timer for the others.
    fn forget_first_slice(
        &mut self,
        ctx: &Context,
        replicas: &mut Replicas,
        partition: PartitionId,
        ids: &RecordedIds,
    ) {
        let Some(replica) = replicas.get_mut(partition) else { return };
        // If the partition has ids left, this flag makes `recovery` look at it again, and start another
        // timer.
        replica.set_id_timer(false);
        // A client that is still sending a large commit has asked to keep the ids after some version
        // (`partition::points`). Without them, the partition could not tell whether that commit is new. The
        // kept ids get a new timer once the entry below is applied.
        let up_to = match replica.kept_point(ctx) {
            Some(kept_after) => ids.up_to.min(kept_after),
            None => ids.up_to,
        };
        let slice_end = match replica.records.next_slice_of_commits(ids.after, SLICE_IDS) {
            Some(end) => end.min(up_to),
            None => up_to,
        };
        let is_proposed = replicas.propose(partition, Command::ForgetCommits { up_to: slice_end });
        // Nothing is proposed if this node no longer leads. The next leader has timers of its own.
        if is_proposed && slice_end < up_to {
            let rest = RecordedIds { after: slice_end, up_to };
            self.partitions_with_timer.insert(partition);
            self.timers.insert((ctx.running_time + SLICE_PAUSE, partition), rest);
        }
    }
}
