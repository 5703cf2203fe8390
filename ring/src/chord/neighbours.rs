//! A node's predecessor and its list of successors on Chord's circle.
//!
//! A *rank* orders peers clockwise: `a.rank(b)` is that of `b` seen from `a`, and `a.rank_from(p)` that of
//! `a` seen from the position `p`. `a.is_between(b, c)` says that `b` lies between `a` and `c`.
//!
//! Invariants:
//! 1. The list is clockwise, excludes this node, and skips no node that the first successor reported.
//! 2. A predecessor is replaced only by a closer one, or after it was found dead.
//!
//! Source: Zave 2017, Reasoning about Identifier Spaces: How to Make Chord Correct, section 4 (stabilise,
//! rectify).

use super::peer::Peer;
use crate::ident::NodeId;
use crate::space::Position;

#[derive(Clone, Debug)]
pub(super) struct Neighbours {
    me: Peer,
    /// The most successors that are kept.
    length: usize,
    predecessor: Option<Peer>,
    successors: Vec<Peer>,
    /// Whether the list wraps around the ring and so contains all other nodes.
    covers_ring: bool,
}

/// The nodes around a position.
pub(super) struct PositionNeighbours {
    pub(super) predecessor: Option<Peer>,
    pub(super) successors: Vec<Peer>,
}

impl Neighbours {
    pub(super) fn new(me: Peer, length: usize) -> Neighbours {
        Neighbours { me, length: length.max(1), predecessor: None, successors: Vec::new(), covers_ring: true }
    }

    pub(super) fn predecessor(&self) -> Option<Peer> {
        self.predecessor
    }

    pub(super) fn successors(&self) -> &[Peer] {
        &self.successors
    }

    /// Whether the successors are all other nodes of the ring.
    pub(super) fn covers_ring(&self) -> bool {
        self.covers_ring
    }

    /// Marks this node as the only one in the ring, if it has no successors.
    pub(super) fn set_alone(&mut self) {
        self.covers_ring = self.successors.is_empty();
    }

    pub(super) fn first(&self) -> Option<Peer> {
        self.successors.first().copied()
    }

    /// Whether `peer` is, or should be, the first successor.
    pub(super) fn is_best_successor(&self, peer: &Peer) -> bool {
        let is_first = |s: Peer| s.node.id == peer.node.id || self.me.is_between(peer, &s);
        peer.node.id != self.me.node.id && self.first().is_none_or(is_first)
    }

    /// Whether `peer` should replace the current predecessor.
    pub(super) fn is_closer_predecessor(&self, peer: &Peer) -> bool {
        peer.node.id != self.me.node.id && self.predecessor.is_none_or(|p| p.is_between(peer, &self.me))
    }

    /// Makes `first` the first successor, followed by its list `rest`. Returns whether the list changed.
    pub(super) fn adopt(&mut self, first: Peer, rest: &[Peer]) -> bool {
        let mut successors = vec![first];
        let mut last = self.me.rank(&first);
        for peer in rest.iter().take(self.length - 1) {
            let rank = self.me.rank(peer);
            // The list has wrapped around: to this node, or past it if the successor does not know it yet.
            if rank <= last || peer.node.id == self.me.node.id {
                break;
            }
            last = rank;
            successors.push(*peer);
        }
        // The list is complete if this node is the first entry of `rest` that was not taken.
        self.covers_ring = rest.get(successors.len() - 1).is_some_and(|p| p.node.id == self.me.node.id);
        let is_new = successors != self.successors;
        self.successors = successors;
        is_new
    }

    /// Zave's `rectify`: adopts a live `peer` as predecessor if it is closer. Returns whether it did.
    pub(super) fn rectify(&mut self, peer: Peer) -> bool {
        let is_closer = self.is_closer_predecessor(&peer);
        if is_closer {
            self.predecessor = Some(peer);
        }
        is_closer
    }

    /// Removes a node that is dead or has left. Returns it if it was a neighbour.
    pub(super) fn remove(&mut self, node: NodeId) -> Option<Peer> {
        let mut removed = self.successors.extract_if(.., |s| s.node.id == node).last();
        if self.predecessor.is_some_and(|p| p.node.id == node) {
            removed = self.predecessor.take();
        }
        removed
    }

    /// The predecessor and successors of `position`, if this node knows enough of them.
    pub(super) fn around(&self, position: Position) -> Option<PositionNeighbours> {
        if self.covers_ring {
            let mut all: Vec<Peer> = self.successors.iter().copied().chain([self.me]).collect();
            all.sort_unstable_by_key(|p| p.rank_from(position));
            return Some(PositionNeighbours { predecessor: all.last().copied(), successors: all });
        }
        // The position lies between the predecessor and this node.
        if self.predecessor.is_some_and(|p| self.me.rank_from(position) < p.rank_from(position)) {
            let successors = [self.me].iter().chain(&self.successors).take(self.length).copied().collect();
            return Some(PositionNeighbours { predecessor: self.predecessor, successors });
        }
        // Otherwise it may lie between two adjacent nodes of the list. Near the list's end, too few
        // successors follow it, and the lookup has to go on to a closer node. If it lies right after this
        // node (`nth` is 0), there is no closer one.
        let chain = [self.me].into_iter().chain(self.successors.iter().copied());
        let (nth, (before, _)) = chain
            .zip(&self.successors)
            .enumerate()
            .find(|(_, (before, next))| next.rank_from(position) < before.rank_from(position))?;
        let successors = self.successors.get(nth..).unwrap_or_default().to_vec();
        let is_enough = nth == 0 || successors.len() >= self.length.div_ceil(2);
        is_enough.then_some(PositionNeighbours { predecessor: Some(before), successors })
    }
}
