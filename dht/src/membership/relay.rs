//! Routes messages around a broken link, through a member that reaches both ends.
//!
//! The failure detector finds the relay, first among this node's Chord neighbours. The protocols above see a ring
//! that is fully connected.
//!
//! Invariants:
//! 1. A message takes at most one relay hop.
//! 2. Gossip is never relayed, since it tests the direct link. Neither is a message to an address, such as an
//!    identity probe, since it asks who listens there.
//!
//! Source: Alfatafta et al. 2020, Toward a generic fault tolerance technique for partial network partitioning.

use crate::context::Context;
use messages::{Effect, Message};
use ring::NodeRef;

pub(crate) fn is_relayable(message: &Message) -> bool {
    !message.is_cross_ring() && !matches!(message, Message::Gossip(_) | Message::Relay { .. })
}

/// Addresses a message to a relay if the link to its receiver is broken.
pub(crate) fn route(ctx: &Context, effect: Effect) -> Effect {
    let Effect::Send { to, message, .. } = &effect else { return effect };
    let Some(via) = ctx.members.relay_to(to.id) else { return effect };
    if !is_relayable(message) {
        return effect;
    }
    let Effect::Send { to, message, .. } = effect else { return effect };
    Effect::Send {
        to: via,
        message: Message::Relay { origin: ctx.me, to, messages: vec![message] },
        trace: None,
    }
}

/// Passes messages on for the member `from`.
pub(crate) fn forward(
    ctx: &mut Context,
    from: NodeRef,
    origin: NodeRef,
    to: NodeRef,
    messages: Vec<Message>,
) {
    // Invariant 1: a message whose origin is not its sender has already been relayed.
    if origin == from && ctx.member(to.id).is_live() {
        ctx.totals.messages_relayed += ring::to_u64(messages.len());
        ctx.send(ctx.resolve(to), Message::Relay { origin, to, messages });
    }
}
