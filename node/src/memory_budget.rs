//! The memory budget for everything but stored data: incoming requests, unsent responses and large peer frames.
//!
//! These count towards `--max-memory` together with the data. Small messages are not counted, because their
//! number is bounded.
//!
//! Invariants:
//! 1. A connection holds at most half of what the others leave, so something always remains for one more. A
//!    connection that holds nothing may take all that is left.
//! 2. Reads are still served when data fills the memory, because data may not use the client reserve.

use crate::error::{self, Report, size_text};
use bytes::Bytes;
use core::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::Arc;

/// Shorter messages are not counted.
const SMALL_BYTES: usize = 1 << 10;

/// A node's memory limit and current usage.
#[derive(Debug)]
pub(crate) struct Room {
    /// The limit for stored data and reservations together.
    limit: AtomicUsize,
    /// Bytes available for reservations however much data is stored.
    least: AtomicUsize,
    data: AtomicUsize,
    held: AtomicUsize,
}

impl Default for Room {
    fn default() -> Room {
        let of = AtomicUsize::new;
        Room { limit: of(usize::MAX), least: of(0), data: of(0), held: of(0) }
    }
}

impl Room {
    /// Sets the total limit, and the part of it that is reserved for clients.
    pub(crate) fn set(&self, limit: usize, least: usize) {
        self.limit.store(limit, Ordering::Relaxed);
        self.least.store(least, Ordering::Relaxed);
    }

    /// Updates the size of the stored data.
    pub(crate) fn note_data(&self, bytes: usize) {
        self.data.store(bytes, Ordering::Relaxed);
    }

    /// Bytes currently reserved by clients and peer frames.
    pub(crate) fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    /// Bytes unavailable for data: the current reservations, and at least the client reserve.
    pub(crate) fn beside_data(&self) -> usize {
        self.held().max(self.least.load(Ordering::Relaxed))
    }

    /// Bytes that further requests and responses may use.
    pub(crate) fn available(&self) -> usize {
        self.all().saturating_sub(self.held())
    }

    fn all(&self) -> usize {
        let beside_data =
            self.limit.load(Ordering::Relaxed).saturating_sub(self.data.load(Ordering::Relaxed));
        beside_data.max(self.least.load(Ordering::Relaxed))
    }
}

/// One connection's share of the memory budget.
#[derive(Clone, Debug, Default)]
pub(crate) struct Share(Arc<Part>);

#[derive(Debug, Default)]
struct Part {
    room: Arc<Room>,
    held: AtomicUsize,
    /// A call has started since the last idle check.
    is_used: AtomicBool,
}

impl Share {
    pub(crate) fn new(room: &Arc<Room>) -> Share {
        Share(Arc::new(Part { room: Arc::clone(room), ..Part::default() }))
    }

    fn take(&self, bytes: usize) -> Result<(), Full> {
        let Part { room, held, .. } = &*self.0;
        let mine = held.load(Ordering::Relaxed);
        let left = room.all().saturating_sub(room.held().saturating_sub(mine));
        let most = if mine == 0 { left } else { left / 2 };
        if mine.saturating_add(bytes) > most {
            return Err(Full { mine, bytes, most });
        }
        self.add(bytes);
        Ok(())
    }

    fn add(&self, bytes: usize) {
        self.0.held.fetch_add(bytes, Ordering::Relaxed);
        self.0.room.held.fetch_add(bytes, Ordering::Relaxed);
    }

    fn give_back(&self, bytes: usize) {
        self.0.held.fetch_sub(bytes, Ordering::Relaxed);
        self.0.room.held.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// An empty reservation that can grow.
    pub(crate) fn lease(&self) -> Lease {
        Lease(Arc::new(Held { share: self.of_call(), bytes: AtomicUsize::new(0) }))
    }

    /// A clone for one call. The connection counts as busy while it exists.
    pub(crate) fn of_call(&self) -> Share {
        self.0.is_used.store(true, Ordering::Relaxed);
        self.clone()
    }

    /// Whether there are more than `idle` clones, or a call has started since the last check.
    pub(crate) fn was_used(&self, idle: usize) -> bool {
        self.0.is_used.swap(false, Ordering::Relaxed) | (Arc::strong_count(&self.0) > idle)
    }

    /// Reserves `bytes` without checking the limit, for memory that is used regardless.
    pub(crate) fn hold(&self, bytes: usize) -> Lease {
        let lease = self.lease();
        self.add(bytes);
        lease.0.bytes.store(bytes, Ordering::Relaxed);
        lease
    }

    /// Reserves memory for a response before it is built; `None` if it is too small to count.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<Option<Lease>, Report> {
        if bytes <= SMALL_BYTES {
            return Ok(None);
        }
        let lease = self.lease();
        lease.take(bytes).map_err(|full| full.answer())?;
        Ok(Some(lease))
    }

