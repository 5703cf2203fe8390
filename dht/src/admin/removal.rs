//! `kvnode remove`: retires a node that will not return. Its partitions then treat it as proved dead.

use crate::context::Context;
use crate::membership::greetings;
use crate::replication::Replicas;
use messages::api::{Phase, RemoveOutcome};
use ring::NodeId;
use ring::members::MemberState;

/// Removes a node, unless it is still in contact.
pub(crate) fn remove(ctx: &mut Context, replicas: &mut Replicas, id: NodeId) -> RemoveOutcome {
    if !matches!(ctx.phase, Phase::Member | Phase::Leaving) {
        return RemoveOutcome::NotReady;
    }
    if id == ctx.me.id {
        return RemoveOutcome::IsLive(ctx.me);
    }
    let node = match ctx.members.get(id) {
        _ if ctx.peers.retired.contains(&id) => return RemoveOutcome::AlreadyGone,
        Some(m) if m.info.state == MemberState::Left => return RemoveOutcome::AlreadyGone,
        Some(m) if m.is_in_ring() || ctx.now.since(m.last_contact) < ctx.config.dead_after => {
            return RemoveOutcome::IsLive(m.info.node);
        }
        Some(m) => Some(m.info.node),
        // The member table forgets memory-only nodes, but a partition without a quorum does not.
        None => replicas.iter().flat_map(|p| &p.log.members().nodes).find(|n| n.id == id).copied(),
    };
    let Some(node) = node else { return RemoveOutcome::Unknown };
    greetings::retire(ctx, replicas, id);
    RemoveOutcome::Removed(node)
}
