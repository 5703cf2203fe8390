//! Drives Chord, which provides the target placement in rings that are too large for the member table.
//!
//! In a ring of ordinary size a node knows all members and computes the placement locally. In a larger ring
//! it looks up the positions of partitions: periodically for those that it has or should have, and on demand
//! for those that its clients use.
//!
//! Invariants:
//! 1. A lookup result is only a proposal. A partition's actual membership is recorded in its log.
//!
//! Source: Stoica et al. 2001, Chord; `ring::chord`.

use crate::api::Phase;
use crate::context::Context;
use crate::message::Message;
use crate::replicas::Replicas;
use core::time::Duration;
use rand_core::RngCore;
use ring::chord::{Chord, ChordConfig, ChordMessage, ChordOutput, Peer};
use ring::lookup_cache::Finds;
use ring::members::{Member, MemberInfo};
use ring::{NodeId, NodeRef, PartitionId, Position, RingId, Slot, Time};
use std::collections::{BTreeMap, BTreeSet};

/// How often the placement of the local partitions is looked up.
const RENEWAL: Duration = Duration::from_secs(2);
/// How often Chord is introduced to a random member, which repairs a ring that has split.
const MEETING: Duration = Duration::from_secs(20);
/// A joining node that gets no response for this long starts its own Chord ring, which merges later.
const JOINING_MAX: Duration = Duration::from_secs(5);
/// The number of unanswered queries after which Chord gives up on a neighbour.
const TRIES_MAX: u32 = 12;
/// The most members through which a node tries to join.
const HOSTS_MAX: usize = 8;

/// This node's Chord state.
#[derive(Debug, Default)]
pub(crate) struct Routing {
    chord: Option<Chord>,
    /// The ring and position for which `chord` was started.
    of: Option<(RingId, Position)>,
    began: Time,
    /// The partition and slot of each pending lookup.
    lookups: BTreeMap<u64, (PartitionId, Slot)>,
    next_renewal: Time,
}

impl Routing {
    /// Restarts Chord if this node's ring or position has changed, and starts the requested lookups.
    pub(crate) fn follow(&mut self, ctx: &mut Context) {
        let of = ctx.ring.filter(|_| ctx.phase != Phase::Left).map(|r| (r, ctx.members.me().end));
        if self.of != of {
            if let Some(mut chord) = self.chord.take() {
                chord.leave();
                self.carry_out(ctx, &mut chord);
            }
            *self = Routing { of, ..Routing::default() };
            ctx.finds = Finds::default();
            if let Some((_, position)) = of {
                self.begin(ctx, position, true);
            }
        }
        while let Some(id) = ctx.finds.poll_sought() {
            self.look_up(ctx, [id].into());
        }
    }

    /// Starts Chord by joining through known members, or alone if there are none or none has responded.
    fn begin(&mut self, ctx: &mut Context, position: Position, joins: bool) {
        // The failure detector reports deaths. Under heavy packet loss Chord alone would drop live nodes.
        let (successors, tries_max) = (ctx.config.successors, TRIES_MAX);
        let config = ChordConfig { successors, tries_max, ..ChordConfig::default() };
        let me = Peer { node: ctx.me, position };
        let mut chord = Chord::new(config, me, ctx.rng.next_u64(), ctx.now);
        // A node that was just admitted may not know it yet.
        let is_there = |m: &&Member| m.is_in_ring() && m.info.incarnation > 1;
        let there = ctx.members.iter().filter(is_there).take(HOSTS_MAX);
        if joins {
            let hosts: Vec<NodeRef> = there.map(|m| m.info.node).collect();
            if !hosts.is_empty() {
                chord.join(ctx.now, &hosts);
            }
        } else {
            there.for_each(|m| chord.introduce(ctx.now, peer(&m.info)));
        }
        (self.began, self.next_renewal) = (ctx.now, ctx.now);
        self.carry_out(ctx, &mut chord);
        self.chord = Some(chord);
    }

    /// Applies an input to Chord and processes its outputs.
    fn with(&mut self, ctx: &mut Context, input: impl FnOnce(&mut Chord, Time)) {
        if let Some(mut chord) = self.chord.take() {
            input(&mut chord, ctx.now);
            self.carry_out(ctx, &mut chord);
            self.chord = Some(chord);
        }
    }

