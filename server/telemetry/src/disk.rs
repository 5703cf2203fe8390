//! What a durable node reports about its data directory.

use crate::latency::Latency;
use parking_lot::Mutex;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The state of the data directory. The WAL's threads write it, and status and metrics read it.
#[derive(Debug, Default)]
pub struct DiskStats {
    /// The data directory.
    pub path: PathBuf,
    load_time: Duration,
    used_bytes: AtomicU64,
    free_bytes: AtomicU64,
    is_full: AtomicBool,
    syncs: Mutex<Syncs>,
    scrub: Mutex<ScrubStats>,
}

/// What the background check of the data directory has found since the start.
#[derive(Clone, Debug, Default)]
pub struct ScrubStats {
    /// Complete passes over the WAL.
    pub passes: u64,
    /// Bytes that were checked.
    pub read_bytes: u64,
    /// How often a file was found damaged.
    pub errors: u64,
    /// The place and the kind of the latest damage.
    pub last_error: String,
    /// Whether damage is still on the disk.
    pub is_damaged: bool,
    /// When the latest repair ended.
    pub repaired_at: Option<Instant>,
    /// The number of `set-aside-N` folders.
    pub set_aside_folders: usize,
}

#[derive(Debug, Default)]
struct Syncs {
    batches: u64,
    written_bytes: u64,
    last: Duration,
    latency: Latency,
}

impl DiskStats {
    /// The statistics of a directory that took `load_time` to read.
    pub fn new(path: PathBuf, load_time: Duration) -> DiskStats {
        DiskStats { path, load_time, ..DiskStats::default() }
    }

    /// Counts a batch that took this long to write and sync.
    pub fn record_batch(&self, bytes: u64, took: Duration) {
        let mut syncs = self.syncs.lock();
        syncs.batches += 1;
        syncs.written_bytes += bytes;
        syncs.last = took;
        syncs.latency.record(took);
    }

    /// Updates the space figures.
    pub fn set_space(&self, used_bytes: u64, free_bytes: u64, is_full: bool) {
        self.used_bytes.store(used_bytes, Ordering::Relaxed);
        self.free_bytes.store(free_bytes, Ordering::Relaxed);
        self.is_full.store(is_full, Ordering::Relaxed);
    }

    /// The results of the background check.
    pub fn scrub(&self) -> ScrubStats {
        self.scrub.lock().clone()
    }

    /// Changes the results of the background check.
    pub fn update_scrub(&self, update: impl FnOnce(&mut ScrubStats)) {
        update(&mut self.scrub.lock());
    }

    /// Sets whether damage is on the disk. Returns whether this ends a repair.
    pub fn set_damaged(&self, is_damaged: bool) -> bool {
        let mut scrub = self.scrub.lock();
        let is_repaired = core::mem::replace(&mut scrub.is_damaged, is_damaged) && !is_damaged;
        if is_repaired {
            scrub.repaired_at = Some(Instant::now());
        }
        is_repaired
    }

    /// How long reading the WAL took at start.
    pub fn load_time(&self) -> Duration {
        self.load_time
    }

    /// The size of the WAL's files.
    pub fn used_bytes(&self) -> u64 {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// The space that is left on the file system.
    pub fn free_bytes(&self) -> u64 {
        self.free_bytes.load(Ordering::Relaxed)
    }

    /// Whether writes that grow the data are refused for lack of space.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Batches synced since the start.
    pub fn batches(&self) -> u64 {
        self.syncs.lock().batches
    }

    /// Bytes appended to the WAL since the start.
    pub fn written_bytes(&self) -> u64 {
        self.syncs.lock().written_bytes
    }

    /// How long the last batch took to write and sync.
    pub fn last_sync(&self) -> Duration {
        self.syncs.lock().last
    }

    /// The time to write and sync a batch, over all batches since the start.
    pub fn sync_latency(&self) -> Latency {
        self.syncs.lock().latency.clone()
    }
}
