//! SWIM membership: the member table, gossip and the failure detector.
//!
//! Each node runs one sans-IO state machine. It probes members directly and indirectly, suspects them and
//! declares them dead. It piggybacks updates on the probes and runs periodic anti-entropy. The result is only
//! a hint for routing and for replacing replicas: a wrong entry costs a hop or a replica move, never a wrong
//! response.
//!
//! Any message from a member is *contact*, which shows that the member can send. An *answer* replies to a
//! message of this node, and shows that the member can receive too. An *entry* is a node's row in the table,
//! and its *incarnation* is that row's version number.
//!
//! A member is *overdue* if it has left pings unanswered for too long. Its other messages then no longer
//! count as contact.
//!
//! Invariants:
//! 1. Tables merge by union. Of two entries for a node, the higher (incarnation, state) wins, so all tables
//!    that communicate converge.
//! 2. Only a node itself raises its incarnation. It does so when it is wrongly reported as dead or left.
//! 3. Suspicion is local and not gossiped. Death is gossiped, but ignored after a recent message or indirect
//!    ack.
//! 4. Apart from digests, the cost per node and second does not grow with the ring.
//! 5. The same inputs and seed give the same outputs.
//! 6. Gossip from a member that does not answer is ignored, so it neither refutes its death nor reports
//!    others'.
//!
//! Assumes: inputs arrive in time order, and live nodes lose at most a few consecutive messages.
//!
//! Source: Das, Gupta, Motivala 2002, SWIM; Dadgar, Phillips, Currey 2018, Lifeguard;
//! `docs/design/health.md`. Unlike Scalaris, which runs one heartbeat process per monitored node, this is one
//! detector with indirect probes.

mod claims;
mod condition;
mod degraded;
mod detector;
mod detours;
mod exchange;
mod gossip;
mod health;
mod holders;
pub mod info;
mod leadership;
mod probing;
mod round_trip;
mod table;
#[cfg(test)]
mod tests;

pub use claims::Claims;
pub use condition::{Contact, Disk, LeaderRank, Life, MemberCondition, Vote};
pub use degraded::{Degradation, find_degraded, is_behind_full_link};
pub use detector::DetectorConfig;
pub use gossip::Gossip;
pub use health::{Health, Impairment};
pub use info::{MemberInfo, MemberState};
pub use leadership::{Fitness, Handicap, Leadership, Standing, ZonePreference};
pub use round_trip::{ROUND_TRIP_ASSUMED, for_retries};
pub use table::Member;

use crate::ident::{NodeId, NodeRef};
use crate::time::Time;
use core::time::Duration;
use detours::Detour;
use exchange::RelayedProbe;
use gossip::UpdateQueue;
use info::EntryChange;
use probing::ProbeSchedule;
use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use table::{MemberTable, MergeOutcome, rank};

/// A node that has been dead for this long is no longer expected to return.
pub const GONE_AFTER: Duration = Duration::from_secs(30);

/// A change in the member table, reported to the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberEvent {
    /// A previously unknown node is in the ring.
    Up(NodeId),
    /// A member has updated its entry.
    Updated(NodeId),
    /// This node suspects a member. Other nodes are not told.
    Suspected(NodeId),
    /// A suspected member has responded, or one that was dead or had left is back.
    Refuted(NodeId),
    /// A member was declared dead.
    Dead(NodeId),
    /// A member has left gracefully.
    Left(NodeId),
}

/// An action or notification for the caller.
#[derive(Clone, Debug, PartialEq)]
pub enum MembersOutput {
    /// Send a message.
    Send(NodeRef, Gossip),
    /// The member table changed.
    Event(MemberEvent),
}

