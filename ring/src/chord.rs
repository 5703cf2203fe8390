//! Chord: routing on a ring of any size, without a table of all members.
//!
//! Every node keeps its predecessor, a list of its next successors, and a table of *fingers*, which are nodes
//! at distances that double. With them it finds the successors of any position in O(log N) hops. A joining
//! node looks up its own position through any known node, its *host*, fetches its successor's list, and only
//! then becomes a member. Each member then *stabilises* periodically: it asks its first successor for that
//! node's neighbours, often while the ring changes, and rarely while it is stable. Chord's results are only
//! routing hints. A partition's log is the authority on which nodes hold the partition.
//!
//! Two rings that were separated merge as soon as one node learns of a node on the other side. It looks up
//! its own position there, which is a *self-lookup*. Every node that is displaced as a successor in the
//! process does the same.
//!
//! Invariants:
//! 1. A node is a member only once it has its successor's complete list.
//! 2. A successor or predecessor is adopted only after a message from it, and a live one is replaced only by
//!    a closer one.
//! 3. An idle node sends a bounded number of messages per interval, regardless of the ring's size.
//! 4. The same inputs and seed give the same outputs.
//!
//! Assumes: node ids are never reused, and a node keeps one position for its lifetime.
//!
//! Source: Stoica et al. 2001, Chord; Zave 2017, Reasoning about Identifier Spaces: How to Make Chord
//! Correct; Shafaat, Ghodsi, Haridi 2009, Dealing with network partitions in structured overlay networks
//! (merging).

mod backoff;
mod fingers;
mod lookup;
mod maintenance;
mod message;
mod neighbours;
mod peer;
mod queries;
mod route;
#[cfg(test)]
mod tests;

pub use message::{ChordMessage, ChordOutput};
pub use peer::Peer;

use crate::ident::{NodeId, NodeRef};
use crate::space::Position;
use crate::time::Time;
use backoff::BackoffTimer;
use core::time::Duration;
use fingers::FingerTable;
use lookup::{LookupPurpose, Lookups};
use neighbours::{Neighbours, PositionNeighbours};
use queries::{NeighbourQueries, QueryTimeout};
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use std::collections::VecDeque;

/// The settings of Chord.
#[derive(Clone, Debug)]
pub struct ChordConfig {
    /// The length of the successor list, at least 2R. In a ring of up to this size, every node knows all.
    pub successors: usize,
    /// The interval of stabilisation and of fixing fingers while the ring is changing.
    pub interval_min: Duration,
    /// The same interval while the ring is stable.
    pub interval_max: Duration,
    /// How long to wait for a reply.
    pub reply_timeout: Duration,
    /// The number of unanswered queries after which a neighbour is considered dead.
    pub tries_max: u32,
    /// Maximum number of nodes queried in one lookup.
    pub lookup_queries_max: u32,
    /// The number of concurrent lookups at which the caller's new ones fail.
    pub lookups_max: usize,
}

impl Default for ChordConfig {
    fn default() -> ChordConfig {
        ChordConfig {
            successors: 14,
            interval_min: Duration::from_millis(500),
            interval_max: Duration::from_secs(8),
            reply_timeout: Duration::from_millis(400),
            tries_max: 3,
            lookup_queries_max: 48,
            lookups_max: 4096,
        }
    }
}

/// Maximum number of nodes in a `Closer` reply: enough to route around a few dead ones.
const CLOSER_MAX: usize = 4;
/// Maximum number of concurrent self-lookups.
const SELF_LOOKUPS_MAX: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChordPhase {
    /// Looking up its own position through a host.
    Joining,
    Member,
    Gone,
}

/// The sans-IO Chord state machine of one node.
#[derive(Clone, Debug)]
pub struct Chord {
    config: ChordConfig,
    me: Peer,
    rng: ChaCha8Rng,
    phase: ChordPhase,
    /// The hosts that this node joins through, queried round-robin.
    hosts: VecDeque<NodeRef>,
    neighbours: Neighbours,
    /// When the last message from the predecessor arrived.
    predecessor_contact: Time,
    fingers: FingerTable,
    queries: NeighbourQueries,
    lookups: Lookups,
    stabilise_timer: BackoffTimer,
    fix_fingers_timer: BackoffTimer,
    /// Peers that stopped responding. One of them may lead to a part of the ring that a network partition has
    /// cut off.
    lost: VecDeque<Peer>,
    /// Whether the current input changed the neighbours, and whether it changed the successor list.
    /// `after_input` reports the first to the caller, and sends the new list to the predecessor.
    is_changed: bool,
    is_list_changed: bool,
    outputs: VecDeque<ChordOutput>,
}

