//! Joining or bootstrapping a ring, and bringing restarted nodes back into it.
//!
//! A node may bootstrap if its join addresses are empty or include its own. It first waits on probation, so
//! that a ring which has lost it can reclaim it: members send rejoin probes to the addresses of lost members
//! and to the join addresses. A probed founder that is alone and has no data asks to join, and abandons its
//! own ring. Two rings with data never merge automatically.
//!
//! Invariants:
//! 1. A ring ends only while no other node can hold any of it: its single member has all replicas, and no
//!    key. A node leaves a larger ring for another only if it knows of no acknowledged write.
//! 2. A serving node abandons its ring only in the step in which it joins the other, so it is always in one.
//! 3. A node that has asked to join another ring admits no node meanwhile, so two nodes cannot swap rings.

mod rejoin;

use crate::api::{Event, Phase};
use crate::context::Context;
use crate::bootstrap::{Founding, has_nothing};
use crate::message::{JoinRefusal, Message, Welcome};
use crate::replicas::Replicas;
use core::time::Duration;
use rand_core::RngCore;
use ring::members::{MemberInfo, MemberState};
use ring::{NodeId, NodeRef, Partitions, RingId, Space, Time, choose_position};
use std::net::SocketAddr;

/// A foreign ring is forgotten after this long without contact. A live one sends several probes per second.
const HEARD_WITHIN: Duration = Duration::from_secs(10);

/// Another ring with data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ForeignRing {
    pub(crate) ring: RingId,
    /// The member of that ring that was in contact last.
    pub(crate) by: NodeRef,
    pub(crate) heard: Time,
}

/// The state of joining a ring and of sending rejoin probes.
#[derive(Debug, Default)]
pub(crate) struct Joining {
    seeds: Vec<SocketAddr>,
    replication_factor: Option<u8>,
    next_knock: Option<Time>,
    /// There is no address to probe, so `next_probe` sets no timer and is only checked when another fires.
    is_complete: bool,
    probation_until: Time,
    /// A founder on probation does not serve before this time, because another node may bootstrap the ring.
    waits_until: Time,
    /// Until this time a request to join another ring is pending, and a lone member admits no node.
    asked_until: Time,
    /// Join addresses that were learned rather than configured. They are kept until this node joins a ring.
    met: Vec<SocketAddr>,
    knock_turn: usize,
    foreign: Option<ForeignRing>,
    refusals_told: Vec<(SocketAddr, JoinRefusal)>,
    founding: Founding,
}

/// Long enough for a ring that has lost this address to notice, and to send two rejoin probes.
fn probation(ctx: &Context) -> Duration {
    let c = &ctx.config;
    c.probation.max(c.suspect_after + c.knock_interval * 2)
}

/// Whether this node may abandon its ring: it is the only member, and no write was acknowledged.
pub(crate) fn may_dissolve(ctx: &Context, replicas: &Replicas) -> bool {
    matches!(ctx.phase, Phase::Probation | Phase::Member)
        // A node that was admitted but never confirmed its join has joined another ring.
        && ctx.members.iter().all(|m| m.info.incarnation <= 1 && !ctx.is_live(m.info.node.id))
        && has_nothing(ctx, replicas)
        // None of the co-founders ever took part.
        && replicas.iter().all(|p| p.log.members().nodes.len() == 1 || p.log.chosen() == 0)
}

impl Joining {
    /// Starts to bootstrap or to join.
    pub(crate) fn start(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        seeds: Vec<SocketAddr>,
        creates_at_once: bool,
        replication_factor: Option<u8>,
    ) {
        if ctx.phase != Phase::Idle {
            return;
        }
        let may_found = seeds.is_empty() || seeds.contains(&ctx.me.addr);
        self.seeds = seeds;
        self.seeds.retain(|a| *a != ctx.me.addr);
        self.replication_factor = replication_factor;
        if creates_at_once {
            self.founding.found(ctx, replicas, Vec::new());
            self.become_member(ctx, true);
        } else if may_found {
            self.begin_probation(ctx, replicas);
        } else {
            ctx.phase = Phase::Joining;
        }
        self.next_knock = Some(ctx.now);
        self.ask_again(ctx, replicas);
    }

