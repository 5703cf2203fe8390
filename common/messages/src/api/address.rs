//! What the transport finds at a peer address, apart from the messages that arrive from there.

use ring::{NodeId, RingId};

/// The result of contact with an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressReport {
    /// No node of this ring is there: no connection could be made, or something else has answered.
    Vacant,
    /// Follows `Vacant` if the connection was refused, or a stranger has answered. A firewall can refuse it
    /// too.
    Refused,
    /// A process accepts connections there. It may be a paused node of this ring.
    Occupied,
    /// The node there is starting, and still reads its data directory.
    Loading {
        /// That node.
        node: NodeId,
        /// How much it has read.
        loaded_bytes: u64,
    },
    /// The node there says that it is in a ring other than this node's.
    OtherRing {
        /// That node.
        node: NodeId,
        /// Its ring.
        ring: RingId,
    },
    /// The node there is a member of this node's ring, and speaks no protocol that this release does.
    TooOld(NodeId),
    /// This node is in contact with a ring, but cannot join it, because their releases or security settings
    /// do not match.
    LockedOut,
}
