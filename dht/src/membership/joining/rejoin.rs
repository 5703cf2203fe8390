//! Rejoin probes: how a ring reclaims lost members, and which of two rings is abandoned.
//!
//! A ring *gives way* when its nodes abandon it to join the other.
//!
//! A member probes the addresses of lost members, and the join addresses that have no member. A ring with
//! data never gives way, and a ring without data gives way to one with data. Of two rings without data, the
//! higher id gives way.
//!
//! A node that is alone in a ring without data (`may_abandon_ring`) gives way more readily: to any ring while
//! it is on probation, and later to any *established* one, which is a ring with data or with several members.
//!
//! For example, a probe comes from a ring of three members that has data:
//!
//! | the probed node | what it does |
//! |---|---|
//! | has no ring yet | asks to join, unless one of its own join addresses is in a ring |
//! | is on probation | abandons its empty ring at once, and asks to join on the same condition |
//! | serves an empty ring | asks to join, and keeps serving until it is admitted |
//! | serves a ring with data | answers `RejoinDenied`, both rings report the other as foreign, and it may have to yield (`yielding`) |
//!
//! Source: `docs/design/bootstrap.md`.

use super::{FOREIGN_RING_TTL, ForeignRing, Joining, may_abandon_ring, probation_period};
use crate::context::Context;
use crate::membership::bootstrap::{Bootstrap, knows_no_data};
use crate::membership::greetings;
use crate::replication::Replicas;
use messages::api::{Event, Phase};
use messages::message::{Message, RingInfo};
use rand_core::Rng;
use ring::members::{MemberState, ROUND_TRIP_ASSUMED};
use ring::{NodeId, NodeRef, RingId};
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// A node that restarts creates (*bootstraps*) its own ring unless a probe reaches it during probation. So
/// each member probes all addresses in every round, up to this many.
const PROBES_MAX: usize = 16;
/// With more addresses, the members share them, so that about this many probe each address in a round.
const PROBERS_PER_ADDRESS: usize = 4;
/// Rings with more members than this always share the addresses, so that probes do not overwhelm a member
/// that is only slow.
const PROBERS_MAX: usize = 16;

/// Whether another ring takes precedence over this node's, provided that this one has no data.
fn takes_precedence(ctx: &Context, other: &RingInfo) -> bool {
    other.has_data || ctx.ring.is_some_and(|own| own > other.ring)
}

/// Whether this serving node leaves its ring for `to`. It does only if it knows of no acknowledged write. One
/// that was acknowledged without this node is on a quorum of other nodes, which stay.
fn should_switch_ring(ctx: &Context, replicas: &Replicas, to: &RingInfo) -> bool {
    ctx.phase == Phase::Member && takes_precedence(ctx, to) && knows_no_data(ctx, replicas)
}

/// How many of the addresses this node probes in one round, if `probers` nodes share them.
fn probes_per_round(ctx: &mut Context, addresses: usize, probers: usize) -> usize {
    if probers <= PROBERS_MAX {
        return PROBES_MAX.max(PROBERS_PER_ADDRESS * addresses.div_ceil(probers)).min(addresses);
    }
    // Round the fractional share up or down at random. The shift leaves 31 bits, which fit into any `usize`.
    let rounding = usize::try_from(ctx.rng.next_u64() >> 33).unwrap_or(0) % probers;
    (PROBERS_PER_ADDRESS * addresses + rounding) / probers
}

impl Joining {
    /// Handles a rejoin probe. `members` is the size of the sender's ring, but at least 2 if that ring is
    /// established.
    pub(crate) fn on_rejoin_probe(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        from: NodeRef,
        info: &RingInfo,
        members: u32,
    ) {
        match ctx.phase {
            // Addresses are reused, so the probe may be meant for a former node of an unrelated ring.
            // `may_follow_probe` holds if it comes from a join address, or if no join address seems to be in
            // a ring.
            Phase::Joining if self.may_follow_probe(ctx, from.addr) => self.send_join(ctx, from.addr),
            // `LevelWait` is a member that does not serve yet after an upgrade.
            Phase::Probation | Phase::LevelWait | Phase::Member => {
                if ctx.ring.is_some_and(|own| own != info.ring) {
                    self.on_probe_from_other_ring(ctx, replicas, from, info, members);
                } else {
                    self.on_probe_from_own_ring(ctx, from);
                }
            }
            Phase::Idle | Phase::Joining | Phase::Leaving | Phase::Left => {}
        }
    }

