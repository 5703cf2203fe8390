//! Limits the transfers that follow a change of the layout. They may copy all data, and none of them is urgent.
//!
//! The *layout* is the ring's number of copies and its placement rule. The *founding layout* is the one with which the ring was
//! created.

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
    /// The last layout at which this process has seen all its partitions in place, if there is one.
    reached: Option<Layout>,
    /// The transfers that the leader may still start in this check of the rebalancer. `None` means that there is no limit.
    left: Option<usize>,
}

impl Throttle {
    pub(super) fn begin_check(&mut self, ctx: &Context, transfers: &SnapshotSender) {
        // A node that has just started may be in the middle of a change. The limit ends when its partitions are in place.
        let reached = self.reached.unwrap_or(ctx.founding_layout);
        let is_limited = !reached.has_settings_of(ctx.layout());
        self.left = is_limited.then(|| TRANSFERS_MAX.saturating_sub(transfers.count()));
    }

    /// Counts a transfer of a partition with these members, and returns whether it may start. That of a partition which has
    /// lost a member, or is about to, always may.
    pub(super) fn try_start(&mut self, ctx: &Context, members: &[NodeRef]) -> bool {
        let Some(left) = &mut self.left else { return true };
        // If the earlier number of copies is unknown, a partition that cannot lose a member is taken to have lost one.
        let copies_before =
            self.reached.map_or(ctx.founding_layout.copies.count().max(3), |l| l.copies.count());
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

    /// Ends the limit of a leader whose partitions are in place, unless it may still come to lead one that is not.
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
