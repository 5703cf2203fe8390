//! The member table: one entry per known node, and the rule for merging entries. Here a node is *gone* if it
//! is dead or has left. A silent member is *probed*: it is pinged directly, and through other members, which
//! *relay* an indirect ack.
//!
//! Invariants:
//! 1. Of two entries for a node, the higher (incarnation, state) wins, regardless of arrival order.
//! 2. A death report is ignored if the member has sent a message or answered a relay too recently to be
//!    suspected.
//! 3. There are at most `members_max` entries. A live node evicts the entry that has been gone the longest,
//!    but never that of an absent member for which a partition may be waiting.

use crate::ident::NodeId;
use crate::members::detector::{DetectorConfig, ProbeState, allowance};
use crate::members::info::{EntryChange, MemberInfo, MemberState};
use crate::members::round_trip::{RoundTrips, for_retries};
use crate::time::Time;
use core::time::Duration;
use std::collections::BTreeMap;

/// A known node.
#[derive(Clone, Debug)]
pub struct Member {
    /// The member's gossiped entry. The `Dead` state is set by other nodes.
    pub info: MemberInfo,
    /// Whether this node suspects it.
    pub is_suspected: bool,
    /// The last evidence that it is alive: a direct message, an indirect ack, or its entry into the table.
    pub last_contact: Time,
    /// The usual round trip of the latest pings.
    pub round_trip: Option<Duration>,
    /// When this node learned of the member's current state.
    pub since: Time,
    /// Whether it was leaving when it was declared dead.
    pub was_leaving: bool,
    /// Whether `last_contact` was a message or an indirect ack, as opposed to gossip.
    pub(super) is_contact_first_hand: bool,
    /// Whether this node has rejected a report of the member's death. The reporter waits for the member's
    /// next entry.
    pub(super) is_refutation_awaited: bool,
    /// Set while it is being probed.
    pub(super) probe_state: Option<ProbeState>,
    /// When it was last pinged.
    pinged_at: Time,
    /// When the first ping since its last answer was sent.
    pub(super) unanswered_since: Option<Time>,
    /// An entry that it sent about itself while it did not answer. It is merged at its next answer.
    pub(super) held_entry: Option<Box<MemberInfo>>,
    /// When it was last told that it is declared dead, so that it can refute that.
    pub(super) death_notice_sent_at: Option<Time>,
    /// When it was last sent a digest of this table.
    pub(super) digest_sent_at: Option<Time>,
    /// How often its death was refuted by gossip alone. Each time doubles the death timeout.
    pub(super) timeout_doublings: u32,
    /// The member that last reported it alive.
    pub(super) last_relay: Option<NodeId>,
    /// Whether it was already gone when this node first learned of it. Such entries are not gossiped, or they
    /// would circulate forever.
    is_second_hand: bool,
    pub(super) round_trips: RoundTrips,
    /// The most bytes of its data directory that it has reported as read in this absence, and when.
    pub(super) loaded: Option<(u64, Time)>,
    /// Whether the ring has begun to replace it in this absence, before its grace period ended.
    pub(super) has_lost_place: bool,
    /// Whether no partition has it as a member, according to the latest `set_replaced` in this absence.
    pub(super) holds_nothing: bool,
}

impl Member {
    fn new(info: MemberInfo, now: Time) -> Member {
        Member {
            info,
            is_suspected: false,
            last_contact: now,
            round_trip: None,
            since: now,
            was_leaving: false,
            is_contact_first_hand: false,
            is_refutation_awaited: false,
            probe_state: None,
            pinged_at: now,
            unanswered_since: None,
            held_entry: None,
            death_notice_sent_at: None,
            digest_sent_at: None,
            timeout_doublings: 0,
            last_relay: None,
            is_second_hand: false,
            round_trips: RoundTrips::default(),
            loaded: None,
            has_lost_place: false,
            holds_nothing: false,
        }
    }

    /// Whether the node is in the ring: `Alive` or `Leaving`.
    pub fn is_in_ring(&self) -> bool {
        is_in_ring(self.info.state)
    }

    /// Whether this is a durable node that is declared dead. It may return from its disk at any time.
    pub fn is_absent(&self) -> bool {
        self.info.state == MemberState::Dead && self.info.node.id.is_durable()
    }

