//! Keeps a node's Chord routing state correct: its predecessor, its list of successors, and its *fingers*,
//! which are nodes at distances that double. Here, the *ring* is the circle that the successors form, and a
//! *member* is a node that has joined that circle.
//!
//! A node *stabilises* by periodically querying its first successor for that node's neighbours. It
//! *rectifies* by adopting a closer predecessor, and *fixes* a finger by looking it up again. A node adopts a
//! neighbour only after a message from it, so one of which it merely hears is queried first.
//!
//! In a *self-lookup*, a node asks another for the nodes around its own position. A joining node finds its
//! successor that way, through the *hosts*: the nodes that it was given to join by. A member repeats the
//! lookup through those, through lost peers and through fingers, because an answer that differs from its own
//! view reveals a split ring. It then sends `Introduce`, so that nodes of the two parts meet and merge.
//!
//! Source: Zave 2017, section 4; Stoica et al. 2001, section 4.4; Shafaat, Ghodsi, Haridi 2009.

use super::{Chord, ChordMessage, ChordOutput, ChordPhase, LookupPurpose, Peer, SELF_LOOKUPS_MAX};
use crate::ident::{NodeId, NodeRef};
use crate::space::Position;
use crate::time::Time;
use rand_core::Rng;

impl Chord {
    /// Starts a self-lookup through the next join host, unless that host is one of the successors.
    pub(super) fn try_next_host(&mut self, now: Time) {
        self.hosts.rotate_left(self.hosts.len().min(1));
        if let Some(host) = self.hosts.front().copied()
            && !self.successors().iter().any(|p| p.node.addr == host.addr)
        {
            self.start_self_lookup(now, Some(host));
        }
    }

    /// Remembers an unresponsive peer, which may be in a split-off part of the ring, for later self-lookups.
    pub(super) fn remember_lost(&mut self, peer: Peer) {
        self.lost.retain(|p| p.node.id != peer.node.id);
        self.lost.push_front(peer);
        self.lost.truncate(self.config.successors * 2);
    }

    /// Queries the first successor for its neighbours, and also the predecessor if it has long been silent.
    pub(super) fn on_stabilise(&mut self, now: Time) {
        if !self.is_member() {
            self.try_next_host(now);
            return;
        }
        match self.neighbours.first() {
            Some(first) => self.query_neighbours(now, first),
            // The empty list has all other nodes of the ring: this node is alone.
            None if self.neighbours.covers_ring() => {}
            None => self.seek_successor(now),
        }
        let silence = self.config.interval_max + self.config.interval_min;
        if let Some(predecessor) = self.predecessor()
            && now.since(self.predecessor_contact) > silence
        {
            self.query_neighbours(now, predecessor);
        }
    }

    /// Looks for a successor through the predecessor or a finger, after the whole successor list has failed.
    fn seek_successor(&mut self, now: Time) {
        match self.predecessor().or_else(|| self.fingers.iter().next()) {
            Some(known) => self.start_self_lookup(now, Some(known.node)),
            None => self.neighbours.set_alone(),
        }
    }

    /// Fixes one finger. After each round, starts self-lookups through a lost peer and a distant node.
    pub(super) fn fix_fingers(&mut self, now: Time) {
        if !self.is_member() {
            return;
        }
        let covers_ring = self.neighbours.covers_ring();
        let last = self.successors().last().filter(|_| !covers_ring);
        // Fingers are needed only beyond the distance that the successor list covers.
        let reach = last.map_or(u128::MAX, |last| last.position.wrapping_sub(self.me.position));
        if let Some(finger) = self.fingers.next_to_fix(reach) {
            // In a stable ring the current finger confirms itself in one hop.
            let via = self.fingers.get(finger).map(|p| p.node);
            let lookup = self.lookups.next_id();
            self.start_lookup(now, lookup, self.fingers.start(finger), LookupPurpose::Finger(finger), via);
            return;
        }
        if let Some(lost) = self.lost.pop_front() {
            self.lost.push_back(lost);
            self.start_self_lookup(now, Some(lost.node));
        }
        // The successors are all known nodes, so there are no fingers. Only a host can be in another part.
        if covers_ring {
            self.try_next_host(now);
            return;
        }
        let fingers: Vec<Peer> = self.fingers.iter().collect();
        let nth = usize::try_from(self.rng.next_u32()).unwrap_or(0).checked_rem(fingers.len());
        if let Some(far) = nth.and_then(|nth| fingers.get(nth)) {
            self.start_self_lookup(now, Some(far.node));
        }
    }

    /// Looks up this node's own position, as seen by `via` and the nodes that it refers to.
    pub(super) fn start_self_lookup(&mut self, now: Time, via: Option<NodeRef>) {
        if self.lookups.count_self_lookups() < SELF_LOOKUPS_MAX
            && !via.is_some_and(|v| self.lookups.is_self_lookup_waiting_for(v))
        {
            let lookup = self.lookups.next_id();
            self.start_lookup(now, lookup, self.me.position, LookupPurpose::OwnPosition, via);
        }
    }

    /// Handles the result of a self-lookup: this node's predecessor and successor in another node's view.
    pub(super) fn on_self_lookup_done(&mut self, now: Time, before: Option<Peer>, next: Option<Peer>) {
        let Some(next) = next else { return };
        if self.neighbours.is_best_successor(&next) {
            self.consider_neighbour(now, next);
        } else {
            // That view lacks the current successor, so the ring may be split. Start a merge from `next`.
            self.send(next.node, ChordMessage::Introduce { peer: self.me });
        }
        if let Some(before) = before.filter(|_| self.is_member()) {
            self.consider_neighbour(now, before);
        }
    }

