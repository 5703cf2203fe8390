//! State of the lookups in progress: which nodes each has queried, and which it queries next.
//!
//! Lookups are iterative: the originator queries one node after another, each closer to the position. A dead
//! node on the path costs one timeout, after which the lookup continues with the next closest candidate.
//!
//! Invariants:
//! 1. Every lookup terminates, with a result or after a bounded number of queries.
//!
//! Source: Stoica et al. 2001, Chord, section 4.3.

use super::peer::Peer;
use crate::ident::{NodeId, NodeRef};
use crate::space::Position;
use crate::time::Time;
use core::time::Duration;
use std::collections::BTreeMap;

/// Why a lookup was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LookupPurpose {
    /// The caller requested it with `Chord::lookup`.
    Caller,
    /// It refreshes the finger, or routing entry, with this number.
    Finger(u32),
    /// A self-lookup: this node looks up its own position, to learn how other nodes see the ring there.
    OwnPosition,
}

#[derive(Clone, Debug)]
pub(super) struct Lookup {
    pub(super) position: Position,
    pub(super) purpose: LookupPurpose,
    /// The nodes that have referred this lookup to closer ones.
    pub(super) path: Vec<NodeRef>,
    queries: u32,
    /// The node to query first, regardless of its position. It is taken by that query.
    via: Option<NodeRef>,
    /// The node that was queried first. `NodeId::ANY` before that.
    pub(super) first: NodeId,
    /// Nodes that have not been queried yet.
    candidates: Vec<Peer>,
    queried: Vec<NodeId>,
    /// The node whose reply is awaited, and the deadline for that reply.
    in_flight: Option<(NodeRef, Time)>,
}

#[derive(Clone, Debug)]
pub(super) struct Lookups {
    open: BTreeMap<u64, Lookup>,
    /// The last id that was allocated.
    last: u64,
    pub(super) reply_timeout: Duration,
    queries_max: u32,
}

impl Lookups {
    pub(super) fn new(reply_timeout: Duration, queries_max: u32) -> Lookups {
        Lookups { open: BTreeMap::new(), last: 0, reply_timeout, queries_max }
    }

    /// Allocates a new lookup id.
    pub(super) fn next_id(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    pub(super) fn start(
        &mut self,
        id: u64,
        position: Position,
        purpose: LookupPurpose,
        via: Option<NodeRef>,
        candidates: Vec<Peer>,
    ) {
        let lookup = Lookup {
            position,
            purpose,
            path: Vec::new(),
            queries: 0,
            first: NodeId::ANY,
            via,
            candidates,
            queried: Vec::new(),
            in_flight: None,
        };
        self.open.insert(id, lookup);
    }

    pub(super) fn count(&self) -> usize {
        self.open.len()
    }

    /// The number of self-lookups in progress.
    pub(super) fn count_self_lookups(&self) -> usize {
        self.open.values().filter(|l| l.purpose == LookupPurpose::OwnPosition).count()
    }

    /// Picks the next node to query. `None` means that the lookup has failed.
    pub(super) fn next(&mut self, now: Time, id: u64) -> Option<NodeRef> {
        let (wait, queries_max) = (self.reply_timeout, self.queries_max);
        let lookup = self.open.get_mut(&id)?;
        if lookup.queries == queries_max {
            return None;
        }
        let node = lookup.via.take().or_else(|| lookup.nearest())?;
        lookup.first = if lookup.queries == 0 { node.id } else { lookup.first };
        lookup.queries += 1;
        lookup.queried.push(node.id);
        lookup.in_flight = Some((node, now + wait));
        Some(node)
    }

    /// Adds the candidates from a `Closer` reply, in which a node names others that are closer to the
    /// position. Returns whether it answers the query in flight, so that the next query is due.
    pub(super) fn on_closer(&mut self, from: NodeRef, id: u64, peers: &[Peer]) -> bool {
        let Some(lookup) = self.open.get_mut(&id) else { return false };
        lookup.candidates.extend(peers.iter().take(CANDIDATES_MAX));
        // A late reply still provides candidates, but the next query has already been sent.
        let is_open = lookup.in_flight.is_some_and(|(node, _)| node.addr == from.addr);
        if is_open {
            lookup.path.push(from);
            lookup.in_flight = None;
        }
        is_open
    }

    pub(super) fn position(&self, id: u64) -> Option<Position> {
        self.open.get(&id).map(|l| l.position)
    }

    /// Whether a self-lookup is waiting for a reply from `node`.
    pub(super) fn is_self_lookup_waiting_for(&self, node: NodeRef) -> bool {
        let is_open = |l: &Lookup| {
            l.purpose == LookupPurpose::OwnPosition && l.in_flight.is_some_and(|(n, _)| n.addr == node.addr)
        };
        self.open.values().any(is_open)
    }

    pub(super) fn finish(&mut self, id: u64) -> Option<Lookup> {
        self.open.remove(&id)
    }

    /// The id of a lookup whose query has timed out, and the node that did not reply.
    pub(super) fn expired(&mut self, now: Time) -> Option<(u64, NodeRef)> {
        self.open.iter_mut().find_map(|(id, lookup)| {
            let (node, _) = lookup.in_flight.take_if(|(_, until)| *until <= now)?;
            Some((*id, node))
        })
    }

    pub(super) fn next_timeout(&self) -> Option<Time> {
        self.open.values().filter_map(|l| l.in_flight).map(|(_, until)| until).min()
    }
}

/// Maximum number of unqueried candidates kept per lookup.
const CANDIDATES_MAX: usize = 16;

impl Lookup {
    /// Removes and returns the candidate that most closely precedes the position.
    fn nearest(&mut self) -> Option<NodeRef> {
        self.candidates.retain(|c| !self.queried.contains(&c.node.id));
        // The order is clockwise from the position, so its closest predecessors come last.
        self.candidates.sort_unstable_by_key(|c| c.rank_from(self.position));
        self.candidates.dedup();
        let surplus = self.candidates.len().saturating_sub(CANDIDATES_MAX);
        self.candidates.drain(..surplus);
        self.candidates.pop().map(|c| c.node)
    }
}