    fn begin_probation(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        self.founding.found(ctx, replicas, Vec::new());
        ctx.phase = Phase::Probation;
        self.probation_until = ctx.now + probation(ctx);
    }

    /// Extends the probation by the length of a stall, during which no rejoin probe could be received.
    pub(crate) fn on_stall(&mut self, ctx: &Context, stall: Duration) {
        if ctx.phase == Phase::Probation {
            self.probation_until = self.probation_until + stall;
            self.waits_until = self.waits_until + stall;
        }
    }

    /// Replaces the configured join addresses after they were resolved again.
    pub(crate) fn set_seeds(&mut self, ctx: &Context, mut seeds: Vec<SocketAddr>) {
        seeds.retain(|a| *a != ctx.me.addr);
        self.seeds = seeds;
        for addr in self.met.clone() {
            self.remember_seed(ctx, addr);
        }
    }

    /// Adds an address at which there was or may be a ring to the join addresses.
    fn remember_seed(&mut self, ctx: &Context, addr: SocketAddr) {
        if addr == ctx.me.addr {
            return;
        }
        for list in [&mut self.seeds, &mut self.met] {
            if !list.contains(&addr) {
                list.push(addr);
            }
        }
    }

    fn become_member(&mut self, ctx: &mut Context, is_creator: bool) {
        ctx.phase = Phase::Member;
        ctx.refresh_circle();
        let Some(ring) = ctx.ring else { return };
        ctx.announce(Event::Joined { ring, is_creator });
    }

    /// No ring has reclaimed this node, so it bootstraps one with all nodes that are waiting to join.
    fn end_probation(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        let (waiting, others) = self.founding.take_applicants(ctx);
        if !waiting.is_empty() {
            self.founding.found(ctx, replicas, waiting);
        }
        self.become_member(ctx, true);
        let members = u32::try_from(ctx.members.live_infos().count()).unwrap_or(u32::MAX);
        for to in others {
            self.call(ctx, to, members);
        }
    }

    fn call(&self, ctx: &mut Context, to: NodeRef, members: u32) {
        if let Some(info) = self.founding.info(ctx) {
            ctx.send(to, Message::Knock { info, members });
        }
    }

    /// Bootstraps a new ring with `others`, in place of the current one.
    fn found_anew(&mut self, ctx: &mut Context, replicas: &mut Replicas, others: Vec<MemberInfo>) {
        // Former members that are not among the founders will get rejoin probes.
        let former: Vec<SocketAddr> = ctx.members.iter().map(|m| m.info.node.addr).collect();
        former.into_iter().for_each(|addr| self.remember_seed(ctx, addr));
        let nodes = others.iter().map(|o| o.node).collect();
        self.founding.found(ctx, replicas, others);
        if let Some(ring) = ctx.ring {
            ctx.announce(Event::FoundedAnew { ring, nodes });
        }
    }

    /// Bootstraps again if the ring's replicas are lost and it had no data. Returns whether it did.
    pub(crate) fn mend_ring(&mut self, ctx: &mut Context, replicas: &mut Replicas) -> bool {
        let is_lost = self.founding.is_lost(ctx, replicas);
        if is_lost {
            let stays = |m: &&MemberInfo| m.state == MemberState::Alive && m.node.id != ctx.me.id;
            let others = ctx.members.live_infos().filter(stays).cloned().collect();
            self.found_anew(ctx, replicas, others);
        }
        is_lost
    }

    /// Abandons this node's ring in order to join another.
    pub(crate) fn dissolve(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        if let Some(ring) = ctx.ring.take() {
            ctx.announce(Event::Dissolved { ring });
        }
        let gone: Vec<NodeRef> = ctx.members.iter().map(|m| m.info.node).collect();
        for node in gone {
            ctx.members.remove(node.id);
            // A former member that was only unreachable, or that restarts, can admit this node.
            self.remember_seed(ctx, node.addr);
        }
        replicas.clear(ctx);
        ctx.members.set_has_data(false);
        ctx.phase = Phase::Joining;
        self.next_knock = Some(ctx.now);
    }

