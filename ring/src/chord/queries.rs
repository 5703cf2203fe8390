//! Pending `GetNeighbours` queries. Each is retried a few times before the peer is considered dead.

use super::peer::Peer;
use crate::ident::NodeId;
use crate::time::Time;
use core::time::Duration;

#[derive(Clone, Debug)]
pub(super) struct Asks {
    open: Vec<Ask>,
    last: u64,
    answer_wait: Duration,
    tries_max: u32,
}

#[derive(Clone, Debug)]
struct Ask {
    number: u64,
    peer: Peer,
    tries: u32,
    until: Time,
}

/// What to do about a query that has timed out.
pub(super) enum Expired {
    /// Resend the query with this id.
    Again(Peer, u64),
    /// The retries are used up, so the peer is considered dead.
    Silent(Peer),
}

impl Asks {
    pub(super) fn new(answer_wait: Duration, tries_max: u32) -> Asks {
        Asks { open: Vec::new(), last: 0, answer_wait, tries_max }
    }

    /// Starts a query and returns its id, unless one to this peer is already pending.
    pub(super) fn start(&mut self, now: Time, peer: Peer) -> Option<u64> {
        if self.open.iter().any(|a| a.peer.node.id == peer.node.id) {
            return None;
        }
        self.last += 1;
        self.open.push(Ask { number: self.last, peer, tries: 1, until: now + self.answer_wait });
        Some(self.last)
    }

    /// Completes the pending query that this reply matches, if any, and returns its peer.
    pub(super) fn finish(&mut self, from: NodeId, number: u64) -> Option<Peer> {
        let nth = self.open.iter().position(|a| a.number == number && a.peer.node.id == from)?;
        Some(self.open.swap_remove(nth).peer)
    }

    /// Cancels any pending query to `node`.
    pub(super) fn drop(&mut self, node: NodeId) {
        self.open.retain(|a| a.peer.node.id != node);
    }

    pub(super) fn expired(&mut self, now: Time) -> Option<Expired> {
        let nth = self.open.iter().position(|a| a.until <= now)?;
        let ask = self.open.get_mut(nth)?;
        if ask.tries >= self.tries_max {
            return Some(Expired::Silent(self.open.swap_remove(nth).peer));
        }
        ask.tries += 1;
        ask.until = now + self.answer_wait;
        Some(Expired::Again(ask.peer, ask.number))
    }

    pub(super) fn next_timeout(&self) -> Option<Time> {
        self.open.iter().map(|a| a.until).min()
    }
}
