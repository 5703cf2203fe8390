//! Proofs of death. A timeout cannot prove that a member is dead, but a new process at its address does.
//!
//! A member that is proved dead will never vote again, so its partitions may drop it even if the survivors
//! are no majority. That holds only for a memory-only member, whose state ends with its process.
//!
//! A *probe* in this file asks which process listens at an address. For example, the memory-only member B at
//! 10.0.0.2 goes silent, and a new process C starts there. Member A finds out:
//!
//! 1. A sends one probe to 10.0.0.2 and one to its own address, each with a new nonce.
//! 2. C answers the first with its own id. B no longer listens there, so B and its memory are gone.
//! 3. A accepts that once it has answered the second probe itself, which shows that A is not the one that a
//!    newer process has replaced.
//!
//! Invariants:
//! 1. A proof rests on the reply to a probe that this process sent after the member went missing. Gossip and
//!    delayed messages prove nothing.
//! 2. Before it accepts a proof, a process probes its own address in the same way. If another process replies
//!    there, it is this process that has been replaced.
//! 3. Nothing proves that a durable member is dead, since it can return at any address.
//!
//! Source: `docs/design/reconfiguration.md`, "Proof of death".

use crate::context::Context;
use core::time::Duration;
use messages::message::Message;
use ring::{NodeId, NodeRef, Time};
use std::collections::BTreeMap;

/// How long the address of a missing member is probed.
const PROBE_DURATION: Duration = Duration::from_hours(1);
/// For each this many nodes in the ring, a node waits one more interval between probes, so that the probes of
/// all nodes do not overwhelm a member that is only slow.
const PROBERS_MAX: usize = 16;
/// The pause between two rounds of probes is at least the longest time for which a member has been missing,
/// divided by this.
const BACKOFF_DIVISOR: u32 = 16;

/// The number of extra intervals between probes in a ring of this size.
fn probe_slowdown(ctx: &Context) -> u32 {
    u32::try_from(ctx.hash_ring().len() / PROBERS_MAX).unwrap_or(u32::MAX)
}

/// A member whose address is being probed.
#[derive(Debug)]
struct MissingMember {
    node: NodeRef,
    since: Time,
    /// The nonce of the latest probe to its address.
    nonce: u64,
    /// Whether a different process has replied to this nonce.
    is_replaced: bool,
}

/// What the reply to an identity probe proves.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DeathVerdict {
    /// Nothing yet.
    Pending,
    /// These members are dead.
    Dead(Vec<NodeRef>),
    /// Another process listens at this node's address and has replaced it.
    Replaced(NodeRef),
}

/// The unresponsive members, and the identity probes sent to their addresses.
#[derive(Debug, Default)]
pub(crate) struct DeathProofs {
    missing: BTreeMap<NodeId, MissingMember>,
    /// The nonce of the probe to this node's own address, which is sent with each round of probes.
    own_nonce: u64,
    /// Whether this process has answered that probe itself in the current round (invariant 2).
    owns_address: bool,
    next_probe: Option<Time>,
}

impl DeathProofs {
    /// Starts probing a member that is unresponsive, or at whose address another node has appeared.
    pub(crate) fn start_probing(&mut self, ctx: &mut Context, node: NodeRef) {
        if node.id == ctx.me.id || node.id.is_durable() || ctx.process.is_dead(node.id) {
            return;
        }
        self.missing.entry(node.id).or_insert(MissingMember {
            node,
            since: ctx.now,
            nonce: 0,
            is_replaced: false,
        });
        // In a large ring, a random delay keeps the members from all probing at once.
        let delay_max = ctx.config.rejoin_probe_interval * 2 * probe_slowdown(ctx);
        let delay = if delay_max.is_zero() { Duration::ZERO } else { ctx.random_wait(delay_max) };
        let at = ctx.now + delay;
        self.next_probe = Some(self.next_probe.map_or(at, |scheduled| scheduled.min(at)));
    }

    /// Resumes probing the members that are declared dead, but not proved dead, and whose address another
    /// member now has. A delayed message from the dead process may have stopped the probing (see
    /// `on_contact`).
    pub(crate) fn probe_replaced(&mut self, ctx: &mut Context) {
        let is_taken = |n: &NodeRef| ctx.members.iter().any(|m| m.is_in_ring() && m.info.node.addr == n.addr);
        let lost = ctx.members.dead_infos().map(|m| m.node).filter(|n| !self.missing.contains_key(&n.id));
        let replaced: Vec<NodeRef> = lost.filter(|n| !ctx.process.is_dead(n.id) && is_taken(n)).collect();
        replaced.into_iter().for_each(|node| self.start_probing(ctx, node));
    }

    /// Stops probing a member from which a message has arrived.
    pub(crate) fn on_contact(&mut self, node: NodeId) {
        if !self.missing.is_empty() {
            self.missing.remove(&node);
        }
    }

    /// Probes the addresses of the missing members, and this node's own.
    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context) {
        if self.next_probe.is_none_or(|t| t > ctx.now) {
            return;
        }
        let now = ctx.now;
        self.missing.retain(|_, m| now.since(m.since) < PROBE_DURATION);
        if self.missing.is_empty() {
            self.next_probe = None;
            return;
        }
        self.own_nonce = ctx.next_id();
        self.owns_address = false;
        // `NodeId::ANY` addresses whichever process listens there, so the probe goes through the network even
        // to this node.
        let own = NodeRef { id: NodeId::ANY, addr: ctx.me.addr };
        ctx.send(own, Message::IdentityProbe { nonce: self.own_nonce });
        let mut longest_absence = Duration::ZERO;
        for m in self.missing.values_mut() {
            m.nonce = ctx.next_id();
            m.is_replaced = false;
            ctx.send(
                NodeRef { id: NodeId::ANY, addr: m.node.addr },
                Message::IdentityProbe { nonce: m.nonce },
            );
            longest_absence = longest_absence.max(now.since(m.since));
        }
        // Back off over time: a restart usually comes soon, and a late one is not urgent.
        let wait = (ctx.config.rejoin_probe_interval * (1 + probe_slowdown(ctx)))
            .max(longest_absence / BACKOFF_DIVISOR);
        // The next round replaces the nonces, so it waits at least two round trips for the replies to this
        // one.
        let round_trip = |id: &NodeId| ctx.members.round_trip(*id).unwrap_or(ctx.round_trip_max());
        let reply_time = self.missing.keys().map(round_trip).max().unwrap_or_default() * 2;
        self.next_probe = Some(now + ctx.jitter(wait.max(reply_time)));
    }

    /// Handles the reply to an identity probe.
    pub(crate) fn on_identity_reply(&mut self, ctx: &Context, from: NodeRef, nonce: u64) -> DeathVerdict {
        // The nonce is zero until the first round of probes.
        if nonce == self.own_nonce && nonce != 0 {
            if from.id != ctx.me.id {
                return DeathVerdict::Replaced(from);
            }
            self.owns_address = true;
        }
        for m in self.missing.values_mut() {
            m.is_replaced |= m.nonce == nonce && m.node.addr == from.addr && m.node.id != from.id;
        }
        if !self.owns_address {
            return DeathVerdict::Pending;
        }
        let dead: Vec<NodeRef> = self.missing.values().filter(|m| m.is_replaced).map(|m| m.node).collect();
        for d in &dead {
            self.missing.remove(&d.id);
        }
        if dead.is_empty() { DeathVerdict::Pending } else { DeathVerdict::Dead(dead) }
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.next_probe
    }
}
