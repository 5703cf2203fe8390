//! Routes messages around a broken link, through a relay.
//!
//! If A cannot reach C, A's failure detector looks for a relay, say B. At A, `route` wraps each message for C
//! in a `Message::Relay` to B. At B, `forward` passes it on, and C handles the content as if it came from A.
//! The protocols above therefore see a cluster that is fully connected.
//!
//! Invariants:
//! 1. A message takes at most one relay hop.
//! 2. Gossip is never relayed, since it tests the direct link. Neither is a message that may go to a node
//!    outside the cluster (`is_cross_ring`), such as an identity probe, which asks who listens at an address.
//!
//! Source: Alfatafta et al. 2020, Toward a generic fault tolerance technique for partial network
//! partitioning.

use crate::context::Context;
use messages::{Effect, Message};
use ring::NodeRef;

/// Whether the two invariants allow a message to be relayed.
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
    // The same match again, now by value.
    let Effect::Send { to, message, .. } = effect else { return effect };
    Effect::Send {
        to: via,
        message: Message::Relay { origin: ctx.me, to, messages: vec![message] },
        trace: None,
    }
}

/// Acts as the relay: passes on to `to` the messages that `origin` has written, and that have arrived from
/// `from`.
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
