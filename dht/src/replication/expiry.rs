//! One timer for the expiries of keys and leases, and the timeouts of watches, in all partitions that this
//! node leads.
//!
//! Each leader has its own timers, and when one fires, it logs the expiry (`partition::expiry`).
//! `Replicas::expiries` has the next due time of each partition, and the node wakes up at `next_expiry` to
//! call `expire_due`. That may be too early, because `schedule_expiry` only lowers it, and `expire_due` makes
//! it exact again.
//!
//! A call into a partition may change its size and propose entries. So it is followed by `recount`, which
//! updates the node's total of memory, and by `enqueue`, which has the next flush send the proposals.

use super::Replicas;
use crate::context::Context;
use core::time::Duration;
use ring::{PartitionId, Time};

/// Once one pass has handled this many timers, the remaining partitions wait for `PAUSE`. Otherwise the
/// expiries of all partitions would be applied in one long step.
const TIMERS_MAX: usize = 2048;
const PAUSE: Duration = Duration::from_millis(10);

impl Replicas {
    /// Updates the timer with a partition's next expiry, if it has one.
    pub(super) fn schedule_expiry(&mut self, ctx: &Context, id: PartitionId) {
        let at = self.all.get(id).and_then(|replica| replica.next_expiry(ctx));
        match at {
            Some(at) => {
                self.expiries.insert(id, at);
                self.next_expiry = Some(self.next_expiry.map_or(at, |earlier| earlier.min(at)));
            }
            // A shortcut for a node on which nothing expires.
            None if self.expiries.is_empty() => {}
            None => {
                self.expiries.remove(&id);
            }
        }
    }

    /// Logs the remaining times of a partition's TTLs before a planned end of this node's leadership, so that
    /// the next leader need not restart them in full. Returns whether the handover may go ahead. If not, the
    /// caller tries again later.
    pub(crate) fn checkpoint_for_handover(&mut self, ctx: &Context, id: PartitionId) -> bool {
        // A shared log hands over all its partitions. Each is asked, even after one has had to wait.
        if id.is_shared_log() {
            let waiting = self
                .partitions_of(id)
                .into_iter()
                .filter(|partition| !self.checkpoint_for_handover(ctx, *partition));
            return waiting.count() == 0;
        }
        let Some(replica) = self.all.get_mut(id) else { return true };
        let is_ready = replica.checkpoint_for_handover(ctx);
        self.usage.recount(replica);
        self.flush_queue.enqueue(replica);
        is_ready
    }

    /// Processes the partitions in which an expiry is due, the most overdue first.
    pub(super) fn expire_due(&mut self, ctx: &mut Context) {
        if self.next_expiry.is_none_or(|at| at.max(self.expiries_paused_until) > ctx.now) {
            return;
        }
        let mut due: Vec<(Time, PartitionId)> =
            self.expiries.iter().filter(|(_, at)| **at <= ctx.now).map(|(id, at)| (*at, *id)).collect();
        due.sort_unstable();
        let mut due_timers = 0;
        for (_, id) in due {
            if due_timers >= TIMERS_MAX {
                self.expiries_paused_until = ctx.now + PAUSE;
                break;
            }
            let Some(replica) = self.all.get_mut(id) else {
                self.expiries.remove(&id);
                continue;
            };
            // While a backup begins, a *hold* keeps the partition's writes out of the log. Its deadline
            // shares this timer, and this proposes the writes once it has passed.
            replica.release_holds(ctx);
            // This counts the timers that the next call handles.
            due_timers += replica.due_checks(ctx);
            replica.expire_due(ctx);
            self.usage.recount(replica);
            self.flush_queue.enqueue(replica);
            self.schedule_expiry(ctx, id);
        }
        self.next_expiry = self.expiries.values().min().copied();
    }
}
