//! Runs this node's instance of the Chord protocol (`ring::chord`): feeds it messages and timeouts, and
//! carries out its outputs.
//!
//! A node usually knows all members from gossip, and computes where a partition is. Chord is the fallback. If
//! the computed nodes are down or do not serve the partition, a request asks for a lookup in `ctx.placement`.
//! [`Routing::sync`] starts it, and the nodes at the partition's position are then cached there. Chord's
//! neighbours also relay messages around a broken link.
//!
//! To *introduce* a member is to tell Chord that it exists, which merges two Chord rings that have formed
//! apart.
//!
//! Invariants:
//! 1. A lookup result is only a proposal. A partition's actual membership is recorded in its log.
//!
//! Source: Stoica et al. 2001, Chord; `ring::chord`.

use crate::context::Context;
use crate::context::timing::Timing;
use core::time::Duration;
use messages::api::{ChordNeighbours, Phase, Reply, RequestId};
use messages::message::Message;
use rand_core::Rng;
use ring::chord::{Chord, ChordConfig, ChordMessage, ChordOutput, Peer};
use ring::lookup_cache::LookupCache;
use ring::members::{Member, MemberInfo};
use ring::{NodeId, NodeRef, PartitionId, Position, RingId, Time};
use std::collections::{BTreeMap, BTreeSet};

/// How often Chord is introduced to a random member, which repairs a ring that has split.
const INTRODUCE_INTERVAL: Duration = Duration::from_secs(20);
/// The number of unanswered queries after which Chord gives up on a neighbour.
const TRIES_MAX: u32 = 12;
/// The most members (*hosts*) through which a node tries to join the Chord ring.
const HOSTS_MAX: usize = 8;

/// What a pending lookup is for.
#[derive(Clone, Copy, Debug)]
enum Purpose {
    /// Its result is cached for this partition.
    Cache(PartitionId),
    /// An operator wants to see its path.
    Report(RequestId),
}

/// How Chord starts.
#[derive(Clone, Copy, Debug)]
enum Start {
    /// It joins through known members, if there are any.
    Join,
    /// It starts alone, and is only introduced to them.
    Alone,
}

/// This node's Chord state.
#[derive(Debug, Default)]
pub(crate) struct Routing {
    /// `None` while this node is in no ring.
    chord: Option<Chord>,
    /// The ring and position for which `chord` was started.
    joined_as: Option<(RingId, Position)>,
    /// When `chord` was started.
    began: Time,
    /// The pending lookups, by the id that Chord has given them.
    lookups: BTreeMap<u64, Purpose>,
    next_introduction: Time,
}

impl Routing {
    /// Restarts Chord if this node's ring or position has changed, and starts the lookups that requests have
    /// asked for.
    pub(crate) fn sync(&mut self, ctx: &mut Context) {
        let ring = if ctx.phase == Phase::Left { None } else { ctx.ring };
        let joined_as = ring.map(|ring| (ring, ctx.members.me().position));
        if self.joined_as != joined_as {
            if let Some(mut chord) = self.chord.take() {
                chord.leave();
                self.process_outputs(ctx, &mut chord);
            }
            self.fail_lookups(ctx);
            *self = Routing { joined_as, ..Routing::default() };
            *ctx.placement.lookups_mut() = LookupCache::default();
            if let Some((_, position)) = joined_as {
                self.begin(ctx, position, Start::Join);
            }
        }
        while let Some(id) = ctx.placement.lookups_mut().poll_pending() {
            self.start_lookup(ctx, ctx.partitions.chord_position(id), Purpose::Cache(id));
        }
    }

    fn fail_lookups(&mut self, ctx: &mut Context) {
        for purpose in core::mem::take(&mut self.lookups).into_values() {
            fail(ctx, purpose);
        }
    }

    /// Starts a new instance of Chord at this position, in place of any earlier one.
    fn begin(&mut self, ctx: &mut Context, position: Position, start: Start) {
        self.fail_lookups(ctx);
        // Chord gets many tries, because it would otherwise drop live nodes under heavy packet loss. It
        // learns of real deaths from the failure detector (`on_node_lost`).
        let config =
            ChordConfig { successors: ctx.config.successors, tries_max: TRIES_MAX, ..ChordConfig::default() };
        let me = Peer { node: ctx.me, position };
        let mut chord = Chord::new(config, me, ctx.rng.next_u64(), ctx.now);
        // A member that was just admitted may not know that yet, and is of no use as a host. Its incarnation,
        // the version of its gossiped entry, is 1 until it first updates that entry itself.
        let is_confirmed = |m: &&Member| m.is_in_ring() && m.info.incarnation > 1;
        let confirmed = ctx.members.iter().filter(is_confirmed).take(HOSTS_MAX);
        match start {
            Start::Join => {
                let hosts: Vec<NodeRef> = confirmed.map(|m| m.info.node).collect();
                if !hosts.is_empty() {
                    chord.join(ctx.now, &hosts);
                }
            }
            Start::Alone => confirmed.for_each(|m| chord.introduce(ctx.now, peer(&m.info))),
        }
        self.began = ctx.now;
        self.next_introduction = ctx.now;
        self.process_outputs(ctx, &mut chord);
        self.chord = Some(chord);
    }

    /// Applies an input to Chord and processes its outputs.
    fn drive(&mut self, ctx: &mut Context, input: impl FnOnce(&mut Chord, Time)) {
        if let Some(mut chord) = self.chord.take() {
            chord.set_round_trip(ctx.round_trip_max());
            input(&mut chord, ctx.now);
            self.process_outputs(ctx, &mut chord);
            self.chord = Some(chord);
        }
    }