/// The member table of one node, with its failure detector.
#[derive(Clone, Debug)]
pub struct Members {
    config: DetectorConfig,
    me: MemberInfo,
    table: MemberTable,
    updates: UpdateQueue,
    has_data: bool,
    /// The sequence number of the last probe.
    probe: u64,
    /// Probes relayed for other members, by local sequence number.
    relays: BTreeMap<u64, RelayedProbe>,
    /// The members that are being probed. May include some that have since responded.
    probing: BTreeSet<NodeId>,
    /// The members that were last reached through another one.
    detours: BTreeMap<NodeId, Detour>,
    /// The members that are asked first to probe another. If there are none, any member is.
    relay_candidates: Vec<NodeId>,
    /// When a digest was last sent to a node that is not in the table.
    unknown_digest_sent_at: Option<Time>,
    deaths_refuted: u64,
    round_trip_max: Duration,
    schedule: ProbeSchedule,
    rng: ChaCha8Rng,
    outputs: VecDeque<MembersOutput>,
}

impl Members {
    /// Creates a table that contains only `me`. `seed` is its only source of randomness.
    pub fn new(config: DetectorConfig, me: MemberInfo, seed: u64) -> Members {
        Members {
            config,
            me,
            table: MemberTable::new(),
            updates: UpdateQueue::default(),
            has_data: false,
            deaths_refuted: 0,
            round_trip_max: Duration::ZERO,
            probe: 0,
            relays: BTreeMap::new(),
            probing: BTreeSet::new(),
            detours: BTreeMap::new(),
            relay_candidates: Vec::new(),
            unknown_digest_sent_at: None,
            schedule: ProbeSchedule::default(),
            rng: ChaCha8Rng::seed_from_u64(seed),
            outputs: VecDeque::new(),
        }
    }

    /// How often this node has learnt that it was considered dead.
    pub fn deaths_refuted(&self) -> u64 {
        self.deaths_refuted
    }

    /// The longest usual round trip to a member. It rises at once, and falls at the next anti-entropy round.
    pub fn round_trip_max(&self) -> Duration {
        self.round_trip_max
    }

    /// This node's own entry.
    pub fn me(&self) -> &MemberInfo {
        &self.me
    }

    /// Changes this node's own entry. If `f` changes anything, the incarnation is incremented and the entry
    /// is gossiped. A higher incarnation set by `f` is kept. A node that sets `Left` announces it immediately
    /// and stops probing. Panics if `f` changes the node id.
    pub fn update_me(&mut self, now: Time, f: impl FnOnce(&mut MemberInfo)) {
        let before = self.me.clone();
        f(&mut self.me);
        assert!(self.me.node.id == before.node.id, "a node keeps its id for life");
        if self.me == before {
            return;
        }
        self.me.incarnation = self.me.incarnation.max(before.incarnation.saturating_add(1));
        let change = self.me.change_since(&before);
        if change == EntryChange::Membership {
            self.table.has_changed = true;
            self.schedule.is_stale = true;
        }
        self.updates.push(self.me.node.id, change);
        self.schedule.has_own_update = true;
        if self.me.state == MemberState::Left && before.state != MemberState::Left {
            self.announce_leave(now);
        } else if !self.table.others.is_empty() {
            self.start(now);
        }
    }

    /// Merges a whole table, such as the one in a join response, and announces this node to its members.
    pub fn merge(&mut self, now: Time, members: Vec<MemberInfo>) {
        self.updates.push(self.me.node.id, EntryChange::Membership);
        for info in members {
            self.apply(now, None, info);
        }
    }

    /// Records that `from` has responded to a message of this node. Cheap enough to call for every response.
    pub fn record_answer(&mut self, now: Time, from: NodeId) {
        let Some(m) = self.table.others.get_mut(&from) else { return };
        m.unanswered_since = None;
        // The member has sent this entry while it was overdue, and `apply` has kept it until now.
        if let Some(info) = m.held_entry.take() {
            m.last_contact = m.last_contact.max(now);
            self.apply(now, Some(info.node), *info);
        }
        self.record_contact(now, from);
    }

