//! Handling of gossip messages: pings, acks, indirect probes and anti-entropy, in which two nodes compare
//! their tables. A *digest* lists the incarnation and state of each entry of the sender's table. That pair is
//! the entry's *rank*, and the higher rank is the newer. Most messages also spread `has_data`, which says
//! that the ring may have acknowledged a write.
//!
//! A *probe* here is a numbered ping. A node that gets no ack sends a `PingRequest` to a third node, which
//! pings the target for it, and notes that in `relays`. A *detour* records the relay through which a member
//! was last reached.
//!
//! Invariants:
//! 1. A digest is answered with at most one table and one digest. Digests are rate-limited per node, so every
//!    exchange terminates. All unknown senders share one limit.
//! 2. An indirect ack is sent only if the target answered the relayed probe itself.
//!
//! Source: Das, Gupta, Motivala 2002, SWIM; Demers et al. 1987, epidemic algorithms (push-pull anti-entropy).

use super::detector::allowance;
use super::table::rank;
use super::{Gossip, MemberEvent, MemberInfo, MemberState, Members};
use crate::ident::{NodeId, NodeRef};
use crate::time::Time;
use std::collections::BTreeMap;

/// A probe sent on behalf of another node.
#[derive(Clone, Debug)]
pub(super) struct RelayedProbe {
    requester: NodeRef,
    /// The requester's sequence number, which the indirect ack echoes.
    probe: u64,
    target: NodeId,
    expires: Time,
}

impl Members {
    /// Handles a gossip message, which also counts as contact with its sender.
    pub fn handle_gossip(&mut self, now: Time, from: NodeRef, gossip: Gossip) {
        if from.id == self.me.node.id {
            return;
        }
        if matches!(gossip, Gossip::Ack { .. } | Gossip::IndirectAck { .. }) {
            self.record_answer(now, from.id);
        } else {
            self.record_contact(now, from.id);
        }
        match gossip {
            Gossip::Ping { probe, updates, has_data } => {
                self.has_data |= has_data;
                self.apply_updates(now, from, updates);
                let updates = self.updates_for(from.id);
                self.send(from, Gossip::Ack { probe, updates, has_data: self.has_data });
                // The reply to a digest contains the unknown sender's entry.
                if self.get(from.id).is_none() {
                    self.send_digest(now, from);
                }
            }
            Gossip::Ack { probe, updates, has_data } => {
                self.has_data |= has_data;
                self.apply_updates(now, from, updates);
                if let Some(m) = self.table.others.get_mut(&from.id) {
                    m.on_ack(now, probe);
                    self.round_trip_max = self.round_trip_max.max(m.round_trip.unwrap_or_default());
                }
                // Pings and acks are never relayed, so the direct link works in both directions.
                self.detours.remove(&from.id);
                if let Some(relay) = self.relays.remove(&probe)
                    && relay.target == from.id
                {
                    self.send(relay.requester, Gossip::IndirectAck { probe: relay.probe, target: from.id });
                }
            }
            Gossip::PingRequest { probe, target, updates } => {
                self.apply_updates(now, from, updates);
                self.on_ping_request(now, from, probe, target);
            }
            Gossip::IndirectAck { probe, target } => self.on_indirect_ack(now, from, probe, target),
            Gossip::Digest { entries, has_data } => {
                self.has_data |= has_data;
                self.on_digest(now, from, &entries);
            }
            Gossip::Table { members, has_data } => {
                self.has_data |= has_data;
                self.apply_updates(now, from, members);
            }
        }
    }

    fn apply_updates(&mut self, now: Time, from: NodeRef, updates: Vec<MemberInfo>) {
        for info in updates {
            self.apply(now, Some(from), info);
        }
    }

    /// Pings `target` on behalf of `from`. A request beyond `relays_max` is dropped, like a lost message.
    fn on_ping_request(&mut self, now: Time, from: NodeRef, probe: u64, target: NodeRef) {
        if target.id == self.me.node.id {
            return self.send(from, Gossip::IndirectAck { probe, target: target.id });
        }
        while let Some(oldest) = self.relays.first_entry().filter(|r| r.get().expires <= now) {
            oldest.remove();
        }
        if self.relays.len() >= self.config.relays_max {
            return;
        }
        let ours = self.next_probe();
        let expires = now + self.config.dead_after + allowance(self.round_trip(target.id));
        self.relays.insert(ours, RelayedProbe { requester: from, probe, target: target.id, expires });
        let updates = self.updates_for(target.id);
        self.send(target, Gossip::Ping { probe: ours, updates, has_data: self.has_data });
    }