    fn carry_out(&mut self, ctx: &mut Context, chord: &mut Chord) {
        while let Some(output) = chord.poll_output() {
            match output {
                ChordOutput::Send(to, message) => ctx.send(to, Message::Chord(message)),
                ChordOutput::Found { lookup, successors, .. } => {
                    if let Some((id, slot)) = self.lookups.remove(&lookup) {
                        learn(ctx, id, slot, &successors);
                    }
                }
                ChordOutput::Failed { lookup } => {
                    self.lookups.remove(&lookup);
                }
                ChordOutput::Neighbours => self.next_renewal = ctx.now,
            }
        }
    }

    pub(crate) fn on_message(&mut self, ctx: &mut Context, from: NodeRef, message: ChordMessage) {
        self.with(ctx, |chord, now| chord.handle_message(now, from, message));
    }

    /// Tells Chord that a member is dead or has left.
    pub(crate) fn lose(&mut self, ctx: &mut Context, node: NodeId) {
        self.with(ctx, |chord, now| chord.peer_lost(now, node));
    }

    /// Introduces a member to Chord, since it may have been on the other side of a network partition.
    pub(crate) fn meet(&mut self, ctx: &mut Context, info: &MemberInfo) {
        let peer = peer(info);
        self.with(ctx, |chord, now| chord.introduce(now, peer));
    }

    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context, replicas: &Replicas) {
        let now = ctx.now;
        let Some(chord) = &self.chord else { return };
        if !chord.is_member() && now.since(self.began) >= JOINING_MAX {
            self.begin(ctx, chord.me().position, false);
        } else if chord.next_timeout().is_some_and(|t| t <= now) {
            self.with(ctx, Chord::handle_timeout);
        }
        if self.next_renewal > now {
            return;
        }
        self.next_renewal = now + ctx.jitter(if ctx.knows_all() { MEETING } else { RENEWAL });
        let nth = usize::try_from(ctx.rng.next_u32()).unwrap_or(0) % ctx.members.live_infos().count().max(1);
        let one = ctx.members.live_infos().nth(nth).cloned();
        one.iter().for_each(|info| self.meet(ctx, info));
        if !ctx.knows_all() {
            let here = self.places_here(ctx).chain(replicas.iter().map(|p| p.id)).collect();
            self.look_up(ctx, here);
        }
    }

    /// The partitions that have a position between this node's predecessor and this node.
    fn places_here<'a>(&self, ctx: &'a Context) -> impl Iterator<Item = PartitionId> + use<'a> {
        let chord = self.chord.as_ref();
        let (me, before) = (chord.map_or(0, |c| c.me().position), chord.and_then(Chord::predecessor));
        let is_here =
            move |at: Position| before.is_some_and(|p| me.wrapping_sub(at) < me.wrapping_sub(p.position));
        let p = &ctx.partitions;
        p.all().filter(move |id| p.space().slots().any(|slot| is_here(p.position(*id, slot))))
    }

    fn look_up(&mut self, ctx: &mut Context, ids: BTreeSet<PartitionId>) {
        for id in ids {
            for slot in ctx.partitions.space().slots() {
                let place = ctx.partitions.position(id, slot);
                let Some(mut chord) = self.chord.take() else { return };
                // A lookup that can be answered locally completes at once.
                let lookup = chord.lookup(ctx.now, place);
                self.lookups.insert(lookup, (id, slot));
                self.carry_out(ctx, &mut chord);
                self.chord = Some(chord);
            }
        }
    }

    /// The Chord neighbours, for debugging a failed simulator run.
    pub(crate) fn describe(&self) -> String {
        let Some(chord) = &self.chord else { return "none".to_owned() };
        let name = |p: &Peer| p.node.addr.to_string();
        let after: Vec<String> = chord.successors().iter().map(name).collect();
        let before = chord.predecessor().as_ref().map(name);
        format!("member {} before {before:?} after {}", chord.is_member(), after.join(" "))
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        let chord = self.chord.as_ref()?.next_timeout();
        chord.into_iter().chain([self.next_renewal]).min()
    }
}

fn peer(info: &MemberInfo) -> Peer {
    Peer { node: info.node, position: info.end }
}

/// Caches the successors of a partition's position in one slot.
fn learn(ctx: &mut Context, id: PartitionId, slot: Slot, successors: &[Peer]) {
    if ctx.finds.learn(ctx.now, id, slot, successors.iter().map(|p| p.node).collect()) {
        ctx.circle_changed = ctx.now;
        ctx.circle_changes += 1;
    }
}
