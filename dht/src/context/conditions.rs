//! Rates the health of each member, and decides from it who can vote in a partition and who should lead it.
//!
//! [`Context::member`] derives a [`MemberCondition`] from the failure detector, from gossip, and from
//! greetings. The parts that compare members with each other are cached in [`Ranking`].
//!
//! A member that has restarted does not lead for `restart_delay`, which doubles with each further restart.
//!
//! The *condition* is this node's rating of a member's health (`docs/design/health.md`). Each member gossips
//! a *report* (`fitness`) with its *standing*: whether it is slow, outside the zone that should lead, or far
//! from the others. A member is:
//!
//! - *outranked* if a live holder has a better standing.
//! - *degraded* if it gets too little CPU time, or only small packets reach it.
//!
//! Invariants:
//! 1. Who is outranked depends only on the reports, so nodes agree on it as soon as their member tables do.
//! 2. No member is outranked while the report of one is missing, because that one might hand leadership back.

use super::Context;
use messages::api::{Degradation, Event};
use messages::greeting::Willingness;
use paxos::Replica;
use ring::backoff::Backoff;
use ring::hold_down::HoldDown;
use ring::members::{
    Contact, Disk, Impairment, Life, MemberCondition, MemberInfo, MemberState, Standing, Vote, find_degraded,
};
use ring::{NodeId, NodeRef, PartitionId};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use store::Command;

/// The most doublings of the time for which a member that keeps restarting does not lead.
const RESTART_DOUBLINGS_MAX: u32 = 7;
/// A node's restarts are forgotten after this many times `restart_delay` without one.
const RESTART_FORGET_FACTOR: u32 = 150;

/// What stays the same when a node restarts. A memory-only node gets a new id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Host {
    Durable(NodeId),
    Memory(SocketAddr),
}

/// The latest restart of a host.
#[derive(Debug, Default)]
struct Restart {
    /// The host's present node.
    node: NodeId,
    /// The delay during which that node does not lead.
    delay: HoldDown,
}

/// The members that would lead worse than others, as of the last `refresh_ranking` and `refresh_faults`.
#[derive(Debug, Default)]
pub(super) struct Ranking {
    /// Whether the members' reports are complete (invariant 2).
    is_in_force: bool,
    /// Each outranked member, with its own standing.
    outranked: BTreeMap<NodeId, Standing>,
    degraded: Vec<(NodeRef, Degradation)>,
    /// The members that were impaired at the last refresh.
    impaired: Vec<(NodeId, Impairment)>,
    /// The hosts that have restarted lately.
    restarts: BTreeMap<Host, Restart>,
}

impl Context {
    /// The condition of this node or of another one.
    pub(crate) fn member(&self, id: NodeId) -> MemberCondition {
        let is_me = id == self.me.id;
        let other = self.members.get(id);
        let info = if is_me { Some(self.members.me()) } else { other.map(|m| &m.info) };
        let fitness = info.and_then(MemberInfo::fitness);
        let contact = other.map_or(Contact::Answering, |m| self.members.contact(self.now, m));
        // A memory-only member that had this node's address has lost its replicas, even if it is not yet
        // suspected.
        let is_predecessor = !id.is_durable() && other.is_some_and(|m| m.info.node.addr == self.me.addr);
        MemberCondition {
            life: life_of(info, is_me),
            contact: if is_predecessor { contact.max(Contact::Overdue) } else { contact },
            disk: info.map_or(Disk::Ok, |m| self.disk_condition(m, is_me)),
            is_proved_dead: self.process.is_dead(id),
            avoids_leading: self.avoids_leading(id),
            is_catching_up: self.ranking.is_in_force && fitness.is_some_and(|f| !f.is_caught_up),
            has_restarted: self.ranking.restarts.values().any(|r| r.node == id && r.delay.holds),
            is_degraded: self.ranking.degraded.iter().any(|(node, _)| node.id == id),
            outranked: self.ranking.outranked.get(&id).copied(),
        }
    }

