//! The failure detector's periodic step: probing, suspicion, dissemination and anti-entropy.
//!
//! A *ping* is one message. To *probe* a member is here to ping it again and again, directly and through
//! relays, until it answers or is declared dead. Its `probe_state` is set meanwhile. The pings are numbered,
//! and in the code that number is called `probe` too.
//!
//! A *monitored* member is probed whenever it is silent. In a small ring every member is monitored. In a
//! large ring the neighbours by position are, and a random member is probed now and then.
//!
//! *Updates* of the member table travel on the pings. An *urgent* one, which changes the membership, also
//! gets pings of its own. A *digest* summarizes the table, so that two nodes can find where theirs differ. A
//! *detour* is the route through a relay to a member whose direct link is broken (`detours`).
//!
//! Source: Das, Gupta, Motivala 2002, SWIM, section 3; Dadgar, Phillips, Currey 2018, Lifeguard.

use super::detector::{ProbeState, ProbeVerdict, micros};
use super::info::EntryChange;
use super::{Contact, Gossip, MemberEvent, MemberInfo, MemberState, Members};
use crate::ident::{NodeId, NodeRef};
use crate::time::Time;
use core::time::Duration;
use rand_chacha::ChaCha8Rng;
use rand_core::Rng;
use std::collections::BTreeSet;

/// A node probes one replaced member in this time.
const REPLACED_PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// A member counts as recently joined for this many times `dead_after`.
const RECENT_JOIN_FACTOR: u32 = 5;
/// During a mass join, the death timeout is doubled this many times.
const MASS_JOIN_TIMEOUT_DOUBLINGS: u32 = 3;

/// The deadlines and targets of the periodic tasks.
#[derive(Clone, Debug, Default)]
pub(super) struct ProbeSchedule {
    /// The earliest time of the next step. `None` while the detector is stopped.
    step: Option<Time>,
    /// When urgent updates are next sent to random members.
    round: Time,
    /// When the next digest is sent.
    digest: Time,
    /// When the next dead member is pinged, and the detours are checked.
    dead_probe: Time,
    /// When the next replaced member is probed.
    replaced_probe: Time,
    /// The dead member that was probed last.
    last_dead_probed: NodeId,
    /// Whether the table has a dead member, which may come back.
    has_dead: bool,
    /// Whether this node's entry has changed. Monitored members are sent the change at the next step.
    pub(super) has_own_update: bool,
    /// Whether the two lists below need rebuilding.
    pub(super) is_stale: bool,
    /// Members, by id.
    members: Vec<NodeId>,
    /// The members that are pinged whenever they are silent.
    monitored: Vec<NodeId>,
}

impl ProbeSchedule {
    pub(super) fn is_monitored(&self, id: NodeId) -> bool {
        self.monitored.contains(&id)
    }
}

impl Members {
    /// When to call [`Members::handle_timeout`]. `None` while there is no member to monitor.
    pub fn next_timeout(&self) -> Option<Time> {
        let step = self.schedule.step?;
        Some(self.idle_until().map_or(step, |rest| step.max(rest)))
    }

    /// How long a member may be silent before it is pinged. The two sides of a pair use different values, so
    /// that one pings first and the other does not need to.
    fn ping_after(&self, id: NodeId) -> Duration {
        let interval = self.config.ping_interval;
        if id < self.me.node.id { interval } else { interval + interval / 8 }
    }

    /// The next deadline if the detector is idle: no probe is unanswered and no urgent update is queued.
    fn idle_until(&self) -> Option<Time> {
        let s = &self.schedule;
        let is_probing = |id: &NodeId| self.get(*id).is_some_and(|m| m.probe_state.is_some());
        if s.is_stale || s.has_own_update || self.updates.is_urgent() || self.probing.iter().any(is_probing) {
            return None;
        }
        let mut until =
            if s.has_dead || !self.detours.is_empty() { s.digest.min(s.dead_probe) } else { s.digest };
        for id in &s.monitored {
            let m = self.get(*id)?;
            until = until.min(m.last_contact + self.ping_after(*id)).min(m.next_ping(&self.config));
        }
        Some(until)
    }

