//! Makes mimalloc reuse large blocks that other threads have freed.
//!
//! A block that is freed on another thread goes on a list of the thread that allocated it, and mimalloc 2 empties that list only
//! at every 100th allocation on its slow path (`_mi_malloc_generic`). A thread that decodes large values makes few other
//! allocations, while the event loop frees what it decoded, so it can keep dozens of dead values resident. The function that
//! empties the list at once, `mi_collect`, has no safe binding.

use core::hint::black_box;

/// mimalloc empties the list once in so many slow-path allocations.
const SLOW_ALLOCATIONS: usize = 100;
/// Every allocation above 1 KiB takes the slow path.
const SLOW_ALLOCATION_BYTES: usize = 2 << 10;

/// To be called before the current thread allocates a large block. It takes a few microseconds.
pub fn reclaim_freed_blocks() {
    for _ in 0..SLOW_ALLOCATIONS {
        black_box(Vec::<u8>::with_capacity(SLOW_ALLOCATION_BYTES));
    }
}
