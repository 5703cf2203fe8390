//! The ID of the ring that calls name in a header, so that no other ring serves them. All calls of an agent
//! do that, and any client's calls to a discovered member.

use ring::RingId;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tonic::Status;

/// The only ring that may serve a client's calls, if there is one. No ring has the ID 0.
#[derive(Clone, Debug, Default)]
pub(crate) struct PinnedRing(Arc<AtomicU64>);

/// Stands for a ring whose ID is not known. Every node refuses its calls.
pub(crate) const UNKNOWN_RING: RingId = RingId(u64::MAX);

/// The ring of a node that has refused a call for naming another one.
pub(crate) fn refusing_ring(status: &Status) -> Option<RingId> {
    status.metadata().get(proto::RING_HEADER)?.to_str().ok()?.parse().ok()
}

impl PinnedRing {
    pub(crate) fn get(&self) -> Option<RingId> {
        Some(RingId(self.0.load(Ordering::Relaxed))).filter(|ring| ring.0 != 0)
    }

    pub(crate) fn set(&self, ring: RingId) {
        self.0.store(ring.0, Ordering::Relaxed);
    }
}
