//! One timer for the expiries of keys and leases, and the timeouts of watches, in all partitions that this node leads.
//!
//! `Replicas::expiries` has the next due time of each partition, and `next_expiry` is no later than the earliest of them. What
//! a partition does at that time is in `partition::expiry`.

use super::Replicas;
use crate::context::Context;
use core::time::Duration;
use ring::{PartitionId, Time};

/// Once one pass has handled this many timers, the remaining partitions wait for `PAUSE`. Otherwise the expiries of all
/// partitions would be applied in one long step.
const CHECKS_MAX: usize = 2048;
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

    /// Logs the remaining times of a partition's TTLs before a planned end of this node's leadership, so that the next leader
    /// need not restart them in full. Returns whether the handover may go ahead. If not, the caller tries again later.
    pub(crate) fn checkpoint_for_handover(&mut self, ctx: &Context, id: PartitionId) -> bool {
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
        let mut checks = 0;
        for (_, id) in due {
            if checks >= CHECKS_MAX {
                self.expiries_paused_until = ctx.now + PAUSE;
                break;
            }
            let Some(replica) = self.all.get_mut(id) else {
                self.expiries.remove(&id);
                continue;
            };
            // A *hold* makes a partition's writes wait briefly for a backup. Its deadline shares this timer.
            replica.release_holds(ctx);
            checks += replica.due_checks(ctx);
            replica.expire_due(ctx);
            self.usage.recount(replica);
            self.flush_queue.enqueue(replica);
            self.schedule_expiry(ctx, id);
        }
        self.next_expiry = self.expiries.values().min().copied();
    }
}