    /// Rates a member's disk, and tells a slow disk from a failed one.
    fn disk_condition(&self, member: &MemberInfo, is_me: bool) -> Disk {
        // If a usual sync takes half of the stall threshold, a stall means that the disk is slow, and not
        // that it has failed.
        let is_usually_slow = || {
            let sync_ms = member.fitness().map_or(0, |f| f.sync_ms);
            u128::from(sync_ms) * 2 >= self.config.disk_stall_after.as_millis()
        };
        match self.impairment(member) {
            None => Disk::Ok,
            Some(Impairment::DiskFull) => Disk::Full,
            Some(Impairment::DiskStalled) if is_me && self.is_disk_hanging() => Disk::Failed,
            Some(Impairment::DiskStalled) if is_usually_slow() => Disk::Slow,
            Some(Impairment::DiskStalled | Impairment::DiskGone) => Disk::Failed,
        }
    }

    /// Whether a member asks not to lead, because it is stopping or its disk is slow. Other members say so in
    /// their greetings.
    fn avoids_leading(&self, id: NodeId) -> bool {
        if id == self.me.id {
            return self.peers.is_stopping || self.peers.has_slow_disk;
        }
        id.is_durable() && self.peers.report(id).is_some_and(|r| r.willingness != Willingness::Willing)
    }

    /// Whether a durable member's process is about to exit.
    pub(crate) fn is_stopping(&self, id: NodeId) -> bool {
        if id == self.me.id {
            return self.peers.is_stopping;
        }
        id.is_durable() && self.peers.report(id).is_some_and(|r| r.willingness == Willingness::Stopping)
    }

    /// The conditions of a partition's members.
    pub(crate) fn members_of(&self, log: &Replica<Command>) -> impl Iterator<Item = MemberCondition> {
        log.members().nodes.iter().map(|n| self.member(n.id))
    }

    /// The entries of the live members, this node included.
    pub(crate) fn live_members(&self) -> impl Iterator<Item = &MemberInfo> {
        self.members.in_ring().filter(|m| self.member(m.node.id).is_live())
    }

    /// Whether a partition has a quorum among the members that meet `how`, which says how sure and how prompt
    /// a vote must be.
    pub(crate) fn has_quorum(&self, log: &Replica<Command>, how: Vote) -> bool {
        log.has_quorum(&self.process, |id| self.member(id).votes(how))
    }

    /// What is wrong with the disk of this node or of another member.
    pub(crate) fn impairment(&self, member: &MemberInfo) -> Option<Impairment> {
        if member.node.id != self.me.id {
            member.impairment()
        } else if self.disk.is_gone() {
            Some(Impairment::DiskGone)
        } else if self.is_disk_stalled() {
            Some(Impairment::DiskStalled)
        } else {
            self.disk.is_full().then_some(Impairment::DiskFull)
        }
    }

    /// Whether a stall of its disk keeps this node from accepting, proposing and campaigning in a partition.
    /// That is always so if the disk *hangs*, for much longer than its syncs usually take. If it is merely
    /// slow, that is so only if the reliable members have a quorum without this node.
    pub(crate) fn is_sidelined(&self, log: &Replica<Command>) -> bool {
        self.is_disk_stalled() && (self.is_disk_hanging() || self.has_quorum(log, Vote::Reliably))
    }

    /// Whether this node is still in the delay after a restart, during which the others do not let it lead. A
    /// memory-only node counts its restarts by the former members at its address. A durable one does not know
    /// when its earlier restarts were, and counts only the last.
    pub(crate) fn has_just_restarted(&self) -> bool {
        let restarts = if self.me.id.is_durable() {
            usize::from(self.boots.current().boot > 0)
        } else {
            self.members.iter().filter(|m| m.info.node.addr == self.me.addr).count()
        };
        let delays = Backoff::doubling(self.config.restart_delay, RESTART_DOUBLINGS_MAX);
        restarts > 0 && self.uptime() < delays.delay(u32::try_from(restarts - 1).unwrap_or(u32::MAX))
    }

