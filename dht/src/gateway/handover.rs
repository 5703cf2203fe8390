//! Redirects a gateway's pending writes when a partition's leader hands over to another member.
//!
//! Between distant nodes, a write would lose much time if it waited for the old leader's rejection. With this
//! redirection, a handover costs it at most one more round trip. Sending it twice is safe, because the
//! partition applies each write only once.
//!
//! The *successor* is the member to which a partition's leader hands over. It queues the writes that reach it
//! before it is elected (`replication::handover`).

use super::{Gateway, PendingOperation};
use crate::context::Context;
use messages::link::SMALL_BYTES_MAX;
use ring::{NodeRef, PartitionId};

impl Gateway {
    /// Handles the news that `successor` takes over a partition: caches it as the leader, and sends it the
    /// pending small writes.
    pub(crate) fn on_successor(&mut self, ctx: &mut Context, id: PartitionId, successor: NodeRef) {
        // The successor queues only small writes, and an operation is a write if it has an action. A write is
        // sent again only if its latest attempt went to another node and is unanswered. One that is backing
        // off will find the new leader in the cache.
        let is_misdirected = |pending: &&PendingOperation| {
            pending.partition == id
                && pending.operation.action().is_some()
                && pending.size <= SMALL_BYTES_MAX
                && pending.target.is_some_and(|target| target.id != successor.id)
                && pending.awaits_reply()
        };
        self.sessions.set_leader(id, Some(successor));
        let misdirected: Vec<u64> =
            self.pending.iter().flatten().filter(is_misdirected).map(|pending| pending.id).collect();
        for op_id in misdirected {
            self.send_attempt(ctx, op_id);
        }
    }
}
