//! Whether a capability can be used with one peer, or in the ring's logs.
//!
//! A *capability* is something that a release has added, such as a message or a logged command (`messages::compat`). Two nodes
//! can use what their negotiated peer protocol has. The ring's *feature level* says what all members support.

use super::Context;
use messages::compat::Capability;
use ring::NodeId;

impl Context {
    /// Whether this node can use a capability with another. A node that it has not yet talked to is assumed to have it.
    pub(crate) fn peer_has(&self, id: NodeId, capability: Capability) -> bool {
        self.config.peer_protocol_max.common(self.peers.protocol(id)).has(capability)
            && (!capability.needs_level() || self.ring_has(capability))
    }

    /// Whether the ring's feature level has a capability, so that no member can lack it now or after a rollback.
    pub(crate) fn ring_has(&self, capability: Capability) -> bool {
        self.peers.feature_level.has(capability)
    }
}
