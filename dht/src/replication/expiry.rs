//! One timer for the expiries and watch timeouts of all partitions that this node leads.

use super::Replicas;
use crate::context::Context;
use ring::PartitionId;

impl Replicas {
    /// Updates the timer with a partition's next expiry, if it has one.
    pub(super) fn schedule_expiry(&mut self, ctx: &Context, id: PartitionId) {
        let at = self.all.get(id).and_then(|p| p.next_expiry(ctx));
        match at {
            Some(at) => {
                self.expiries.insert(id, at);
                self.next_expiry = Some(self.next_expiry.map_or(at, |n| n.min(at)));
            }
            None if self.expiries.is_empty() => {}
            None => {
                self.expiries.remove(&id);
            }
        }
    }

    /// Logs the remaining times of a partition's TTLs before a planned end of this node's term. Returns whether the next
    /// leader will have them, or they cannot be logged.
    pub(crate) fn checkpoint_for_handover(&mut self, ctx: &Context, id: PartitionId) -> bool {
        let Some(p) = self.all.get_mut(id) else { return true };
        let is_ready = p.checkpoint_for_handover(ctx);
        self.flush_queue.enqueue(p);
        is_ready
    }

    /// Processes the partitions in which an expiry is due.
    pub(super) fn expire_due(&mut self, ctx: &mut Context) {
        if self.next_expiry.is_none_or(|t| t > ctx.now) {
            return;
        }
        let due: Vec<PartitionId> =
            self.expiries.iter().filter(|(_, at)| **at <= ctx.now).map(|(id, _)| *id).collect();
        for id in due {
            let Some(p) = self.all.get_mut(id) else {
                self.expiries.remove(&id);
                continue;
            };
            p.release_holds(ctx);
            p.expire_due(ctx);
            self.flush_queue.enqueue(p);
            self.schedule_expiry(ctx, id);
        }
        self.next_expiry = self.expiries.values().min().copied();
    }
}
