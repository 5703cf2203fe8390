//! Watches this node for lasting faults, gossips them, and reports those of the whole ring.

use super::DhtNode;
use super::configurations::{claimants, claimed_out_of_reach, do_all_claim};
use crate::context::Context;
use crate::context::disk::space;
use crate::partition::Partition;
use core::time::Duration;
use messages::Event;
use messages::api::AvailabilityStatus;
use messages::compat::Capability;
use paxos::Index;
use ring::members::{Health, MemberInfo};
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A link is reported as broken once it has been relayed for this many times `suspect_after`.
const RELAYED_REPORT_FACTOR: u32 = 4;

/// Since when this node has had each of its faults.
#[derive(Debug, Default)]
pub(super) struct HealthMonitor {
    impaired_since: Option<Time>,
    /// The replicas that have no leader or lead undecided entries: the decided index, and since when it has stood.
    waiting: BTreeMap<PartitionId, (Index, Time)>,
}

impl HealthMonitor {
    /// The replicas that have been waiting for longer than any operation does.
    fn overdue<'a>(&'a self, ctx: &'a Context) -> impl Iterator<Item = (PartitionId, Index)> + 'a {
        let is_overdue = |since: Time| ctx.running_time.since(since) >= ctx.config.operation_deadline;
        self.waiting.iter().filter(move |(_, w)| is_overdue(w.1)).map(|(id, w)| (*id, w.0))
    }
}

fn is_waiting(ctx: &Context, p: &Partition) -> bool {
    if p.log.is_leader() {
        return p.log.last() > p.log.chosen();
    }
    // A replica that cannot vote does not hear from its leader, and its node serves through the others.
    p.log.leader().is_none()
        && p.log.is_member(&ctx.process)
        && !p.is_stopped
        && ctx.can_vote(ctx.me.id)
        && !space::is_starved(ctx, p.id, &p.log)
        && has_voters(ctx, p)
}

/// Whether a quorum of a partition's members can vote.
fn has_voters(ctx: &Context, p: &Partition) -> bool {
    p.log.has_quorum(&ctx.process, |id| ctx.can_vote(id) && !ctx.process.is_dead(id))
}

fn count(n: usize) -> u32 {
    u32::try_from(n).expect("there are fewer partitions than that")
}

impl DhtNode {
    /// Measures this node's health, and returns it for gossip.
    pub(super) fn check_health(&mut self) -> Option<Arc<Health>> {
        let ctx = &self.ctx;
        let before = core::mem::take(&mut self.health.waiting);
        let stands_since = |p: &Partition| {
            before.get(&p.id).filter(|w| w.0 == p.log.chosen()).map_or(ctx.running_time, |w| w.1)
        };
        let waiting = self.replicas.iter().filter(|p| is_waiting(ctx, p));
        self.health.waiting = waiting.map(|p| (p.id, (p.log.chosen(), stands_since(p)))).collect();

        let impairment = ctx.impairment(ctx.me.id);
        self.health.impaired_since = impairment.map(|_| self.health.impaired_since.unwrap_or(ctx.now));
        let short: Vec<usize> =
            self.led_off_target().into_iter().filter_map(|id| self.spare_members_if_short(id)).collect();
        let relayed_for: Duration = ctx.config.suspect_after * RELAYED_REPORT_FACTOR;
        let health = Health {
            impairment,
            wants_replacement: self
                .health
                .impaired_since
                .is_some_and(|since| ctx.now.since(since) >= ctx.config.replace_after),
            replicas_refused: count(self.missing_replicas().refused),
            partitions_short: count(short.len()),
            short_tolerates: short.iter().min().map_or(0, |spare| u8::try_from(*spare).unwrap_or(u8::MAX)),
            stuck: self
                .overdue_replicas()
                .filter(|p| p.log.is_leader())
                .map(|p| p.id)
                .take(Health::LISTED_MAX)
                .collect(),
            stopped: self
                .replicas
                .iter()
                .filter(|p| p.is_stopped)
                .map(|p| p.id)
                .take(Health::LISTED_MAX)
                .collect(),
            relayed: ctx.members.relayed(ctx.now, relayed_for).take(Health::LISTED_MAX).collect(),
        };
        self.report_links(&health.relayed);
        self.react_to_stopped_replicas();
        (health != Health::default() && self.ctx.config.peer_protocol_max.has(Capability::HealthReports))
            .then(|| Arc::new(health))
    }

