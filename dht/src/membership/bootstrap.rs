//! Creates (bootstraps) a ring, and remembers who created it. `joining` decides when to call this module.
//!
//! The bootstrapping node makes a founder of itself and of every node that is waiting to join. Each founder
//! creates its initial replicas locally. They are empty, so no snapshot is needed and any minority of the
//! founders may fail right away.
//!
//! A ring that has no data yet may be replaced by a new one, with a new id. Such a *rebootstrap* has two
//! causes:
//!
//! - Nodes ask to join a founder that is still alone. For example, A has created a ring, and B and C ask to
//!   join 20 ms apart. A waits for `GATHER_WINDOW` (`schedule_rebootstrap`), and then creates a ring with the
//!   founders A, B and C.
//! - So many nodes have died that the empty ring has no quorum (`should_rebootstrap`).
//!
//! Invariants:
//! 1. A process creates the initial replicas of a ring at most once. Having discarded its Paxos promises
//!    there, it never returns to that ring under the same id.
//! 2. A ring is bootstrapped again only if no live node has any of its data, and the nodes that had replicas
//!    are proved dead or could not have decided anything without this node. A ring with an absent
//!    durable member is never bootstrapped again.
//!
//! Source: `docs/design/bootstrap.md`.

use crate::context::Context;
use crate::context::restore_wait;
use crate::context::timing::Timing;
use crate::membership::positions;
use crate::partition::Partition;
use crate::replication::Replicas;
use core::time::Duration;
use messages::api::Phase;
use messages::message::{JoinGrant, Message, RingInfo};
use rand_core::Rng;
use ring::members::{MemberInfo, MemberState};
use ring::{HashRing, NodeId, NodeKind, NodeRef, Placement, Position, Profile, RingId, Time};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use store::first_version::VersionScale;

/// The most joining nodes that are remembered. The others retry by themselves.
const PENDING_JOINS_MAX: usize = 64;
/// The most ids of replaced rings that are remembered.
const REPLACED_MAX: usize = 16;
/// How long a lone founder waits for other nodes that start at the same time.
const GATHER_WINDOW: Duration = Duration::from_millis(100);

/// A node that asked to join while this node could not admit it yet.
#[derive(Debug)]
struct PendingJoin {
    info: MemberInfo,
    /// Whether it is in a ring of its own, which it will abandon if it is admitted.
    has_ring: bool,
    requested_at: Time,
}

/// The bootstrap state of one node.
#[derive(Debug, Default)]
pub(crate) struct Bootstrap {
    /// The founders of this node's ring and their initial positions on the hash circle. The bootstrapping
    /// node is the first.
    founders: Vec<(Position, NodeRef)>,
    /// Their zones, processes and memory limits at that time, from which every founder must derive the same
    /// initial members.
    founder_profiles: Vec<(NodeId, Profile)>,
    /// Empty rings that this node's ring, or one that it was in before, has replaced.
    replaced: Vec<RingId>,
    /// Rings for which this process has created initial replicas (invariant 1).
    bootstrapped: BTreeSet<RingId>,
    /// The nodes that may become founders of the next ring that this node creates.
    pending_joins: Vec<PendingJoin>,
    /// When this node, if it is still alone, bootstraps again with the joining nodes.
    gather_deadline: Option<Time>,
    /// Since when no live node has had any data of this ring.
    lost_since: Option<Time>,
}

impl Bootstrap {
    /// Remembers a joining node. Returns whether this is its first request.
    pub(crate) fn add_pending_join(&mut self, ctx: &Context, info: MemberInfo, has_ring: bool) -> bool {
        let before = self.pending_joins.len();
        self.pending_joins.retain(|join| join.info.node.id != info.node.id);
        let is_new = self.pending_joins.len() == before;
        if self.pending_joins.len() < PENDING_JOINS_MAX {
            self.pending_joins.push(PendingJoin { info, has_ring, requested_at: ctx.now });
        }
        is_new
    }

    /// Schedules a lone founder's rebootstrap after a join request, late enough to include nodes that start
    /// at the same time. `has_ring` says whether the joining node is in a ring of its own.
    pub(crate) fn schedule_rebootstrap(&mut self, ctx: &Context, has_ring: bool) {
        // A node with its own ring should not be kept waiting: it admits no other node meanwhile, and its
        // request expires soon.
        let wait = if has_ring { Duration::ZERO } else { GATHER_WINDOW };
        let at = ctx.now + wait;
        self.gather_deadline = Some(self.gather_deadline.map_or(at, |t| t.min(at)));
    }

