//! Ranks the members by the fitness that they gossip. `membership::fitness_report` produces those reports.
//!
//! Invariants:
//! 1. The ranking depends only on the reports, so nodes agree on it as soon as their member tables do.
//! 2. No member is outranked while one has an older protocol, because that one would hand leadership back.

use super::Context;
use super::restarts::Restarts;
use messages::api::{Degradation, Event};
use ring::members::{Impairment, MemberInfo, Standing, find_degraded};
use ring::{NodeId, NodeRef, PartitionId};
use std::collections::BTreeMap;

/// The members that would lead worse than others.
#[derive(Debug, Default)]
pub(super) struct Ranking {
    is_in_force: bool,
    outranked: BTreeMap<NodeId, Standing>,
    degraded: Vec<(NodeRef, Degradation)>,
    /// The members that were impaired at the last refresh.
    impaired: Vec<(NodeId, Impairment)>,
    restarts: Restarts,
}

impl Context {
    /// Updates the degraded and the impaired members from the member table, and returns whether they have changed.
    pub(super) fn refresh_faults(&mut self) -> bool {
        // Absent members count for the median, or each restart of a crashing one could move leadership between the others.
        let absent: Vec<&MemberInfo> = self.members.absent().map(|m| &m.info).collect();
        let mut degraded = find_degraded(self.members.live_infos().chain(absent.iter().copied()));
        degraded.retain(|(node, _)| absent.iter().all(|m| m.node.id != node.id));
        let impaired: Vec<_> =
            self.members.live_infos().filter_map(|m| Some((m.node.id, m.impairment()?))).collect();
        let has_changed = degraded != self.ranking.degraded || impaired != self.ranking.impaired;
        self.ranking.impaired = impaired;
        let before = core::mem::replace(&mut self.ranking.degraded, degraded.clone());
        for (node, why) in degraded.into_iter().filter(|w| !before.contains(w)) {
            self.emit(Event::MemberDegraded(node, why));
        }
        has_changed
    }

    /// Members that should not lead partitions, each with the reason.
    pub(crate) fn degraded(&self) -> &[(NodeRef, Degradation)] {
        &self.ranking.degraded
    }

    pub(crate) fn record_restart(&mut self, node: NodeRef) {
        self.ranking.restarts.record(self.now, node);
    }

    pub(super) fn has_restart_delay(&self, id: NodeId) -> bool {
        self.ranking.restarts.is_delayed(id)
    }

    /// Lets the restarted members lead whose delay has passed.
    pub(crate) fn end_restart_delays(&mut self) {
        if self.ranking.restarts.expire(self.now, self.config.restart_delay) {
            self.recheck_placement();
        }
    }

    /// Updates the ranking from the member table, and returns whether leaders may have to move.
    pub(super) fn refresh_ranking(&mut self) -> bool {
        // An entry that was read from disk has no report until its member has been greeted.
        let is_in_force =
            self.members.live_infos().all(|m| m.leadership.is_some() || self.is_ungreeted(m.node.id));
        let standings = self.members.live_infos().filter_map(|m| Some((m.node.id, m.fitness()?.standing)));
        let best = self.live_holders().filter_map(MemberInfo::fitness).map(|f| f.standing).min();
        let outranked: BTreeMap<_, _> = standings
            .filter(|(_, standing)| is_in_force && best.is_some_and(|best| *standing > best))
            .collect();
        let has_changed = self.ranking.is_in_force != is_in_force || self.ranking.outranked != outranked;
        self.ranking.is_in_force = is_in_force;
        let before = core::mem::replace(&mut self.ranking.outranked, outranked);
        if let Some(best) = best.filter(|_| has_changed) {
            self.report_ranking(&before, best);
        }
        has_changed
    }

    /// Emits an event for each member whose entry among the outranked ones has changed.
    fn report_ranking(&mut self, before: &BTreeMap<NodeId, Standing>, best: Standing) {
        let has_changed = |node: &NodeRef| before.get(&node.id).copied() != self.outranked(node.id);
        let changed: Vec<NodeRef> = self.members.live_infos().map(|m| m.node).filter(has_changed).collect();
        for node in changed {
            let handicap = self.outranked(node.id).map(|standing| standing.handicap(best));
            self.emit(Event::MemberOutranked(node, handicap));
        }
    }

    /// The members that the placement gives replicas, without the dead ones.
    pub(crate) fn live_holders(&self) -> impl Iterator<Item = &MemberInfo> + Clone {
        self.members.live_infos().filter(|m| self.placement.computed().holder(m.node.id).is_some())
    }

    /// A member's standing, if another member has a better one.
    pub(crate) fn outranked(&self, id: NodeId) -> Option<Standing> {
        self.ranking.outranked.get(&id).copied()
    }

    /// Whether a member has yet to get its replicas up to date, or to learn how far it is from the others.
    pub(crate) fn is_catching_up(&self, id: NodeId) -> bool {
        self.ranking.is_in_force
            && self.member_info(id).and_then(MemberInfo::fitness).is_some_and(|f| !f.is_caught_up)
    }

    /// A partition's members in the order in which those of equal rank should lead, from the preferred leader on.
    pub(crate) fn leader_order<'a>(
        &self,
        partition: PartitionId,
        members: &'a [NodeRef],
    ) -> impl Iterator<Item = NodeRef> + Clone + use<'a> {
        let count = members.len().max(1);
        let (round, preferred) = (partition.index() / count, partition.index() % count);
        // The partitions of a member that does not lead go to the slots on both sides of it. Older releases use only one.
        let is_reversed = round % 2 == 1 && self.ranking.is_in_force;
        let step = if is_reversed { count - 1 } else { 1 };
        (0..members.len()).map(move |nth| members[(preferred + nth * step) % count])
    }

    /// The one of a partition's members that would lead best.
    pub(crate) fn best_leader(&self, partition: PartitionId, members: &[NodeRef]) -> Option<NodeRef> {
        self.leader_order(partition, members)
            .min_by_key(|n| (self.leader_rank(n.id), self.is_catching_up(n.id)))
    }

    /// Drops the members that are less likely to lead than another of them.
    pub(crate) fn retain_likely_leaders(&self, members: &mut Vec<NodeRef>) {
        let key = |n: &NodeRef| (self.outranked(n.id), self.is_catching_up(n.id));
        let best = members.iter().map(key).min();
        members.retain(|n| Some(key(n)) == best);
    }
}
