//! Notices a transfer that chases writes which the log would carry far more cheaply.
//!
//! A change of a TTL is a log entry of 50 bytes, but adds its key's whole value to a snapshot, and again as an event. A patch does
//! the same to the history of a collection. With 80 such changes a second of a 1 MiB value, a link of less than 80 MiB/s never
//! sends the last chunk, although the log needs only 4 kB/s. Such a transfer *builds ahead*: it builds its remaining chunks at
//! once and queues them. That fixes the snapshot at one log index, and the receiver gets all later writes from the log.

use crate::partition::Partition;

/// What a transfer has built, and what its partition has logged, since some moment.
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

    /// Whether the chunks exceed what the writes can have added to `initial_bytes` by their own size. A put adds its value twice
    /// if its key has a history.
    pub(super) fn is_amplified(&self, p: &Partition, initial_bytes: usize) -> bool {
        self.built_bytes > initial_bytes + 2 * self.logged_bytes(p)
    }

    /// Whether the link has carried more than the log would have needed, with some margin. Otherwise the receiver of a fixed
    /// snapshot would never catch up.
    pub(super) fn is_link_faster_than_log(&self, p: &Partition) -> bool {
        self.built_bytes / 8 * 7 > self.logged_bytes(p)
    }
}
