//! `kvnode remove`: retires a node that will not return. Its partitions then treat it as proved dead.
//!
//! The command needs no quorum, because disaster recovery starts with it. But the node that runs it may be the one that
//! is cut off. If the members that it cannot reach could be serving without it, the removal is only *pending*.
//!
//! Invariants:
//! 1. A pending removal is told to no other node, and is no proof of death.
//! 2. Contact with the member cancels it, and only a forced recovery or a repeated command makes it final.

use crate::context::Context;
use crate::membership::greetings;
use crate::replication::Replicas;
use messages::api::{Event, Phase, RemoveOutcome};
use ring::members::MemberState;
use ring::{NodeId, NodeKind, NodeRef, Time};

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
    if !ctx.process.is_dead(id) && may_be_outvoted(ctx, replicas) {
        ctx.peers.pending_removals.insert(id, (node, ctx.now));
        return RemoveOutcome::Pending(node);
    }
    greetings::retire(ctx, replicas, id);
    RemoveOutcome::Removed(node)
}

/// Whether the members that are unreachable, and not proved dead, may be a quorum of some partition.
fn may_be_outvoted(ctx: &Context, replicas: &Replicas) -> bool {
    let is_unreachable = |id: NodeId| !ctx.is_live(id) && !ctx.process.is_dead(id);
    let is_quorum =
        |nodes: &[NodeRef]| nodes.iter().filter(|n| is_unreachable(n.id)).count() > nodes.len() / 2;
    // The placement soon leaves out unreachable members, so it does not show who holds the other partitions.
    let holders = ctx.members.iter().map(|m| m.info.node.id).chain([ctx.me.id]);
    let holders = holders.filter(|id| id.kind() != NodeKind::Gateway);
    let unreachable = holders.clone().filter(|id| is_unreachable(*id)).count();
    let is_minority = unreachable >= holders.filter(|id| ctx.is_live(*id)).count()
        && unreachable > usize::from(ctx.partitions.space().replicas()) / 2;
    ctx.partitions.all().any(|id| match replicas.get(id) {
        Some(p) => is_quorum(&p.log.members().nodes),
        None => is_minority || is_quorum(&ctx.table_placement(id)),
    })
}

/// Whether there was contact with a member, direct or through others, after `since`.
fn has_returned(ctx: &Context, id: NodeId, since: Time) -> bool {
    ctx.members.get(id).is_some_and(|m| m.is_in_ring() || m.last_contact > since)
}

/// The members whose removal is pending.
pub(crate) fn pending(ctx: &Context) -> impl Iterator<Item = NodeRef> {
    let all = ctx.peers.pending_removals.values();
    all.filter(|(n, since)| !has_returned(ctx, n.id, *since) && !ctx.peers.retired.contains(&n.id))
        .map(|p| p.0)
}

/// Forgets the removals that are no longer pending.
pub(crate) fn maintain(ctx: &mut Context) {
    for (id, (node, since)) in core::mem::take(&mut ctx.peers.pending_removals) {
        if ctx.peers.retired.contains(&id) {
            continue;
        }
        if has_returned(ctx, id, since) {
            ctx.emit(Event::RemovalCancelled(node));
        } else {
            ctx.peers.pending_removals.insert(id, (node, since));
        }
    }
}

/// Makes the pending removals final.
pub(crate) fn finalize(ctx: &mut Context, replicas: &mut Replicas) {
    for node in pending(ctx).collect::<Vec<_>>() {
        greetings::retire(ctx, replicas, node.id);
    }
    // A partition without any replica restarts at its target member, which must not be one of these.
    ctx.refresh_placement();
}
