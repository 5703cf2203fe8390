//! Joining or bootstrapping a ring, and bringing restarted nodes back into it.
//!
//! This file has a node's way into a ring: from `start` through the phase `Joining` or `Probation` to
//! `Member`. The submodules admit other nodes (`admission`), send and answer probes (`rejoin`), and track the
//! join addresses (`seeds`). `former_members` prevents most second rings, and `yielding` closes the others.
//!
//! A node may bootstrap if its join addresses are empty or include its own. It first waits on probation,
//! until its other join addresses have answered, and so that a ring which has lost it can reclaim it: members
//! send rejoin probes to the addresses of lost members and to the join addresses. A probed founder that is
//! alone and has no data asks to join, and abandons its own ring. Two rings with data never merge
//! automatically.
//!
//! For example, A, B and C form a ring with data, and all have A's address as their join address:
//!
//! 1. A's memory-only process restarts. Its settings tell it to bootstrap, so it creates an empty ring, but
//!    serves no client during its probation.
//! 2. B notices that A is silent, and sends its address a rejoin probe, which says that B's ring has data.
//! 3. The new A asks B to join. When B accepts, A abandons its empty ring and enters B's.
//!
//! If no probe had arrived, A would have ended its probation as the first member of a new ring.
//!
//! A node that is alone in an empty ring does not simply admit the next nodes. It schedules a *rebootstrap*,
//! which shortly afterwards replaces its ring with a new one. They are founders of that, and so get their
//! replicas without a transfer. An empty ring that has lost its quorum is replaced in the same way.
//!
//! Invariants:
//! 1. A ring ends only while no other node can hold any of it: its single member has all replicas, and no
//!    key. A node leaves a larger ring for another only if it knows of no acknowledged write.
//! 2. A serving node abandons its ring only in the step in which it joins the other, so it is always in one.
//! 3. A node that has asked to join another ring admits no node meanwhile, so two nodes cannot swap rings.
//! 4. Client operations never keep a node from being admitted, and its admission does not end them.
//! 5. No ring admits a node whose release lacks the ring's feature level.

mod admission;
mod former_members;
mod other_rings;
mod rejoin;
mod seeds;
mod yielding;

use crate::context::Context;
use crate::membership::bootstrap::{Bootstrap, knows_no_data};
use crate::membership::greetings;
use crate::replication::Replicas;
use core::time::Duration;
use former_members::FormerMembers;
use messages::api::{Event, Phase};
use messages::compat::Level;
use messages::message::{JoinGrant, JoinRefusal, Message, RingInfo};
use other_rings::Sightings;
use ring::layout::Layout;
use ring::members::{MemberInfo, MemberState};
use ring::{NodeId, NodeRef, Partitions, Profile, RingId, Space, Time};
use seeds::SeedStates;
use std::net::SocketAddr;
pub(crate) use yielding::withdraw_claim;

/// A foreign ring is forgotten after this long without contact. A live one sends several probes per second.
const FOREIGN_RING_TTL: Duration = Duration::from_secs(10);

/// Another ring with data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ForeignRing {
    pub(crate) ring: RingId,
    /// The member of that ring that was in contact last.
    pub(crate) by: NodeRef,
    pub(crate) last_contact: Time,
}

/// The ring's settings that come with a [`JoinGrant`], in the message that admits a node.
#[derive(Debug)]
pub(crate) struct JoinTerms {
    pub(crate) feature_level: Level,
    /// The founders' settings, such as their zones.
    pub(crate) founder_profiles: Vec<(NodeId, Profile)>,
    /// The layout with which the ring was created.
    pub(crate) founding_layout: Layout,
    /// The versions of the ring's keys start after this one.
    pub(crate) first_version: paxos::Index,
}

/// The state of joining a ring and of sending rejoin probes.
#[derive(Debug, Default)]
pub(crate) struct Joining {
    seeds: Vec<SocketAddr>,
    replication_factor: Option<u8>,