    /// Runs the step that is due. Any delay after [`Members::next_timeout`] counts as a local stall.
    pub fn handle_timeout(&mut self, now: Time) {
        let Some(due) = self.next_timeout().filter(|due| *due <= now) else { return };
        if self.table.others.is_empty() || self.me.state == MemberState::Left {
            self.schedule.step = None;
            return;
        }
        self.schedule.step = Some(now + self.config.step());
        let stall = now.since(due);
        if stall >= self.config.step() {
            self.discount_stall(now, stall);
        }
        self.refresh();
        self.advance_probes(now);
        self.ping_monitored(now);
        self.ask_for_answers(now);
        self.send_own_update();
        if now >= self.schedule.round {
            self.schedule.round = now + 3 * self.config.step();
            self.disseminate(now);
        }
        if now >= self.schedule.dead_probe {
            self.schedule.dead_probe = now + self.config.dead_probe_interval;
            self.probe_next_dead(now);
            self.check_detours(now);
        }
        if now >= self.schedule.digest {
            self.schedule.digest = now + self.config.digest_interval;
            self.anti_entropy(now);
        }
    }

    /// Called when the connection to `peer` breaks or cannot be established. The peer is probed immediately,
    /// both directly and indirectly, and is suspected sooner if it does not respond. Nothing happens if the
    /// break is known already, or the peer is reached through a relay.
    pub fn connection_lost(&mut self, now: Time, peer: NodeId) {
        if self.relay_to(peer).is_some() {
            return;
        }
        let first_probe = self.probe + 1;
        let Some(m) = self.table.others.get_mut(&peer).filter(|m| m.is_in_ring()) else { return };
        let contact_at = m.last_contact;
        let probe_state =
            m.probe_state.get_or_insert_with(|| ProbeState::new(&self.config, now, contact_at, first_probe));
        if probe_state.on_disconnect(now) {
            self.probing.insert(peer);
            self.refresh();
            self.ping(now, peer);
            self.probe_indirectly(peer);
        }
    }

    /// Starts probing a member, unless that is under way. The caller has reason to doubt that it can be
    /// reached.
    pub fn probe(&mut self, now: Time, id: NodeId) {
        if self.get(id).is_some_and(|m| m.is_in_ring() && m.probe_state.is_none()) {
            self.ping(now, id);
            if self.relay_to(id).is_some() {
                self.probe_indirectly(id);
            }
        }
    }

    /// Whether this node pings a member whenever it is silent. In a large ring, only its neighbours do.
    pub fn is_monitored(&self, id: NodeId) -> bool {
        self.schedule.is_monitored(id)
    }

    /// Whether the distance to some monitored member is unknown, although that member may answer pings.
    pub fn is_measuring(&self) -> bool {
        let is_reachable = |id: NodeId| self.is_live(id) && self.relay_to(id).is_none();
        self.schedule
            .monitored
            .iter()
            .any(|id| is_reachable(*id) && self.get(*id).is_some_and(|m| m.distance().is_none()))
    }

    /// Starts the periodic step, unless it is running.
    pub(super) fn start(&mut self, now: Time) {
        if self.schedule.step.is_some() || self.me.state == MemberState::Left {
            return;
        }
        // Jitter keeps nodes that start together from running in lockstep.
        let spread = micros(self.config.digest_interval).max(1);
        self.schedule.step = Some(now);
        self.schedule.digest = Time(now.0.saturating_add(self.rng.next_u64() % spread));
    }

    /// Keeps the time in which this node did not run from counting as the probed members' silence.
    fn discount_stall(&mut self, now: Time, stall: Duration) {
        for id in &self.probing {
            if let Some(p) = self.table.others.get_mut(id).and_then(|m| m.probe_state.as_mut()) {
                p.discount_stall(&self.config, now, stall);
            }
        }
    }

    /// Rebuilds the lists of members and monitored members, if they are stale.
    fn refresh(&mut self) {
        if !core::mem::take(&mut self.schedule.is_stale) {
            return;
        }
        let members: Vec<NodeId> = self.iter().filter(|m| m.is_in_ring()).map(|m| m.info.node.id).collect();
        self.schedule.monitored =
            if members.len() < self.config.monitor_all_max { members.clone() } else { self.neighbours() };
        self.schedule.members = members;
        let has_dead = self.iter().any(|m| m.info.state == MemberState::Dead && !m.is_replaced());
        self.schedule.has_dead = has_dead;
    }

    /// The nearest members by position, on both sides.
    fn neighbours(&self) -> Vec<NodeId> {
        let mut ring: Vec<_> = self.in_ring().map(|i| (i.position, i.node.id)).collect();
        ring.sort_unstable();
        let n = ring.len();
        let here = ring.iter().position(|(_, id)| *id == self.me.node.id).unwrap_or(0);
        let near: BTreeSet<NodeId> = (1..=self.config.neighbours_per_side)
            .flat_map(|d| [here + d, here + n.saturating_sub(d)])
            .filter_map(|i| ring.get(i % n).map(|(_, id)| *id))
            .filter(|id| *id != self.me.node.id)
            .collect();
        near.into_iter().collect()
    }

