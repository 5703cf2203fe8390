//! Tells whether this node may use a newer message or command, in a ring whose nodes may run different
//! releases.
//!
//! Some capabilities (`messages::compat`) only need both nodes to have them, which the protocol version of
//! their handshake shows. Others, such as commands in the replicated logs, need every member. Those wait
//! until the upgrade is finished, which raises the ring's feature level.

use super::Context;
use messages::compat::Capability;
use ring::NodeId;

impl Context {
    /// Whether this node can use a capability with another. A node that it has not yet talked to is assumed
    /// to have it.
    pub(crate) fn peer_has(&self, id: NodeId, capability: Capability) -> bool {
        self.config.peer_protocol_max.common(self.peers.protocol(id)).has(capability)
            && (!capability.needs_level() || self.ring_has(capability))
    }

    /// Whether the ring's feature level has a capability, so that no member can lack it now or after a
    /// rollback.
    pub(crate) fn ring_has(&self, capability: Capability) -> bool {
        self.peers.feature_level.has(capability)
    }
}