    /// Updates the degraded and the impaired members from the member table, and returns whether they have
    /// changed.
    pub(super) fn refresh_faults(&mut self) -> bool {
        // Members are degraded in comparison with the median. Absent members (durable ones that are down)
        // count for that median, or each restart of a crashing one could move leadership between the others.
        let mut degraded =
            find_degraded(self.members.in_ring().chain(self.members.absent().map(|m| &m.info)));
        degraded.retain(|(node, _)| self.members.absent().all(|m| m.info.node.id != node.id));
        let impaired: Vec<_> =
            self.members.in_ring().filter_map(|m| Some((m.node.id, m.impairment()?))).collect();
        let has_changed = degraded != self.ranking.degraded || impaired != self.ranking.impaired;
        self.ranking.impaired = impaired;
        let before = core::mem::replace(&mut self.ranking.degraded, degraded.clone());
        for (node, why) in degraded.into_iter().filter(|entry| !before.contains(entry)) {
            self.emit(Event::MemberDegraded(node, why));
        }
        has_changed
    }

    /// Members that should not lead partitions, each with the reason.
    pub(crate) fn degraded(&self) -> &[(NodeRef, Degradation)] {
        &self.ranking.degraded
    }

    /// Starts the delay during which a member that has restarted does not lead.
    pub(crate) fn record_restart(&mut self, node: NodeRef) {
        let host = if node.id.is_durable() { Host::Durable(node.id) } else { Host::Memory(node.addr) };
        let restart = self.ranking.restarts.entry(host).or_default();
        restart.node = node.id;
        // `release` ends a delay that is still running, and counts it, so that the next one is twice as long.
        restart.delay.release();
        restart.delay.impose(self.now);
    }

    /// Ends the restart delays that have passed, and forgets the hosts that have not restarted for long.
    pub(crate) fn end_restart_delays(&mut self) {
        let first_delay = self.config.restart_delay;
        let mut has_ended = false;
        self.ranking.restarts.retain(|_, Restart { delay, .. }| {
            if delay.holds {
                let still_holds =
                    delay.check(self.now, Backoff::doubling(first_delay, RESTART_DOUBLINGS_MAX));
                has_ended |= !still_holds;
            }
            self.now.since(delay.observed_at) < first_delay * RESTART_FORGET_FACTOR
        });
        if has_ended {
            self.recheck_placement();
        }
    }

    /// Updates the ranking from the member table, and returns whether leaders may have to move.
    pub(super) fn refresh_ranking(&mut self) -> bool {
        // The ranking needs every member's report (invariant 2). An entry that was read from disk has none
        // until its member has been greeted, and is not waited for.
        let has_report = |m: &MemberInfo| m.leadership.is_some();
        let is_in_force = self.members.in_ring().all(|m| has_report(m) || self.is_ungreeted(m.node.id));
        let standings = self.members.in_ring().filter_map(|m| Some((m.node.id, m.fitness()?.standing)));
        // A lower standing is better.
        let best = self.live_holders().filter_map(MemberInfo::fitness).map(|f| f.standing).min();
        let outranked: BTreeMap<_, _> = standings
            .filter(|(_, standing)| is_in_force && best.is_some_and(|best| *standing > best))
            .collect();
        let has_changed = self.ranking.is_in_force != is_in_force || self.ranking.outranked != outranked;
        self.ranking.is_in_force = is_in_force;
        let before = core::mem::replace(&mut self.ranking.outranked, outranked);
        if has_changed {
            self.emit_outranked(&before, best);
        }
        has_changed
    }

    /// Emits an event for each member whose entry in `outranked` is not as it was `before`. Its *handicap* is
    /// the respect in which its standing is worse than the `best` one, or `None` if it is no longer
    /// outranked.
    fn emit_outranked(&mut self, before: &BTreeMap<NodeId, Standing>, best: Option<Standing>) {
        let has_changed = |node: &NodeRef| before.get(&node.id) != self.ranking.outranked.get(&node.id);
        let changed: Vec<NodeRef> = self.members.in_ring().map(|m| m.node).filter(has_changed).collect();
        let Some(best) = best else { return };
        for node in changed {
            let handicap = self.member(node.id).outranked.map(|own| own.handicap(best));
            self.emit(Event::MemberOutranked(node, handicap));
        }
    }

