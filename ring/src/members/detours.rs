//! Finds the members whose direct link is broken, and for each a relay that reaches it.
//!
//! A *detour* begins when a member is heard of through a relay. The member is then pinged directly. Its ack
//! ends the detour, and without one the detour comes into use.
//!
//! To *probe* a member is to let the failure detector ping it repeatedly, also through other members, until
//! it answers or is suspected. A member that was declared dead *refutes* that by gossiping a higher
//! incarnation.
//!
//! Invariants:
//! 1. Each end of a link decides by its own pings, so two nodes cannot keep each other on a detour.
//! 2. A slow or far relay is replaced as soon as a better one answers.
//!
//! Source: Alfatafta et al. 2020, Toward a generic fault tolerance technique for partial network
//! partitioning.

use super::round_trip::for_retries;
use super::{Contact, Member, MemberState, Members};
use crate::ident::{NodeId, NodeRef};
use crate::time::Time;
use core::time::Duration;

/// The most members that are reached through a relay.
const DETOURS_MAX: usize = 64;
/// A detour comes into use once this many direct pings have had no ack, and the next one is sent.
const PINGS_BEFORE_USE: u32 = 3;
/// A death and its refutation take up to this many times `dead_after` to cross several members by gossip.
const REFUTATION_TIMEOUTS: u32 = 12;
/// The detour to a dead member is kept for this many times `dead_after`, which spans several rounds of
/// anti-entropy.
const GRACE_TIMEOUTS: u32 = 4;

/// The way to a member through a relay.
#[derive(Clone, Debug)]
pub(super) struct Detour {
    via: NodeId,
    /// When something last arrived through that relay.
    heard_at: Time,
    since: Time,
    /// The direct pings without an ack, not counting those of the detour's first two round trips.
    pings: u32,
}

impl Detour {
    pub(super) fn is_in_use(&self) -> bool {
        self.pings > PINGS_BEFORE_USE
    }
}

impl Members {
    /// Sets the members among which relays are sought first.
    pub fn set_relay_candidates(&mut self, candidates: Vec<NodeId>) {
        self.relay_candidates = candidates;
    }

    /// Records that a message or an ack from `member` has arrived through `via`, which becomes its relay. A
    /// better relay stays unless it has fallen silent, because a slow relay keeps delivering its backlog
    /// after it was replaced.
    pub fn record_detour(&mut self, now: Time, member: NodeId, via: NodeId) {
        let has_better = self.detours.get(&member).is_some_and(|d| {
            self.is_better_relay(d.via, via) && now.since(d.heard_at) < self.config.suspect_after
        });
        if has_better {
            return;
        }
        if let Some(detour) = self.detours.get_mut(&member) {
            (detour.via, detour.heard_at) = (via, now);
        } else if member != via && self.detours.len() < DETOURS_MAX && self.get(member).is_some() {
            self.detours.insert(member, Detour { via, heard_at: now, since: now, pings: 0 });
        }
    }

    /// Like [`Members::record_detour`] for an ack. The next probe begins with the relay that results.
    pub(super) fn record_indirect_ack(&mut self, now: Time, member: NodeId, via: NodeId) {
        self.record_detour(now, member, via);
        let relay = self.detours.get(&member).map_or(via, |detour| detour.via);
        self.table.others.entry(member).and_modify(|m| m.last_relay = Some(relay));
    }

    /// Whether `id` is live, and better than `other`. A slow relay is worse than a far one. If the gossip
    /// about either is missing, neither is better.
    fn is_better_relay(&self, id: NodeId, other: NodeId) -> bool {
        let cost = |id: NodeId| self.get(id)?.info.fitness().map(|f| (f.standing.is_slow, f.standing.is_far));
        self.is_live(id) && cost(id).zip(cost(other)).is_some_and(|(own, other)| own < other)
    }

    /// Whether `via` would be a better relay to `member` than the present one.
    pub(super) fn improves_detour(&self, member: NodeId, via: NodeId) -> bool {
        via != member && self.detours.get(&member).is_some_and(|d| self.is_better_relay(via, d.via))
    }

    /// Asks one of the better candidates whether it reaches a member.
    fn seek_better_relay(&mut self, member: NodeId) {
        let better: Vec<NodeId> =
            self.relay_candidates.iter().copied().filter(|via| self.improves_detour(member, *via)).collect();
        if !better.is_empty() {
            let via = better[Members::random_index(&mut self.rng, better.len())];
            self.send_ping_request(via, member);
        }
    }

