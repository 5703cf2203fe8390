//! The nodes that a handshake did not find at an address. Messages for them are dropped without another
//! handshake, which would interrupt the connection to the node that is there.

use core::time::Duration;
use ring::NodeId;
use std::collections::VecDeque;
use tokio::time::Instant;

/// How many ids are remembered.
const DEPARTED_MAX: usize = 64;
/// A durable node counts as departed only for this long. It can return to the address, and the connection to
/// the node that took its place does not always notice that the host is gone.
const DURABLE_RECHECK_AFTER: Duration = Duration::from_secs(1);

/// The ids that were not found at one address, and when.
#[derive(Debug, Default)]
pub(super) struct Departed(VecDeque<(NodeId, Instant)>);

impl Departed {
    pub(super) fn contains(&self, id: NodeId) -> bool {
        let is_current = |at: &Instant| !id.is_durable() || at.elapsed() < DURABLE_RECHECK_AFTER;
        self.0.iter().any(|(departed, at)| *departed == id && is_current(at))
    }

    pub(super) fn insert(&mut self, ids: &[NodeId]) {
        self.0.retain(|(id, _)| !ids.contains(id));
        self.0.extend(ids.iter().map(|id| (*id, Instant::now())));
        self.0.drain(..self.0.len().saturating_sub(DEPARTED_MAX));
    }

    /// The process at the address may have ended, so any durable node may be there next.
    pub(super) fn forget_durable(&mut self) {
        self.0.retain(|(id, _)| !id.is_durable());
    }
}