    /// Records that a large message from `from` is arriving, and acknowledges that. Pings and acks wait
    /// behind the message, so on a slow link neither end would see an answer in time. The message may count
    /// as an answer, because a member that cannot receive soon stops sending large messages.
    pub fn record_activity(&mut self, now: Time, from: NodeId) {
        let Some(m) = self.table.others.get_mut(&from) else { return };
        let to = m.info.node;
        if m.is_in_ring() && !m.is_suspected {
            m.unanswered_since = None;
            // No ping has the number 0, so this ack yields no sample of the round trip.
            self.send(to, Gossip::Ack { probe: 0, updates: Vec::new(), has_data: self.has_data });
        }
        self.record_contact(now, from);
    }

    /// Records that a message of any kind arrived from `from`. Cheap enough to call for every message.
    pub fn record_contact(&mut self, now: Time, from: NodeId) {
        let Some(m) = self.table.others.get_mut(&from) else { return };
        if m.is_overdue(&self.config, now) {
            // Its messages no longer count as contact. It is pinged again, because its answer may have been
            // lost, or it was down when it was last pinged.
            return if m.is_in_ring() {
                self.probe(now, from)
            } else if m.info.state == MemberState::Dead {
                self.probe_dead(now, from)
            };
        }
        m.last_contact = m.last_contact.max(now);
        m.is_contact_first_hand = true;
        m.timeout_doublings = 0;
        let probe_state = m.probe_state.take();
        let was_probed = probe_state.is_some();
        // Contact usually ends the probe. But a broken link to an unmonitored member is found only when a
        // request already waits for that member. Its probe goes on, so that the search for a relay is not put
        // off until its answer is overdue.
        if let Some(mut probe_state) = probe_state
            && m.unanswered_since.is_some()
            && !self.schedule.is_monitored(from)
            && !self.detours.contains_key(&from)
        {
            probe_state.on_contact(now);
            m.probe_state = Some(probe_state);
        }
        // Contact ends a suspicion, but not a death. A dead member is told of that, so that it can refute it.
        if was_probed && core::mem::take(&mut m.is_suspected) {
            self.event(MemberEvent::Refuted(from));
        } else if m.info.state == MemberState::Dead {
            self.probe_dead(now, from);
        }
    }

    /// Removes a node that belongs to another ring. Gossip about it can add it again.
    pub fn remove(&mut self, id: NodeId) {
        if self.table.others.remove(&id).is_some() {
            self.table.has_changed = true;
            self.schedule.is_stale = true;
            self.probing.remove(&id);
            self.detours.remove(&id);
            self.updates.remove(id);
        }
    }

    /// The next output for the caller, who must drain them after every input.
    #[inline]
    pub fn poll_output(&mut self) -> Option<MembersOutput> {
        self.outputs.pop_front()
    }

    /// All other known nodes in id order, including those that are dead or have left.
    pub fn iter(&self) -> impl Iterator<Item = &Member> + Clone {
        self.table.others.values()
    }

    /// Another node's entry.
    pub fn get(&self, id: NodeId) -> Option<&Member> {
        self.table.others.get(&id)
    }

    /// Whether `id` is this node or an unsuspected member.
    fn is_live(&self, id: NodeId) -> bool {
        id == self.me.node.id || self.get(id).is_some_and(|m| m.is_in_ring() && !m.is_suspected)
    }

    /// What the failure detector has found out about a member.
    pub fn contact(&self, now: Time, m: &Member) -> Contact {
        match &m.probe_state {
            _ if m.info.state == MemberState::Dead && now.since(m.last_contact) >= GONE_AFTER => {
                Contact::Gone
            }
            _ if m.info.state == MemberState::Dead || m.is_suspected => Contact::Lost,
            Some(probe) => probe.contact(&self.config, now),
            None => Contact::Answering,
        }
    }

    /// The entries of this node and all members. Suspected members are included until declared dead.
    pub fn in_ring(&self) -> impl Iterator<Item = &MemberInfo> + Clone {
        core::iter::once(&self.me).chain(self.iter().filter(|m| m.is_in_ring()).map(|m| &m.info))
    }

