//! Moves the leadership of a partition to the member that should have it.
//!
//! The rebalancer calls this file in its periodic *check* of each partition that this node leads. `balance`
//! chooses the leader once the members need no change, and `hand_over_early` while replicas still have to
//! move.
//!
//! A member's *rank* (`LeaderRank`) says how well it would lead. From the best to the worst, it is fit,
//! outranked, degraded (short of CPU time or on a bad link), just restarted, out of disk space, unwilling or
//! unresponsive. A member is outranked if another is faster, nearer to the rest, or in the zone that should
//! lead.
//!
//! Among equal ranks, a fixed order for each partition decides, which *spreads* the leaders evenly over the
//! nodes. A transfer that only does that is *paced*: it waits for a *turn*. For example, with a round trip of
//! 20 ms, each turn uses up 10 ms, so a check every 100 ms starts about ten such transfers.

use crate::context::Context;
use crate::context::timing::Timing;
use crate::partition::Partition;
use crate::replication::Replicas;
use core::time::Duration;
use ring::members::{LeaderRank, Member, MemberState, Standing, Vote};
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::BTreeMap;

/// A transfer delays its partition's writes for one round trip, and those of the successor's own clients for
/// two. Paced transfers start at this rate, so that few writes are delayed.
const SPREADING_TRANSFERS_PER_ROUND_TRIP: u32 = 2;
/// A shorter round trip counts as this long. Otherwise a LAN would see hundreds of elections at once, which
/// delay all partitions.
const PACED_ROUND_TRIP_MIN: Duration = Duration::from_millis(4);
/// A leader whose disk has hung for this many times `disk_stall_after` hands over even to a less reliable
/// quorum (`is_worth_an_election`). If the other disks had become slow together with its own, gossip would
/// have reported that by then. A write that has waited so long can still succeed within its deadline.
const STUCK_FACTOR: u32 = 3;

/// The leadership transfers that this node has started.
#[derive(Debug, Default)]
pub(super) struct LeaderBalancer {
    /// When the last transfer of each partition began.
    transfer_started: BTreeMap<PartitionId, Time>,
    /// When each partition last got its turn among the paced transfers.
    turns: BTreeMap<PartitionId, Time>,
    /// The end of the time that the turns so far have used up.
    paced_until: Time,
}

impl LeaderBalancer {
    /// Puts off the paced transfers when a partition changes its members. That pauses its writes too, and the
    /// pauses should not add up.
    pub(super) fn on_reconfiguration(&mut self, ctx: &Context) {
        self.paced_until = self.paced_until.max(ctx.now + ctx.timeout(Timing::Reconfiguration));
    }

    /// Hands over while the members (`present`) still differ from the targets, if this node is outranked or
    /// ranks worse than degraded. The successor is a member that is going to stay.
    pub(super) fn hand_over_early(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        id: PartitionId,
        present: &[NodeRef],
        targets: &[NodeRef],
    ) {
        let own_rank = ctx.member(ctx.me.id).rank();
        // A handover interrupts the move, because the successor does not know which new members have been
        // sent a snapshot. That is not worth it for a degraded leader, which is merely slower.
        if own_rank == LeaderRank::Fit || own_rank == LeaderRank::Degraded {
            return;
        }
        let staying = ctx.leader_order(id, present).filter(|n| targets.iter().any(|t| t.id == n.id));
        if let Some(next) = stand_in(ctx, replicas, id, staying.clone()).or_else(|| successor(ctx, staying))
            && self.can_transfer(ctx, replicas, id, next.id)
        {
            self.transfer_leadership(ctx, replicas, id, next.id);
        }
    }

    /// Hands over to `to`, whatever its rank. This is for a partition whose replicas differ (`disputes`): a
    /// new member gets a copy of the leader's replica, so a member that is about to be replaced leads first,
    /// and its data is preserved.
    pub(super) fn pass_lead(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        id: PartitionId,
        to: NodeId,
    ) {
        if self.is_retry_due(ctx, id, to) {
            self.transfer_leadership(ctx, replicas, id, to);
        }
    }

