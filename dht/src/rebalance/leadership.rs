//! Moves the leadership of a partition to the member that should have it.

use crate::context::Context;
use crate::context::fitness::LeaderRank;
use crate::replication::Replicas;
use core::time::Duration;
use ring::members::Member;
use ring::{NodeId, NodeRef, PartitionId, Time, pick_preferred_leader};
use std::collections::BTreeMap;

/// How long to wait for a leadership transfer before trying it again.
const LEADERSHIP_TRANSFER_WAIT: Duration = Duration::from_millis(500);

/// The leadership transfers that this node has started.
#[derive(Debug, Default)]
pub(super) struct LeaderBalancer {
    transfer_started: BTreeMap<PartitionId, Time>,
}

impl LeaderBalancer {
    /// Hands over before the target placement is reached, if this node is impaired or has to stop soon.
    pub(super) fn hand_over_early(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        id: PartitionId,
        present: &[NodeRef],
        targets: &[NodeRef],
    ) {
        let own_rank = ctx.leader_rank(ctx.me.id);
        let successor = present
            .iter()
            .filter(|n| targets.iter().any(|t| t.id == n.id))
            .map(|n| (ctx.leader_rank(n.id), n.id));
        if let Some((_, next)) =
            successor.min_by_key(|s| s.0).filter(|s| s.0 < own_rank && own_rank > LeaderRank::Degraded)
        {
            self.transfer_leadership(ctx, replicas, id, next);
        }
    }

    /// Hands a partition over to the member that should lead it. Returns whether nothing is left to do.
    pub(super) fn balance(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        id: PartitionId,
        targets: &[NodeRef],
    ) -> bool {
        let Some(preferred) = pick_preferred_leader(id, targets) else { return true };
        let candidates = targets.iter().cycle().skip_while(|n| n.id != preferred.id).take(targets.len());
        let own_rank = ctx.leader_rank(ctx.me.id);
        // Among impaired members, leadership stays where it is.
        let is_better = |n: &NodeRef| ctx.leader_rank(n.id) < own_rank.max(LeaderRank::DiskFull);
        let leader =
            candidates.copied().min_by_key(|n| ctx.leader_rank(n.id)).filter(is_better).unwrap_or(ctx.me);
        if leader.id == ctx.me.id {
            // Keep polling a suspected preferred leader: its return does not change the placement version.
            // That of an absent one does.
            let is_absent = ctx.members.get(preferred.id).is_some_and(Member::is_absent);
            return ctx.is_responsive(preferred.id) || is_absent;
        }
        self.transfer_leadership(ctx, replicas, id, leader.id);
        false
    }

    fn transfer_leadership(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        id: PartitionId,
        to: NodeId,
    ) {
        let is_recent = self
            .transfer_started
            .get(&id)
            .is_some_and(|t| ctx.now.since(*t) < LEADERSHIP_TRANSFER_WAIT + 2 * ctx.round_trip_max());
        if !is_recent
            && ctx.is_responsive(to)
            && replicas.checkpoint_for_handover(ctx, id)
            && replicas.transfer_leadership(ctx, id, to)
        {
            self.transfer_started.insert(id, ctx.now);
        }
    }
}
