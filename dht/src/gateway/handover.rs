//! Follows a transfer of leadership over long links, so that it costs a write at most one more round trip.
//!
//! The *successor* is the member to which a partition's leader hands over. It queues the writes that reach it before it is
//! elected (`replication::handover`).

use super::{Gateway, PendingOperation};
use crate::context::Context;
use messages::link::SMALL_BYTES_MAX;
use ring::{NodeRef, PartitionId};

impl Gateway {
    /// Sends a partition's small writes to the member that takes over, without waiting for the old leader to turn them away.
    pub(crate) fn on_successor(&mut self, ctx: &mut Context, id: PartitionId, successor: NodeRef) {
        // The successor queues only small writes. A write is sent again only if its latest attempt went to another node and is
        // unanswered. One that is backing off will find the new leader in the cache.
        let is_misdirected = |o: &&PendingOperation| {
            o.partition == id
                && o.operation.action().is_some()
                && o.size <= SMALL_BYTES_MAX
                && o.target.is_some_and(|target| target.id != successor.id)
                && o.unanswered.contains(&o.attempt)
        };
        self.sessions.set_leader(id, Some(successor));
        for op_id in self.pending.iter().flatten().filter(is_misdirected).map(|o| o.id).collect::<Vec<_>>() {
            self.send_attempt(ctx, op_id);
        }
    }
}
