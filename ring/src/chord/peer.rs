//! A node with its position, and the order of nodes around the ring.
//!
//! Invariants:
//! 1. Nodes have one circular order, by position and then by id, so two nodes may share a position.

use crate::ident::{NodeId, NodeRef};
use crate::space::Position;
use serde::{Deserialize, Serialize};

/// A member of the ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Peer {
    /// The node's id and address.
    pub node: NodeRef,
    /// The node's position, fixed for its lifetime.
    pub position: Position,
}

/// A sort key for the clockwise order from some peer. It is only compared, never used in arithmetic. Its
/// fields are whether the node is a full circle away, its distance, and its id.
pub(super) type Rank = (bool, u128, NodeId);

impl Peer {
    /// The rank of `other` clockwise from this peer, which itself comes last.
    pub(super) fn rank(&self, other: &Peer) -> Rank {
        let is_behind = other.position == self.position && other.node.id <= self.node.id;
        (is_behind, other.position.wrapping_sub(self.position), other.node.id)
    }

    /// Whether `between` comes before `to`, going clockwise from this peer.
    pub(super) fn is_between(&self, between: &Peer, to: &Peer) -> bool {
        self.rank(between) < self.rank(to)
    }

    /// This peer's rank clockwise from `position`. A node exactly at `position` comes first.
    pub(super) fn rank_from(&self, position: Position) -> (u128, NodeId) {
        (self.position.wrapping_sub(position), self.node.id)
    }
}
