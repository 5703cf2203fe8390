//! Routing: Chord, and what it finds where the table of all members ends.
//!
//! In a ring of usual size a node knows all members, and needs nobody to say where something should be. In a larger one it looks
//! the places of partitions up: now and then for those that are here or should be, and on demand for those that clients ask for.
//!
//! Keeps:
//! 1. Whatever is found is a proposal: who holds a partition is written in its log.
//!
//! Source: Stoica et al. 2001, Chord; `ring::chord`.

use crate::api::Phase;
use crate::context::Context;
use crate::message::Message;
use crate::replicas::Replicas;
use core::time::Duration;
use rand_core::RngCore;
use ring::chord::{Chord, ChordConfig, ChordMessage, ChordOutput, Peer};
use ring::finds::Finds;
use ring::members::{Member, MemberInfo};
use ring::{NodeId, NodeRef, PartitionId, Position, RingId, Slot, Time};
use std::collections::{BTreeMap, BTreeSet};

/// How often the places of the partitions here are looked up.
const RENEWAL: Duration = Duration::from_secs(2);
/// How often Chord is told of a member, who may be in a part of the ring that it lost sight of.
const MEETING: Duration = Duration::from_secs(20);
/// A newcomer that no host has answered for so long begins as a ring of its own, which others then meet.
const JOINING_MAX: Duration = Duration::from_secs(5);
/// Questions to a neighbour before its silence counts.
const TRIES_MAX: u32 = 12;
/// Hosts through which a newcomer joins.
const HOSTS_MAX: usize = 8;

/// This node's part in Chord.
#[derive(Debug, Default)]
pub(crate) struct Routing {
    chord: Option<Chord>,
    /// The ring and the place for which it was begun, and when.
    of: Option<(RingId, Position)>,
    began: Time,
    /// What each lookup is for.
    lookups: BTreeMap<u64, (PartitionId, Slot)>,
    next_renewal: Time,
}

impl Routing {
    /// Enters the ring that this node is in now, and looks up what is sought.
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

    /// Begins through those who are there; alone if nobody is, or nobody answered.
    fn begin(&mut self, ctx: &mut Context, position: Position, joins: bool) {
        // Who is dead is told by the failure detector. Where many messages are lost Chord alone would take the living for dead.
        let (successors, tries_max) = (ctx.config.successors, TRIES_MAX);
        let config = ChordConfig { successors, tries_max, ..ChordConfig::default() };
        let me = Peer { node: ctx.me, position };
        let mut chord = Chord::new(config, me, ctx.rng.next_u64(), ctx.now);
        // Who was let in just now may not have heard so yet.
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

    /// Gives Chord an input, and does what follows.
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

    /// A member is dead, or has left.
    pub(crate) fn lose(&mut self, ctx: &mut Context, node: NodeId) {
        self.with(ctx, |chord, now| chord.peer_lost(now, node));
    }

    /// A member is back: it may have been on the other side of a ring that was cut in two.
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

    /// The partitions with a place between this node's predecessor and itself.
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
                // What is known here is found at once.
                let lookup = chord.lookup(ctx.now, place);
                self.lookups.insert(lookup, (id, slot));
                self.carry_out(ctx, &mut chord);
                self.chord = Some(chord);
            }
        }
    }

    /// The neighbours, for the reader of a failed run.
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

/// These nodes come from a partition's place on.
fn learn(ctx: &mut Context, id: PartitionId, slot: Slot, successors: &[Peer]) {
    if ctx.finds.learn(ctx.now, id, slot, successors.iter().map(|p| p.node).collect()) {
        ctx.circle_changed = ctx.now;
        ctx.circle_changes += 1;
    }
}