    /// Whether a transfer began within the last two checks, so that a successor is probably about to lead.
    pub(super) fn has_just_handed_over(&self, ctx: &Context, id: PartitionId) -> bool {
        self.transfer_started
            .get(&id)
            .is_some_and(|at| ctx.now.since(*at) < ctx.config.rebalance_interval * 2)
    }

    /// Hands a partition over to the member that should lead it. Returns whether nothing is left to do.
    pub(super) fn balance(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        id: PartitionId,
        targets: &[NodeRef],
    ) -> bool {
        let candidates = ctx.leader_order(id, targets);
        let own_rank = ctx.member(ctx.me.id).rank();
        // The best candidate should lead if it ranks above `DiskFull`. Among equals that is the first in the
        // fixed order, which spreads the leaders. One that is `DiskFull` or worse has to rank strictly better
        // than this node, so leadership does not move between two such members of equal rank.
        let is_eligible = |n: &NodeRef| ctx.member(n.id).rank() < own_rank.max(LeaderRank::DiskFull);
        let best = candidates.clone().min_by_key(|n| ctx.member(n.id).rank());
        let leader = best.filter(is_eligible).unwrap_or(ctx.me);
        if leader.id == ctx.me.id {
            // No transfer is due now, but one may become due.
            return !awaits_silent_successor(ctx, candidates);
        }
        // A member that is still getting its replicas up to date would delay the writes, so `successor`
        // chooses again, and prefers one that has caught up. But if this node is to lose its replica, it does
        // not wait.
        let is_own_replica_kept = targets.iter().any(|n| n.id == ctx.me.id);
        let next = if ctx.member(leader.id).is_catching_up && is_own_replica_kept {
            successor(ctx, candidates.clone())
        } else {
            Some(leader)
        };
        let Some(next) = stand_in(ctx, replicas, id, candidates).or(next) else { return false };
        let is_urgent = ctx.member(next.id).rank() < own_rank || !is_own_replica_kept;
        if !self.can_transfer(ctx, replicas, id, next.id) {
            return false;
        }
        if !is_urgent {
            // A transfer between equally fit members only spreads the leaders, so it can wait for its turn.
            let has_turn = self.take_turn(ctx, id, next.id);
            if !has_turn {
                return false;
            }
        }
        self.transfer_leadership(ctx, replicas, id, next.id);
        false
    }

    /// Whether a paced transfer may proceed. A partition keeps its turn for a while, because
    /// `transfer_leadership` may have to be called in several checks before the transfer starts.
    fn take_turn(&mut self, ctx: &Context, id: PartitionId, to: NodeId) -> bool {
        let turn = 2 * ctx.timeout(Timing::LeaderTransfer(to));
        if self.turns.get(&id).is_some_and(|t| ctx.now.since(*t) < turn) {
            return true;
        }
        // A check gives out only the turns that fit into the time until the next one.
        if self.paced_until >= ctx.now + ctx.config.rebalance_interval {
            return false;
        }
        let distance = ctx.members.get(to).and_then(Member::distance);
        let round_trip = distance.unwrap_or_default().max(PACED_ROUND_TRIP_MIN);
        self.paced_until = self.paced_until.max(ctx.now) + round_trip / SPREADING_TRANSFERS_PER_ROUND_TRIP;
        self.turns.insert(id, ctx.now);
        true
    }

    fn is_retry_due(&self, ctx: &Context, id: PartitionId, to: NodeId) -> bool {
        let timeout = ctx.timeout(Timing::LeaderTransfer(to));
        self.transfer_started.get(&id).is_none_or(|t| ctx.now.since(*t) >= timeout)
    }

