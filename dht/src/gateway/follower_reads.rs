//! Completes *follower reads*, in which the leader only says what is current, and the gateway's own replica supplies the data.
//! That keeps ranges of keys and large values off the network.
//!
//! Invariants:
//! 1. A range is served only by a replica that has applied the leader's decided index, and a value only if it has the version
//!    that the leader has read. Otherwise the read is sent to the leader as an ordinary one.
//!
//! Source: `docs/design/reads.md`.

use super::{Gateway, GatewayOp, OperationResult};
use crate::context::Context;
use crate::partition::Partition;
use crate::replication::Replicas;
use messages::message::AttemptResult;
use paxos::Index;
use store::Key;

impl Gateway {
    /// Continues a follower read. `current` is the leader's answer: its decided index for a range, or the version of a key.
    pub(crate) fn follower_read(
        &mut self,
        ctx: &mut Context,
        replicas: &Replicas,
        op_id: u64,
        current: Index,
    ) {
        let Some(pending) = self.get(op_id) else { return };
        let replica =
            replicas.get(pending.partition).filter(|p| p.log.is_member(&ctx.process) && !p.is_stopped);
        let (result, ordinary_read) = if let GatewayOp::FollowerRead(collection, query) = &pending.operation {
            let page = replica.filter(|p| p.log.chosen() >= current).and_then(|p| p.page(collection, query));
            let result = page.map(|page| AttemptResult::Queried(Box::new(page)));
            (result, GatewayOp::Query(collection.clone(), query.clone()))
        } else if let GatewayOp::FollowerGet(key) = &pending.operation {
            (replica.and_then(|p| read_version(p, key, current)), GatewayOp::Read(key.clone()))
        } else {
            // This answers an earlier attempt, and the read has become an ordinary one since.
            return;
        };
        match result {
            Some(result) => self.complete(ctx, op_id, OperationResult::Answered(result)),
            None => {
                pending.operation = ordinary_read;
                self.send_attempt(ctx, op_id);
            }
        }
    }
}

/// The key's value, if the replica has exactly this version of it.
fn read_version(replica: &Partition, key: &Key, version: Index) -> Option<AttemptResult> {
    let record = replica.records.lookup(key).record?;
    if record.version != version || replica.records.is_restoring() {
        return None;
    }
    Some(AttemptResult::Read { version, value: Some(record.to_value()?) })
}