    /// Queries `peer` if it may be a closer neighbour than the current ones.
    pub(super) fn consider_neighbour(&mut self, now: Time, peer: Peer) {
        let is_next = self.neighbours.first() != Some(peer) && self.neighbours.is_best_successor(&peer);
        if is_next || self.neighbours.is_closer_predecessor(&peer) {
            self.query_neighbours(now, peer);
        }
    }

    /// Answers a query for this node's neighbours. A member sends its `position` with the query, and thereby
    /// offers itself as the predecessor. A node that is still joining sends none.
    pub(super) fn on_get_neighbours(
        &mut self,
        now: Time,
        from: NodeRef,
        query: u64,
        position: Option<Position>,
    ) {
        if !self.is_member() {
            return;
        }
        // Reply before adopting the sender, so that it learns the previous predecessor.
        self.send_neighbours(from, query);
        let Some(position) = position else { return };
        let peer = Peer { node: from, position };
        // Without a predecessor, any sender would count as closer. The sender is then queried below, because
        // its successor list may show a nearer node.
        if self.predecessor().is_some() && self.neighbours.rectify(peer) {
            self.on_change(now);
        }
        match self.predecessor() {
            Some(predecessor) if predecessor == peer => self.predecessor_contact = now,
            // The sender takes this node for its successor, so the nodes between them may be dead.
            Some(predecessor) if now.since(self.predecessor_contact) > self.config.interval_min * 2 => {
                self.query_neighbours(now, predecessor);
            }
            _ => {}
        }
        self.consider_neighbour(now, peer);
    }

    /// Handles a peer's predecessor (`before`) and successors (`after`). The peer is alive, so it is adopted
    /// if it is the closest on either side.
    pub(super) fn on_neighbours(&mut self, now: Time, peer: Peer, before: Option<Peer>, after: &[Peer]) {
        let first = self.neighbours.first();
        if self.neighbours.is_best_successor(&peer) {
            if self.neighbours.adopt(peer, after) {
                self.is_list_changed = true;
                self.on_change(now);
            }
            // The new successor does not know the displaced one, so the two may be in separate rings.
            if let Some(old) = first
                && !self.successors().contains(&old)
            {
                self.send(old.node, ChordMessage::Introduce { peer });
            }
        }
        if !self.is_member() {
            // The join is complete. The next query carries this node's position, and so announces it.
            self.phase = ChordPhase::Member;
            self.stabilise_timer.reset(now);
            self.query_neighbours(now, peer);
        }
        // Any of the peer's successors that lies before this node would be a closer predecessor.
        let between =
            after.iter().take_while(|p| p.node.id != self.me.node.id && peer.is_between(p, &self.me));
        match between.last().copied() {
            Some(closest) => self.consider_neighbour(now, closest),
            None if self.neighbours.rectify(peer) => self.on_change(now),
            None => {}
        }
        if self.predecessor() == Some(peer) {
            self.predecessor_contact = now;
        }
        if let Some(before) = before {
            self.consider_neighbour(now, before);
        }
    }

    /// Removes a node that has failed (`is_lost`) or left.
    pub(super) fn forget(&mut self, now: Time, node: NodeId, is_lost: bool) {
        let first = self.neighbours.first();
        let neighbour = self.neighbours.remove(node);
        let finger = self.fingers.remove(node);
        if neighbour.is_some() {
            self.is_list_changed = true;
            self.on_change(now);
        }
        if is_lost && let Some(peer) = neighbour.or(finger) {
            self.remember_lost(peer);
        }
        if self.neighbours.first() != first {
            match self.neighbours.first() {
                Some(next) => self.query_neighbours(now, next),
                None => self.seek_successor(now),
            }
        }
    }

    /// Notes for `after_input` that the neighbours have changed, and stabilises more often again.
    pub(super) fn on_change(&mut self, now: Time) {
        self.is_changed = true;
        self.stabilise_timer.reset(now);
    }

    /// Reports changes once per input: to the caller, and to the predecessor, whose list extends this one.
    pub(super) fn after_input(&mut self) {
        if core::mem::take(&mut self.is_changed) {
            self.outputs.push_back(ChordOutput::NeighboursChanged);
        }
        if core::mem::take(&mut self.is_list_changed)
            && let Some(predecessor) = self.predecessor().filter(|_| self.is_member())
        {
            // The id 0 marks a message that answers no query.
            self.send_neighbours(predecessor.node, 0);
        }
    }

    fn send_neighbours(&mut self, to: NodeRef, query: u64) {
        let (predecessor, successors) = (self.predecessor(), self.successors().to_vec());
        self.send(to, ChordMessage::Neighbours { query, predecessor, successors });
    }

    /// Queries `peer`, unless a query to it is already pending.
    fn query_neighbours(&mut self, now: Time, peer: Peer) {
        if let Some(query) = self.queries.start(now, peer) {
            self.send_get_neighbours(peer, query);
        }
    }

    pub(super) fn send_get_neighbours(&mut self, peer: Peer, query: u64) {
        let position = self.is_member().then_some(self.me.position);
        self.send(peer.node, ChordMessage::GetNeighbours { query, position });
    }

    pub(super) fn send(&mut self, to: NodeRef, message: ChordMessage) {
        self.outputs.push_back(ChordOutput::Send(to, message));
    }
}
