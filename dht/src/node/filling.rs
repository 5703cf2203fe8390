//! Counts the replicas that a node still waits for after its start. It reports itself as ready only when
//! there are none, so that a rolling restart does not stop the next node while data has too few copies. Also
//! decides when the node may use its *reserve*, which here is the part of its memory for data that it
//! normally keeps free of new replicas (`rebalance::room`).
//!
//! A node is *filling* from an empty start until it first has no replica to wait for, and is *filled* from
//! then on. Without a claim or a local replica, the members are only *presumed* to be the targets (see
//! `configurations`).
//!
//! Every node waits for the replicas that the target placement gives it, unless it has refused them for lack
//! of room. A filling node also waits for the *endangered* partitions: all that are under-replicated or may
//! be, even if it is not their target. The reason is that it cannot tell which replicas were lost with its
//! predecessor. A memory-only node returns with a new id, and so with another placement, and some of its
//! former replicas go to other members. A durable node may have taken the place of any member that is down if
//! it starts with an empty directory.
//!
//! Invariants:
//! 1. A filling node waits for an under-replicated partition even if it has refused the replica for lack of
//!    room.
//! 2. A partition counts as under-replicated unless there is evidence that it is not.

use super::configurations::{Configuration, has_all_claims, live_claims};
use super::{DhtNode, health};
use crate::context::Context;
use crate::rebalance::room::FillStage;
use ring::members::MemberCondition;
use ring::{NodeKind, PartitionId};
use std::collections::BTreeSet;

/// The replicas that a node lacks.
#[derive(Debug, Default)]
pub(super) struct MissingReplicas {
    /// The number of partitions that it waits for.
    pub(super) awaited: usize,
    /// The number of its target replicas that it has refused for lack of room.
    pub(super) refused: usize,
    /// How many of the refused replicas it waits for nevertheless (invariant 1).
    pub(super) awaited_without_room: usize,
    /// Whether one of the awaited partitions is known to be under-replicated, and not just suspected of it.
    has_known_loss: bool,
}

/// The partitions that keep a filling node unready, because they lack a replica or may lack one.
#[derive(Debug, Default)]
struct Endangered {
    partitions: BTreeSet<PartitionId>,
    /// Whether one of them is known to be under-replicated.
    has_known_loss: bool,
}

/// Whether a node has started without the replicas that an earlier process may have held. `boot` counts the
/// earlier starts with the same data directory, and a node of the kind `Gateway` never holds replicas.
fn has_started_empty(ctx: &Context) -> bool {
    ctx.me.id.kind() != NodeKind::Gateway && ctx.boots.current().boot == 0
}

/// Whether fewer of a partition's members are up than it should have copies.
fn is_short(ctx: &Context, c: &Configuration, is_up: fn(MemberCondition) -> bool) -> bool {
    let members_up = c.members.iter().filter(|id| is_up(ctx.member(**id))).count();
    members_up < ctx.copies().min(ctx.hash_ring().len())
}

impl DhtNode {
    fn is_member_of(&self, id: PartitionId) -> bool {
        self.replicas.get(id).is_some_and(|p| p.log.is_member(&self.ctx.process))
    }

    fn is_filling(&self) -> bool {
        self.snapshots.room.stage != FillStage::Filled && has_started_empty(&self.ctx)
    }

    /// The partitions whose target placement includes this node, but of which it is not a member.
    fn missing_targets(&self) -> BTreeSet<PartitionId> {
        let ctx = &self.ctx;
        let is_missing = |id: &PartitionId| !self.is_member_of(*id);
        // Without overrides, the computed placement is the target, and lists this node's partitions directly.
        if ctx.placement.overrides().iter().next().is_none() {
            let placed_here = ctx.placement.computed().partitions_on(ctx.me.id);
            return placed_here.into_iter().filter(is_missing).collect();
        }
        let is_target = |id: &PartitionId| ctx.target_members(*id).iter().any(|n| n.id == ctx.me.id);
        ctx.partitions.all().filter(is_missing).filter(is_target).collect()
    }

