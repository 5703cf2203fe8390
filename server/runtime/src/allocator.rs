//! Makes mimalloc reuse and return the memory that has been freed.
//!
//! A block that is freed on another thread goes on a list of the thread that allocated it, and mimalloc 2 empties that list only
//! at every 100th allocation on its slow path (`_mi_malloc_generic`). Free pages stay resident until their thread frees more. So threads
//! that have handled large values can keep dozens of dead ones. The function that collects them, `mi_collect`, has no safe binding.

use core::cell::Cell;
use core::hint::black_box;
use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use platform::{IS_RESIDENT_SIZE_CHEAP, resident_bytes};
use std::time::Instant;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::JoinSet;

/// mimalloc empties the list once in so many slow-path allocations.
const SLOW_ALLOCATIONS: usize = 100;
/// Every allocation above 1 KiB takes the slow path.
const SLOW_ALLOCATION_BYTES: usize = 2 << 10;
/// Free memory is returned from this far below the limit, which leaves room for two of the largest values.
const MARGIN_BYTES_MAX: usize = 32 << 20;
/// How often at most a thread reads the resident size, except around large blocks.
const TRIM_INTERVAL: Duration = Duration::from_millis(5);
/// A trim visits every page. So a thread pauses for a nanosecond for so many resident bytes: around large blocks, and otherwise.
const BYTES_PER_PAUSE_NS: [u64; 2] = [1024, 64];

/// It is 0 unless the process is one node.
static TRIM_ABOVE_BYTES: AtomicU64 = AtomicU64::new(0);
static MEASURED_BYTES: AtomicU64 = AtomicU64::new(0);
static WORKERS_DUE: Notify = Notify::const_new();

thread_local! {
    /// The earliest times for the next trim: around a large block, and otherwise.
    static NEXT_TRIM: Cell<[Option<Instant>; 2]> = const { Cell::new([None; 2]) };
}

/// Sets the memory limit of the process.
pub fn set_limit(bytes: usize) {
    TRIM_ABOVE_BYTES.store(ring::to_u64(bytes - MARGIN_BYTES_MAX.min(bytes / 8)), Ordering::Relaxed);
}

/// To be called before the current thread allocates a large block. It usually takes a few microseconds.
pub fn reclaim_freed_blocks() {
    for _ in 0..SLOW_ALLOCATIONS {
        black_box(Vec::<u8>::with_capacity(SLOW_ALLOCATION_BYTES));
    }
    trim();
}

/// Returns the current thread's free memory to the system, if the process is near its limit.
pub fn trim() {
    trim_after(NEXT_TRIM.get()[1]);
}

/// Like [`trim`], before a large block is allocated or after one was freed.
pub(crate) fn trim_soon() {
    if trim_after(NEXT_TRIM.get()[0]) {
        WORKERS_DUE.notify_one();
    }
}

/// Wakes the current runtime's workers when another thread's trim was not enough, since an idle one keeps what others free.
pub async fn trim_workers() {
    let workers = Handle::current().metrics().num_workers();
    loop {
        WORKERS_DUE.notified().await;
        JoinSet::from_iter((0..2 * workers).map(|_| async { trim() })).join_all().await;
        tokio::time::sleep(2 * TRIM_INTERVAL).await;
    }
}

/// The resident size, if it was measured since the last call.
pub(crate) fn take_resident_bytes() -> Option<usize> {
    usize::try_from(MEASURED_BYTES.swap(0, Ordering::Relaxed)).ok().filter(|bytes| *bytes > 0)
}

/// Returns whether the process was found to be still near its limit.
fn trim_after(earliest: Option<Instant>) -> bool {
    let threshold = TRIM_ABOVE_BYTES.load(Ordering::Relaxed);
    if !IS_RESIDENT_SIZE_CHEAP || threshold == 0 || Some(Instant::now()) < earliest {
        return false;
    }
    let mut bytes = resident_bytes().unwrap_or(0);
    if bytes >= threshold {
        // mimalloc collects everything before it lets an allocation fail.
        let mut block = Vec::<u8>::new();
        _ = block.try_reserve_exact(usize::MAX / 2);
        black_box(block);
        bytes = resident_bytes().unwrap_or(0);
    }
    MEASURED_BYTES.store(bytes, Ordering::Relaxed);
    // A node hardly grows faster than a byte in a nanosecond.
    let safe_for = Duration::from_nanos(threshold.saturating_sub(bytes));
    let [short, long] = BYTES_PER_PAUSE_NS.map(|rate| Duration::from_nanos(bytes / rate));
    let pauses = [short, long.max(TRIM_INTERVAL)];
    NEXT_TRIM.set(pauses.map(|pause| Instant::now().checked_add(pause.max(safe_for))));
    bytes >= threshold
}
