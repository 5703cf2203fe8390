//! The finger table: for each power of two beyond the successor list, the first node at least that far away.
//!
//! Source: Stoica et al. 2001, Chord, section 4.3.

use super::peer::Peer;
use crate::ident::NodeId;
use crate::space::Position;
use std::collections::BTreeMap;

#[derive(Clone, Debug)]
pub(super) struct FingerTable {
    me: Position,
    /// By exponent: finger `n` is the first node at least `2^n` after this one.
    table: BTreeMap<u32, Peer>,
    /// The finger that was fixed last, or 128 at the start of a round. The one below it is fixed next.
    next: u32,
}

impl FingerTable {
    pub(super) fn new(me: Position) -> FingerTable {
        FingerTable { me, table: BTreeMap::new(), next: u128::BITS }
    }

    /// All fingers, nearest first. One node may appear several times.
    pub(super) fn iter(&self) -> impl Iterator<Item = Peer> {
        self.table.values().copied()
    }

    pub(super) fn get(&self, finger: u32) -> Option<Peer> {
        self.table.get(&finger).copied()
    }

    /// The start of a finger's interval. The finger is the successor of this position.
    pub(super) fn start(&self, finger: u32) -> Position {
        self.me.wrapping_add(1 << finger)
    }

    /// Sets a finger and returns whether it changed.
    pub(super) fn set(&mut self, finger: u32, peer: Peer) -> bool {
        self.table.insert(finger, peer) != Some(peer)
    }

    /// Removes all fingers that are this node. Returns it, if there was one.
    pub(super) fn remove(&mut self, node: NodeId) -> Option<Peer> {
        self.table.extract_if(.., |_, p| p.node.id == node).last().map(|(_, p)| p)
    }

    /// The next finger to fix, farthest first. Returns `None` once at the end of each round, and then drops
    /// the fingers within `reach`, the distance that the successor list covers.
    pub(super) fn next_to_fix(&mut self, reach: u128) -> Option<u32> {
        match self.next.checked_sub(1) {
            Some(finger) if 1 << finger > reach => {
                self.next = finger;
                Some(finger)
            }
            _ => {
                self.table = self.table.split_off(&self.next);
                self.next = u128::BITS;
                None
            }
        }
    }
}