    // Timers and deadlines.
    /// When the next round of join requests or rejoin probes is due.
    next_probe: Option<Time>,
    /// There is no address to probe, so `next_probe` sets no timer and is only checked when another fires.
    is_probing_idle: bool,
    /// The end of the probation, unless `defer_until` is later.
    probation_until: Time,
    /// A founder on probation does not serve before this time, because another node may bootstrap the ring.
    defer_until: Time,
    /// Until this time a request to join another ring is pending, and a lone member admits no node.
    join_pending_until: Time,

    // What is known about other addresses and rings.
    /// Join addresses that were learned rather than configured. They are kept until this node joins a ring.
    learned_seeds: Vec<SocketAddr>,
    /// Where the next round of rejoin probes continues in the list of addresses.
    probe_cursor: usize,
    /// Another ring with data that the rejoin probes have found.
    foreign: Option<ForeignRing>,
    /// Other rings that were noticed without a rejoin probe (`other_rings`).
    sightings: Sightings,
    /// The refusals of this node's join requests that were reported to the operator, so that each is reported
    /// once.
    refusals_reported: Vec<(SocketAddr, JoinRefusal)>,
    /// The last node that was reported as refused for its old release.
    last_old_joiner: Option<NodeId>,
    /// Set if the last rebootstrap was skipped, because it would have failed clients' pending operations.
    /// `admission` then admits the next node to the present ring, instead of scheduling another rebootstrap.
    keeps_ring: bool,
    /// What each join address has answered.
    seed_states: SeedStates,
    former_members: FormerMembers,
    /// The ring to which this node was admitted, and the member that admitted it. `yielding` recognises that
    /// member's address even after the member table has forgotten it.
    admitted_by: Option<(RingId, NodeRef)>,
    /// When this node last admitted another while it was alone. For a short time after that, its ring can
    /// still yield.
    alone_at: Option<Time>,
    /// The older ring that an operator has dissolved in favour of this one. Its late requests to yield are
    /// ignored.
    dissolved: Option<RingId>,
    /// Whether some host name in `--join` does not resolve.
    pub(crate) has_unresolved_seeds: bool,
    /// Creates rings, and keeps the nodes that wait to become founders.
    pub(crate) bootstrap: Bootstrap,
}

/// Long enough for a ring that has lost this address to notice, and to send two rejoin probes.
fn probation_period(ctx: &Context) -> Duration {
    let config = &ctx.config;
    config.probation.max(config.suspect_after + config.rejoin_probe_interval * 2)
}

/// Whether this node may abandon its ring: it is the only member, and no write was acknowledged.
pub(crate) fn may_abandon_ring(ctx: &Context, replicas: &Replicas) -> bool {
    // `members.iter()` yields the other members. An admitted node confirms its join by raising
    // its *incarnation*, the version of its gossiped entry, above 1. One that never did, and is silent, has
    // joined another ring and does not count.
    let is_alone =
        || ctx.members.iter().all(|m| m.info.incarnation <= 1 && !ctx.member(m.info.node.id).is_live());
    // A log that has other founders as members and has decided an entry shows that one of them took part.
    let has_no_shared_history =
        || replicas.iter().all(|p| p.log.members().nodes.len() == 1 || p.log.chosen() == 0);
    matches!(ctx.phase, Phase::Probation | Phase::Member)
        && is_alone()
        && knows_no_data(ctx, replicas)
        && has_no_shared_history()
}

