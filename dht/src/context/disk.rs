//! The state of this node's disk: how long its syncs take, and whether it is stalled, full or gone.
//!
//! The driver reports these facts. Elections, admission and failure handling ask for them through the methods
//! of `Context` below.
//!
//! At most one batch is in flight. The disk is *stalled* while the sync in flight has taken at least
//! `disk_stall_after`, and *gone* if files of the log have vanished.

pub(crate) mod space;

use super::Context;
use core::time::Duration;
use messages::storage::WalSpace;
use ring::Time;
use space::SpaceBudget;

/// Longer syncs count as this long, which bounds the time that elections wait for them.
pub(crate) const SYNC_MAX: Duration = Duration::from_secs(5);
/// Once this many effects wait for a stalled disk, further messages that would have to wait are dropped.
const HELD_EFFECTS_MAX: usize = 4096;
/// A disk hangs, and is not merely slow, when a sync takes this many times as long as usual.
const HANG_FACTOR: u32 = 3;

/// What the driver has reported about the disk. A memory-only node keeps the default.
#[derive(Debug, Default)]
pub(crate) struct DiskState {
    /// The durations of the last three syncs, newest first.
    sync_latencies: [Duration; 3],
    synced_at: Time,
    /// Whether the disk is nearly full.
    is_full: bool,
    is_gone: bool,
    /// The data in the batch that is being written.
    in_flight_bytes: usize,
    /// The free space, against which new data is admitted.
    budget: SpaceBudget,
}

impl DiskState {
    pub(crate) fn begin_batch(&mut self, bytes: usize) {
        self.in_flight_bytes = bytes;
    }

    pub(crate) fn on_synced(&mut self, now: Time, issued_at: Time) {
        self.sync_latencies.rotate_right(1);
        self.sync_latencies[0] = now.since(issued_at).min(SYNC_MAX);
        self.synced_at = now;
        self.in_flight_bytes = 0;
    }

    /// The median of the latest syncs, which a single stall does not change.
    pub(crate) fn usual_sync(&self) -> Duration {
        let mut sorted = self.sync_latencies;
        sorted.sort_unstable();
        sorted[1]
    }

    pub(crate) fn synced_at(&self) -> Time {
        self.synced_at
    }

    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Sets whether the disk is nearly full, and returns whether that is a change.
    pub(crate) fn set_full(&mut self, is_full: bool) -> bool {
        core::mem::replace(&mut self.is_full, is_full) != is_full
    }

    pub(super) fn is_gone(&self) -> bool {
        self.is_gone
    }

    pub(crate) fn set_gone(&mut self) {
        self.is_gone = true;
    }

    /// Whether the free space is used up. Only the WAL's preallocated segment is left, which elections and
    /// deletes need.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.budget.is_exhausted()
    }

    pub(crate) fn set_space(&mut self, space: WalSpace) {
        self.budget.set(space);
    }
}

impl Context {
    /// Whether the batch in flight is overdue, or no batch will be synced again.
    pub(crate) fn is_disk_stalled(&self) -> bool {
        self.is_sync_slower_than(self.config.disk_stall_after)
    }

    /// Whether the batch in flight has taken this long, or no batch will be synced again.
    pub(crate) fn is_sync_slower_than(&self, limit: Duration) -> bool {
        let in_flight = self.journal.as_ref().and_then(|journal| journal.in_flight.as_ref());
        self.disk.is_gone() || in_flight.is_some_and(|(_, issued_at)| self.now.since(*issued_at) >= limit)
    }

    /// Whether the disk has stalled, and no more messages may wait for it.
    pub(crate) fn is_disk_backlogged(&self) -> bool {
        self.journal.as_ref().is_some_and(|j| j.held_count() >= HELD_EFFECTS_MAX) && self.is_disk_stalled()
    }

    /// How long recent syncs took; zero on a memory-only node.
    pub(crate) fn sync_latency(&self) -> Duration {
        self.journal.as_ref().map_or(Duration::ZERO, |j| j.sync_latency.max(self.disk.usual_sync()))
    }

    /// Whether this node's disk has stalled for much longer than its syncs usually take.
    pub(crate) fn is_disk_hanging(&self) -> bool {
        self.is_disk_stalled() && self.is_sync_slower_than(self.disk.usual_sync() * HANG_FACTOR)
    }

    /// Whether the next batch is so large that this node refuses a write of `bytes`. Small writes are taken
    /// up to twice the limit, so that large ones cannot stall other partitions.
    pub(crate) fn is_batch_full(&self, bytes: usize) -> bool {
        let limit = self.config.wal_batch_bytes_max * if self.config.is_large(bytes) { 1 } else { 2 };
        self.journal.as_ref().is_some_and(|j| j.batch_bytes >= limit)
    }

    /// Counts bytes that the next batch will hold.
    pub(crate) fn count_for_batch(&mut self, bytes: usize) {
        if let Some(journal) = &mut self.journal {
            journal.batch_bytes += bytes;
        }
    }
}
