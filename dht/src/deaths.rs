//! Proofs of death: no time-out proves one, but a new process at the same address does.
//!
//! Keeps:
//! 1. A proof rests on an answer to a question that this process asked, after it missed the member: hearsay and late messages
//!    prove nothing.
//! 2. Before it takes a proof a process reaches itself at its own address in the same way. If another process answers there, this
//!    one is the one that was replaced.
//!
//! Source: `docs/protocol.md`, "Proof of death".

use crate::context::Context;
use crate::message::Message;
use core::time::Duration;
use ring::{NodeId, NodeRef, Time};
use std::collections::BTreeMap;

/// How long an address is asked who lives there, again and again.
const ASKED_FOR: Duration = Duration::from_secs(3600);
/// In rings of more members each asks more seldom: a node that is only late would not come to anything else.
const ASKERS_MAX: usize = 16;

/// How many times more seldom.
fn seldom(ctx: &Context) -> u32 {
    u32::try_from(ctx.circle.len() / ASKERS_MAX).unwrap_or(u32::MAX)
}

#[derive(Debug)]
struct Missed {
    node: NodeRef,
    since: Time,
    nonce: u64,
    /// Whether another process has answered this nonce.
    is_replaced: bool,
}

/// What an answer shows.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Shown {
    /// Nothing yet.
    Nothing,
    /// These are gone for good.
    Dead(Vec<NodeRef>),
    /// Another process lives at this one's address: this one was replaced.
    Replaced(NodeRef),
}

/// Members that do not answer, and the questions to their addresses.
#[derive(Debug, Default)]
pub(crate) struct Deaths {
    missed: BTreeMap<NodeId, Missed>,
    /// The question to this node's own address, asked with the others.
    own_nonce: u64,
    is_home: bool,
    next_ask: Option<Time>,
}

impl Deaths {
    /// A member is silent, or somebody else was heard at its address.
    pub(crate) fn miss(&mut self, ctx: &mut Context, node: NodeRef) {
        if node.id != ctx.me.id && !ctx.process.is_dead(node.id) {
            self.missed.entry(node.id).or_insert(Missed {
                node,
                since: ctx.now,
                nonce: 0,
                is_replaced: false,
            });
            let most = ctx.config.knock_interval * 2 * seldom(ctx);
            let at = ctx.now + if most.is_zero() { most } else { ctx.random_wait(most) };
            self.next_ask = Some(self.next_ask.map_or(at, |t| t.min(at)));
        }
    }

    /// Misses the dead at whose addresses other members live: a late message of theirs may have ended the questions.
    pub(crate) fn miss_replaced(&mut self, ctx: &mut Context) {
        let is_taken = |n: &NodeRef| ctx.members.iter().any(|m| m.is_in_ring() && m.info.node.addr == n.addr);
        let lost = ctx.members.lost().map(|m| m.node).filter(|n| !self.missed.contains_key(&n.id));
        let replaced: Vec<NodeRef> = lost.filter(|n| !ctx.process.is_dead(n.id) && is_taken(n)).collect();
        replaced.into_iter().for_each(|node| self.miss(ctx, node));
    }

    /// It was heard.
    pub(crate) fn heard(&mut self, node: NodeId) {
        if !self.missed.is_empty() {
            self.missed.remove(&node);
        }
    }

    /// Asks the addresses of the missed, and this node's own, who lives there.
    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context) {
        if self.next_ask.is_none_or(|t| t > ctx.now) {
            return;
        }
        let now = ctx.now;
        self.missed.retain(|_, m| now.since(m.since) < ASKED_FOR);
        if self.missed.is_empty() {
            self.next_ask = None;
            return;
        }
        (self.own_nonce, self.is_home) = (ctx.draw_number(), false);
        let own = NodeRef { id: NodeId::ANY, addr: ctx.me.addr };
        ctx.send(own, Message::WhoIsThere { nonce: self.own_nonce });
        let mut oldest = Duration::ZERO;
        for m in self.missed.values_mut() {
            (m.nonce, m.is_replaced) = (ctx.draw_number(), false);
            ctx.send(NodeRef { id: NodeId::ANY, addr: m.node.addr }, Message::WhoIsThere { nonce: m.nonce });
            oldest = oldest.max(now.since(m.since));
        }
        // Whoever restarts does it soon, or nobody is in a hurry.
        let wait = (ctx.config.knock_interval * (1 + seldom(ctx))).max(oldest / 16);
        self.next_ask = Some(now + ctx.jitter(wait));
    }

    /// Somebody answered at an address.
    pub(crate) fn on_this_is(&mut self, ctx: &Context, from: NodeRef, nonce: u64) -> Shown {
        if nonce == self.own_nonce && nonce != 0 {
            if from.id != ctx.me.id {
                return Shown::Replaced(from);
            }
            self.is_home = true;
        }
        for m in self.missed.values_mut() {
            m.is_replaced |= m.nonce == nonce && m.node.addr == from.addr && m.node.id != from.id;
        }
        if !self.is_home {
            return Shown::Nothing;
        }
        let dead: Vec<NodeRef> = self.missed.values().filter(|m| m.is_replaced).map(|m| m.node).collect();
        for d in &dead {
            self.missed.remove(&d.id);
        }
        if dead.is_empty() { Shown::Nothing } else { Shown::Dead(dead) }
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.next_ask
    }
}
