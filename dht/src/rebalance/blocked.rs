//! What a partition's leader does when a node that should get a replica has no room for it, or has a disk
//! problem.
//!
//! The rebalancer calls this module while a partition's members differ from its targets. A partition is
//! *complete* if it has as many members on holders as it has targets.
//!
//! Invariants:
//! 1. A partition that lacks a member takes any node with room, the nearest on the consistent-hashing circle
//!    first.
//! 2. A partition with too many members drops one without waiting. That frees memory for which another move
//!    may be waiting.
//! 3. A complete partition waits for a target without room for [`CALL_OFF_AFTER`], and then keeps its present
//!    member.

use super::is_in;
use super::room::{has_room, reported_load};
use super::snapshot_sender::SnapshotSender;
use crate::context::Context;
use crate::partition::Partition;
use core::time::Duration;
use ring::NodeRef;
use ring::members::{Disk, Vote};

/// A target often gets room a moment later, when one of its own moves has ended. If it does not, the ring is
/// too full for the computed placement, and the move would wait forever. The leader (`Rebalancer::rebalance`)
/// therefore cancels it after this time. Full nodes can still even out their load by offering replicas to
/// emptier ones (`super::shedding`).
pub(super) const CALL_OFF_AFTER: Duration = Duration::from_secs(5);

/// If a partition lacks a member, replaces each target that cannot store its replica with another node that
/// can (invariant 1).
pub(super) fn substitute(ctx: &Context, p: &Partition, transfers: &SnapshotSender, targets: &mut [NodeRef]) {
    let placement = ctx.placement.computed();
    // A member that is no longer a holder, for example because it is leaving the ring, counts as missing.
    let staying = p.log.members().nodes.iter().filter(|n| placement.holder(n.id).is_some());
    // A complete partition loses nothing by waiting, and saves a second move.
    if staying.count() >= targets.len() {
        return;
    }
    // A ready learner is a future member that has installed its snapshot. A node that is being sent one
    // counts too.
    let has_replica = |n: &NodeRef| {
        p.log.members().contains(n.id)
            || p.log.ready_learners().any(|l| l.id == n.id)
            || transfers.is_sending(p.id, n.id)
    };
    // Old revisions can be compacted to make a replica fit, so only its live data counts.
    let can_take = |n: &NodeRef| {
        ctx.member(n.id).disk == Disk::Ok && has_room(reported_load(ctx, n.id), p.counted.live_bytes())
    };
    for slot in 0..targets.len() {
        if has_replica(&targets[slot]) || can_take(&targets[slot]) {
            continue;
        }
        let others = || targets[..slot].iter().chain(&targets[slot + 1..]);
        // The holders in clockwise order from the partition's position on the hash circle.
        let nearest = ctx.hash_ring().successors(ctx.partitions.chord_position(p.id)).map(|(_, n)| n);
        let is_usable = |n: &NodeRef| ctx.member(n.id).is_responsive() && (has_replica(n) || can_take(n));
        let candidates = nearest.filter(|n| !is_in(targets, n) && is_usable(n));
        // Every check repeats this choice. Preferring a node that has the replica keeps the choice from
        // changing during a transfer. The lowest overlap with the other targets comes next, and `min_by_key`
        // takes the nearest of equal nodes.
        if let Some(best) =
            candidates.min_by_key(|n| (!has_replica(n), placement.overlap(others().chain([n]))))
        {
            targets[slot] = best;
        }
    }
}

/// The next membership of a partition with too many members: `present` without one node that is not a target
/// (invariant 2). `None` if there is no surplus, or if some member does not vote promptly, since the smaller
/// quorum might then need its vote.
pub(super) fn without_surplus(
    ctx: &Context,
    present: &[NodeRef],
    targets: &[NodeRef],
) -> Option<Vec<NodeRef>> {
    if present.len() <= targets.len() || !present.iter().all(|n| ctx.member(n.id).votes(Vote::Promptly)) {
        return None;
    }
    let without = |old: &NodeRef| present.iter().copied().filter(|n| n != old).collect::<Vec<_>>();
    let surplus = present.iter().filter(|n| !is_in(targets, n));
    // A member that is leaving the ring is removed first (`false` sorts first), because it waits for that
    // before it exits. Otherwise the choice is the one that leaves the lowest overlap.
    surplus.min_by_key(|old| (ctx.member(old.id).stays(), ctx.overlap(&without(old)))).map(without)
}