    /// Whether many nodes have joined recently. They all connect to each other and so respond slowly. If one
    /// were wrongly declared dead, the next joiner would get its position, and one of the two would end up
    /// holding almost nothing.
    fn is_mass_join(&self, now: Time) -> bool {
        let new_for = self.config.dead_after.saturating_mul(RECENT_JOIN_FACTOR);
        let new = self.iter().filter(|m| m.is_in_ring() && now.since(m.since) < new_for);
        new.count() >= self.config.monitor_all_max
    }

    /// Suspects or declares dead each probed member that has been silent for long enough. Pings each one that
    /// is not dead again, unless the ack of its last ping may still be on its way.
    fn advance_probes(&mut self, now: Time) {
        // `is_mass_join` reads the whole table, so it is asked only if some member is lost.
        let suspects =
            self.probing.iter().filter_map(|id| self.get(*id)).any(|m| self.contact(now, m) >= Contact::Lost);
        let doublings_min = if suspects && self.is_mass_join(now) { MASS_JOIN_TIMEOUT_DOUBLINGS } else { 0 };
        for id in core::mem::take(&mut self.probing) {
            let (relays, round_trip) = (self.schedule.members.len(), self.round_trip(id));
            let Some(m) = self.table.others.get_mut(&id) else { continue };
            // A member without a state has answered, and so leaves `probing`.
            let Some(probe_state) = m.probe_state.as_mut() else { continue };
            probe_state.round_trip = round_trip;
            // Earlier pings shorten the allowance for the round trip. They count only for a monitored member,
            // which has been pinged again and again, and only since its return if it was dead.
            probe_state.unanswered_since = m
                .unanswered_since
                .filter(|_| self.schedule.monitored.contains(&id))
                .map(|at| at.max(m.since));
            let wants_indirect = probe_state.is_indirect_probe_due(&self.config, now);
            let is_early = probe_state.is_ack_expected(now);
            match probe_state.verdict(
                &self.config,
                now,
                m.is_suspected,
                m.timeout_doublings.max(doublings_min),
                // Whether there is another member to ping it through.
                relays > 1,
            ) {
                ProbeVerdict::Dead => {
                    self.declare_dead(now, id);
                    continue;
                }
                ProbeVerdict::Suspected if !m.is_suspected => {
                    m.is_suspected = true;
                    self.event(MemberEvent::Suspected(id));
                }
                ProbeVerdict::Suspected | ProbeVerdict::Pending => {}
            }
            self.probing.insert(id);
            if is_early {
                continue;
            }
            self.ping(now, id);
            if wants_indirect {
                self.probe_indirectly(id);
            }
        }
    }

    fn declare_dead(&mut self, now: Time, id: NodeId) {
        let Some(m) = self.table.others.get_mut(&id) else { return };
        m.info.state = MemberState::Dead;
        m.since = now;
        m.is_suspected = false;
        m.probe_state = None;
        self.table.has_changed = true;
        self.schedule.is_stale = true;
        self.updates.push(id, EntryChange::Membership);
        self.event(MemberEvent::Dead(id));
    }

    fn ping_monitored(&mut self, now: Time) {
        let is_silent = |id: &NodeId, least: Duration| {
            self.get(*id).is_some_and(|m| {
                m.is_in_ring() && m.probe_state.is_none() && now.since(m.last_contact) >= least
            })
        };
        if !self.schedule.monitored.iter().any(|id| is_silent(id, self.ping_after(*id))) {
            return;
        }
        // Also ping the members that are due soon. This saves loop iterations on both sides.
        let soon = self.config.ping_interval / 2;
        let silent: Vec<NodeId> =
            self.schedule.monitored.iter().filter(|id| is_silent(id, soon)).copied().collect();
        for id in silent {
            self.probe(now, id);
        }
    }

    /// Pings the monitored members whose periodic ping is due, even if they are not silent. Only an answer
    /// shows that a member can receive, and measures its round trip.
    fn ask_for_answers(&mut self, now: Time) {
        let is_due = |id: &&NodeId| self.get(**id).is_some_and(|m| now >= m.next_ping(&self.config));
        for id in self.schedule.monitored.iter().filter(is_due).copied().collect::<Vec<_>>() {
            self.send_ping(now, id);
        }
    }

    fn send_own_update(&mut self) {
        if !core::mem::take(&mut self.schedule.has_own_update) {
            return;
        }
        for id in self.schedule.monitored.clone() {
            let Some(to) = self.get(id).map(|m| m.info.node) else { continue };
            self.send(to, Gossip::Table { members: vec![self.me.clone()], has_data: self.has_data });
        }
    }

