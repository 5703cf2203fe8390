//! What a leader does when a target member cannot take its replica.
//!
//! Invariants:
//! 1. A partition that lacks a member takes any node with room, the nearest to its position first.
//! 2. A partition with too many members gives one up without waiting, which may make the room.
//! 3. A complete partition waits for a target without room for [`CALL_OFF_AFTER`], and then keeps its present member.

use super::is_in;
use super::room::{has_room, reported_load};
use super::snapshot_sender::SnapshotSender;
use crate::context::Context;
use crate::partition::Partition;
use core::time::Duration;
use ring::NodeRef;
use ring::members::{Disk, Vote};

/// A target often gets room a moment later, when one of its own moves has ended. If it does not, the ring is too full for the
/// computed placement. The moves would then wait for ever, while shedding can still even out the nodes.
pub(super) const CALL_OFF_AFTER: Duration = Duration::from_secs(5);

/// Replaces the target members that block the repair of a partition.
pub(super) fn substitute(ctx: &Context, p: &Partition, transfers: &SnapshotSender, targets: &mut [NodeRef]) {
    let placement = ctx.placement.computed();
    let staying = p.log.members().nodes.iter().filter(|n| placement.holder(n.id).is_some());
    // A complete partition loses nothing by waiting, and saves a second move.
    if staying.count() >= targets.len() {
        return;
    }
    let has_replica = |n: &NodeRef| {
        p.log.members().contains(n.id)
            || p.log.ready_learners().any(|l| l.id == n.id)
            || transfers.is_sending(p.id, n.id)
    };
    // History gives way, so only live data counts.
    let can_take = |n: &NodeRef| {
        ctx.member(n.id).disk == Disk::Ok && has_room(reported_load(ctx, n.id), p.counted.live_bytes())
    };
    for slot in 0..targets.len() {
        if has_replica(&targets[slot]) || can_take(&targets[slot]) {
            continue;
        }
        let others = || targets[..slot].iter().chain(&targets[slot + 1..]);
        let nearest = ctx.hash_ring().successors(ctx.partitions.chord_position(p.id)).map(|(_, n)| n);
        let is_usable = |n: &NodeRef| ctx.member(n.id).is_responsive() && (has_replica(n) || can_take(n));
        let candidates = nearest.filter(|n| !is_in(targets, n) && is_usable(n));
        // Each check chooses anew. Preferring a node that has the replica keeps the choice from changing during a transfer.
        if let Some(best) =
            candidates.min_by_key(|n| (!has_replica(n), placement.overlap(others().chain([n]))))
        {
            targets[slot] = best;
        }
    }
}

/// The members without one that is no target, if there are more than there are targets and all of them respond.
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
    // A leaving member goes first, because it is waiting for that.
    surplus.min_by_key(|old| (ctx.member(old.id).stays(), ctx.overlap(&without(old)))).map(without)
}