impl Chord {
    /// Creates a node that forms a ring of its own until it joins another or is joined.
    pub fn new(config: ChordConfig, me: Peer, seed: u64, now: Time) -> Chord {
        Chord {
            me,
            rng: ChaCha8Rng::seed_from_u64(seed),
            phase: ChordPhase::Member,
            hosts: VecDeque::new(),
            neighbours: Neighbours::new(me, config.successors),
            predecessor_contact: now,
            fingers: FingerTable::new(me.position),
            queries: NeighbourQueries::new(config.reply_timeout, config.tries_max),
            lookups: Lookups::new(config.reply_timeout, config.lookup_queries_max),
            stabilise_timer: BackoffTimer::new(config.interval_min, config.interval_max, now),
            fix_fingers_timer: BackoffTimer::new(config.interval_min, config.interval_max, now),
            lost: VecDeque::new(),
            is_changed: false,
            is_list_changed: false,
            outputs: VecDeque::new(),
            config,
        }
    }

    /// Adapts the time for which later queries wait for their replies to the ring's longest round trip.
    pub fn set_round_trip(&mut self, round_trip: Duration) {
        let timeout = self.config.reply_timeout + round_trip * 3;
        (self.queries.reply_timeout, self.lookups.reply_timeout) = (timeout, timeout);
    }

    /// Joins the ring through any of `hosts`, whose ids need not be known. Retries until it succeeds.
    pub fn join(&mut self, now: Time, hosts: &[NodeRef]) {
        self.phase = ChordPhase::Joining;
        self.hosts = hosts.iter().copied().filter(|h| h.addr != self.me.node.addr).collect();
        self.try_next_host(now);
    }

    /// Leaves the ring and notifies the neighbours. Afterwards the node sends nothing and ignores messages.
    pub fn leave(&mut self) {
        let around = [self.neighbours.predecessor(), self.neighbours.first()];
        let neighbours: Vec<Peer> = around.into_iter().flatten().collect();
        if self.phase == ChordPhase::Member {
            for peer in &neighbours {
                self.send(peer.node, ChordMessage::Leave { neighbours: neighbours.clone() });
            }
        }
        self.phase = ChordPhase::Gone;
    }

    /// Whether this node is a member of a ring, possibly the only one.
    pub fn is_member(&self) -> bool {
        self.phase == ChordPhase::Member
    }

    /// This node and its position.
    pub fn me(&self) -> Peer {
        self.me
    }

    /// This node's predecessor.
    pub fn predecessor(&self) -> Option<Peer> {
        self.neighbours.predecessor()
    }

    /// This node's successor list, clockwise.
    pub fn successors(&self) -> &[Peer] {
        self.neighbours.successors()
    }

    /// The finger table beyond the successor list, nearest first. One node may appear several times.
    pub fn fingers(&self) -> impl Iterator<Item = Peer> {
        self.fingers.iter()
    }

    /// Starts a lookup of the successors of `position`. The returned id appears in `Found` or `Failed`.
    pub fn lookup(&mut self, now: Time, position: Position) -> u64 {
        let lookup = self.lookups.next_id();
        if !self.is_member() || self.lookups.count() >= self.config.lookups_max {
            self.outputs.push_back(ChordOutput::Failed { lookup });
        } else if let Some(PositionNeighbours { successors, .. }) = self.neighbours.around(position) {
            self.outputs.push_back(ChordOutput::Found { lookup, position, successors, path: Vec::new() });
        } else {
            self.start_lookup(now, lookup, position, LookupPurpose::Caller, None);
        }
        lookup
    }

    /// Called when the failure detector declares `node` dead.
    pub fn peer_lost(&mut self, now: Time, node: NodeId) {
        self.queries.cancel(node);
        // `true` remembers the node in `lost`, here and in `handle_timeout`. A node that leaves is not
        // remembered.
        self.forget(now, node, true);
        self.after_input();
    }