    /// Decides which of the two rings gives way, if any does.
    fn on_probe_from_other_ring(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        from: NodeRef,
        other: &RingInfo,
        members: u32,
    ) {
        // A node that has yielded sends joining nodes to a member of the older ring. The prober is certainly
        // running, so it becomes that member.
        if let Some(older) = &mut ctx.yielded_to
            && older.ring == other.ring
        {
            older.member = from;
        }
        // A ring without data can be created again under a new id, and the new ring lists those that it has
        // replaced. If this node's ring is among them, there is nothing to compare.
        if Bootstrap::is_replaced(ctx, replicas, other) {
            self.bootstrap.add_replaced(&other.replaced);
            self.abandon_ring(ctx, replicas);
            return self.send_join(ctx, from.addr);
        }
        let is_other_established = members > 1;
        let is_on_probation = ctx.phase == Phase::Probation;
        // Whether this node may ask to join the prober's ring, which may be an unrelated one (see
        // `on_rejoin_probe`).
        let may_follow = if is_on_probation {
            self.may_follow_probe(ctx, from.addr)
        } else {
            // `is_with_seed` says that this node shares a ring with one of its join addresses, as its
            // operator intended. Data in another ring is no reason to leave that.
            !(other.has_data && self.is_with_seed(ctx, from.addr))
        };
        // A serving node without data follows a ring that takes precedence, unless that is a lone node
        // without data.
        if may_follow && should_switch_ring(ctx, replicas, other) && (is_other_established || other.has_data)
        {
            return self.request_ring_switch(ctx, from.addr);
        }
        if !may_abandon_ring(ctx, replicas) {
            // This ring has data or other members, so it stays.
            if let Some(own) = self.bootstrap.ring_info(ctx) {
                ctx.send(from, Message::RejoinDenied(own));
            }
            // A prober that is not established joins this ring when it gets that reply, so the operator needs
            // no report of it.
            if is_other_established {
                self.report_foreign_ring(ctx, from, other.ring);
            }
            return;
        }

        // From here on, this node is alone in a ring without data.
        if is_on_probation && is_other_established {
            // Abandon at once: a ring exists, so even if it stops responding there must be no second one.
            self.abandon_ring(ctx, replicas);
        } else if is_on_probation || is_other_established || takes_precedence(ctx, other) {
            // This node gives way, but keeps its ring until it is admitted. If it is on probation,
            // `defer_until` extends that, so that it does not begin to serve meanwhile.
            self.defer_until = self.defer_until.max(ctx.now + probation_period(ctx));
        } else {
            // Both nodes serve an empty ring alone, and this one has the lower id. A probe in return makes
            // the other give way.
            let own_members = 1;
            return self.send_rejoin_probe(ctx, from, own_members);
        }
        if may_follow {
            self.request_ring_switch(ctx, from.addr);
        }
    }

    /// Handles a probe from this same ring. After a long network partition both sides may have forgotten the
    /// other.
    fn on_probe_from_own_ring(&mut self, ctx: &mut Context, from: NodeRef) {
        ctx.members.record_contact(ctx.now, from.id);
        if from.id.is_durable() || ctx.me.id.is_durable() {
            // A durable node keeps its id across restarts, so either node may have moved. A greeting
            // exchanges their identities again.
            greetings::greet_unless_recent(ctx, from);
        }
        if ctx.phase == Phase::Member && ctx.members.get(from.id).is_none() {
            let has_data = ctx.members.has_data();
            // This acts as if the unknown node had sent an empty digest, whose answer is the whole member
            // table.
            let all = ring::members::Gossip::Digest { entries: Vec::new(), has_data };
            ctx.members.handle_gossip(ctx.now, from, all);
        }
    }

    /// Handles the reply of another ring that stays at a probed address.
    pub(crate) fn on_rejoin_denied(
        &mut self,
        ctx: &mut Context,
        replicas: &Replicas,
        from: NodeRef,
        info: &RingInfo,
    ) {
        if ctx.ring.is_none_or(|r| r == info.ring) {
            return;
        }
        if may_abandon_ring(ctx, replicas) || should_switch_ring(ctx, replicas, info) {
            return self.request_ring_switch(ctx, from.addr);
        }
        if ctx.members.get(from.id).is_none() {
            self.report_foreign_ring(ctx, from, info.ring);
        }
        self.ask_to_yield(ctx, from);
    }

    /// Asks to join a ring for which this node may abandon its own. Every probe from it repeats the request.
    pub(super) fn request_ring_switch(&mut self, ctx: &mut Context, addr: SocketAddr) {
        self.remember_seed(ctx, addr);
        self.join_pending_until = ctx.now + ctx.config.rejoin_probe_interval + ROUND_TRIP_ASSUMED;
        self.send_join(ctx, addr);
    }