    /// Whether gossip, which is never relayed, can be expected to reach a member.
    pub(super) fn answers_directly(&self, m: &Member) -> bool {
        // A second ping means that the first has had the time for an ack.
        let is_silent = m.is_suspected || m.probe_state.as_ref().is_some_and(|probe| probe.pings >= 2);
        m.is_in_ring() && !is_silent && !self.detours.contains_key(&m.info.node.id)
    }

    /// The member through which another was last heard of, even if its detour is not in use yet.
    pub(super) fn detour_via(&self, member: NodeId) -> Option<NodeRef> {
        self.get(self.detours.get(&member)?.via).map(|m| m.info.node)
    }

    /// Whether any message may need a relay.
    #[inline]
    pub fn has_detours(&self) -> bool {
        !self.detours.is_empty()
    }

    /// The relay for messages to a member, if its direct link is broken.
    #[inline]
    pub fn relay_to(&self, member: NodeId) -> Option<NodeRef> {
        let detour = self.detours.get(&member).filter(|d| d.is_in_use())?;
        self.get(detour.via).filter(|_| self.is_live(detour.via)).map(|m| m.info.node)
    }

    /// The usual round trip to a member, or an upper bound if messages to it take a detour. That bound
    /// assumes that the relay is no farther from the member than by way of this node.
    pub fn round_trip(&self, member: NodeId) -> Option<Duration> {
        let direct = self.get(member)?.round_trip;
        let to_relay = self.relay_to(member).and_then(|via| self.get(via.id)?.round_trip);
        to_relay.map(|to_relay| to_relay * 2 + direct.unwrap_or_default()).or(direct)
    }

    /// The live members that have been reached only through a relay for at least `duration`.
    pub fn relayed(&self, now: Time, duration: Duration) -> impl Iterator<Item = NodeId> {
        let lasting =
            self.detours.iter().filter(move |(_, d)| d.is_in_use() && now.since(d.since) >= duration);
        lasting.map(|(id, _)| *id).filter(|id| self.is_live(*id))
    }

    /// The members that others reach and this node does not, not even through a relay. They leave its pings
    /// unanswered, yet refute their death in gossip.
    pub fn out_of_reach(&self, now: Time) -> impl Iterator<Item = &Member> {
        self.iter().filter(move |m| {
            let contact = m.probe_state.as_ref().map(|p| p.contact(&self.config, now));
            // `timeout_doublings` counts the deaths that only gossip has refuted. Such a member goes round a
            // cycle of silence, death and refutation, and each of these three conditions covers one part of
            // the cycle.
            let is_refuted = m.timeout_doublings > 0 && contact >= Some(Contact::Silent);
            // Probing starts over after each further refutation, so the member does not look silent at first.
            let is_refuted_again = m.timeout_doublings > 1 && now.since(m.since) < self.config.suspect_after;
            // It was declared dead again, and its refutation may still be on the way.
            let awaits_refutation = m.timeout_doublings > 0
                && m.info.state == MemberState::Dead
                && now.since(m.since) < self.config.dead_after * REFUTATION_TIMEOUTS;
            m.is_overdue(&self.config, now) && (is_refuted || is_refuted_again || awaits_refutation)
        })
    }

    /// Pings each member with a detour directly, and probes those that have fallen silent.
    pub(super) fn check_detours(&mut self, now: Time) {
        // The detour outlasts a death for a while. A node that cannot receive reports false deaths, and their
        // refutation cannot cross the broken link.
        let grace = self.config.dead_after * GRACE_TIMEOUTS;
        let may_return = |m: &Member| m.info.state == MemberState::Dead && now.since(m.since) < grace;
        self.detours
            .retain(|id, _| self.table.others.get(id).is_some_and(|m| m.is_in_ring() || may_return(m)));
        for (id, detour) in &mut self.detours {
            // The silence of a dead member says nothing about its link.
            let Some(member) = self.table.others.get(id).filter(|m| m.is_in_ring()) else { continue };
            let direct = member.round_trip.unwrap_or_default();
            let is_overdue = now.since(detour.since) >= for_retries(direct) * 2;
            detour.pings = detour.pings.saturating_add(u32::from(is_overdue));
        }
        for id in self.detours.keys().copied().collect::<Vec<_>>() {
            if self.get(id).is_some_and(|m| now.since(m.last_contact) >= self.config.ping_interval / 2) {
                self.probe(now, id);
            } else {
                self.send_ping(now, id);
            }
            self.seek_better_relay(id);
        }
    }
}
