//! Combines the faults that the members gossip into the ring's status, and starts elections where a leader's
//! replica has stopped.
//!
//! Each member's `monitor` publishes its own lasting faults as a `Health`. Those include stuck partitions,
//! stopped replicas and relayed links. Apart from that, each leader gossips its claims.

use super::DhtNode;
use super::configurations::{claimants, claimed_out_of_reach, has_all_claims};
use crate::context::Context;
use crate::partition::Partition;
use messages::api::AvailabilityStatus;
use ring::members::Health;
use ring::{NodeId, NodeRef, PartitionId};
use std::collections::BTreeSet;

impl DhtNode {
    /// Starts an election in each partition whose leader reports its replica as stopped. That node still
    /// answers pings, so its followers would not notice otherwise.
    pub(super) fn react_to_stopped_replicas(&mut self) {
        let stopped: Vec<(PartitionId, NodeRef)> = reported_items(&self.ctx, |h| &h.stopped).collect();
        for (id, node) in stopped {
            self.replicas.on_replica_stopped(&mut self.ctx, id, node.id);
        }
    }

    /// The number of partitions that work for the other nodes but not for this one: those in which its
    /// replica has long had no leader, and those whose leader it cannot reach. `stuck` has the partitions
    /// that their leaders report as stuck.
    fn unserved_count(&self, stuck: &[(PartitionId, NodeRef)]) -> usize {
        // A replica is *overdue* if it has had no leader, or no progress as the leader, for an operation's
        // deadline. An overdue leader is therefore stuck. A stuck partition fails for all nodes, so it does
        // not count here.
        let is_stuck = |p: &Partition| p.log.is_leader() || stuck.iter().any(|(id, _)| *id == p.id);
        let mut unserved: BTreeSet<PartitionId> =
            self.overdue_replicas().filter(|p| !is_stuck(p)).map(|p| p.id).collect();
        // A partition that no member claims has no leader for the other nodes either, so it does not count.
        // After a restart, that is known only once gossip has brought the claims of all members.
        if !unserved.is_empty() && has_all_claims(&self.ctx) {
            let claimed = claimants(&self.ctx);
            unserved.retain(|id| claimed[id.index()].is_some());
        }
        // The partitions whose leader is alive, but out of reach of this node, count as well.
        unserved.union(&claimed_out_of_reach(&self.ctx)).count()
    }

    /// The part of the ring's status that lists faults. The other fields are left at their defaults.
    pub(super) fn lasting_faults(&self) -> AvailabilityStatus {
        let ctx = &self.ctx;
        // Both ends may report a link, so its nodes are ordered to make the two reports equal.
        let link = |(other, node): (NodeId, NodeRef)| {
            let other = ctx.member_info(other)?.node;
            Some((node.min(other), node.max(other)))
        };
        let relayed_links: BTreeSet<(NodeRef, NodeRef)> =
            reported_items(ctx, |h| &h.relayed).filter_map(link).collect();
        // A member *refuses* the replicas that it should hold, but has no room for.
        let refused = |(node, health): (NodeRef, &Health)| {
            let count = usize::try_from(health.replicas_refused).ok()?;
            if count > 0 { Some((node, count)) } else { None }
        };
        let stuck: Vec<(PartitionId, NodeRef)> = reported_items(ctx, |h| &h.stuck).collect();
        AvailabilityStatus {
            // The members whose disks are full, stalled or gone.
            impaired: ctx.live_members().filter_map(|m| Some((m.node, ctx.impairment(m)?))).collect(),
            relayed_links: relayed_links.into_iter().collect(),
            replicas_refused: reports(ctx).filter_map(refused).collect(),
            stopped: reported_items(ctx, |h| &h.stopped).collect(),
            // Leaders compare hashes of their partitions' replicas. These replicas have differed from the
            // majority.
            diverged: self.verifier.alarms.recently_diverged(ctx.now),
            // In these partitions, the replicas differ and no majority shows which is right.
            disputed: self.verifier.alarms.disputed(),
            partitions_unserved: self.unserved_count(&stuck),
            stuck,
            ..AvailabilityStatus::default()
        }
    }
}

/// The live members that report a fault, this node included.
pub(super) fn reports(ctx: &Context) -> impl Iterator<Item = (NodeRef, &Health)> {
    ctx.live_members().filter_map(|m| Some((m.node, m.health.as_deref()?)))
}

/// The items of one list in all reports, each with the member that reports it.
fn reported_items<T: Copy + 'static>(
    ctx: &Context,
    list: fn(&Health) -> &Vec<T>,
) -> impl Iterator<Item = (T, NodeRef)> {
    reports(ctx)
        .flat_map(move |(node, h)| list(h).iter().take(Health::LISTED_MAX).map(move |item| (*item, node)))
}
