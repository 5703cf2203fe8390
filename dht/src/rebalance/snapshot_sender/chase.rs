//! Notices a snapshot transfer that cannot finish because writes add to it faster than it is sent.
//!
//! A transfer *builds* its chunks from the live state as the link takes them, and sends a key again if it
//! changes meanwhile. A small write can cost much that way. A change of a TTL is a log entry of 50 bytes, but
//! the key's whole value is sent again, and once more if the partition keeps a history of that key's changes.
//! A patch of a value in a collection is similar. With 80 such changes a second of a 1 MiB value, a link of
//! less than 80 MiB/s never sends the last chunk, although the log needs only 4 kB/s.
//!
//! `transfer` uses the two tests below to decide to *build ahead*: it builds its remaining chunks at once and
//! queues them. That fixes the snapshot at one log index, and the receiver gets all later writes from the
//! log.

use crate::partition::Partition;

/// The bytes of the chunks that a transfer has built, and of the entries that its partition has applied,
/// since some moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Chase {
    built_bytes: usize,
    /// The value of [`Partition::applied_bytes`] at that moment.
    applied_before: usize,
}

impl Chase {
    pub(super) fn starting_now(p: &Partition) -> Chase {
        Chase { built_bytes: 0, applied_before: p.applied_bytes }
    }

    pub(super) fn on_built(&mut self, bytes: usize) {
        self.built_bytes += bytes;
    }

    fn logged_bytes(&self, p: &Partition) -> usize {
        p.applied_bytes.saturating_sub(self.applied_before)
    }

    /// Whether the chunks that were built exceed the snapshot's size at the start, `initial_bytes`, by more
    /// than ordinary puts can explain. A put adds at most twice its logged size: once as the value, and once
    /// in the key's history.
    pub(super) fn is_amplified(&self, p: &Partition, initial_bytes: usize) -> bool {
        self.built_bytes > initial_bytes + 2 * self.logged_bytes(p)
    }

    /// Whether the link has carried more than the log would have needed, with a margin of an eighth.
    /// Otherwise building ahead is useless, because the receiver could never catch up from the log.
    pub(super) fn is_link_faster_than_log(&self, p: &Partition) -> bool {
        self.built_bytes / 8 * 7 > self.logged_bytes(p)
    }
}