    /// The partitions that this node leads, and whose members other nodes cannot derive from the target placement. A member
    /// that is down may have left the hash ring, and still be in its partitions for lack of a replacement.
    fn led_off_target(&self) -> BTreeSet<PartitionId> {
        let ctx = &self.ctx;
        let mut ids: BTreeSet<PartitionId> = self.rebalancer.pending().collect();
        if ctx.members.dead_infos().next().is_some() {
            let placed: BTreeSet<NodeId> = ctx.hash_ring().iter().map(|(_, n)| n.id).collect();
            let has_unplaced = |p: &&Partition| p.log.members().nodes.iter().any(|n| !placed.contains(&n.id));
            ids.extend(self.replicas.iter().filter(has_unplaced).map(|p| p.id));
        }
        ids.retain(|id| self.replicas.get(*id).is_some_and(|p| p.log.is_leader()));
        ids
    }

    fn overdue_replicas(&self) -> impl Iterator<Item = &Partition> {
        let stands = |(id, chosen)| self.replicas.get(id).filter(|p| p.log.chosen() == chosen);
        self.health.overdue(&self.ctx).filter_map(stands).filter(|p| is_waiting(&self.ctx, p))
    }

    /// Emits an event for each link that has broken or healed since the last report.
    fn report_links(&mut self, relayed: &[NodeId]) {
        let ctx = &mut self.ctx;
        let before = ctx.members.me().health.as_ref().map(|h| h.relayed.clone()).unwrap_or_default();
        let broken = relayed.iter().filter(|id| !before.contains(id));
        for id in broken.chain(before.iter().filter(|id| !relayed.contains(id))) {
            if let Some(to) = ctx.member_info(*id).map(|m| m.node) {
                ctx.emit(Event::LinkRelayed {
                    to,
                    via: ctx.members.relay_to(*id).filter(|_| relayed.contains(id)),
                });
            }
        }
    }

    /// A stopped replica's node still answers pings, so its followers learn only from gossip that it does not lead.
    fn react_to_stopped_replicas(&mut self) {
        let stopped: Vec<(PartitionId, NodeRef)> = listed(&self.ctx, |h| &h.stopped).collect();
        for (id, node) in stopped {
            self.replicas.on_replica_stopped(&mut self.ctx, id, node.id);
        }
    }

    /// The partitions in which this node finds no leader, although one serves the other nodes.
    fn unserved_count(&self, stuck: &[(PartitionId, NodeRef)]) -> usize {
        let is_shared = |p: &Partition| p.log.is_leader() || stuck.iter().any(|(id, _)| *id == p.id);
        let mut unserved: BTreeSet<PartitionId> =
            self.overdue_replicas().filter(|p| !is_shared(p)).map(|p| p.id).collect();
        if !unserved.is_empty() && do_all_claim(&self.ctx) {
            let claimed = claimants(&self.ctx);
            unserved.retain(|id| claimed[id.index()].is_some());
        }
        unserved.union(&claimed_out_of_reach(&self.ctx)).count()
    }

    /// The lasting faults that the members report.
    pub(super) fn lasting_faults(&self) -> AvailabilityStatus {
        let ctx = &self.ctx;
        let link = |(other, node): (NodeId, NodeRef)| {
            let other = ctx.member_info(other)?.node;
            Some((node.min(other), node.max(other)))
        };
        let refused = |(node, h): (NodeRef, &Health)| {
            Some((node, usize::try_from(h.replicas_refused).ok().filter(|n| *n > 0)?))
        };
        let stuck: Vec<(PartitionId, NodeRef)> = listed(ctx, |h| &h.stuck).collect();
        AvailabilityStatus {
            impaired: live_members(ctx).filter_map(|m| Some((m.node, ctx.impairment(m.node.id)?))).collect(),
            relayed_links: listed(ctx, |h| &h.relayed)
                .filter_map(link)
                .collect::<BTreeSet<_>>()
                .into_iter()
                .collect(),
            replicas_refused: reports(ctx).filter_map(refused).collect(),
            stopped: listed(ctx, |h| &h.stopped).collect(),
            partitions_unserved: self.unserved_count(&stuck),
            stuck,
            ..AvailabilityStatus::default()
        }
    }
}

fn live_members(ctx: &Context) -> impl Iterator<Item = &MemberInfo> {
    ctx.members.live_infos().filter(|m| ctx.is_live(m.node.id))
}

/// The live members that report a fault, this node included.
pub(super) fn reports(ctx: &Context) -> impl Iterator<Item = (NodeRef, &Health)> {
    live_members(ctx).filter_map(|m| Some((m.node, m.health.as_deref()?)))
}

/// The items of one list in all reports, each with the member that reports it.
fn listed<T: Copy + 'static>(
    ctx: &Context,
    list: fn(&Health) -> &Vec<T>,
) -> impl Iterator<Item = (T, NodeRef)> {
    reports(ctx)
        .flat_map(move |(node, h)| list(h).iter().take(Health::LISTED_MAX).map(move |item| (*item, node)))
}
