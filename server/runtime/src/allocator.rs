//! Makes mimalloc return freed memory: at once when the process is near its limit, and otherwise every few
//! seconds.
//!
//! By itself it does that only when it frees further pages, so a node would keep the memory of a mass
//! deletion. Here, to *trim* is to read the resident size, and to return free memory if that is near the
//! limit.

use core::cell::Cell;
use core::hint::black_box;
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use core::time::Duration;
use platform::{IS_RESIDENT_SIZE_CHEAP, resident_bytes};
use std::time::Instant;

/// Free memory is returned from this far below the limit, which leaves room for two of the largest values.
const MARGIN_BYTES_MAX: usize = 32 << 20;
/// How often at most a thread reads the resident size, except around large blocks.
const TRIM_INTERVAL: Duration = Duration::from_millis(5);
/// How often a thread returns free memory in any case.
const RELEASE_INTERVAL: Duration = Duration::from_secs(5);
/// A trim takes longer in a larger heap, so the pause after it is the resident size divided by one of these,
/// in nanoseconds. The first applies around large blocks, and the second otherwise. At 1 GiB, the pauses are
/// 1 ms and 17 ms.
const BYTES_PER_PAUSE_NS: [u64; 2] = [1024, 64];

/// The resident size from which free memory is returned at once. It is 0, which turns this module off, unless
/// the process is one node.
static TRIM_ABOVE_BYTES: AtomicU64 = AtomicU64::new(0);
/// Whether the process was that large at the event loop's last reading.
static IS_NEAR_LIMIT: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// The earliest times for the next trim: around a large block, and otherwise.
    static NEXT_TRIM: Cell<[Option<Instant>; 2]> = const { Cell::new([None; 2]) };
    /// The time before which the process cannot grow to [`TRIM_ABOVE_BYTES`].
    static SAFE_UNTIL: Cell<Option<Instant>> = const { Cell::new(None) };
    /// A new thread waits for a whole interval. Otherwise each short-lived one would return memory that the
    /// next needs again.
    static NEXT_RELEASE: Cell<Instant> = Cell::new(Instant::now() + RELEASE_INTERVAL);
}

/// Sets the memory limit of the process.
pub fn set_limit(bytes: usize) {
    TRIM_ABOVE_BYTES.store(ring::to_u64(trim_above_bytes(bytes)), Ordering::Relaxed);
}

/// The resident size from which free memory is returned at once.
pub(crate) fn trim_above_bytes(limit_bytes: usize) -> usize {
    limit_bytes - MARGIN_BYTES_MAX.min(limit_bytes / 8)
}

/// Whether memory is so scarce that buffers and queues should keep no room for the next burst.
#[inline]
pub(crate) fn is_near_limit() -> bool {
    IS_NEAR_LIMIT.load(Ordering::Relaxed)
}

pub(crate) fn set_near_limit(is_near: bool) {
    IS_NEAR_LIMIT.store(is_near, Ordering::Relaxed);
}

/// The resident size, if the process is one node and can read it often.
pub(crate) fn resident_bytes_of_node() -> Option<usize> {
    if !IS_RESIDENT_SIZE_CHEAP || TRIM_ABOVE_BYTES.load(Ordering::Relaxed) == 0 {
        return None;
    }
    usize::try_from(resident_bytes()?).ok()
}

/// Returns free memory to the system, if the process is near its limit or has not done so for a while.
pub(crate) fn trim() {
    trim_after(NEXT_TRIM.get()[1], 0);
}

/// Like [`trim`], after a large block was freed.
pub(crate) fn trim_soon() {
    trim_before(0);
}

/// Like [`trim`], before large blocks of up to `expected_bytes` are allocated. They rarely fit into the gaps
/// of freed ones, so the process counts as that much larger.
pub(crate) fn trim_before(expected_bytes: usize) {
    trim_after(NEXT_TRIM.get()[0], ring::to_u64(expected_bytes));
}

/// Trims, unless it is before `earliest`, or the process cannot have come near its limit yet. Every
/// `RELEASE_INTERVAL`, it returns free memory in any case.
fn trim_after(earliest: Option<Instant>, expected_bytes: u64) {
    let (threshold, now) = (TRIM_ABOVE_BYTES.load(Ordering::Relaxed), Instant::now());
    if threshold > 0 && now >= NEXT_RELEASE.get() {
        NEXT_RELEASE.set(now + RELEASE_INTERVAL);
        release();
    }
    if !IS_RESIDENT_SIZE_CHEAP || threshold == 0 || Some(now) < earliest {
        return;
    }
    // A node hardly grows faster than a byte in a nanosecond. With 100 MB left below the threshold, for
    // example, the size need not be read for 100 ms.
    let after_growth = |bytes| now.checked_add(Duration::from_nanos(bytes));
    if after_growth(expected_bytes) < SAFE_UNTIL.get() {
        return;
    }
    let mut bytes = resident_bytes().unwrap_or(0);
    if bytes.saturating_add(expected_bytes) >= threshold {
        release();
        bytes = resident_bytes().unwrap_or(0);
    }
    SAFE_UNTIL.set(after_growth(threshold.saturating_sub(bytes)));
    let [short, long] = BYTES_PER_PAUSE_NS.map(|rate| Duration::from_nanos(bytes / rate));
    let pauses = [short, long.max(TRIM_INTERVAL)];
    NEXT_TRIM.set(pauses.map(|pause| Instant::now().checked_add(pause)));
}

/// Returns free memory to the system. `mi_collect` has no safe binding, but mimalloc calls it before it lets
/// an allocation fail, so this asks for an impossible one.
pub(crate) fn release() {
    let mut block = Vec::<u8>::new();
    _ = block.try_reserve_exact(usize::MAX / 2);
    black_box(block);
}