    /// Whether it is absent, and every partition has a leader and does without it.
    pub fn is_replaced(&self) -> bool {
        self.is_absent() && self.holds_nothing
    }

    /// Whether it is absent, and some partition may be waiting for it.
    pub fn is_missed(&self) -> bool {
        self.is_absent() && !self.holds_nothing
    }

    /// Whether it is absent, but not for long enough to be replaced. If it was absent before this node knew
    /// of it, it probably has been replaced, and gets no grace period.
    pub fn is_in_grace_period(&self, now: Time, replace_after: Duration) -> bool {
        let since = self.loaded.map_or(self.since, |(_, at)| at);
        self.is_absent() && !self.is_second_hand && !self.has_lost_place && now.since(since) < replace_after
    }

    /// Notes that a ping was sent.
    pub(super) fn on_pinged(&mut self, now: Time, probe: u64) {
        self.round_trips.on_pinged(now, probe);
        self.pinged_at = now;
        self.unanswered_since.get_or_insert(now);
    }

    /// How much longer it may be silent because of its round trip. An unknown round trip counts as zero here,
    /// because the verdict of a probe already adds an assumed one.
    fn measured_allowance(&self) -> Duration {
        allowance(Some(self.round_trip.unwrap_or_default()))
    }

    /// Whether it has left pings unanswered for so long that its other messages no longer count as contact.
    pub(super) fn is_overdue(&self, config: &DetectorConfig, now: Time) -> bool {
        // Less than the whole allowance suffices here. Being overdue only starts a probe, whose verdict waits
        // for the rest.
        let round_trip = self.round_trip.unwrap_or_default();
        let timeout = || config.answer_timeout().max(round_trip + for_retries(round_trip));
        self.unanswered_since.is_some_and(|since| now.since(since) >= timeout())
    }

    /// When it is pinged next even if it keeps sending, for a proof of life and a sample of the round trip.
    /// While the round trip is uncertain, that is sooner, and soonest if no ping is in flight.
    pub(super) fn next_ping(&self, config: &DetectorConfig) -> Time {
        self.pinged_at
            + match (self.round_trips.is_uncertain(), self.round_trips.is_awaiting_ack()) {
                (false, _) => config.answer_interval(),
                (true, true) => config.ping_interval,
                (true, false) => config.step(),
            }
    }

    /// The shortest round trip of the last seconds, once there are enough samples.
    pub fn distance(&self) -> Option<Duration> {
        self.round_trips.distance()
    }

    /// Updates the round trip from an ack.
    pub(super) fn on_ack(&mut self, now: Time, probe: u64) {
        self.round_trip = self.round_trips.on_ack(now, probe).or(self.round_trip);
    }
}

/// Whether a node in this state counts as a member.
pub(super) fn is_in_ring(state: MemberState) -> bool {
    matches!(state, MemberState::Alive | MemberState::Leaving)
}

/// The precedence of an entry: the higher one wins a merge.
pub(super) fn rank(info: &MemberInfo) -> (u64, MemberState) {
    (info.incarnation, info.state)
}

/// The result of merging an entry into the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MergeOutcome {
    /// No change: the entry is not newer than the local one, or the table is full.
    Ignored,
    /// No change: the entry reports a dead member as alive, but is too old to refute the death.
    Contradicted,
    /// No change: the entry reports the death of a member with recent contact.
    ContradictedDeath,
    /// An unknown node was added as a member.
    Added,
    /// An unknown node was added that is already dead or has left.
    AddedGone,
    /// A member has updated its entry.
    Updated(EntryChange),
    /// A node that was dead or had left is back.
    Returned,
    /// A member is dead.
    Died,
    /// A node has left.
    Left,
    /// A node that was already gone has a newer entry, and is still gone.
    StillGone,
}

/// All known nodes except this one.
#[derive(Clone, Debug)]
pub(super) struct MemberTable {
    pub(super) others: BTreeMap<NodeId, Member>,
    /// Whether the members, a state, a position or a profile have changed since the hash ring was last built.
    pub(super) has_changed: bool,
}

impl MemberTable {
    pub(super) fn new() -> MemberTable {
        MemberTable { others: BTreeMap::new(), has_changed: true }
    }