    /// Counts a response until it has been sent or its connection has closed.
    pub(crate) fn keep(&self, bytes: Bytes) -> Result<Bytes, Report> {
        Ok(match self.reserve(bytes.len())? {
            Some(lease) => lease.kept_with(bytes),
            None => bytes,
        })
    }
}

/// Reserved bytes, released when the last clone is dropped.
#[derive(Clone, Debug)]
pub(crate) struct Lease(Arc<Held>);

#[derive(Debug)]
struct Held {
    share: Share,
    bytes: AtomicUsize,
}

impl Lease {
    /// Reserves more memory for a request, if the quota allows it.
    pub(crate) fn grow(&self, bytes: usize) -> Result<(), Report> {
        self.take(bytes).map_err(|full| full.request())
    }

    /// Reserves more memory for building a response, if the quota allows it.
    pub(crate) fn grow_answer(&self, bytes: usize) -> Result<(), Report> {
        if bytes <= SMALL_BYTES { Ok(()) } else { self.take(bytes).map_err(|full| full.answer()) }
    }

    /// Ties the reservation to the lifetime of `bytes`.
    pub(crate) fn kept_with(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Kept { bytes, _lease: self })
    }

    fn take(&self, bytes: usize) -> Result<(), Full> {
        self.0.share.take(bytes)?;
        self.0.bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.share.give_back(self.bytes.load(Ordering::Relaxed));
    }
}

struct Kept {
    bytes: Bytes,
    _lease: Lease,
}

impl AsRef<[u8]> for Kept {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A reservation would exceed the connection's quota.
struct Full {
    mine: usize,
    bytes: usize,
    most: usize,
}

impl Full {
    fn cause(&self) -> String {
        let text = |n: usize| size_text(u64::try_from(n).unwrap_or(u64::MAX));
        let (mine, bytes, most) = (text(self.mine), text(self.bytes), text(self.most));
        format!(
            "the connection holds {mine} in requests and responses, and {bytes} more would exceed its quota of {most}"
        )
    }

    fn request(&self) -> Report {
        let fix = "send less at once, or raise --max-memory (KVNODE_MAX_MEMORY)";
        Report::new(
            error::REQUESTS_FULL,
            "not enough memory to read the request; nothing was done",
            self.cause(),
            fix,
        )
    }

    fn answer(&self) -> Report {
        let message =
            "not enough memory for the response, because earlier ones are unread; a write may have been applied";
        let fix = "read the pending responses, request less at once, or raise --max-memory (KVNODE_MAX_MEMORY)";
        Report::new(error::ANSWERS_FULL, message, self.cause(), fix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn room(limit: usize, least: usize) -> Arc<Room> {
        let room = Arc::new(Room::default());
        room.set(limit, least);
        room
    }

    #[test]
    fn nobody_takes_what_the_next_one_needs_and_all_comes_back() {
        let room = room(1 << 20, 0);
        let shares: Vec<Share> = (0..5).map(|_| Share::new(&room)).collect();
        let mut kept = Vec::new();
        for share in &shares {
            let before = kept.len();
            while let Ok(bytes) = share.keep(Bytes::from(vec![7; 2048])) {
                kept.push(bytes);
            }
            assert!(kept.len() > before, "there is something left for each");
        }
        assert!(room.held() <= 1 << 20 && kept.iter().all(|b| b[..] == [7; 2048]));
        drop(kept);
        assert_eq!(room.held(), 0);
        assert!(shares[0].keep(Bytes::from(vec![0; 1 << 20])).is_ok(), "one may have it all");
    }

    #[test]
    fn where_data_fill_the_memory_a_read_is_answered_still() {
        let room = room(1 << 20, 100 << 10);
        room.note_data(1 << 20);
        let share = Share::new(&room);
        let lease = share.lease();
        assert!(lease.grow(100 << 10).is_ok() && lease.grow(1).is_err());
        assert!(share.keep(Bytes::from_static(b"small")).is_ok());
    }
}