    /// The members that the placement gives replicas, without the dead ones.
    pub(crate) fn live_holders(&self) -> impl Iterator<Item = &MemberInfo> + Clone {
        self.members.in_ring().filter(|m| self.placement.computed().holder(m.node.id).is_some())
    }

    /// A partition's members in the order in which those of equal rank should lead, from the preferred leader
    /// on.
    ///
    /// For example, with the members A, B and C, partition 0 has the order A, B, C, and partition 3 has A, C,
    /// B. If A does not lead, B and C therefore share its partitions.
    pub(crate) fn leader_order<'a>(
        &self,
        partition: PartitionId,
        members: &'a [NodeRef],
    ) -> impl Iterator<Item = NodeRef> + Clone + use<'a> {
        let count = members.len().max(1);
        let round = partition.index() / count;
        let first_on_ring = if partition.is_shared_log() { self.first_on_ring(members) } else { None };
        let preferred = first_on_ring.unwrap_or(partition.index() % count);
        // A *round* is `count` consecutive partitions, each with another preferred leader. Every second round
        // goes through the members backwards, so that the partitions of a member that does not lead go to
        // both of its neighbours.
        let is_reversed = round % 2 == 1 && self.ranking.is_in_force;
        // Modulo `count`, a step of `count - 1` is one step back.
        let step = if is_reversed { count - 1 } else { 1 };
        (0..members.len()).map(move |nth| members[(preferred + nth * step) % count])
    }

    /// The position in `members` of the one whose predecessor on the hash ring is no member. `None` if all
    /// holders are members. For example, on the hash ring A, B, C, D, that is C for the members A, C and D.
    /// Each node is the first of one such group, so this spreads the leaders of the shared logs.
    fn first_on_ring(&self, members: &[NodeRef]) -> Option<usize> {
        let places = || {
            self.hash_ring().iter().map(|(_, node)| members.iter().position(|member| member.id == node.id))
        };
        let predecessors = places().next_back().into_iter().chain(places());
        predecessors.zip(places()).find_map(|(before, place)| if before.is_none() { place } else { None })
    }

    /// The member that probably leads a partition. Among equally suited members, one that claims the
    /// partition comes first, because a joined partition has the leader of its shared log instead of its
    /// preferred one.
    pub(crate) fn presumed_leader(&self, partition: PartitionId, members: &[NodeRef]) -> Option<NodeRef> {
        let claims = |node: &NodeRef| {
            let leadership = self.member_info(node.id).and_then(|info| info.leadership.as_ref());
            self.config.shares_logs
                && leadership.is_some_and(|leadership| leadership.claims.contains(partition))
        };
        self.leader_order(partition, members).min_by_key(|n| (self.member(n.id).leader_key(), !claims(n)))
    }

    /// The one of a partition's members that would lead best.
    pub(crate) fn best_leader(&self, partition: PartitionId, members: &[NodeRef]) -> Option<NodeRef> {
        self.leader_order(partition, members).min_by_key(|n| self.member(n.id).leader_key())
    }
}

/// Where a node is in its membership of the ring, according to its entry in the member table.
fn life_of(info: Option<&MemberInfo>, is_me: bool) -> Life {
    match info {
        None => Life::Unknown,
        Some(m) if !is_me && m.state == MemberState::Left => Life::Left,
        // A node raises its incarnation above 1 when it first changes its own entry, which confirms its join.
        Some(m) if !is_me && m.incarnation <= 1 => Life::Admitted,
        // Only this node itself gets here with the state `Left`.
        Some(m) if matches!(m.state, MemberState::Leaving | MemberState::Left) => Life::Leaving,
        Some(_) => Life::Member,
    }
}
