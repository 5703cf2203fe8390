//! One timer for the expiries and watch timeouts of all partitions that this node leads.

use super::Replicas;
use crate::context::Context;
use ring::PartitionId;

impl Replicas {
    /// Updates the timer with a partition's next expiry, if it has one.
    pub(super) fn expect_end(&mut self, ctx: &Context, id: PartitionId) {
        let at = self.all.get(id).and_then(|p| p.next_end(ctx));
        match at {
            Some(at) => {
                self.ends.insert(id, at);
                self.next_end = Some(self.next_end.map_or(at, |n| n.min(at)));
            }
            None if self.ends.is_empty() => {}
            None => {
                self.ends.remove(&id);
            }
        }
    }

    /// Processes the partitions in which an expiry is due.
    pub(super) fn end_due(&mut self, ctx: &mut Context) {
        if self.next_end.is_none_or(|t| t > ctx.now) {
            return;
        }
        let due: Vec<PartitionId> =
            self.ends.iter().filter(|(_, at)| **at <= ctx.now).map(|(id, _)| *id).collect();
        for id in due {
            let Some(p) = self.all.get_mut(id) else {
                self.ends.remove(&id);
                continue;
            };
            p.end_due(ctx);
            self.due.note(p);
            self.expect_end(ctx, id);
        }
        self.next_end = self.ends.values().min().copied();
    }
}