    /// Whether the time that `schedule_rebootstrap` has set has come. If so, clears it.
    pub(crate) fn take_rebootstrap_due(&mut self, now: Time) -> bool {
        let is_due = self.gather_deadline.is_some_and(|at| at <= now);
        if is_due {
            self.gather_deadline = None;
        }
        is_due
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.gather_deadline
    }

    /// Takes the joining nodes. Returns those that can become this node's co-founders, and then all others.
    pub(crate) fn take_pending_joins(&mut self, ctx: &Context) -> (Vec<MemberInfo>, Vec<NodeRef>) {
        let mut co_founders = Vec::new();
        let mut others = Vec::new();
        for join in core::mem::take(&mut self.pending_joins) {
            // A waiting node repeats its request in every interval, so an old request is from a node that has
            // given up.
            let is_fresh = ctx.now.since(join.requested_at) <= ctx.config.rejoin_probe_interval * 2;
            // Two nodes may each have created a ring, and ask to join each other while they are still on
            // probation, the phase before `Member`. If each took the other as a co-founder, there would be
            // two rings again. So only the lower id may.
            let may_take = !join.has_ring || join.info.node.id > ctx.me.id || ctx.phase == Phase::Member;
            if is_fresh && may_take {
                co_founders.push(join.info);
            } else {
                others.push(join.info.node);
            }
        }
        (co_founders, others)
    }

    /// Bootstraps a ring with `others` as co-founders, replacing this node's current ring.
    pub(crate) fn create_ring(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        others: Vec<MemberInfo>,
    ) {
        replicas.clear(ctx);
        let old_ring = ctx.ring;
        // A mark in a ring's id closes it to clients until a backup is restored into it. The new ring
        // inherits that mark.
        let awaits_restore =
            ctx.config.awaits_restore || old_ring.is_some_and(restore_wait::is_marked_for_restore);
        let ring = restore_wait::ring_id(ctx.rng.next_u64(), awaits_restore);
        let has_data = false;
        ctx.enter_ring(ring, has_data);
        // The keys' versions start from the wall clock, so that they are above those of any earlier ring.
        ctx.first_version = ctx.version_clock_ms().map_or(0, |ms| VersionScale::Short.version_at(ms));
        // The current layout (number of copies and placement rule) becomes the new ring's founding layout,
        // because an operator may have changed it in the empty ring.
        let (founding, current) = (ctx.layout(), ctx.layout());
        ctx.enter_layout(founding, current);
        self.add_replaced(old_ring.as_slice());
        let founders = replace_members(ctx, others);
        ctx.refresh_placement();
        let profile = |m: &MemberInfo| Some((m.node.id, m.profile.as_deref()?.clone()));
        let profiles = ctx.members.in_ring().filter_map(profile).collect();
        self.enter_ring(ctx, replicas, founders.clone(), profiles);
        // The first founder is this node.
        for (position, node) in founders.into_iter().skip(1) {
            self.send_join_accepted(ctx, node, position);
        }
    }

    /// Records the founders of this node's new ring, and creates the initial replicas if it is one of them.
    pub(crate) fn enter_ring(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        founders: Vec<(Position, NodeRef)>,
        profiles: Vec<(NodeId, Profile)>,
    ) {
        let is_founder = founders.iter().any(|(_, node)| node.id == ctx.me.id);
        // Invariant 1: a second set of empty replicas would vote without the promises of the first.
        if let Some(ring) = ctx.ring
            && is_founder
            && !self.was_founder_of(ring)
        {
            self.bootstrapped.insert(ring);
            replicas.bootstrap(ctx, &initial_placement(ctx, &founders, &profiles));
            // Gossip the number of replicas, so that the others do not take the ring for lost (`seems_lost`).
            let count = u32::try_from(replicas.iter().count()).unwrap_or(u32::MAX);
            ctx.members.update_me(ctx.now, |m| m.replicas = count);
        }
        self.founders = founders;
        self.founder_profiles = profiles;
        self.lost_since = None;
    }

    /// Remembers that these rings were replaced.
    pub(crate) fn add_replaced(&mut self, rings: &[RingId]) {
        self.replaced.retain(|ring| !rings.contains(ring));
        self.replaced.extend(rings);
        self.replaced.drain(..self.replaced.len().saturating_sub(REPLACED_MAX));
    }

    /// Whether the ring that `info` describes is empty and was replaced. Its members will abandon it, so no
    /// node should join it.
    pub(crate) fn is_obsolete(&self, info: &RingInfo) -> bool {
        !info.has_data && self.replaced.contains(&info.ring)
    }

    pub(crate) fn founders(&self) -> &[(Position, NodeRef)] {
        &self.founders
    }

    pub(crate) fn founder_profiles(&self) -> &[(NodeId, Profile)] {
        &self.founder_profiles
    }

