//! Keeps leadership away from members that have just restarted.
//!
//! Each change of a leader interrupts its partition, so a node that keeps crashing must not get leadership back after
//! every start.

use core::time::Duration;
use ring::{NodeId, NodeRef, Time};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The most doublings of the delay.
const DOUBLINGS_MAX: u32 = 7;
/// A node's restarts are forgotten after this many times the first delay without one.
const FORGET_FACTOR: u32 = 150;

/// What stays the same when a node restarts. A memory-only node gets a new id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Host {
    Durable(NodeId),
    Memory(SocketAddr),
}

#[derive(Clone, Copy, Debug)]
struct Restart {
    at: Time,
    doublings: u32,
    /// The restarted node, until its delay has passed.
    delayed: Option<NodeId>,
}

/// How long a node does not lead after this many restarts in a row.
pub(super) fn delay_after(restarts: usize, first_delay: Duration) -> Duration {
    let Some(doublings) = restarts.checked_sub(1) else { return Duration::ZERO };
    first_delay * (1 << u32::try_from(doublings).map_or(DOUBLINGS_MAX, |n| n.min(DOUBLINGS_MAX)))
}

/// The latest restart of each member that restarted recently.
#[derive(Debug, Default)]
pub(crate) struct Restarts(BTreeMap<Host, Restart>);

impl Restarts {
    pub(crate) fn record(&mut self, now: Time, node: NodeRef) {
        let host = if node.id.is_durable() { Host::Durable(node.id) } else { Host::Memory(node.addr) };
        let doublings = self.0.get(&host).map_or(0, |earlier| (earlier.doublings + 1).min(DOUBLINGS_MAX));
        self.0.insert(host, Restart { at: now, doublings, delayed: Some(node.id) });
    }

    /// Whether a node should not lead yet.
    pub(crate) fn is_delayed(&self, id: NodeId) -> bool {
        self.0.values().any(|r| r.delayed == Some(id))
    }

    /// Ends the delays that have passed. Returns whether there was one.
    pub(crate) fn expire(&mut self, now: Time, first_delay: Duration) -> bool {
        let mut has_ended = false;
        self.0.retain(|_, r| {
            let age = now.since(r.at);
            has_ended |= r.delayed.take_if(|_| age >= first_delay * (1 << r.doublings)).is_some();
            age < first_delay * FORGET_FACTOR
        });
        has_ended
    }
}