    /// Sends urgent updates to random members. Unmonitored ones are pinged without starting to probe them:
    /// otherwise the additional probes would keep an overloaded ring overloaded.
    fn disseminate(&mut self, now: Time) {
        if !self.updates.is_urgent() {
            return;
        }
        for id in self.sample(self.config.fanout, self.me.node.id) {
            if self.schedule.monitored.contains(&id) {
                self.ping(now, id);
            } else {
                self.send_ping(now, id);
            }
        }
    }

    /// Expires old entries, then sends one random member a digest, and a ping to measure the round-trip time.
    fn anti_entropy(&mut self, now: Time) {
        self.table.forget(&self.config, now);
        self.round_trip_max =
            self.iter().filter(|m| m.is_in_ring()).filter_map(|m| m.round_trip).max().unwrap_or_default();
        for id in self.sample(1, self.me.node.id) {
            let Some(to) = self.get(id).map(|m| m.info.node) else { continue };
            self.ping(now, id);
            self.send_digest(now, to);
        }
    }

    /// Pings a member and keeps probing it until it responds.
    fn ping(&mut self, now: Time, id: NodeId) {
        let (probe, round_trip) = (self.probe + 1, self.round_trip(id));
        let Some(m) = self.table.others.get_mut(&id).filter(|m| m.is_in_ring()) else { return };
        let contact_at = m.last_contact;
        let probe_state =
            m.probe_state.get_or_insert_with(|| ProbeState::new(&self.config, now, contact_at, probe));
        probe_state.round_trip = round_trip;
        probe_state.on_pinged(now);
        self.probing.insert(id);
        self.send_ping(now, id);
    }

    /// Sends one ping. A missing ack has no consequence.
    pub(super) fn send_ping(&mut self, now: Time, id: NodeId) {
        let probe = self.next_probe();
        let Some(m) = self.table.others.get_mut(&id) else { return };
        m.on_pinged(now, probe);
        let to = m.info.node;
        let updates = self.updates_for(id);
        self.send(to, Gossip::Ping { probe, updates, has_data: self.has_data });
    }

    /// Asks relays to ping a member: first the relay that last reached it, then candidates, then random
    /// members.
    fn probe_indirectly(&mut self, id: NodeId) {
        let last_relay = self.get(id).and_then(|m| m.last_relay).filter(|v| *v != id && self.is_live(*v));
        let mut candidates: Vec<NodeId> =
            self.relay_candidates.iter().copied().filter(|c| *c != id && self.is_live(*c)).collect();
        let first = Members::random_index(&mut self.rng, candidates.len());
        candidates.rotate_left(first);
        let sampled = self.sample(self.config.indirect_probes, id);
        let mut preferred: Vec<NodeId> = last_relay.into_iter().chain(candidates).chain(sampled).collect();
        // A member whose own link is broken comes last, because gossip is never relayed.
        preferred.sort_by_key(|relay| self.relay_to(*relay).is_some());
        let mut relays: Vec<NodeId> = Vec::new();
        for relay in preferred {
            if relays.len() < self.config.indirect_probes && !relays.contains(&relay) {
                relays.push(relay);
            }
        }
        for relay in relays {
            if let Some(p) = self.table.others.get_mut(&id).and_then(|m| m.probe_state.as_mut()) {
                p.indirect_pings = p.indirect_pings.saturating_add(1);
            }
            self.send_ping_request(relay, id);
        }
    }

    pub(super) fn send_ping_request(&mut self, relay: NodeId, target: NodeId) {
        let [Some(to), Some(target)] = [relay, target].map(|id| self.get(id).map(|m| m.info.node)) else {
            return;
        };
        let (probe, updates) = (self.next_probe(), self.updates_for(relay));
        self.send(to, Gossip::PingRequest { probe, target, updates });
    }

    /// Tells a member that it is considered dead, so that it can refute. Sent at most once per interval.
    pub(super) fn probe_dead(&mut self, now: Time, id: NodeId) {
        if let Some(info) = self.get(id).map(|m| m.info.clone()) {
            self.send_death_notice(now, info);
        }
    }

