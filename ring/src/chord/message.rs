//! Chord's peer messages, and its outputs to the caller.

use super::peer::Peer;
use crate::ident::NodeRef;
use crate::space::Position;
use serde::{Deserialize, Serialize};

/// A message between two Chord nodes. Any message may be lost, delayed or duplicated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChordMessage {
    /// Asks for the successors of `position`. Answered by `Found` or `Closer`.
    FindSuccessor {
        /// The sender's lookup id.
        lookup: u64,
        /// The position to look up.
        position: Position,
    },
    /// The result of a lookup: the nodes around the position.
    Found {
        /// The lookup id from the request.
        lookup: u64,
        /// The node before the position.
        predecessor: Option<Peer>,
        /// The position's successors, clockwise: at least half a successor list, or all nodes.
        successors: Vec<Peer>,
    },
    /// Refers a lookup to nodes that are closer to the position.
    Closer {
        /// The lookup id from the request.
        lookup: u64,
        /// The nodes to query next, closest first. Empty if the sender is not a member.
        peers: Vec<Peer>,
    },
    /// Asks for the receiver's neighbours (`stabilize`). With a position, it also acts as Chord's `notify`.
    GetNeighbours {
        /// The sender's query id, never zero.
        query: u64,
        /// The sender's position, or `None` while it is joining.
        position: Option<Position>,
    },
    /// The sender's predecessor and successor list.
    Neighbours {
        /// The query id from the request, or zero for an unsolicited update after the list changed.
        query: u64,
        /// The sender's predecessor.
        predecessor: Option<Peer>,
        /// The sender's successors, clockwise.
        successors: Vec<Peer>,
    },
    /// Introduces a nearby node that may not know the receiver, so that split rings merge.
    Introduce {
        /// The sender's new successor if the receiver is its former one, or else the sender itself.
        peer: Peer,
    },
    /// The sender is leaving the ring.
    Leave {
        /// The sender's predecessor and first successor.
        neighbours: Vec<Peer>,
    },
}

/// An action or notification for the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChordOutput {
    /// Send a message.
    Send(NodeRef, ChordMessage),
    /// A lookup has succeeded.
    Found {
        /// The lookup id.
        lookup: u64,
        /// The position that was looked up.
        position: Position,
        /// The position's successors, clockwise: at least half a successor list, or all nodes.
        successors: Vec<Peer>,
        /// The nodes that were queried and have replied, in order. Empty if this node knew the successors.
        path: Vec<NodeRef>,
    },
    /// A lookup has failed: no reachable node knew more, this node is not a member, or a limit was hit.
    Failed {
        /// The lookup id.
        lookup: u64,
    },
    /// The predecessor or the successor list changed.
    NeighboursChanged,
}
