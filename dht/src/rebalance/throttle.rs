//! Limits how many replicas a leader copies at once after an operator has changed the layout. Such a change
//! may move all data, and is not urgent.
//!
//! Each pass of the rebalancer calls `begin_check`, then `try_start` before each transfer, and `on_settled`
//! if no move is pending. The limit applies from the change until all partitions of this node have the
//! members that the new layout gives them. It never delays the replacement of a lost member.

use super::snapshot_sender::SnapshotSender;
use crate::context::Context;
use crate::partition::Partition;
use crate::replication::Replicas;
use ring::NodeRef;
use ring::layout::Layout;

/// The most of those transfers that a leader runs at once.
const TRANSFERS_MAX: usize = 2;

/// The state of the throttle at one leader.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// The last layout at which this process has seen all its partitions on their intended nodes, if there is
    /// one.
    reached: Option<Layout>,
    /// The transfers that the leader may still start in this check of the rebalancer. `None` means that there
    /// is no limit.
    left: Option<usize>,
}

impl Throttle {
    /// Sets how many transfers this pass may start, beside those that are running.
    pub(super) fn begin_check(&mut self, ctx: &Context, transfers: &SnapshotSender) {
        // A node that has just started may be in the middle of a change. So it compares with the layout with
        // which the cluster was created, until `on_settled` finds its partitions in place.
        let reached = self.reached.unwrap_or(ctx.founding_layout);
        let is_limited = !reached.has_settings_of(ctx.layout());
        self.left = is_limited.then(|| TRANSFERS_MAX.saturating_sub(transfers.count()));
    }

    /// Whether a transfer for a partition with these members may start, which then counts against the limit.
    /// A partition that has lost a member, or is about to, is exempt.
    pub(super) fn try_start(&mut self, ctx: &Context, members: &[NodeRef]) -> bool {
        let Some(left) = &mut self.left else { return true };
        // After a restart, the earlier number of copies is unknown. At least 3 is assumed, because a smaller
        // partition survives no failure, so its transfer should not wait.
        let copies_before =
            self.reached.map_or(ctx.founding_layout.copies.count().max(3), |l| l.copies.count());
        // False for a member that is to hold no replicas any more, for example because it is leaving.
        let holds = |n: &NodeRef| ctx.placement.computed().holder(n.id).is_some();
        // A partition that lacks only the copies which the new layout adds is as safe as it was before.
        let is_complete = members.len() >= copies_before.min(ctx.copies()) && members.iter().all(holds);
        if !is_complete {
            return true;
        }
        let may_start = *left > 0;
        *left = left.saturating_sub(1);
        may_start
    }

    /// Ends the limit if all local replicas have their intended members. That includes the partitions in
    /// which this node only follows, since it may come to lead them. The limit stays while nodes disagree
    /// about the placement (it is *provisional*).
    pub(super) fn on_settled(&mut self, ctx: &Context, replicas: &Replicas) {
        let is_placed =
            |p: &Partition| ctx.target_members(p.id).iter().all(|n| p.log.members().contains(n.id));
        if self.reached != Some(ctx.layout())
            && !ctx.is_placement_provisional()
            && replicas.iter().all(is_placed)
        {
            self.reached = Some(ctx.layout());
        }
    }
}
