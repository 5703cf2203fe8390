//! Counts the calls of an HTTP/2 connection against the memory budget.
//!
//! A call has a slot from its first frame until its last one is sent. `h2`'s tables never shrink, so a connection pays for the
//! most slots that it has used at once, until it closes.

use bytes::Bytes;
use core::cell::Cell;
use errors::Diagnostic;
use runtime::memory_budget::{ConnectionQuota, MemoryBudget, Reservation};
use std::sync::Arc;

/// The state of a stream, and a small response with its three frames.
const SLOT_BYTES: usize = 2 << 10;
/// Slots that every connection may use, however little memory is left.
const UNCOUNTED_SLOTS: usize = 32;

/// The slots of one connection.
pub(super) struct CallSlots {
    /// Has one more clone for each slot in use.
    reservation: Arc<Reservation>,
    capacity: Cell<usize>,
    budget: Arc<MemoryBudget>,
}

/// The slot of one call, released on drop.
#[derive(Debug)]
pub struct CallSlot {
    _reservation: Arc<Reservation>,
}

/// The slot of a call whose response has several frames. It is released with the last clone.
#[derive(Clone, Debug)]
pub struct SharedSlot(Arc<CallSlot>);

impl CallSlots {
    pub(super) fn new(budget: &Arc<MemoryBudget>) -> CallSlots {
        CallSlots {
            // A quota of their own: slots must not make the connection look busy, or halve the largest response that it can get.
            reservation: Arc::new(ConnectionQuota::new(budget).new_reservation()),
            capacity: Cell::new(UNCOUNTED_SLOTS),
            budget: Arc::clone(budget),
        }
    }

    fn in_use(&self) -> usize {
        Arc::strong_count(&self.reservation) - 1
    }

    pub(super) fn take(&self) -> Result<CallSlot, Diagnostic> {
        if self.in_use() >= self.capacity.get() {
            self.reservation.grow(SLOT_BYTES)?;
            self.capacity.update(|slots| slots + 1);
        }
        Ok(CallSlot { _reservation: Arc::clone(&self.reservation) })
    }

    /// Whether the connection should make way for a new one: after a burst, it holds memory that it does not use and others lack.
    pub(super) fn is_wasteful(&self) -> bool {
        let capacity = self.capacity.get();
        capacity > 4 * UNCOUNTED_SLOTS
            && self.in_use() <= UNCOUNTED_SLOTS
            && self.budget.available() < self.budget.held()
    }
}

impl CallSlot {
    /// Keeps the slot until `bytes` are sent.
    pub(super) fn attach_to(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(UnsentBytes { bytes, _slot: self })
    }

    pub(super) fn shared(self) -> SharedSlot {
        SharedSlot(Arc::new(self))
    }
}

impl SharedSlot {
    /// Keeps the slot at least until `bytes` are sent.
    pub fn attach_to(&self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(UnsentBytes { bytes, _slot: Arc::clone(&self.0) })
    }
}

struct UnsentBytes<S> {
    bytes: Bytes,
    _slot: S,
}

impl<S> AsRef<[u8]> for UnsentBytes<S> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_pays_for_its_peak_and_makes_way_when_memory_is_short() {
        let budget = Arc::new(MemoryBudget::default());
        budget.set(1000 * SLOT_BYTES, 0);
        let (first, second) = (CallSlots::new(&budget), CallSlots::new(&budget));
        let burst = |slots: &CallSlots| core::iter::from_fn(|| slots.take().ok()).collect::<Vec<_>>();
        let calls = burst(&first);
        assert_eq!(calls.len(), UNCOUNTED_SLOTS + 500, "a connection gets half of what is left");
        drop(calls);
        assert_eq!(budget.held(), 500 * SLOT_BYTES);
        assert!(!first.is_wasteful());
        let calls = burst(&second);
        assert!(first.is_wasteful() && !second.is_wasteful());
        drop((first, second, calls));
        assert_eq!(budget.held(), 0);
    }
}