    /// Introduces a member known from another source. If it belongs to a split-off ring, the rings merge.
    pub fn introduce(&mut self, now: Time, peer: Peer) {
        let known = self.neighbours.successors().iter().copied().chain(self.fingers.iter()).chain([self.me]);
        let is_known = known.map(|p| p.node.id).any(|id| id == peer.node.id);
        if self.is_member() && !is_known {
            self.start_self_lookup(now, Some(peer.node));
        }
    }

    /// Handles a message from a peer. No message content causes a panic.
    pub fn handle_message(&mut self, now: Time, from: NodeRef, message: ChordMessage) {
        if self.phase == ChordPhase::Gone || from.id == self.me.node.id {
            return;
        }
        // A lost peer is back, and may be in another ring by now.
        if self.lost.iter().any(|p| p.node.id == from.id) {
            self.start_self_lookup(now, Some(from));
        }
        match message {
            ChordMessage::FindSuccessor { lookup, position } => {
                self.on_find_successor(from, lookup, position)
            }
            ChordMessage::Found { lookup, predecessor, successors } => {
                self.on_found(now, from, lookup, predecessor, successors);
            }
            ChordMessage::Closer { lookup, peers } => {
                // This is false for a late reply, after which the next query has already been sent.
                if self.lookups.on_closer(from, lookup, &peers) {
                    self.continue_lookup(now, lookup);
                }
            }
            ChordMessage::GetNeighbours { query, position } => {
                self.on_get_neighbours(now, from, query, position)
            }
            ChordMessage::Neighbours { query, predecessor, successors } => {
                // The query 0 is an update that nobody has asked for. It counts only from the first
                // successor.
                let first = self.neighbours.first().filter(|s| query == 0 && s.node.id == from.id);
                if let Some(peer) = first.or_else(|| self.queries.finish(from.id, query)) {
                    self.on_neighbours(now, peer, predecessor, &successors);
                }
            }
            ChordMessage::Introduce { peer } => {
                // The peer may not know this node, and may be in another ring, unless it is the predecessor
                // already.
                if self.predecessor() != Some(peer) {
                    self.start_self_lookup(now, Some(peer.node));
                }
            }
            ChordMessage::Leave { neighbours } => {
                self.forget(now, from.id, false);
                // These are the leaving node's predecessor and successor, which close the gap.
                for peer in neighbours.iter().take(2) {
                    self.consider_neighbour(now, *peer);
                }
            }
        }
        self.after_input();
    }

    /// Runs the timers that are due.
    pub fn handle_timeout(&mut self, now: Time) {
        if self.phase == ChordPhase::Gone {
            return;
        }
        while let Some(expired) = self.queries.expired(now) {
            match expired {
                QueryTimeout::Retry(peer, query) => self.send_get_neighbours(peer, query),
                QueryTimeout::GaveUp(peer) => self.forget(now, peer.node.id, true),
            }
        }
        while let Some((lookup, silent)) = self.lookups.expired(now) {
            if let Some(finger) = self.fingers.remove(silent.id) {
                self.remember_lost(finger);
            }
            self.continue_lookup(now, lookup);
        }
        if self.stabilise_timer.deadline() <= now {
            let jitter = self.rng.next_u32();
            self.stabilise_timer.back_off(now, jitter);
            self.on_stabilise(now);
        }
        if self.fix_fingers_timer.deadline() <= now {
            let jitter = self.rng.next_u32();
            self.fix_fingers_timer.back_off(now, jitter);
            self.fix_fingers(now);
        }
        self.after_input();
    }

    /// When to call `handle_timeout` next.
    pub fn next_timeout(&self) -> Option<Time> {
        if self.phase == ChordPhase::Gone {
            return None;
        }
        let waits = [self.queries.next_timeout(), self.lookups.next_timeout()];
        waits
            .into_iter()
            .flatten()
            .chain([self.stabilise_timer.deadline(), self.fix_fingers_timer.deadline()])
            .min()
    }

    /// The next output for the caller, in order.
    pub fn poll_output(&mut self) -> Option<ChordOutput> {
        self.outputs.pop_front()
    }
}
