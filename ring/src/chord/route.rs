//! Routing in Chord: answering lookup queries, advancing this node's lookups, and using their results.
//!
//! A *lookup* finds the nodes that follow a position on the circle. Its origin asks one node after the other,
//! and each either knows them (`Found`) or names nodes that are closer (`Closer`). A node knows its nearest
//! neighbours, and its *fingers*, which are nodes at doubling distances.
//!
//! Source: Stoica et al. 2001, section 4.3.

use super::{CLOSER_MAX, Chord, ChordMessage, ChordOutput, LookupPurpose, Peer};
use crate::ident::NodeRef;
use crate::space::Position;
use crate::time::Time;

impl Chord {
    pub(super) fn on_find_successor(&mut self, from: NodeRef, lookup: u64, position: Position) {
        let around = self.is_member().then(|| self.neighbours.around(position)).flatten();
        let answer = match around {
            Some(a) => ChordMessage::Found { lookup, predecessor: a.predecessor, successors: a.successors },
            None => ChordMessage::Closer { lookup, peers: self.closest_preceding(position) },
        };
        self.send(from, answer);
    }

    /// The known nodes between this node and `position`, closest to `position` first.
    fn closest_preceding(&self, position: Position) -> Vec<Peer> {
        if !self.is_member() {
            return Vec::new();
        }
        // The rank is the clockwise distance from `position`, so the node just before it has the highest.
        let here = self.me.rank_from(position);
        let known = self.successors().iter().copied().chain(self.fingers.iter());
        let mut before: Vec<Peer> = known.filter(|p| p.rank_from(position) > here).collect();
        before.sort_unstable_by_key(|p| core::cmp::Reverse(p.rank_from(position)));
        before.dedup();
        before.truncate(CLOSER_MAX);
        before
    }

    /// Starts the lookup with the id `lookup`. It queries `via` first, and then the closest known nodes.
    pub(super) fn start_lookup(
        &mut self,
        now: Time,
        lookup: u64,
        position: Position,
        purpose: LookupPurpose,
        via: Option<NodeRef>,
    ) {
        // A *self-lookup* asks for this node's own position. Through `via`, it may be probing another ring,
        // so it uses no local candidates.
        let is_elsewhere = purpose == LookupPurpose::OwnPosition && via.is_some();
        let candidates = if is_elsewhere { Vec::new() } else { self.closest_preceding(position) };
        self.lookups.start(lookup, position, purpose, via, candidates);
        self.continue_lookup(now, lookup);
    }

    /// Queries the next node, or fails the lookup.
    pub(super) fn continue_lookup(&mut self, now: Time, id: u64) {
        if let Some(node) = self.lookups.next(now, id) {
            if let Some(position) = self.lookups.position(id) {
                self.send(node, ChordMessage::FindSuccessor { lookup: id, position });
            }
        } else if let Some(lookup) = self.lookups.finish(id)
            && lookup.purpose == LookupPurpose::Caller
        {
            self.outputs.push_back(ChordOutput::Failed { lookup: id });
        }
    }

    /// Ends a lookup with its answer, unless it has ended already. Only one for a `Caller` has an output.
    pub(super) fn on_found(
        &mut self,
        now: Time,
        from: NodeRef,
        id: u64,
        predecessor: Option<Peer>,
        successors: Vec<Peer>,
    ) {
        let Some(lookup) = self.lookups.finish(id) else { return };
        match lookup.purpose {
            LookupPurpose::Caller => {
                let (position, path) = (lookup.position, [lookup.path, vec![from]].concat());
                self.outputs.push_back(ChordOutput::Found { lookup: id, position, successors, path });
            }
            LookupPurpose::Finger(finger) => {
                // `set` returns whether the finger has changed. The others may then be outdated too.
                if let Some(first) = successors.first().copied()
                    && first != self.me
                    && self.fingers.set(finger, first)
                {
                    self.fix_fingers_timer.reset(now);
                }
            }
            LookupPurpose::OwnPosition => {
                // `lost` has the peers that had stopped responding. The first node of this lookup has
                // answered.
                self.lost.retain(|p| p.node.id != lookup.first);
                let next = successors.iter().find(|p| p.node.id != self.me.node.id).copied();
                self.on_self_lookup_done(now, predecessor, next);
            }
        }
    }
}