    /// The rings for which this node has created initial replicas, which a durable node stores.
    pub(crate) fn history(&self) -> impl Iterator<Item = RingId> {
        self.bootstrapped.iter().copied()
    }

    /// Restores what `history` returned before a durable node's restart.
    pub(crate) fn restore_history(&mut self, bootstrapped: Vec<RingId>) {
        self.bootstrapped.extend(bootstrapped);
    }

    /// Restores what a durable node knew about its ring before a restart.
    pub(crate) fn restore_ring(
        &mut self,
        founders: Vec<(Position, NodeRef)>,
        profiles: Vec<(NodeId, Profile)>,
        replaced: Vec<RingId>,
    ) {
        self.founders = founders;
        self.founder_profiles = profiles;
        self.replaced = replaced;
    }

    /// The address of the node that bootstrapped this ring.
    pub(crate) fn first_address(&self) -> Option<SocketAddr> {
        self.founders.first().map(|(_, node)| node.addr)
    }

    /// Whether this process has ever created initial replicas of `ring`.
    pub(crate) fn was_founder_of(&self, ring: RingId) -> bool {
        self.bootstrapped.contains(&ring)
    }

    /// Tells a node that it has been admitted to this ring.
    pub(crate) fn send_join_accepted(&self, ctx: &mut Context, to: NodeRef, position: Position) {
        let Some(info) = self.ring_info(ctx) else { return };
        let mut members: Vec<MemberInfo> = ctx.members.in_ring().cloned().collect();
        members.extend(ctx.members.dead_infos().cloned());
        members.retain(|m| m.node.id != to.id);
        let founders = self.founders.clone();
        let grant = JoinGrant { info, position, members, founders };
        let profiles = self.founder_profiles.clone();
        let (level, layout) = (ctx.peers.feature_level, ctx.founding_layout);
        let message =
            Message::JoinAcceptedWithVersion(Box::new(grant), level, profiles, layout, ctx.first_version);
        ctx.send(to, message);
    }

    /// The description of this node's ring for other nodes.
    pub(crate) fn ring_info(&self, ctx: &Context) -> Option<RingInfo> {
        Some(RingInfo {
            ring: ctx.ring?,
            replaced: self.replaced.clone(),
            replication_factor: ctx.partitions.space().factor(),
            partitions: ctx.partitions.count(),
            has_data: ctx.members.has_data(),
        })
    }

    /// Whether this node's ring is empty and the ring `by` has replaced it, so that this node should abandon
    /// its ring.
    pub(crate) fn is_replaced(ctx: &Context, replicas: &Replicas, by: &RingInfo) -> bool {
        // A durable node also trusts what it knows of the whole ring, even if its own replicas are empty.
        let remembers_data = ctx.me.id.is_durable() && ctx.members.has_data();
        ctx.phase == Phase::Member
            && ctx.ring.is_some_and(|r| by.replaced.contains(&r))
            && !replicas.may_have_data()
            && !remembers_data
    }

    /// Whether this node should bootstrap again: no live node has data, and no node with data can return. It
    /// is called periodically, and notes in `lost_since` for how long the ring has seemed lost.
    pub(crate) fn should_rebootstrap(&mut self, ctx: &Context, replicas: &Replicas) -> bool {
        if !seems_lost(ctx, replicas) {
            self.lost_since = None;
            return false;
        }
        let lost_since = *self.lost_since.get_or_insert(ctx.now);
        // The members that are declared dead only for their silence, without a proof.
        let silent_members = ctx.members.dead_infos().filter(|m| !ctx.process.is_dead(m.node.id)).count();
        // A turn is the time that one node gets to replace the ring, before the next one may
        // (`turns_before_mine`).
        let turn = ctx.timeout(Timing::BootstrapTurn);
        let wait = if silent_members == 0 {
            // All dead members are proved dead, so none of them can be serving clients.
            Duration::ZERO
        } else if self.is_founder_in_every_quorum(ctx, replicas) {
            // Even if the silent nodes are alive, they have decided nothing without this node. They get one
            // turn to reappear.
            turn
        } else {
            // A silent node with replicas may only be cut off, and be acknowledging writes.
            return false;
        };
        ctx.now.since(lost_since) >= wait + turn * turns_before_mine(ctx, replicas)
    }

    /// Whether this node bootstrapped the ring, has a replica of every partition, and is part of every
    /// quorum. In a ring of two, both nodes are in every quorum, and the first condition keeps them from both
    /// bootstrapping again.
    fn is_founder_in_every_quorum(&self, ctx: &Context, replicas: &Replicas) -> bool {
        self.founders.first().is_some_and(|(_, node)| node.id == ctx.me.id)
            && replicas.iter().count() == usize::try_from(ctx.partitions.count()).unwrap_or(usize::MAX)
            && replicas.iter().all(|p| p.log.is_in_every_quorum(&ctx.process))
    }
}