    /// Remembers that a second ring exists which does not give way, and emits an event for the operator if
    /// that is news.
    pub(super) fn report_foreign_ring(&mut self, ctx: &mut Context, by: NodeRef, ring: RingId) {
        let before = self.foreign.replace(ForeignRing { ring, by, last_contact: ctx.now });
        if before.is_none_or(|f| f.ring != ring) {
            ctx.emit(Event::ForeignRing { by, ring });
        }
    }

    /// The other ring with data, if it was in contact recently.
    pub(crate) fn foreign_ring(&self, ctx: &Context) -> Option<ForeignRing> {
        let is_fresh = |f: &ForeignRing| ctx.now.since(f.last_contact) <= FOREIGN_RING_TTL;
        self.foreign.filter(is_fresh).filter(|f| Some(f.ring) != ctx.ring)
    }

    /// Probes the addresses of lost members and join addresses without a member. Returns whether there are
    /// any.
    pub(super) fn send_rejoin_probes(&mut self, ctx: &mut Context, replicas: &Replicas) -> bool {
        // A node that has yielded invites no other.
        if ctx.yielded_to.is_some() {
            return false;
        }
        let Some(info) = self.bootstrap.ring_info(ctx) else { return false };
        let (live, silent): (Vec<_>, Vec<_>) =
            ctx.members.in_ring().partition(|m| ctx.member(m.node.id).is_responsive());
        let live: Vec<SocketAddr> = live.iter().map(|m| m.node.addr).collect();
        // A dead member *is replaced* once every partition does without it. It is then left out.
        let lost = ctx.members.iter().filter(|m| m.info.state == MemberState::Dead && !m.is_replaced());
        let mut addresses: Vec<SocketAddr> = lost.map(|m| m.info.node.addr).collect();
        // A member that is only unresponsive may have restarted, and be about to bootstrap its own ring.
        addresses.extend(silent.iter().map(|m| m.node.addr));
        addresses.extend(self.seeds.iter().copied());
        // `first_address` is that of the node that created this ring. It is probed even after a graceful
        // stop, because that node's settings make it create a ring again when it restarts.
        let has_left =
            |addr: &SocketAddr| ctx.members.iter().any(|m| !m.is_in_ring() && m.info.node.addr == *addr);
        addresses.extend(self.bootstrap.first_address().filter(has_left));
        // While the ring has lost the members at all its join addresses, a node that has left and restarts
        // cannot return through them, and would end up in a second ring there.
        let is_lost = |addr: &SocketAddr| has_left(addr) && !live.contains(addr);
        let configured = &self.seed_states.configured;
        if !configured.is_empty() && configured.iter().all(is_lost) {
            let left = ctx.members.iter().filter(|m| m.info.state == MemberState::Left);
            addresses.extend(left.map(|m| m.info.node.addr));
        }
        addresses.sort_unstable();
        addresses.dedup();
        addresses.retain(|a| !live.contains(a));
        if addresses.is_empty() {
            return false;
        }
        let silent_neighbours =
            silent.iter().filter(|m| ctx.members.is_monitored(m.node.id)).map(|m| m.node.addr);
        let suspects = ctx.members.iter().filter(|m| m.is_suspected).map(|m| m.info.node.addr);
        // In a large ring, only a node's neighbours monitor it. Few members thus know that it is silent or
        // suspected, so this node cannot leave those addresses to the others.
        let mut chosen: BTreeSet<SocketAddr> = suspects
            .chain(silent_neighbours)
            .filter(|a| addresses.contains(a))
            .take(PROBERS_PER_ADDRESS)
            .collect();
        // The other addresses take turns.
        let count = probes_per_round(ctx, addresses.len(), live.len() + 1);
        let first = self.probe_cursor % addresses.len();
        self.probe_cursor = first + count;
        chosen.extend(addresses.iter().cycle().skip(first).take(count));
        // The receiver takes more than one member to mean an established ring, so a lone node with data
        // reports two.
        let members_min = if may_abandon_ring(ctx, replicas) { 1 } else { 2 };
        let members = u32::try_from(live.len().max(members_min)).unwrap_or(u32::MAX);
        for addr in chosen {
            let to = NodeRef { id: NodeId::ANY, addr };
            ctx.send(to, Message::RejoinProbe { info: info.clone(), members });
        }
        true
    }
}
