//! Knocking: how rings call their lost members home, and which of two rings goes.
//!
//! A member of a ring that lost somebody asks at that address, and at the known hosts, who lives there. Whoever has a ring without
//! anything gives it up for one with data, and of two without anything the one with the higher id goes.
//!
//! Source: `docs/protocol.md`, "Joining".

use super::{ForeignRing, HEARD_WITHIN, Joining, may_dissolve, probation};
use crate::api::{Event, Phase};
use crate::context::Context;
use crate::founding::{Founding, has_nothing};
use crate::message::{Message, RingInfo};
use crate::replicas::Replicas;
use rand_core::RngCore;
use ring::members::MemberState;
use ring::{NodeId, NodeRef, RingId};
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// Addresses at which a member knocks at once. Whoever restarts at one of them founds a ring of its own if nobody knocks
/// while it is on probation, so up to here each member knocks at all, and beyond they share them, each taken by several.
const KNOCKS_MAX: usize = 16;
const KNOCKS_EACH: usize = 4;
/// Larger rings share all of them: a node that is only late would not come to anything else, if all others knocked.
const KNOCKERS_MAX: usize = 16;

/// Whether this node leaves a ring for another one: nobody here knows of anything acknowledged, and of two such rings one goes.
/// Whatever is acknowledged without this node is with a quorum of others, which stay.
fn gives_way(ctx: &Context, replicas: &Replicas, to: &RingInfo) -> bool {
    let is_later = ctx.ring.is_some_and(|own| own > to.ring);
    ctx.phase == Phase::Member && (to.has_data || is_later) && has_nothing(ctx, replicas)
}

impl Joining {
    /// A ring that lost somebody asks who lives here.
    pub(crate) fn on_knock(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        from: NodeRef,
        info: &RingInfo,
        members: u32,
    ) {
        match ctx.phase {
            Phase::Joining => self.ask_to_join(ctx, from.addr),
            Phase::Probation | Phase::Member => {
                let Some(own) = ctx.ring.filter(|r| *r != info.ring) else {
                    return self.hear_of_the_same_ring(ctx, from);
                };
                if Founding::is_replaced(ctx, replicas, info) {
                    self.dissolve(ctx, replicas);
                    return self.ask_to_join(ctx, from.addr);
                }
                // Of two rings of one without data the one with the higher id goes.
                let is_younger = info.has_data || own > info.ring;
                if gives_way(ctx, replicas, info) && (members > 1 || info.has_data) {
                    self.ask_to_change(ctx, from.addr);
                } else if !may_dissolve(ctx, replicas) {
                    if let Some(own) = self.founding.info(ctx) {
                        ctx.send(from, Message::KnockDenied(own));
                    }
                    // An empty ring of one comes here by itself, and nobody is to give this one up for it.
                    if members > 1 {
                        self.tell_foreign(ctx, from, info.ring);
                    }
                } else if ctx.phase == Phase::Probation && members > 1 {
                    // Even if that ring does not answer any more: there is one, and this is no time for a second.
                    self.dissolve(ctx, replicas);
                    self.ask_to_change(ctx, from.addr);
                } else if ctx.phase == Phase::Probation || members > 1 || is_younger {
                    self.waits_until = ctx.now + probation(ctx);
                    self.ask_to_change(ctx, from.addr);
                } else {
                    // It goes, and may not know this address.
                    self.call(ctx, from, 1);
                }
            }
            Phase::Idle | Phase::Leaving | Phase::Left => {}
        }
    }

    /// A member of this ring that nobody here knows: both sides of a long cut have forgotten each other.
    fn hear_of_the_same_ring(&mut self, ctx: &mut Context, from: NodeRef) {
        ctx.members.heard(ctx.now, from.id);
        if ctx.phase == Phase::Member && ctx.members.get(from.id).is_none() {
            let has_data = ctx.members.has_data();
            let all = ring::members::Gossip::Digest { entries: Vec::new(), has_data };
            ctx.members.handle_gossip(ctx.now, from, all);
        }
    }

