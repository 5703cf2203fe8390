//! Completes a *follower read*, in which the leader sends only a checksum of the result, and the gateway
//! takes the result itself from its own replica (`partition::checksums`). That saves the transfer of a large
//! result.
//!
//! If the local replica lacks that result, because it lags or is damaged, the read is sent to the leader as
//! an ordinary one.

use super::{Gateway, GatewayOp, OperationResult};
use crate::context::Context;
use crate::replication::Replicas;
use messages::message::ResultChecksum;

impl Gateway {
    /// Continues a follower read with the leader's answer.
    pub(crate) fn follower_read(
        &mut self,
        ctx: &mut Context,
        replicas: &Replicas,
        op_id: u64,
        leader: ResultChecksum,
    ) {
        let Some(pending) = self.get(op_id) else { return };
        let replica =
            replicas.get(pending.partition).filter(|p| p.log.is_member(&ctx.process) && !p.is_stopped);
        let (result, ordinary_read) = if let GatewayOp::FollowerRead(collection, query) = &pending.operation {
            let page = replica.and_then(|p| p.checked_page(ctx, collection, query, &leader));
            (page, GatewayOp::Query(collection.clone(), query.clone()))
        } else if let GatewayOp::FollowerKeyRead(key) = &pending.operation {
            (replica.and_then(|p| p.checked_value(key, &leader)), GatewayOp::Read(key.clone()))
        } else {
            // This answers an earlier attempt, and the read has become an ordinary one since.
            return;
        };
        match result {
            Some(result) => self.complete(ctx, op_id, OperationResult::Answered(result)),
            None => {
                pending.operation = ordinary_read;
                // The leader has answered. If an attempt still counted as unanswered, a timeout due to
                // overload would be reported as a lack of quorum.
                pending.unanswered.clear();
                self.send_attempt(ctx, op_id);
            }
        }
    }
}