impl Joining {
    /// Starts to bootstrap or to join. `replication_factor` is the one that this node requires of a ring that
    /// it joins, if any. `skip_probation` creates a ring at once, and is for tests and benchmarks.
    pub(crate) fn start(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        seeds: Vec<SocketAddr>,
        skip_probation: bool,
        replication_factor: Option<u8>,
    ) {
        // A node that has read its membership from its data directory is a member already (`LevelWait` is one
        // that does not serve yet). The first call sets `next_probe`, so a repeated call does nothing.
        let is_recovered_member =
            matches!(ctx.phase, Phase::LevelWait | Phase::Member) && self.next_probe.is_none();
        if is_recovered_member {
            self.resume_membership(ctx, seeds.clone());
        }
        if ctx.phase != Phase::Idle {
            return;
        }
        let may_bootstrap = seeds.is_empty() || seeds.contains(&ctx.me.addr);
        self.set_seeds(ctx, seeds);
        self.replication_factor = replication_factor;
        self.former_members = FormerMembers::of(ctx);
        // This level and layout are for a ring that this node creates. Joining another ring replaces them.
        ctx.set_feature_level(ctx.config.feature_level_max());
        let (founding_layout, latest_layout) = (ctx.default_layout(), ctx.default_layout());
        ctx.enter_layout(founding_layout, latest_layout);
        if skip_probation {
            self.bootstrap.create_ring(ctx, replicas, Vec::new());
            let is_founder = true;
            self.become_member(ctx, is_founder);
        } else if may_bootstrap {
            self.begin_probation(ctx, replicas);
        } else {
            ctx.phase = Phase::Joining;
        }
        self.next_probe = Some(ctx.now);
        self.probe_if_due(ctx, replicas);
    }

    /// Starts a node that is a member already. It neither joins nor bootstraps, and only announces itself to
    /// the join addresses.
    fn resume_membership(&mut self, ctx: &mut Context, seeds: Vec<SocketAddr>) {
        self.set_seeds(ctx, seeds);
        self.seeds.iter().for_each(|addr| greetings::greet_address(ctx, *addr));
        self.next_probe = Some(ctx.now);
    }

    fn begin_probation(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        self.bootstrap.create_ring(ctx, replicas, Vec::new());
        ctx.phase = Phase::Probation;
        self.probation_until = ctx.now + probation_period(ctx);
    }

    /// Extends the probation by the length of a *stall*, in which this process did not run and so could
    /// receive no rejoin probe.
    pub(crate) fn on_stall(&mut self, ctx: &Context, stall: Duration) {
        if ctx.phase == Phase::Probation {
            self.probation_until = self.probation_until + stall;
            self.defer_until = self.defer_until + stall;
        }
    }

    /// Replaces the configured join addresses after they were resolved again.
    pub(crate) fn set_seeds(&mut self, ctx: &Context, mut seeds: Vec<SocketAddr>) {
        self.seed_states.configure(ctx, &seeds);
        seeds.retain(|a| *a != ctx.me.addr);
        self.seeds = seeds;
        for addr in self.learned_seeds.clone() {
            self.remember_seed(ctx, addr);
        }
        self.prune_seed_states();
    }

    /// Adds an address at which there was or may be a ring to the join addresses.
    fn remember_seed(&mut self, ctx: &Context, addr: SocketAddr) {
        if addr == ctx.me.addr {
            return;
        }
        for list in [&mut self.seeds, &mut self.learned_seeds] {
            if !list.contains(&addr) {
                list.push(addr);
            }
        }
    }

    /// Makes this node a member of the ring that it has created or entered, and reports that to the server.
    pub(crate) fn become_member(&mut self, ctx: &mut Context, is_founder: bool) {
        // A node with a data directory stores its membership before it sends anything further.
        ctx.barrier();
        self.former_members = FormerMembers::default();
        // After an upgrade, the ring's feature level may be below the one that this release takes for
        // granted. The member then does not serve until `membership::level_wait` has found that the
        // members support that level.
        ctx.phase =
            if ctx.peers.feature_level.includes(Level::OLDEST) { Phase::Member } else { Phase::LevelWait };
        ctx.refresh_placement();
        let Some(ring) = ctx.ring else { return };
        let awaits_level = ctx.phase == Phase::LevelWait;
        ctx.emit(Event::Joined { ring, is_founder, awaits_level });
    }