    /// Another ring, which stays, lives at an address of ours.
    pub(crate) fn on_knock_denied(
        &mut self,
        ctx: &mut Context,
        replicas: &Replicas,
        from: NodeRef,
        info: &RingInfo,
    ) {
        if ctx.ring.is_none_or(|r| r == info.ring) {
            return;
        }
        if may_dissolve(ctx, replicas) || gives_way(ctx, replicas, info) {
            self.ask_to_change(ctx, from.addr);
        } else if ctx.members.get(from.id).is_none() {
            self.tell_foreign(ctx, from, info.ring);
        }
    }

    /// Asks to be let into a ring for which this node's own may be given up; asked again at each knock.
    fn ask_to_change(&mut self, ctx: &mut Context, addr: SocketAddr) {
        self.remember_seed(ctx, addr);
        self.asked_until = ctx.now + ctx.config.knock_interval;
        self.ask_to_join(ctx, addr);
    }

    fn tell_foreign(&mut self, ctx: &mut Context, by: NodeRef, ring: RingId) {
        let before = self.foreign.replace(ForeignRing { ring, by, heard: ctx.now });
        if before.is_none_or(|f| f.ring != ring) {
            ctx.announce(Event::ForeignRing { by, ring });
        }
    }

    /// The other ring with data, if it was heard lately.
    pub(crate) fn foreign_ring(&self, ctx: &Context) -> Option<ForeignRing> {
        let is_fresh = |f: &ForeignRing| ctx.now.since(f.heard) <= HEARD_WITHIN;
        self.foreign.filter(is_fresh).filter(|f| Some(f.ring) != ctx.ring)
    }

    /// Knocks at the addresses at which members were lost, and at known hosts without a member. Tells whether there are any.
    pub(super) fn knock(&mut self, ctx: &mut Context, replicas: &Replicas) -> bool {
        let Some(info) = self.founding.info(ctx) else { return false };
        let is_silent = |id: NodeId| ctx.members.get(id).is_some_and(|m| m.is_suspected || m.is_silent());
        let infos = || ctx.members.live_infos();
        let live: Vec<SocketAddr> = infos()
            .filter(|m| ctx.is_live(m.node.id) && !is_silent(m.node.id))
            .map(|m| m.node.addr)
            .collect();
        let mut at: Vec<SocketAddr> = ctx.members.lost().map(|m| m.node.addr).collect();
        // One that only does not answer may have been restarted, and be about to found a ring of its own.
        at.extend(infos().filter(|m| is_silent(m.node.id)).map(|m| m.node.addr));
        at.extend(self.seeds.iter().copied());
        // The first node's settings tell it to bootstrap a ring, also after a graceful stop.
        let has_left = |addr: &SocketAddr| {
            ctx.members.iter().any(|m| m.info.state == MemberState::Left && m.info.node.addr == *addr)
        };
        at.extend(self.founding.first_address().filter(has_left));
        at.sort_unstable();
        at.dedup();
        at.retain(|a| !live.contains(a));
        if at.is_empty() {
            return false;
        }
        let others = live.len() + 1;
        let count = if others <= KNOCKERS_MAX {
            KNOCKS_MAX.max(KNOCKS_EACH * at.len().div_ceil(others)).min(at.len())
        } else {
            // The chance makes whole numbers of parts.
            let chance = usize::try_from(ctx.rng.next_u64() >> 33).unwrap_or(0) % others;
            (KNOCKS_EACH * at.len() + chance) / others
        };
        let first = self.knock_turn % at.len();
        self.knock_turn = first + count;
        // A ring of one that has data stays, as one of several does.
        let least = if may_dissolve(ctx, replicas) { 1 } else { 2 };
        let members = u32::try_from(live.len().max(least)).unwrap_or(u32::MAX);
        // Of a suspicion only few know, so there is nobody to share it with.
        let suspects = ctx.members.iter().filter(|m| m.is_suspected).map(|m| m.info.node.addr);
        let mut chosen: BTreeSet<SocketAddr> =
            suspects.filter(|a| at.contains(a)).take(KNOCKS_EACH).collect();
        chosen.extend(at.iter().cycle().skip(first).take(count));
        for addr in chosen {
            let to = NodeRef { id: NodeId::ANY, addr };
            ctx.send(to, Message::Knock { info: info.clone(), members });
        }
        true
    }
}