    fn process_outputs(&mut self, ctx: &mut Context, chord: &mut Chord) {
        while let Some(output) = chord.poll_output() {
            match output {
                ChordOutput::Send(to, message) => ctx.send(to, Message::Chord(message)),
                ChordOutput::Found { lookup, successors, mut path, .. } => match self.lookups.remove(&lookup)
                {
                    Some(Purpose::Cache(id)) => {
                        let nodes = successors.iter().map(|peer| peer.node).collect();
                        ctx.placement.lookups_mut().record(ctx.now, id, nodes);
                    }
                    Some(Purpose::Report(request)) => {
                        // The path ends with the node that was found.
                        path.extend(successors.first().map(|peer| peer.node));
                        path.dedup();
                        ctx.reply(request, Reply::LookedUp(path));
                    }
                    None => {}
                },
                ChordOutput::Failed { lookup } => {
                    if let Some(purpose) = self.lookups.remove(&lookup) {
                        fail(ctx, purpose);
                    }
                }
                // While the neighbours change, a random member is introduced at once, and not only after
                // `INTRODUCE_INTERVAL`.
                ChordOutput::NeighboursChanged => self.next_introduction = ctx.now,
            }
        }
    }

    pub(crate) fn on_message(&mut self, ctx: &mut Context, from: NodeRef, message: ChordMessage) {
        self.drive(ctx, |chord, now| chord.handle_message(now, from, message));
    }

    /// Tells Chord that a member is dead or has left.
    pub(crate) fn on_node_lost(&mut self, ctx: &mut Context, node: NodeId) {
        self.drive(ctx, |chord, now| chord.peer_lost(now, node));
    }

    /// Introduces a member to Chord, since it may have been on the other side of a network partition.
    pub(crate) fn introduce(&mut self, ctx: &mut Context, info: &MemberInfo) {
        let peer = peer(info);
        self.drive(ctx, |chord, now| chord.introduce(now, peer));
    }

    /// Runs Chord's timers, and introduces a random member to it when that is due.
    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context) {
        let now = ctx.now;
        let Some(chord) = &self.chord else { return };
        if !chord.is_member() && now.since(self.began) >= ctx.timeout(Timing::ChordJoin) {
            // No host has answered. This node starts a Chord ring of its own, which the introductions merge
            // with theirs.
            self.begin(ctx, chord.me().position, Start::Alone);
        } else if chord.next_timeout().is_some_and(|t| t <= now) {
            self.drive(ctx, Chord::handle_timeout);
        }
        if self.next_introduction > now {
            return;
        }
        self.next_introduction = now + ctx.jitter(INTRODUCE_INTERVAL);
        let nth = usize::try_from(ctx.rng.next_u32()).unwrap_or(0) % ctx.members.in_ring().count().max(1);
        let member = ctx.members.in_ring().nth(nth).cloned();
        if let Some(info) = member {
            self.introduce(ctx, &info);
        }
    }

    /// Looks up a partition, and replies with the path.
    pub(crate) fn trace(&mut self, ctx: &mut Context, request: RequestId, id: PartitionId) {
        self.start_lookup(ctx, ctx.partitions.chord_position(id), Purpose::Report(request));
    }

    fn start_lookup(&mut self, ctx: &mut Context, position: Position, purpose: Purpose) {
        let Some(mut chord) = self.chord.take() else { return fail(ctx, purpose) };
        // A lookup that can be answered locally completes at once.
        self.lookups.insert(chord.lookup(ctx.now, position), purpose);
        self.process_outputs(ctx, &mut chord);
        self.chord = Some(chord);
    }

    /// The successors and fingers, to which this node has connections anyway.
    pub(crate) fn neighbours(&self) -> Vec<NodeId> {
        let peers =
            self.chord.iter().flat_map(|chord| chord.successors().iter().copied().chain(chord.fingers()));
        peers.map(|peer| peer.node.id).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// The successor list and the finger table, for reports.
    pub(crate) fn tables(&self, ctx: &Context) -> ChordNeighbours {
        let successors = self.chord.iter().flat_map(Chord::successors).map(|peer| peer.node.id).collect();
        let mut fingers: Vec<NodeId> =
            self.chord.iter().flat_map(Chord::fingers).map(|peer| peer.node.id).collect();
        fingers.dedup();
        ChordNeighbours { successors_max: ctx.config.successors, successors, fingers }
    }

    /// The Chord neighbours, for debugging a failed simulator run.
    #[cfg(feature = "test-hooks")]
    pub(crate) fn describe(&self) -> String {
        let Some(chord) = &self.chord else { return "none".to_owned() };
        let name = |p: &Peer| p.node.addr.to_string();
        let after: Vec<String> = chord.successors().iter().map(name).collect();
        let before = chord.predecessor().as_ref().map(name);
        format!("member {} before {before:?} after {}", chord.is_member(), after.join(" "))
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        let chord = self.chord.as_ref()?.next_timeout();
        chord.into_iter().chain([self.next_introduction]).min()
    }
}

/// Ends a lookup without a result. An operator gets an empty path, and the cache stays as it is.
fn fail(ctx: &mut Context, purpose: Purpose) {
    if let Purpose::Report(request) = purpose {
        ctx.reply(request, Reply::LookedUp(Vec::new()));
    }
}

fn peer(info: &MemberInfo) -> Peer {
    Peer { node: info.node, position: info.position }
}