    /// Handles a death report about a member with recent contact. Tells the member, so that it refutes, and
    /// sends the local entry to the reporter. If the link to the member is broken, its relay gets the report
    /// and does the same.
    pub(super) fn challenge_death_report(
        &mut self,
        now: Time,
        sender: Option<NodeRef>,
        id: NodeId,
        incarnation: u64,
    ) {
        let Some(m) = self.table.others.get_mut(&id) else { return };
        m.is_refutation_awaited = true;
        let ours = m.info.clone();
        let report = MemberInfo { incarnation, state: MemberState::Dead, ..ours.clone() };
        if !self.send_death_notice(now, report.clone()) {
            return;
        }
        if let Some(relay) = self.detour_via(id).filter(|relay| Some(*relay) != sender) {
            self.send(relay, Gossip::Table { members: vec![report], has_data: self.has_data });
        }
        if let Some(sender) = sender.filter(|t| t.id != id) {
            self.send(sender, Gossip::Table { members: vec![ours], has_data: self.has_data });
        }
    }

    /// Pings a member with the entry that calls it dead. Returns false if it is unknown, or was told
    /// recently.
    fn send_death_notice(&mut self, now: Time, about: MemberInfo) -> bool {
        let Some(m) = self.table.others.get_mut(&about.node.id) else { return false };
        if m.death_notice_sent_at.is_some_and(|k| now.since(k) < self.config.dead_probe_interval) {
            return false;
        }
        m.death_notice_sent_at = Some(now);
        m.unanswered_since.get_or_insert(now);
        let to = m.info.node;
        let probe = self.next_probe();
        let mut updates = vec![self.me.clone(), about];
        updates.extend(self.updates_for(to.id).into_iter().filter(|i| i.node.id != self.me.node.id));
        self.send(to, Gossip::Ping { probe, updates, has_data: self.has_data });
        true
    }

    /// Tells one dead member of its death, taking them in turn by id, so that one that is alive can refute
    /// it. Replaced members take separate and rarer turns.
    fn probe_next_dead(&mut self, now: Time) {
        // A replaced member that returns makes contact itself, unless all addresses have changed.
        if now >= self.schedule.replaced_probe {
            self.schedule.replaced_probe = now + REPLACED_PROBE_INTERVAL;
            let replaced = self.iter().filter(|m| m.is_replaced());
            if let Some(id) = replaced.min_by_key(|m| m.death_notice_sent_at).map(|m| m.info.node.id) {
                self.probe_dead(now, id);
            }
        }
        let dead = |id: &NodeId| {
            self.get(*id).is_some_and(|m| m.info.state == MemberState::Dead && !m.is_replaced())
        };
        let after = (core::ops::Bound::Excluded(self.schedule.last_dead_probed), core::ops::Bound::Unbounded);
        let ids = self.table.others.range(after).chain(self.table.others.iter());
        let Some(next) = ids.map(|(id, _)| *id).find(dead) else { return };
        self.schedule.last_dead_probed = next;
        self.probe_dead(now, next);
    }

    /// Announces that this node has left to the monitored members and `updates_per_message_max` random ones.
    pub(super) fn announce_leave(&mut self, now: Time) {
        self.schedule.is_stale = true;
        self.refresh();
        let mut to: BTreeSet<NodeId> = self.schedule.monitored.iter().copied().collect();
        to.extend(self.sample(self.config.updates_per_message_max, self.me.node.id));
        for id in to {
            let Some(node) = self.get(id).map(|m| m.info.node) else { continue };
            let probe = self.next_probe();
            let updates = vec![self.me.clone()];
            self.send(node, Gossip::Ping { probe, updates, has_data: self.has_data });
        }
        self.schedule.step = None;
        tracing::debug!(node = %self.me.node, %now, "left the ring");
    }

    pub(super) fn next_probe(&mut self) -> u64 {
        self.probe = self.probe.saturating_add(1);
        self.probe
    }

    /// A random index below `n`, or 0 if `n` is 0.
    pub(super) fn random_index(rng: &mut ChaCha8Rng, n: usize) -> usize {
        let n = u64::try_from(n).unwrap_or(u64::MAX).max(1);
        usize::try_from(rng.next_u64() % n).unwrap_or(0)
    }

    /// Up to `count` distinct random members other than `except`, preferring those that answer directly.
    fn sample(&mut self, count: usize, except: NodeId) -> Vec<NodeId> {
        let mut picked: Vec<NodeId> = Vec::with_capacity(count);
        let n = self.schedule.members.len();
        for attempt in 0..4 * count {
            let i = Members::random_index(&mut self.rng, n);
            let Some(id) = self.schedule.members.get(i).copied() else { break };
            // The last quarter of the attempts accepts any member.
            let is_fit = self
                .get(id)
                .is_some_and(|m| self.answers_directly(m) || attempt >= 3 * count && m.is_in_ring());
            if picked.len() < count && id != except && is_fit && !picked.contains(&id) {
                picked.push(id);
            }
        }
        picked
    }
}
