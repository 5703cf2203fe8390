//! Tells the ring which partitions this node leads, so that any node can judge whether all have a leader and
//! enough replicas.
//!
//! The claims are in the `leadership` record of the node's entry in the member table. Two flags travel with
//! them: whether the node is restoring lost replicas after an empty start, and whether it has dropped a
//! secondary index for lack of memory.

use super::DhtNode;
use crate::rebalance::room::FillStage;
use core::time::Duration;
use messages::api::Phase;
use ring::members::Claims;
use ring::{NodeId, PartitionId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The least time between two updates. It is shorter than the second between two reports of the load, because
/// the readiness check and `kvnode status` wait for claims.
const CLAIMS_INTERVAL: Duration = Duration::from_millis(200);

impl DhtNode {
    /// Gossips this node's claims if they have changed, at most once in `CLAIMS_INTERVAL`, and only while it
    /// is a member.
    pub(super) fn maintain_claims(&mut self) {
        let is_member = matches!(self.ctx.phase, Phase::Member | Phase::Leaving);
        if self.ctx.now < self.next_claims || !is_member || self.ctx.members.me().leadership.is_none() {
            return;
        }
        self.next_claims = self.ctx.now + CLAIMS_INTERVAL;
        // This decides whether the node is restoring replicas (`filling`), which the claims report.
        self.update_room();
        let claims = self.claims();
        let lacks_index = self.finds.has_dropped_index();
        self.ctx.members.update_me(self.ctx.now, |me| {
            let Some(leadership) = &mut me.leadership else { return };
            if leadership.claims != claims || leadership.lacks_index != lacks_index {
                let leadership = Arc::make_mut(leadership);
                leadership.claims = claims;
                leadership.lacks_index = lacks_index;
            }
        });
    }

    /// The partitions that this node serves as leader. Those with the same members are grouped, so that each
    /// list is sent once.
    fn claims(&self) -> Claims {
        let mut led: BTreeMap<Vec<NodeId>, Vec<PartitionId>> = BTreeMap::new();
        for p in self.replicas.iter().filter(|p| p.log.is_serving() && !p.is_stopped) {
            let mut members: Vec<NodeId> = p.log.members().nodes.iter().map(|n| n.id).collect();
            members.sort_unstable();
            led.entry(members).or_default().push(p.id);
        }
        Claims::new(led, self.snapshots.room.stage == FillStage::Restoring)
    }
}
