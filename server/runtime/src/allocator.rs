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
/// How often at most a thread reads the resident size, and the inverse of the share of its time that it may spend on returning memory.
const TRIM_INTERVAL: Duration = Duration::from_millis(10);
const TRIM_PAUSE_FACTOR: u32 = 10;

static TRIM_ABOVE_BYTES: AtomicU64 = AtomicU64::new(u64::MAX);

thread_local! {
    static NEXT_TRIM: Cell<Option<Instant>> = const { Cell::new(None) };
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
    let began = Instant::now();
    if !IS_RESIDENT_SIZE_CHEAP || Some(began) < NEXT_TRIM.get() {
        return;
    }
    let room_bytes = TRIM_ABOVE_BYTES.load(Ordering::Relaxed).saturating_sub(resident_bytes().unwrap_or(0));
    if room_bytes == 0 {
        // mimalloc collects everything before it lets an allocation fail.
        let mut block = Vec::<u8>::new();
        _ = block.try_reserve_exact(usize::MAX / 2);
        black_box(block);
    }
    // A node hardly grows faster than a byte in a nanosecond.
    let pause = Duration::from_nanos(room_bytes).max(began.elapsed() * TRIM_PAUSE_FACTOR);
    NEXT_TRIM.set(began.checked_add(pause.max(TRIM_INTERVAL)));
}
