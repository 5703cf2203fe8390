//! The memory limit of this process: the minimum of its rlimits and of what the system gives it.

use rustix::process::{Resource, getrlimit};

/// Used if no limit can be read.
const FALLBACK_BYTES: u64 = 1 << 30;

/// The bytes that this process may use.
pub(super) fn allowed_bytes() -> u64 {
    let of_process = [Resource::As, Resource::Data].into_iter().filter_map(|r| getrlimit(r).current);
    of_process.chain(platform::memory_limit_bytes()).min().unwrap_or(FALLBACK_BYTES)
}