/// Makes this node and `others` the only members, each at a new position. Returns those positions, this
/// node's first.
fn replace_members(ctx: &mut Context, others: Vec<MemberInfo>) -> Vec<(Position, NodeRef)> {
    let former: Vec<NodeId> = ctx.members.iter().map(|m| m.info.node.id).collect();
    for id in former {
        ctx.members.remove(id);
    }

    let mut hash_ring = HashRing::new();
    let mut founders = Vec::new();
    for node in core::iter::once(ctx.me).chain(others.iter().map(|other| other.node)) {
        let jitter = ctx.rng.next_u64();
        let position = positions::choose(ctx, &hash_ring, &others, node, jitter);
        hash_ring.insert(position, node);
        founders.push((position, node));
    }

    let position_of = |id: NodeId| hash_ring.position(id).unwrap_or_default();
    ctx.members.update_me(ctx.now, |me| {
        me.position = position_of(me.node.id);
        me.state = MemberState::Alive;
    });
    let admitted = |other: MemberInfo| MemberInfo {
        position: position_of(other.node.id),
        // The incarnation is the version of a member's gossiped entry, which the member raises when it
        // changes that entry. So 1 shows that it has not confirmed its join yet.
        incarnation: 1,
        state: MemberState::Alive,
        replicas: 0,
        layout: None,
        ..other
    };
    ctx.members.merge(ctx.now, others.into_iter().map(admitted).collect());
    founders
}

/// Assigns the partitions to the founders. Memory-only nodes get replicas only if there are fewer durable
/// founders than copies. A gateway, which only forwards requests, never gets any.
fn initial_placement(
    ctx: &Context,
    founders: &[(Position, NodeRef)],
    profiles: &[(NodeId, Profile)],
) -> Placement {
    let durable_count = founders.iter().filter(|(_, node)| node.id.is_durable()).count();
    let gets_replicas = |id: NodeId| match id.kind() {
        NodeKind::Durable => true,
        NodeKind::Memory => durable_count < ctx.founding_layout.copies.count(),
        NodeKind::Gateway => false,
    };
    let holders = founders.iter().copied().filter(|(_, node)| gets_replicas(node.id)).collect();
    let profiles =
        profiles.iter().filter(|(id, _)| gets_replicas(*id)).map(|(id, p)| (*id, Arc::new(p.clone())));
    Placement::new(ctx.partitions, ctx.founding_layout, holders, profiles.collect())
}

/// How many nodes may replace a lost ring before this one does. Nodes without replicas take turns in the
/// order of their ids, so that only one of them bootstraps. A node with replicas need not wait, because its
/// replicas keep the others from bootstrapping.
fn turns_before_mine(ctx: &Context, replicas: &Replicas) -> u32 {
    let lower_ids = ctx.members.in_ring().filter(|m| m.node.id < ctx.me.id).count();
    if replicas.is_empty() { u32::try_from(lower_ids).unwrap_or(u32::MAX) } else { 0 }
}

/// Whether the ring cannot go on, and no live node has any of its data (invariant 2).
fn seems_lost(ctx: &Context, replicas: &Replicas) -> bool {
    let has_dead_member = ctx.members.dead_infos().next().is_some();
    if ctx.phase != Phase::Member || !has_dead_member || ctx.members.absent().next().is_some() {
        return false;
    }
    // The ring is stuck if a local replica lacks a quorum. If this node has none, and no other has any
    // either, there is no replica left at all.
    let is_stuck = replicas.is_empty() || replicas.iter().any(|p| lacks_quorum(ctx, p));
    // Any replica on another node might have data. A node with incarnation 1 was just admitted
    // (`replace_members`), and may have replicas that it has not gossiped yet.
    let may_have_replicas = |m: &MemberInfo| m.replicas > 0 || m.incarnation <= 1;
    let mut others = ctx.members.in_ring().filter(|m| m.node.id != ctx.me.id);
    is_stuck && !others.any(may_have_replicas) && knows_no_data(ctx, replicas)
}

/// Whether the partition cannot elect a leader while its missing members stay away.
fn lacks_quorum(ctx: &Context, p: &Partition) -> bool {
    !p.log.has_quorum(&ctx.process, |id| ctx.member(id).is_live())
}

/// Whether this node knows of no acknowledged write in its ring.
pub(crate) fn knows_no_data(ctx: &Context, replicas: &Replicas) -> bool {
    !ctx.members.has_data() && !replicas.may_have_data()
}