    /// Handles a join request.
    pub(crate) fn on_join(
        &mut self,
        ctx: &mut Context,
        replicas: &Replicas,
        mut info: MemberInfo,
        replication_factor: Option<u8>,
        has_ring: bool,
        leaver_lets_in: bool,
    ) {
        let from = info.node;
        let lets_in = ctx.phase == Phase::Member || leaver_lets_in;
        let has_asked = self.asked_until > ctx.now && may_dissolve(ctx, replicas);
        if !lets_in || has_asked || ctx.ring.is_none() {
            self.remember_applicant(ctx, info, has_ring);
            let still_has_data = ctx.phase == Phase::Leaving && replicas.may_have_data();
            let refusal = if still_has_data { JoinRefusal::FormerRing } else { JoinRefusal::NotReady };
            return ctx.send(from, Message::JoinDenied(refusal));
        }
        let own = ctx.partitions.space().replicas();
        if replication_factor.is_some_and(|r| r != own) {
            return ctx.send(from, Message::JoinDenied(JoinRefusal::ReplicationFactor { ring: own }));
        }
        let known = ctx.members.get(from.id).map(|m| (m.info.node.addr, m.info.end));
        let position = match known {
            Some((addr, _)) if addr != from.addr => {
                return ctx.send(from, Message::JoinDenied(JoinRefusal::IdTaken));
            }
            Some((_, end)) => {
                // A retry from a node that was admitted and does not know it yet.
                ctx.members.heard(ctx.now, from.id);
                end
            }
            None if may_dissolve(ctx, replicas) => {
                self.founding.apply(ctx, info, has_ring);
                return self.founding.gather(ctx, has_ring);
            }
            None => {
                let jitter = ctx.rng.next_u64();
                let position = choose_position(&ctx.circle, &ctx.partitions, from.id, jitter);
                (info.end, info.incarnation, info.state, info.replicas) =
                    (position, 1, MemberState::Alive, 0);
                ctx.members.merge(ctx.now, vec![info]);
                position
            }
        };
        self.founding.let_in(ctx, from, position);
    }

    /// Remembers a node to admit or probe as soon as this node is a member of a ring.
    fn remember_applicant(&mut self, ctx: &Context, info: MemberInfo, has_ring: bool) {
        if !matches!(ctx.phase, Phase::Probation | Phase::Member) {
            return;
        }
        let id = info.node.id;
        let is_new = self.founding.apply(ctx, info, has_ring);
        // Of founders that ask to join each other, the lowest id bootstraps. The others wait until it must
        // have done so and probed them. If several bootstrapped, each might admit a node and be unable to
        // merge.
        if is_new && has_ring && id < ctx.me.id && ctx.now < self.probation_until {
            self.waits_until = ctx.now + probation(ctx) + ctx.config.knock_interval;
        }
    }