    /// The partitions without a replica here that are under-replicated, or may be. `targets` are the
    /// partitions that this node should hold, and does not.
    fn endangered(&self, targets: &BTreeSet<PartitionId>) -> Endangered {
        let ctx = &self.ctx;
        // If a partition's members are only presumed, counting them shows nothing, so two ring-wide signs
        // stand in for the count.
        //
        // First, such a partition counts as under-replicated if any leader reports a partition that lacks a
        // member, since the reports do not say which. So it does if the ring has no more nodes than copies,
        // because each partition then needs this node.
        let is_presumed_lost = ctx.hash_ring().len() <= ctx.copies()
            || health::reports(ctx).any(|(_, report)| report.partitions_short > 0);
        let is_silent = |id| !ctx.member(id).is_responsive();
        // Second, it may be under-replicated in two cases. All members' claims have arrived and none names
        // it, so it has no leader. Or this node has just joined, and a silent member may turn out to have
        // failed.
        let is_presumed_doubtful = has_all_claims(ctx)
            || (self.claim_history.is_recent(ctx) && ctx.members.iter().any(|m| is_silent(m.info.node.id)));
        let mut endangered = Endangered::default();
        // In a ring with durable members, a memory-only node gets only the replicas that those cannot cover.
        // So its predecessor held no others, and it waits only for its own targets.
        let awaits_only_targets = ctx.placement.has_durable() && !ctx.me.id.is_durable();
        for c in self.configurations() {
            if self.is_member_of(c.partition) || (awaits_only_targets && !targets.contains(&c.partition)) {
                continue;
            }
            // `is_lost` means that a replica is known to be missing, and `is_doubtful` that one may be
            // (invariant 2). A member that has only just fallen silent is still *running*, but
            // not *responsive*, so it causes doubt and no loss.
            let is_lost =
                if c.is_presumed { is_presumed_lost } else { is_short(ctx, &c, |m| m.is_running()) };
            let is_doubtful =
                if c.is_presumed { is_presumed_doubtful } else { is_short(ctx, &c, |m| m.is_responsive()) };
            endangered.has_known_loss |= is_lost;
            // `is_unclaimed` means that the partition has had no leader for longer than a failover takes.
            if is_lost || is_doubtful || c.is_unclaimed {
                endangered.partitions.insert(c.partition);
            }
        }
        endangered
    }

    /// The replicas that this node lacks. A node whose disk is stalled, full or gone takes none, and so waits
    /// for none.
    pub(super) fn missing_replicas(&self) -> MissingReplicas {
        let ctx = &self.ctx;
        if ctx.ring.is_none()
            || ctx.partitions.all().all(|id| self.is_member_of(id))
            || !ctx.member(ctx.me.id).takes_replicas()
        {
            return MissingReplicas::default();
        }
        let targets = self.missing_targets();
        let endangered = if self.is_filling() { self.endangered(&targets) } else { Endangered::default() };
        let (refused, expected): (BTreeSet<PartitionId>, _) =
            targets.into_iter().partition(|id| self.snapshots.is_refused(ctx, *id));
        MissingReplicas {
            awaited: expected.union(&endangered.partitions).count(),
            refused: refused.len(),
            awaited_without_room: refused.intersection(&endangered.partitions).count(),
            has_known_loss: endangered.has_known_loss,
        }
    }

    /// Advances this node's `FillStage`, and opens or closes its reserve.
    ///
    /// A filling node goes from `Joined` to `Restoring` once it knows that an awaited partition has lost a
    /// replica, and from either to `Filled` when it awaits nothing. The reserve is open while it is
    /// `Restoring`. Without durable nodes, it is also open while another member is restoring, because some of
    /// that member's former replicas may come here.
    pub(super) fn update_room(&mut self) {
        if self.is_filling() && self.ctx.member(self.ctx.me.id).takes_replicas() {
            let missing = self.missing_replicas();
            if missing.awaited == 0 {
                self.snapshots.room.stage = FillStage::Filled;
            } else if missing.has_known_loss {
                self.snapshots.room.stage = FillStage::Restoring;
            }
        }
        let (ctx, room) = (&self.ctx, &mut self.snapshots.room);
        let is_open = room.stage == FillStage::Restoring
            || (!ctx.placement.has_durable() && live_claims(ctx).any(|(_, claims)| claims.is_restoring));
        if room.is_reserve_open != is_open {
            room.is_reserve_open = is_open;
            // Report this node's load at once, because the leaders tell from it whether a replica fits here.
            self.next_load_report = ctx.now;
        }
    }
}