    /// The entries of dead members that have not expired yet.
    pub fn dead_infos(&self) -> impl Iterator<Item = &MemberInfo> {
        self.iter().filter(|m| m.info.state == MemberState::Dead).map(|m| &m.info)
    }

    /// Whether the ring may have acknowledged a write. Gossip sets this flag but never clears it.
    pub fn has_data(&self) -> bool {
        self.has_data
    }

    /// Sets whether this node's ring may have acknowledged a write.
    pub fn set_has_data(&mut self, has_data: bool) {
        self.has_data = has_data;
    }

    fn event(&mut self, event: MemberEvent) {
        self.outputs.push_back(MembersOutput::Event(event));
    }

    fn send(&mut self, to: NodeRef, gossip: Gossip) {
        self.outputs.push_back(MembersOutput::Send(to, gossip));
    }

    /// Merges one gossiped entry, and emits the resulting events and messages.
    fn apply(&mut self, now: Time, sender: Option<NodeRef>, info: MemberInfo) {
        let id = info.node.id;
        if id == self.me.node.id {
            return self.refute(info.incarnation, info.state);
        }
        // Invariant 6: an overdue sender's gossip is ignored, unless it says that a node has left. The newest
        // entry about the sender itself is kept for its next answer.
        if let Some(m) = sender.and_then(|s| self.table.others.get_mut(&s.id))
            && m.is_overdue(&self.config, now)
            && info.state != MemberState::Left
        {
            if id == m.info.node.id && m.held_entry.as_ref().is_none_or(|held| rank(held) < rank(&info)) {
                m.held_entry = Some(Box::new(info));
            }
            return;
        }
        let incarnation = info.incarnation;
        let applied = self.table.apply(&self.config, now, info);
        match applied {
            MergeOutcome::Ignored => return,
            // The entry calls a dead member alive, but is too old to count. The member may still refute its
            // death.
            MergeOutcome::Contradicted => return self.probe_dead(now, id),
            // The entry reports the death of a member with which this node has had recent contact.
            MergeOutcome::ContradictedDeath => {
                return self.challenge_death_report(now, sender, id, incarnation);
            }
            MergeOutcome::Added => self.event(MemberEvent::Up(id)),
            MergeOutcome::Updated(_) => self.event(MemberEvent::Updated(id)),
            MergeOutcome::Returned => {
                if let Some(m) = self.table.others.get_mut(&id) {
                    // The node that brings this news may be able to reach the member.
                    m.last_relay = sender.map(|t| t.id).filter(|t| *t != id);
                }
                self.event(MemberEvent::Refuted(id));
            }
            MergeOutcome::Died => self.event(MemberEvent::Dead(id)),
            MergeOutcome::Left => self.event(MemberEvent::Left(id)),
            // The entry is of an unknown node that is dead or has left. It is not passed on, or it would
            // circulate forever.
            MergeOutcome::AddedGone => {
                self.schedule.is_stale = true;
                return;
            }
            MergeOutcome::StillGone => {}
        }
        let change =
            if let MergeOutcome::Updated(change) = applied { change } else { EntryChange::Membership };
        self.schedule.is_stale |= change == EntryChange::Membership;
        // The node that reported this member's death waits for the refutation, so it is spread as urgent.
        let is_refutation =
            self.table.others.get_mut(&id).is_some_and(|m| core::mem::take(&mut m.is_refutation_awaited));
        self.updates.push(id, if is_refutation { EntryChange::Membership } else { change });
        self.start(now);
    }

    /// Refutes a report about this node that would supersede its own entry, by raising the incarnation.
    fn refute(&mut self, incarnation: u64, state: MemberState) {
        if (incarnation, state) <= (self.me.incarnation, self.me.state) {
            return;
        }
        self.deaths_refuted += u64::from(state == MemberState::Dead);
        self.me.incarnation = incarnation.saturating_add(1);
        self.updates.push(self.me.node.id, EntryChange::Membership);
    }
}