    /// No ring has reclaimed this node, so it bootstraps one with all nodes that are waiting to join.
    fn end_probation(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        // The nodes that have asked to join become co-founders. The `others` get a rejoin probe instead: they
        // have stopped asking, or have a ring of their own and a lower id. The ids keep two nodes from each
        // taking the other as a co-founder.
        let (co_founders, others) = self.bootstrap.take_pending_joins(ctx);
        if !co_founders.is_empty() {
            // This replaces the ring that this node had alone during its probation.
            self.bootstrap.create_ring(ctx, replicas, co_founders);
        }
        let is_founder = true;
        self.become_member(ctx, is_founder);
        let members = u32::try_from(ctx.members.in_ring().count()).unwrap_or(u32::MAX);
        for to in others {
            self.send_rejoin_probe(ctx, to, members);
        }
    }

    /// Invites `to` into this node's ring, which has this many `members`.
    fn send_rejoin_probe(&self, ctx: &mut Context, to: NodeRef, members: u32) {
        if let Some(info) = self.bootstrap.ring_info(ctx) {
            ctx.send(to, Message::RejoinProbe { info, members });
        }
    }

    /// Bootstraps a new ring with `others`, in place of the current one.
    fn rebootstrap(&mut self, ctx: &mut Context, replicas: &mut Replicas, others: Vec<MemberInfo>) {
        // Former members that are not among the founders will get rejoin probes.
        let former: Vec<SocketAddr> = ctx.members.iter().map(|m| m.info.node.addr).collect();
        former.into_iter().for_each(|addr| self.remember_seed(ctx, addr));
        let nodes = others.iter().map(|o| o.node).collect();
        self.bootstrap.create_ring(ctx, replicas, others);
        if let Some(ring) = ctx.ring {
            ctx.emit(Event::Rebootstrapped { ring, nodes });
        }
    }

    /// Bootstraps again if so many members have died that the ring cannot go on, and it had no data. Returns
    /// whether it did.
    pub(crate) fn rebootstrap_if_lost(&mut self, ctx: &mut Context, replicas: &mut Replicas) -> bool {
        let is_lost = self.bootstrap.should_rebootstrap(ctx, replicas);
        if is_lost {
            let stays = |m: &&MemberInfo| m.state == MemberState::Alive && m.node.id != ctx.me.id;
            let others = ctx.members.in_ring().filter(stays).cloned().collect();
            self.rebootstrap(ctx, replicas, others);
        }
        is_lost
    }