    /// Handles the acceptance of a join request. Returns whether this node has joined the ring.
    pub(crate) fn on_join_accepted(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        by: SocketAddr,
        welcome: Welcome,
    ) -> bool {
        let Welcome { info, position, members, founders } = welcome;
        if self.founding.was_in(info.ring) {
            if ctx.ring != Some(info.ring) && self.asked_until > ctx.now {
                // This node must not vote there under its old id, so the process restarts it with a new one.
                ctx.phase = Phase::Left;
                ctx.announce(Event::BeginsAnew { at: by });
            }
            return false;
        }
        match ctx.phase {
            Phase::Joining => {}
            Phase::Probation | Phase::Member
                if ctx.ring != Some(info.ring)
                    && has_nothing(ctx, replicas)
                    // A serving node only switches to a ring that it has just asked to join.
                    && (ctx.phase == Phase::Probation || self.asked_until > ctx.now) =>
            {
                self.dissolve(ctx, replicas);
            }
            Phase::Member if Founding::is_replaced(ctx, replicas, &info) => self.dissolve(ctx, replicas),
            Phase::Probation | Phase::Idle | Phase::Member | Phase::Leaving | Phase::Left => return false,
        }
        let Some(partitions) =
            Space::new(info.replication_factor).and_then(|s| Partitions::new(s, info.partitions))
        else {
            return false;
        };
        let (slot, offset) = partitions.space().split(position);
        let position = partitions.space().position(slot, offset);
        ctx.partitions = partitions;
        ctx.ring = Some(info.ring);
        let now = ctx.now;
        ctx.members.update_me(now, |m| {
            (m.end, m.state, m.replicas) = (position, MemberState::Alive, 0);
            m.incarnation = m.incarnation.max(1);
        });
        ctx.members.set_has_data(info.has_data);
        ctx.members.merge(now, members);
        self.met.clear();
        self.become_member(ctx, false);
        self.founding.begin(ctx, replicas, founders);
        true
    }

    /// Handles the refusal of a join request.
    pub(crate) fn on_join_denied(&mut self, ctx: &mut Context, from: NodeRef, refusal: JoinRefusal) {
        self.asked_until = ctx.now;
        if refusal == JoinRefusal::FormerRing && ctx.phase == Phase::Probation {
            self.waits_until = self.waits_until.max(ctx.now + probation(ctx));
        }
        let is_news = match ctx.phase {
            Phase::Joining => true,
            Phase::Probation => refusal != JoinRefusal::NotReady,
            Phase::Member => !matches!(refusal, JoinRefusal::NotReady | JoinRefusal::FormerRing),
            Phase::Idle | Phase::Leaving | Phase::Left => false,
        };
        if is_news && !self.refusals_told.contains(&(from.addr, refusal)) {
            self.refusals_told.push((from.addr, refusal));
            ctx.announce(Event::JoinDenied { by: from, refusal });
        }
    }

    fn ask_to_join(&mut self, ctx: &mut Context, addr: SocketAddr) {
        let info = ctx.members.me().clone();
        let (replication_factor, has_ring) = (self.replication_factor, ctx.ring.is_some());
        ctx.send(NodeRef { id: NodeId::ANY, addr }, Message::Join { info, replication_factor, has_ring });
    }

    /// Sends due probes and join requests, and runs a scheduled bootstrap if `is_idle` (no client operation
    /// is pending). Returns whether that bootstrap replaced this node's ring.
    pub(crate) fn handle_timeout(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        is_idle: bool,
    ) -> bool {
        let mut is_new = false;
        if self.founding.has_gathered(ctx.now) && is_idle && may_dissolve(ctx, replicas) {
            let (waiting, _) = self.founding.take_applicants(ctx);
            is_new = !waiting.is_empty();
            if is_new {
                self.found_anew(ctx, replicas, waiting);
            }
        }
        self.ask_again(ctx, replicas);
        is_new
    }

    fn ask_again(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        let now = ctx.now;
        if self.next_knock.is_none_or(|t| t > now) {
            return;
        }
        let mut next = now + ctx.config.knock_interval;
        let until = self.probation_until.max(self.waits_until);
        if ctx.phase == Phase::Probation && until > now {
            next = next.min(until);
        }
        self.next_knock = Some(next);
        self.is_complete = false;
        match ctx.phase {
            Phase::Probation if until <= now => self.end_probation(ctx, replicas),
            Phase::Joining | Phase::Probation => {
                for addr in self.seeds.clone() {
                    self.ask_to_join(ctx, addr);
                }
            }
            Phase::Member => self.is_complete = !self.knock(ctx, replicas),
            Phase::Idle | Phase::Leaving | Phase::Left => self.next_knock = None,
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        let next_knock = self.next_knock.filter(|_| !self.is_complete);
        next_knock.into_iter().chain(self.founding.next_timeout()).min()
    }
}
