//! Lets checkers, mutations and the network see the messages inside a [`Message::Relay`].

use messages::Message;
use ring::NodeRef;

/// The messages that a relay carries, or else the message itself.
pub fn contents(message: &Message) -> &[Message] {
    if let Message::Relay { messages, .. } = message { messages } else { core::slice::from_ref(message) }
}

/// The final addressee of a message that `me` sends to `next_hop`, and the messages in it that are its own. A
/// node that only forwards has none.
pub fn sent_by(me: NodeRef, next_hop: NodeRef, message: &Message) -> (NodeRef, &[Message]) {
    let Message::Relay { origin, to, messages } = message else { return (next_hop, contents(message)) };
    (*to, if origin.id == me.id { messages } else { &[] })
}