    fn can_transfer(&self, ctx: &Context, replicas: &Replicas, id: PartitionId, to: NodeId) -> bool {
        self.is_retry_due(ctx, id, to)
            && ctx.member(to).is_responsive()
            && replicas.get(id).is_some_and(|p| is_worth_an_election(ctx, p))
    }

    fn transfer_leadership(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        id: PartitionId,
        to: NodeId,
    ) {
        // The remaining times of the TTLs are logged first, or the successor would restart them in full. If
        // that is not done yet, the next check tries again.
        let is_checkpointed = replicas.checkpoint_for_handover(ctx, id);
        if !is_checkpointed {
            return;
        }
        let has_started = replicas.transfer_leadership(ctx, id, to);
        if has_started {
            self.transfer_started.insert(id, ctx.now);
        }
    }
}

/// Whether a candidate that may have to lead does not respond. The partition then has to be checked again,
/// because no event triggers a check when a silent member answers again. An *absent* member, a node with a
/// disk that was declared dead, is ignored: its return changes the targets, which does trigger a check.
fn awaits_silent_successor(ctx: &Context, candidates: impl Iterator<Item = NodeRef>) -> bool {
    let present = candidates.filter(|n| !ctx.members.get(n.id).is_some_and(Member::is_absent));
    let mut conditions = present.map(|n| ctx.member(n.id));
    if ctx.member(ctx.me.id).rank() != LeaderRank::Fit {
        // Any other member may lead better than this node, whatever its place in the order.
        return conditions.any(|m| !m.is_responsive());
    }
    // Only the one that would lead if all were healthy matters. `outranked` is `None` for the members that no
    // other outranks, so this picks the first of those.
    conditions.min_by_key(|m| m.outranked).is_some_and(|m| !m.is_responsive())
}

/// The best of these members that would lead better than this node. One that is catching up qualifies only if
/// this node ranks worse than degraded.
fn successor(ctx: &Context, members: impl Iterator<Item = NodeRef>) -> Option<NodeRef> {
    let own_rank = ctx.member(ctx.me.id).rank();
    members.filter(|n| ctx.member(n.id).can_succeed(own_rank)).min_by_key(|n| ctx.member(n.id).leader_key())
}

/// An interim leader, for when this node is slow and its `successor` lacks too many entries to take over: the
/// best member that could take over now.
///
/// If the leader's link is saturated, a follower that the quorum does not need may never catch up. That
/// follower catches up with the interim leader instead, which then transfers the leadership to it.
fn stand_in(
    ctx: &Context,
    replicas: &Replicas,
    id: PartitionId,
    members: impl Iterator<Item = NodeRef> + Clone,
) -> Option<NodeRef> {
    if !matches!(ctx.member(ctx.me.id).rank(), LeaderRank::Outranked(Standing { is_slow: true, .. })) {
        return None;
    }
    let log = &replicas.get(id)?.log;
    if log.can_take_over(successor(ctx, members.clone())?.id) {
        return None;
    }
    successor(ctx, members.filter(|n| log.can_take_over(n.id)))
}

/// Whether a handover does more good than harm. If the quorum includes a member with a slow disk, the
/// election is slow, and interrupts even the reads, which need no disk. Writes gain nothing, since the next
/// leader would wait for that disk too.
fn is_worth_an_election(ctx: &Context, p: &Partition) -> bool {
    let must_go = ctx.peers.is_stopping || ctx.disk.is_full() || ctx.members.me().state != MemberState::Alive;
    let is_stuck =
        ctx.is_disk_hanging() && ctx.is_sync_slower_than(ctx.config.disk_stall_after * STUCK_FACTOR);
    // A leader that must go always hands over. Otherwise a quorum has to vote without delay
    // (`Vote::Reliably`). If this node's disk has hung for long (`is_stuck`), a quorum whose syncs are not
    // overdue (`Vote::Now`) is enough. One of its disks may just have recovered from a stall.
    must_go || ctx.has_quorum(&p.log, Vote::Reliably) || (is_stuck && ctx.has_quorum(&p.log, Vote::Now))
}
