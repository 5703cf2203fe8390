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

/// mimalloc empties the list once in so many slow-path allocations.
const SLOW_ALLOCATIONS: usize = 100;
/// Every allocation above 1 KiB takes the slow path.
const SLOW_ALLOCATION_BYTES: usize = 2 << 10;
/// Free memory is returned from this far below the limit, which leaves room for two of the largest values.
const MARGIN_BYTES_MAX: usize = 32 << 20;
/// How often at most an idle thread reads the resident size, and the inverse of the share of its time that it may spend on returning memory.
const TRIM_INTERVAL: Duration = Duration::from_millis(10);
const TRIM_PAUSE_FACTOR: u32 = 10;

/// It is 0 unless the process is one node.
static TRIM_ABOVE_BYTES: AtomicU64 = AtomicU64::new(0);
static MEASURED_BYTES: AtomicU64 = AtomicU64::new(0);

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

/// Like [`trim`], before a large block is allocated or after one was freed. It may take half of the thread's time.
pub(crate) fn trim_soon() {
    trim_after(NEXT_TRIM.get()[0]);
}

/// The resident size, if it was measured since the last call.
pub(crate) fn take_resident_bytes() -> Option<usize> {
    usize::try_from(MEASURED_BYTES.swap(0, Ordering::Relaxed)).ok().filter(|bytes| *bytes > 0)
}

fn trim_after(earliest: Option<Instant>) {
    let (began, threshold) = (Instant::now(), TRIM_ABOVE_BYTES.load(Ordering::Relaxed));
    if !IS_RESIDENT_SIZE_CHEAP || threshold == 0 || Some(began) < earliest {
        return;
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
    let (safe_for, cost) = (Duration::from_nanos(threshold.saturating_sub(bytes)), began.elapsed());
    let pauses = [cost * 2, TRIM_INTERVAL.max(cost * TRIM_PAUSE_FACTOR)];
    NEXT_TRIM.set(pauses.map(|pause| began.checked_add(pause.max(safe_for))));
}