    /// Abandons this node's ring in order to join another.
    pub(crate) fn abandon_ring(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        if let Some(ring) = ctx.ring.take() {
            ctx.emit(Event::EmptyRingAbandoned { ring });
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
        self.next_probe = Some(ctx.now);
    }

    /// Handles the acceptance of a join request. Returns whether this node has joined the ring.
    pub(crate) fn on_join_accepted(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        by: NodeRef,
        grant: JoinGrant,
        terms: JoinTerms,
    ) -> bool {
        let info = &grant.info;
        // An obsolete ring is an empty one that a rebootstrap has replaced.
        if self.bootstrap.is_obsolete(info) {
            return false;
        }
        if self.bootstrap.was_founder_of(info.ring) {
            self.on_accepted_as_former_founder(ctx, replicas, by.addr, info.ring);
            return false;
        }
        // In any other phase than `Joining`, this node has to give up a ring of its own first (invariant 2).
        if ctx.phase != Phase::Joining {
            if !self.gives_way_to(ctx, replicas, info) {
                return false;
            }
            self.abandon_ring(ctx, replicas);
        }
        let Some(partitions) =
            Space::new(info.replication_factor).and_then(|s| Partitions::new(s, info.partitions))
        else {
            // The grant's settings are invalid.
            return false;
        };
        if !ctx.config.feature_level_max().includes(terms.feature_level) {
            ctx.halt(Event::FeatureLevelUnsupported { level: terms.feature_level });
            return false;
        }
        self.admitted_by = Some((info.ring, by));
        self.enter_granted_ring(ctx, replicas, partitions, grant, terms);
        true
    }

    /// Handles an admission to a ring of which this process was a founder. If it is still in that ring, there
    /// is nothing to do.
    ///
    /// If it has abandoned the ring, it has forgotten its Paxos promises there, and must not vote there under
    /// its old id. To return, it halts, and the server restarts it with a new id.
    fn on_accepted_as_former_founder(
        &self,
        ctx: &mut Context,
        replicas: &Replicas,
        by: SocketAddr,
        ring: RingId,
    ) {
        let has_asked = ctx.phase == Phase::Joining || self.join_pending_until > ctx.now;
        if ctx.ring != Some(ring) && has_asked && knows_no_data(ctx, replicas) {
            // This retires the id in the node's data directory, if it has one.
            ctx.boots.has_left = true;
            ctx.halt(Event::RestartRequired { at: by });
        }
    }

    /// Adopts the settings and the member table of the ring that has admitted this node, and becomes a
    /// member.
    fn enter_granted_ring(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        partitions: Partitions,
        grant: JoinGrant,
        terms: JoinTerms,
    ) {
        let JoinTerms { feature_level, founder_profiles, founding_layout, first_version } = terms;
        let JoinGrant { info, position, members, founders } = grant;
        // This node's position on the hash ring comes from a peer, and may be out of range. Splitting and
        // rejoining it clamps it.
        let (slot, offset) = partitions.space().split(position);
        let position = partitions.space().position(slot, offset);
        ctx.set_feature_level(feature_level);
        ctx.partitions = partitions;
        // The layout may have changed since the founding, and the members gossip the latest that they know.
        let latest = members.iter().filter_map(|m| m.layout).fold(founding_layout, Layout::max);
        ctx.enter_layout(founding_layout, latest);
        ctx.enter_ring(info.ring, info.has_data);
        ctx.first_version = first_version;
        let now = ctx.now;
        ctx.members.update_me(now, |m| {
            m.position = position;
            m.state = MemberState::Alive;
            m.replicas = 0;
            m.incarnation = m.incarnation.max(1);
        });
        ctx.members.merge(now, members);
        self.learned_seeds.clear();
        // Other rings may still accept the same request. It is no longer pending, so this node will not
        // switch to them for it.
        self.join_pending_until = now;
        // Remembering the rings that this one has replaced lets `on_join_accepted` ignore a late grant from
        // one of them.
        self.bootstrap.add_replaced(&info.replaced);
        // `is_founder` marks only the node that has created the ring. If that node has made this one a
        // co-founder, `enter_ring` creates its initial replicas.
        let is_founder = false;
        self.become_member(ctx, is_founder);
        self.bootstrap.enter_ring(ctx, replicas, founders, founder_profiles);
    }

    /// Whether this node abandons the ring that it is in for one that has admitted it.
    fn gives_way_to(&self, ctx: &Context, replicas: &Replicas, other: &RingInfo) -> bool {
        let may_switch = || ctx.ring != Some(other.ring) && knows_no_data(ctx, replicas);
        match ctx.phase {
            Phase::Probation => may_switch(),
            Phase::Member => {
                // A serving node only switches to a ring that it has just asked to join, or that has replaced
                // its own.
                let has_asked = self.join_pending_until > ctx.now;
                (has_asked && may_switch()) || Bootstrap::is_replaced(ctx, replicas, other)
            }
            Phase::Idle | Phase::Joining | Phase::LevelWait | Phase::Leaving | Phase::Left => false,
        }
    }

    /// Handles the refusal of a join request.
    pub(crate) fn on_join_denied(&mut self, ctx: &mut Context, from: NodeRef, refusal: JoinRefusal) {
        self.join_pending_until = ctx.now;
        self.record_refusal(ctx, from.addr, refusal);
        // A former member that says that it is in no ring need not be waited for.
        if refusal == JoinRefusal::NotReady && self.former_members.contains(from) {
            return self.on_former_member_absent(ctx, from.addr);
        }
        // The sender is leaving a ring that may still have data, so this node must not start a second one
        // yet.
        if refusal == JoinRefusal::FormerRing && ctx.phase == Phase::Probation {
            self.defer_until = self.defer_until.max(ctx.now + probation_period(ctx));
        }
        // A node that has a ring of its own asks only in case there is a better one. So `NotReady`, which
        // says that the sender has no ring to offer, is no news for the operator. Once this node serves,
        // neither is `FormerRing`.
        let should_report = match ctx.phase {
            Phase::Joining => true,
            Phase::Probation => refusal != JoinRefusal::NotReady,
            Phase::Member => !matches!(refusal, JoinRefusal::NotReady | JoinRefusal::FormerRing),
            Phase::Idle | Phase::LevelWait | Phase::Leaving | Phase::Left => false,
        };
        if should_report && !self.refusals_reported.contains(&(from.addr, refusal)) {
            self.refusals_reported.push((from.addr, refusal));
            ctx.emit(Event::JoinDenied { by: from, refusal });
        }
    }

    /// Asks the node at `addr`, whose id is unknown, to admit this node.
    fn send_join(&mut self, ctx: &mut Context, addr: SocketAddr) {
        let info = ctx.members.me().clone();
        let (replication_factor, has_ring) = (self.replication_factor, ctx.ring.is_some());
        ctx.send(NodeRef { id: NodeId::ANY, addr }, Message::Join { info, replication_factor, has_ring });
    }

    /// Runs a rebootstrap that is due, and sends due probes and join requests. Returns whether a rebootstrap
    /// has replaced this node's ring. `is_idle` means that no client operation is pending.
    pub(crate) fn handle_timeout(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        is_idle: bool,
    ) -> bool {
        let has_new_ring = self.rebootstrap_if_due(ctx, replicas, is_idle);
        self.probe_if_due(ctx, replicas);
        has_new_ring
    }

    /// Runs the scheduled rebootstrap, with the nodes that wait to join as co-founders. Returns whether it
    /// did.
    fn rebootstrap_if_due(&mut self, ctx: &mut Context, replicas: &mut Replicas, is_idle: bool) -> bool {
        let is_due = self.bootstrap.take_rebootstrap_due(ctx.now);
        // A write may have been acknowledged since the rebootstrap was scheduled.
        if !is_due || !may_abandon_ring(ctx, replicas) {
            return false;
        }
        let (co_founders, _) = self.bootstrap.take_pending_joins(ctx);
        // A new ring would fail the pending operations. So a busy node keeps its ring, and admits the next
        // node that asks again (invariant 4).
        self.keeps_ring = !is_idle;
        if self.keeps_ring || co_founders.is_empty() {
            return false;
        }
        self.rebootstrap(ctx, replicas, co_founders);
        true
    }

    /// Runs the periodic round: a node that is not a member yet asks its join addresses or ends its
    /// probation, and a member sends rejoin probes.
    fn probe_if_due(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        let now = ctx.now;
        if self.next_probe.is_none_or(|t| t > now) {
            return;
        }
        if ctx.phase == Phase::Probation && ctx.config.waits_for_seeds {
            // This starts the probation over while a join address may be in a ring.
            self.wait_for_seeds(ctx);
        }
        let mut next = now + ctx.config.rejoin_probe_interval;
        let probation_end = self.probation_until.max(self.defer_until);
        if ctx.phase == Phase::Probation && probation_end > now {
            next = next.min(probation_end);
        }
        self.next_probe = Some(next);
        self.is_probing_idle = false;
        match ctx.phase {
            Phase::Probation if probation_end <= now => self.end_probation(ctx, replicas),
            Phase::Joining | Phase::Probation => {
                // A restarted node first tries the members that it knew, because its join addresses may lead
                // to a second ring.
                let prefers_former_members = self.former_members.probe(ctx);
                if !prefers_former_members {
                    for addr in self.seeds.clone() {
                        self.send_join(ctx, addr);
                    }
                }
            }
            Phase::LevelWait | Phase::Member => {
                let has_addresses = self.send_rejoin_probes(ctx, replicas);
                self.is_probing_idle = !has_addresses;
            }
            Phase::Idle | Phase::Leaving | Phase::Left => self.next_probe = None,
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        let probe_at = if self.is_probing_idle { None } else { self.next_probe };
        probe_at.into_iter().chain(self.bootstrap.next_timeout()).min()
    }
}
