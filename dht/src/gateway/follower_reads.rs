//! Completes *follower reads*, in which the leader only says what is current, and the gateway's own replica supplies the data.
//! That keeps ranges of keys and large values off the network.
//!
//! Invariants:
//! 1. Only a replica that has applied all that the leader had applied serves a read. Otherwise the read is sent to the leader as
//!    an ordinary one.
//! 2. A plain key's value also has the version that the leader has read, which may be that of a write intent.
//!
//! Source: `docs/design/reads.md`.

use super::{Gateway, GatewayOp, OperationResult};
use crate::context::Context;
use crate::partition::Partition;
use crate::replication::Replicas;
use messages::message::AttemptResult;
use paxos::Index;
use store::Key;
use store::transaction::commit_id::ReadPoint;

/// What the leader has answered to a follower read.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LeaderState {
    /// For a range: its decided index.
    Decided(Index),
    /// For a plain key: its version, and where in the log it was read.
    Key { version: Index, point: ReadPoint },
}

impl Gateway {
    /// Continues a follower read with the leader's answer.
    pub(crate) fn follower_read(
        &mut self,
        ctx: &mut Context,
        replicas: &Replicas,
        op_id: u64,
        leader: LeaderState,
    ) {
        let Some(pending) = self.get(op_id) else { return };
        let replica =
            replicas.get(pending.partition).filter(|p| p.log.is_member(&ctx.process) && !p.is_stopped);
        let (result, ordinary_read) = match (&pending.operation, leader) {
            (GatewayOp::FollowerRead(collection, query), LeaderState::Decided(index)) => {
                let page =
                    replica.filter(|p| p.log.chosen() >= index).and_then(|p| p.page(collection, query));
                let result = page.map(|page| AttemptResult::Queried(Box::new(page)));
                (result, GatewayOp::Query(collection.clone(), query.clone()))
            }
            (GatewayOp::FollowerKeyRead(key), LeaderState::Key { version, point }) => {
                (replica.and_then(|p| read_version(p, key, version, point)), GatewayOp::Read(key.clone()))
            }
            // This answers an earlier attempt, and the read has become an ordinary one since.
            _ => return,
        };
        match result {
            Some(result) => self.complete(ctx, op_id, OperationResult::Answered(result)),
            None => {
                pending.operation = ordinary_read;
                // The leader has answered. An attempt that seemed unanswered would turn a later overload into a lack of quorum.
                pending.unanswered.clear();
                self.send_attempt(ctx, op_id);
            }
        }
    }
}

/// The key's value, if the replica has reached the leader's `point`, and has exactly this version of the key.
fn read_version(replica: &Partition, key: &Key, version: Index, point: ReadPoint) -> Option<AttemptResult> {
    // The version alone is not enough. A restore keeps the backup's versions, so a replica that has missed one may have
    // another value under the same version.
    let own = replica.records.read_point(replica.log.chosen());
    if own.recovery_id != point.recovery_id || own.version < point.version || replica.records.is_restoring() {
        return None;
    }
    let record = replica.records.lookup(key).record?;
    if record.version != version {
        return None;
    }
    Some(AttemptResult::Read { version, value: Some(record.to_value()?) })
}