    /// Merges an entry if it is newer than the local one.
    pub(super) fn apply(&mut self, config: &DetectorConfig, now: Time, info: MemberInfo) -> MergeOutcome {
        let Some(m) = self.others.get_mut(&info.node.id) else { return self.insert(config, now, info) };
        // An entry that was loaded from disk lacks health and leadership. An entry of equal rank may add
        // them.
        let adds_part = info.health.is_some() && m.info.health.is_none()
            || info.leadership.is_some() && m.info.leadership.is_none();
        if rank(&info) < rank(&m.info) || rank(&info) == rank(&m.info) && !adds_part {
            let is_contradiction = is_in_ring(info.state) && m.info.state == MemberState::Dead;
            return if is_contradiction { MergeOutcome::Contradicted } else { MergeOutcome::Ignored };
        }
        let was_in = m.is_in_ring();
        let has_recent_contact = m.is_contact_first_hand
            && now.since(m.last_contact) < config.suspect_after + m.measured_allowance();
        if was_in && info.state == MemberState::Dead && has_recent_contact {
            return MergeOutcome::ContradictedDeath;
        }
        let change = info.change_since(&m.info);
        let state_before = core::mem::replace(&mut m.info, info).state;
        if state_before != m.info.state {
            (m.since, m.loaded, m.holds_nothing) = (now, None, false);
            m.was_leaving = state_before == MemberState::Leaving && m.info.state == MemberState::Dead;
            m.has_lost_place = m.was_leaving;
        }
        m.is_second_hand &= !m.is_in_ring();
        if change == EntryChange::Membership {
            self.has_changed = true;
        }
        match (was_in, m.info.state) {
            (true, MemberState::Alive | MemberState::Leaving) => MergeOutcome::Updated(change),
            (false, MemberState::Alive | MemberState::Leaving) => {
                // Others reach the member while this node does not, so its next death is declared later.
                if now.since(m.last_contact) >= config.suspect_after {
                    m.timeout_doublings = m.timeout_doublings.saturating_add(1);
                    m.is_contact_first_hand = false;
                }
                // `unanswered_since` stays set. If this node cannot send, it would otherwise trust the
                // member's messages again after each such report.
                m.last_contact = now;
                MergeOutcome::Returned
            }
            (_, state) => {
                m.is_suspected = false;
                m.probe_state = None;
                match (was_in || state_before != state, state) {
                    (false, _) => MergeOutcome::StillGone,
                    (true, MemberState::Left) => MergeOutcome::Left,
                    (true, _) if was_in => MergeOutcome::Died,
                    (true, _) => MergeOutcome::StillGone,
                }
            }
        }
    }

    fn insert(&mut self, config: &DetectorConfig, now: Time, info: MemberInfo) -> MergeOutcome {
        let is_in = is_in_ring(info.state);
        if self.others.len() >= config.members_max && !(is_in && self.evict_oldest_gone()) {
            return MergeOutcome::Ignored;
        }
        self.has_changed = true;
        let member = Member { is_second_hand: !is_in, ..Member::new(info, now) };
        self.others.insert(member.info.node.id, member);
        if is_in { MergeOutcome::Added } else { MergeOutcome::AddedGone }
    }

    fn evict_oldest_gone(&mut self) -> bool {
        let gone = self.others.values().filter(|m| !m.is_in_ring() && !m.is_missed());
        let oldest = gone.min_by_key(|m| (m.since, m.info.node.id)).map(|m| m.info.node.id);
        oldest.is_some_and(|id| self.others.remove(&id).is_some())
    }

    /// Removes the entries of nodes that have been gone for `forget_after`, except for absent members, which
    /// may return.
    pub(super) fn forget(&mut self, config: &DetectorConfig, now: Time) {
        let before = self.others.len();
        self.others
            .retain(|_, m| m.is_in_ring() || m.is_absent() || now.since(m.since) < config.forget_after);
        if self.others.len() != before {
            self.has_changed = true;
        }
    }

    /// The entries to gossip. Gone nodes are left out if they expire soon or are known only from gossip.
    pub(super) fn gossiped(&self, config: &DetectorConfig, now: Time) -> impl Iterator<Item = &Member> {
        let half = config.forget_after / 2;
        self.others.values().filter(move |m| m.is_in_ring() || !m.is_second_hand && now.since(m.since) < half)
    }
}
