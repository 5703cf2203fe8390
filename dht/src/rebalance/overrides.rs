//! A leader's part in placement overrides: it checks and proposes them, and announces them to the ring.
//!
//! The placement computes a partition's targets on every node from the gossiped member table. The rebalancer
//! overrides them, for example to relieve a full node. An override can start a *move*, which replaces a
//! member with a target (`propose`), or cancel a move that cannot happen (`call_off`).
//!
//! A partition is *settled* if its members are its targets. A *failure domain* is a zone or a process, and
//! `ctx.overlap` measures how far some nodes share them.
//!
//! For example, a partition is on A, B and C, and C is full. Its leader proposes the override A, B, D. Once
//! that is decided, `refresh` copies it into the leader's own placement, and `announce` sends it to the other
//! nodes. D is then a target.
//!
//! Invariants:
//! 1. An override that starts a move is proposed only for a partition that is at its target placement, with
//!    all members responding.
//! 2. It never makes the members share more failure domains.

use super::is_in;
use super::room::reported_load;
use crate::context::Context;
use crate::partition::Partition;
use crate::replication::Replicas;
use messages::Message;
use messages::api::{Event, OverrideReason};
use messages::balance::{BalanceMessage, PlacementOverride};
use paxos::EntryPayload;
use ring::{NodeId, NodeRef, PartitionId};
use store::Command;

/// Copies the logged override of a partition that this node leads into this node's placement. Returns whether
/// that changed it.
pub(super) fn refresh(ctx: &mut Context, p: &Partition) -> bool {
    // An empty list means that there is no override.
    let members = p.records.placement_override();
    let has_changed = ctx.placement.overrides().members(p.id) != members;
    // An unchanged override is set again, or it would expire like one whose leader has stopped announcing it.
    if has_changed || !members.is_empty() {
        let new = PlacementOverride { partition: p.id, index: p.log.chosen(), members: members.to_vec() };
        ctx.placement.overrides_mut().set(ctx.now, new);
    }
    has_changed
}

/// Sends the overrides of the partitions that this node leads to all members.
pub(super) fn announce(ctx: &mut Context, replicas: &Replicas) {
    let is_led = |o: &&PlacementOverride| replicas.get(o.partition).is_some_and(|p| p.log.is_serving());
    let led: Vec<PlacementOverride> = ctx.placement.overrides().iter().filter(is_led).cloned().collect();
    if led.is_empty() {
        return;
    }
    let members: Vec<NodeRef> = ctx.members.iter().filter(|m| m.is_in_ring()).map(|m| m.info.node).collect();
    for to in members {
        ctx.send(to, Message::Balance(Box::new(BalanceMessage::Overrides(led.clone()))));
    }
}

/// Whether an override of this partition is proposed and not yet decided.
pub(super) fn is_proposed(p: &Partition) -> bool {
    p.log
        .undecided()
        .any(|(_, e)| matches!(e.command, EntryPayload::Apply(Command::OverridePlacement { .. })))
}

/// A partition's target members, if these are its members and all respond.
pub(super) fn settled_members(ctx: &Context, p: &Partition) -> Option<Vec<NodeRef>> {
    let (targets, present) = (ctx.target_members(p.id), p.log.members());
    // The targets are computed from this node's copy of the override, so that copy has to match the
    // partition's records.
    let is_settled = ctx.placement.overrides().members(p.id) == p.records.placement_override()
        && targets.len() == present.nodes.len()
        && targets.iter().all(|n| present.contains(n.id) && ctx.member(n.id).is_responsive());
    is_settled.then_some(targets)
}

/// Whether an override may change the targets from `present` to `next`. It must not make them share more
/// zones and processes (invariant 2), and must yield exactly `next`. It might not, because the placement
/// ignores an override that is spread worse than the computed members, and replaces nodes that take no
/// replicas.
pub(super) fn is_allowed(ctx: &Context, id: PartitionId, present: &[NodeRef], next: &[NodeRef]) -> bool {
    let ids: Vec<NodeId> = next.iter().map(|n| n.id).collect();
    ctx.overlap(next) <= ctx.overlap(present) && ctx.placement.computed().overridden(id, &ids) == next
}

/// Lets `change` edit the list of present members, and proposes the result as an override. Returns false if
/// this node does not lead, the partition is not settled, or the result is unchanged or not allowed.
pub(super) fn propose(
    ctx: &Context,
    replicas: &mut Replicas,
    id: PartitionId,
    change: impl FnOnce(&mut [NodeRef]),
) -> bool {
    let led = replicas.get(id).filter(|p| p.log.is_serving() && !is_proposed(p));
    let Some(present) = led.and_then(|p| settled_members(ctx, p)) else { return false };
    let mut next = present.clone();
    change(&mut next);
    if next == present || !is_allowed(ctx, id, &present, &next) {
        return false;
    }
    replicas.propose(id, Command::OverridePlacement { members: next.iter().map(|n| n.id).collect() })
}

/// The member list that cancels the moves to the targets in `called_off`: a present member stays in the place
/// of each. `None` if the placement would not accept that list, because its nodes share more failure domains
/// or take no replicas.
///
/// For example, the present members are A, B, C, the targets are A, B, D, and D has no room. Calling off D
/// gives A, B, C.
pub(super) fn without_moves(
    ctx: &Context,
    id: PartitionId,
    present: &[NodeRef],
    targets: &[NodeRef],
    called_off: &[NodeRef],
) -> Option<Vec<NodeRef>> {
    let mut next = targets.to_vec();
    for slot in (0..targets.len()).filter(|slot| is_in(called_off, &targets[*slot])) {
        // The member that shares the fewest failure domains with the others stays, and of those the emptiest.
        let overlap_with = |n: &NodeRef| ctx.overlap(&[&next[..slot], &[*n], &next[slot + 1..]].concat());
        let unused = present.iter().filter(|n| !is_in(&next, n));
        let stays = unused.min_by_key(|n| (overlap_with(n), reported_load(ctx, n.id).per_mille_with(0)))?;
        // `holder` is `None` for a node that may get no replicas, such as one that is leaving the ring.
        next[slot] = ctx.placement.computed().holder(stays.id)?;
    }
    // The override replaces the targets, so it is compared with those, and not with the present members.
    is_allowed(ctx, id, targets, &next).then_some(next)
}

/// Proposes the result of [`without_moves`]. All nodes then know that these moves will not happen, so none
/// waits for them.
pub(super) fn call_off(
    ctx: &mut Context,
    replicas: &mut Replicas,
    id: PartitionId,
    next: &[NodeRef],
    why: OverrideReason,
) {
    let is_proposed =
        replicas.propose(id, Command::OverridePlacement { members: next.iter().map(|n| n.id).collect() });
    if is_proposed {
        ctx.emit(Event::PlacementOverridden(id, why));
    }
}
