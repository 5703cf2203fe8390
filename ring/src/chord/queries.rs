//! The pending `GetNeighbours` queries, by which a node asks a peer for that peer's neighbours in Chord's
//! ring. Each is retried a few times before the peer is considered dead.

use super::peer::Peer;
use crate::ident::NodeId;
use crate::time::Time;
use core::time::Duration;

#[derive(Clone, Debug)]
pub(super) struct NeighbourQueries {
    open: Vec<NeighbourQuery>,
    /// The id of the latest query. Ids start at 1, because 0 marks an unsolicited reply.
    last: u64,
    pub(super) reply_timeout: Duration,
    tries_max: u32,
}

#[derive(Clone, Debug)]
struct NeighbourQuery {
    id: u64,
    peer: Peer,
    tries: u32,
    deadline: Time,
}

/// What to do about a query that has timed out.
pub(super) enum QueryTimeout {
    /// Resend the query with this id.
    Retry(Peer, u64),
    /// The retries are used up, so the peer is considered dead.
    GaveUp(Peer),
}

impl NeighbourQueries {
    pub(super) fn new(reply_timeout: Duration, tries_max: u32) -> NeighbourQueries {
        NeighbourQueries { open: Vec::new(), last: 0, reply_timeout, tries_max }
    }

    /// Starts a query and returns its id, unless one to this peer is already pending.
    pub(super) fn start(&mut self, now: Time, peer: Peer) -> Option<u64> {
        if self.open.iter().any(|a| a.peer.node.id == peer.node.id) {
            return None;
        }
        self.last += 1;
        self.open.push(NeighbourQuery { id: self.last, peer, tries: 1, deadline: now + self.reply_timeout });
        Some(self.last)
    }

    /// Completes the pending query that this reply matches, if any, and returns its peer.
    pub(super) fn finish(&mut self, from: NodeId, id: u64) -> Option<Peer> {
        let nth = self.open.iter().position(|a| a.id == id && a.peer.node.id == from)?;
        Some(self.open.swap_remove(nth).peer)
    }

    /// Cancels any pending query to `node`.
    pub(super) fn cancel(&mut self, node: NodeId) {
        self.open.retain(|a| a.peer.node.id != node);
    }

    /// Handles one query that has timed out. The caller repeats this until it returns `None`.
    pub(super) fn expired(&mut self, now: Time) -> Option<QueryTimeout> {
        let nth = self.open.iter().position(|a| a.deadline <= now)?;
        let query = self.open.get_mut(nth)?;
        if query.tries >= self.tries_max {
            return Some(QueryTimeout::GaveUp(self.open.swap_remove(nth).peer));
        }
        query.tries += 1;
        query.deadline = now + self.reply_timeout;
        Some(QueryTimeout::Retry(query.peer, query.id))
    }

    pub(super) fn next_timeout(&self) -> Option<Time> {
        self.open.iter().map(|a| a.deadline).min()
    }
}