    /// Handles the news that `target` has answered the ping which `from` has sent for this node.
    fn on_indirect_ack(&mut self, now: Time, from: NodeRef, probe: u64, target: NodeId) {
        // The ack confirms the detour's relay, or shows a better one. That counts even if no probe waits for
        // the ack, as when `seek_better_relay` has asked for it.
        if self.improves_detour(target, from.id)
            || self.detour_via(target).is_some_and(|via| via.id == from.id)
        {
            self.record_indirect_ack(now, target, from.id);
        }
        let Some(m) = self.table.others.get_mut(&target) else { return };
        // Only an ack from the current period of probing shows that the member has ended its silence.
        if m.probe_state.as_ref().is_none_or(|p| probe < p.first_probe) {
            return;
        }
        m.probe_state = None;
        m.last_contact = now;
        m.is_contact_first_hand = true;
        m.unanswered_since = None;
        if core::mem::take(&mut m.is_suspected) {
            self.event(MemberEvent::Refuted(target));
        }
        self.record_indirect_ack(now, target, from.id);
    }

    /// Push-pull anti-entropy: sends the entries that are newer here, and a digest if this node is behind.
    fn on_digest(&mut self, now: Time, from: NodeRef, entries: &[(NodeId, u64, MemberState)]) {
        let theirs: BTreeMap<NodeId, (u64, MemberState)> =
            entries.iter().map(|(id, incarnation, state)| (*id, (*incarnation, *state))).collect();
        if let Some((incarnation, state)) = theirs.get(&self.me.node.id) {
            self.refute(*incarnation, *state);
        }
        let gossiped = self.table.gossiped(&self.config, now).map(|m| &m.info);
        let newer: Vec<&MemberInfo> = core::iter::once(&self.me)
            .chain(gossiped)
            .filter(|info| theirs.get(&info.node.id).is_none_or(|t| rank(info) > *t))
            .collect();
        // A reply that must be truncated starts at a random entry, so a few digests cover the whole table.
        let first = Members::random_index(&mut self.rng, newer.len());
        let members: Vec<MemberInfo> = newer
            .iter()
            .cycle()
            .skip(first)
            .take(newer.len().min(self.config.table_members_max))
            .map(|info| (*info).clone())
            .collect();
        if !members.is_empty() {
            self.send(from, Gossip::Table { members, has_data: self.has_data });
        }
        let is_behind = theirs
            .iter()
            .any(|(id, t)| *id != self.me.node.id && self.get(*id).is_none_or(|m| rank(&m.info) < *t));
        if is_behind {
            self.send_digest(now, from);
        }
    }

    /// Sends a digest of the table, unless one was sent to this node recently.
    pub(super) fn send_digest(&mut self, now: Time, to: NodeRef) {
        let (last, pause) = match self.table.others.get_mut(&to.id) {
            Some(m) => (&mut m.digest_sent_at, self.config.digest_interval / 2),
            None => (&mut self.unknown_digest_sent_at, self.config.step() / 4),
        };
        if last.is_some_and(|l| now.since(l) < pause) {
            return;
        }
        *last = Some(now);
        let gossiped = self.table.gossiped(&self.config, now).map(|m| &m.info);
        let entries = core::iter::once(&self.me)
            .chain(gossiped)
            .map(|info| (info.node.id, info.incarnation, info.state))
            .collect();
        self.send(to, Gossip::Digest { entries, has_data: self.has_data });
    }

    /// The updates to piggyback on one message. Each update is sent a limited number of times. A member that
    /// does not answer is pinged so often that it would use up that number, so it gets none while another
    /// member does answer.
    pub(super) fn updates_for(&mut self, to: NodeId) -> Vec<MemberInfo> {
        if self.get(to).is_some_and(|m| !self.answers_directly(m))
            && self.iter().any(|m| self.answers_directly(m))
        {
            return Vec::new();
        }
        let members = self.table.others.len() + 1;
        // As in SWIM, the transmissions of an update grow with the logarithm of the ring's size.
        let sends_max = 3 * (usize::BITS - members.leading_zeros()) + 3;
        // A *report* is an update that does not change the membership. A member sends its changes to all that
        // it monitors, which in a small ring is everyone, so others need hardly pass a report on.
        let report_sends_max = if members <= self.config.monitor_all_max { 3 } else { sends_max };
        let ids = self.updates.pick(to, self.config.updates_per_message_max, sends_max, report_sends_max);
        let info_of = |id: NodeId| {
            if id == self.me.node.id { Some(&self.me) } else { self.get(id).map(|m| &m.info) }
        };
        ids.into_iter().filter_map(info_of).cloned().collect()
    }
}
