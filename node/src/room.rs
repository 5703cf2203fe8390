//! The memory that a node uses beside its data: requests that come, answers that wait to be taken, and long frames on their way
//! between nodes.
//!
//! It counts towards `--max-memory` together with the data. What is small is not counted: there is a bounded number of it.
//!
//! Keeps:
//! 1. A connection holds at most half of what the others leave, so that there is always something for one more. Whoever holds
//!    nothing may have all that is left.
//! 2. Where the data fill the memory, there is still room for the answer to a read: data are not let in there.

use crate::error::{self, Report, size_text};
use bytes::Bytes;
use core::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::Arc;

/// Shorter messages are not counted.
const SMALL_BYTES: usize = 1 << 10;

/// What there is, and what of it is taken.
#[derive(Debug)]
pub(crate) struct Room {
    /// For the data and everything here.
    limit: AtomicUsize,
    /// There is as much as this, however much data there are.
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
    /// From now on there are so many bytes, and at least `least` for clients.
    pub(crate) fn set(&self, limit: usize, least: usize) {
        self.limit.store(limit, Ordering::Relaxed);
        self.least.store(least, Ordering::Relaxed);
    }

    /// The data have so many bytes.
    pub(crate) fn note_data(&self, bytes: usize) {
        self.data.store(bytes, Ordering::Relaxed);
    }

    /// What clients and frames hold.
    pub(crate) fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    /// What is not for data: that, and at least what is kept for clients.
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

/// What one connection holds of it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Share(Arc<Part>);

#[derive(Debug, Default)]
struct Part {
    room: Arc<Room>,
    held: AtomicUsize,
    /// Something was asked since that was looked at last.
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

    /// Something that may grow.
    pub(crate) fn lease(&self) -> Lease {
        Lease(Arc::new(Held { share: self.of_call(), bytes: AtomicUsize::new(0) }))
    }

    /// The same share for one call of its connection: as long as that is there the connection is in use.
    pub(crate) fn of_call(&self) -> Share {
        self.0.is_used.store(true, Ordering::Relaxed);
        self.clone()
    }

    /// Whether there are more clones than `idle`, or were since this was asked last.
    pub(crate) fn was_used(&self, idle: usize) -> bool {
        self.0.is_used.swap(false, Ordering::Relaxed) | (Arc::strong_count(&self.0) > idle)
    }

    /// Counts what is there in any case.
    pub(crate) fn hold(&self, bytes: usize) -> Lease {
        let lease = self.lease();
        self.add(bytes);
        lease.0.bytes.store(bytes, Ordering::Relaxed);
        lease
    }

    /// Room for an answer that is not made yet; none is needed for a small one.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<Option<Lease>, Report> {
        if bytes <= SMALL_BYTES {
            return Ok(None);
        }
        let lease = self.lease();
        lease.take(bytes).map_err(|full| full.answer())?;
        Ok(Some(lease))
    }

    /// Counts an answer until the last of it is on its way, or its connection has ended.
    pub(crate) fn keep(&self, bytes: Bytes) -> Result<Bytes, Report> {
        Ok(match self.reserve(bytes.len())? {
            Some(lease) => lease.kept_with(bytes),
            None => bytes,
        })
    }
}

/// Some bytes that are held, until the last clone is dropped.
#[derive(Clone, Debug)]
pub(crate) struct Lease(Arc<Held>);

#[derive(Debug)]
struct Held {
    share: Share,
    bytes: AtomicUsize,
}

impl Lease {
    /// Holds more of a request, if there is room.
    pub(crate) fn grow(&self, bytes: usize) -> Result<(), Report> {
        self.take(bytes).map_err(|full| full.request())
    }

    /// Holds more for building an answer, if there is room.
    pub(crate) fn grow_answer(&self, bytes: usize) -> Result<(), Report> {
        if bytes <= SMALL_BYTES { Ok(()) } else { self.take(bytes).map_err(|full| full.answer()) }
    }

    /// Lasts as long as these bytes, which it was made for.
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

/// There is no room for so many bytes more.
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
            "the connection holds {mine} in requests and answers, and {bytes} more are over its share, {most}"
        )
    }

    fn request(&self) -> Report {
        let fix = "send less at once, or raise --max-memory (KVNODE_MAX_MEMORY)";
        Report::new(
            error::REQUESTS_FULL,
            "there is no memory to read the request; nothing was done",
            self.cause(),
            fix,
        )
    }

    fn answer(&self) -> Report {
        let message =
            "there is no memory for the answer, since others were not taken; a change may have been done";
        let fix = "take the answers, ask for less at once, or raise --max-memory (KVNODE_MAX_MEMORY)";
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
