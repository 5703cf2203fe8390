//! Forgets the commit ids of the partitions that this node leads.
//!
//! A partition records the id of each commit, to recognise a repeated request. A *version* is the index of a log entry, and
//! each id has that of the entry which recorded it. Many ids are forgotten in *slices*, one for each entry.
//!
//! A partition has one timer, for the ids that it had when the timer began. Later ids wait for the next one, so an id is
//! kept for between one and two retention times.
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

/// About the most ids of one table that an entry forgets, and the pause before the next entry.
const SLICE_IDS: usize = 4096;
const SLICE_PAUSE: Duration = Duration::from_millis(10);

/// The ids that a timer has yet to forget, by the versions that recorded them.
#[derive(Debug)]
struct Expiring {
    after: Index,
    up_to: Index,
}

#[derive(Debug, Default)]
pub(super) struct Forgetting {
    /// By `Context::running_time`, which stands still while this node is stalled.
    timers: BTreeMap<(Time, PartitionId), Expiring>,
    /// The partitions that have a timer.
    partitions: BTreeSet<PartitionId>,
}

impl Forgetting {
    /// Starts the timer of a partition that has ids, unless it is running.
    pub(super) fn start_timer(&mut self, ctx: &Context, p: &Partition) {
        if let Some(up_to) = p.records.commits_up_to()
            && self.partitions.insert(p.id)
        {
            let at = ctx.running_time + ctx.config.commit_id_retention;
            self.timers.insert((at, p.id), Expiring { after: 0, up_to });
        }
    }

    /// Proposes the entries that are due. Returns the time until the next one.
    pub(super) fn run(&mut self, ctx: &Context, replicas: &mut Replicas) -> Option<Duration> {
        while let Some(timer) = self.timers.first_entry().filter(|timer| timer.key().0 <= ctx.running_time) {
            let ((_, id), Expiring { after, up_to }) = timer.remove_entry();
            self.partitions.remove(&id);
            let Some(p) = replicas.get(id) else { continue };
            // While a large commit may be on its way, the ids after `kept_point` must stay, or its outcome would be unknown.
            // Applying the last entry starts a new timer for them.
            let up_to = p.kept_point(ctx).map_or(up_to, |kept| kept.min(up_to));
            let slice_end = p.records.next_slice_of_commits(after, SLICE_IDS).filter(|end| *end < up_to);
            let is_proposed =
                replicas.propose(id, Command::ForgetCommits { up_to: slice_end.unwrap_or(up_to) });
            if is_proposed && let Some(after) = slice_end {
                self.partitions.insert(id);
                self.timers.insert((ctx.running_time + SLICE_PAUSE, id), Expiring { after, up_to });
            }
        }
        self.timers.first_key_value().map(|((at, _), _)| at.since(ctx.running_time))
    }
}
