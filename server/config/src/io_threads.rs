//! The number of threads that serve client connections. With 0, the core's thread serves them.

use core::num::NonZero;
use rustix::process::{Resource, getrlimit};

/// The most threads that can be asked for. So many take half of the file descriptors that the node reserves
/// for itself.
const THREADS_MAX: usize = 32;
/// The most threads that `auto` starts. So many already bring more requests than the core's thread can
/// handle.
const AUTO_THREADS_MAX: usize = 8;
/// `auto` starts at most one thread for each so many allowed open files, because a thread needs a few itself.
const FILES_PER_THREAD: u64 = 128;

pub(super) fn parse(text: &str) -> Result<usize, String> {
    if text.eq_ignore_ascii_case("auto") {
        // This respects the CPU affinity and the cgroup's quota.
        let cpus = std::thread::available_parallelism().map_or(1, NonZero::get);
        // Each thread's heap reserves address space, so a limit on that means no threads. For open files, the
        // hard limit counts, because the node raises its soft limit to it.
        let has_space = getrlimit(Resource::As).current.is_none();
        return Ok(if has_space {
            auto(cpus, getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX))
        } else {
            0
        });
    }
    let count = text.parse().ok().filter(|count| *count <= THREADS_MAX);
    count.ok_or_else(|| format!("\"{text}\" is neither auto nor a number from 0 to {THREADS_MAX}"))
}

/// Leaves one CPU to the core's thread. On two CPUs, passing requests between threads costs more than it
/// gains.
fn auto(cpus: usize, files_max: u64) -> usize {
    let wanted = if cpus <= 2 { 0 } else { (cpus - 1).min(AUTO_THREADS_MAX) };
    wanted.min(usize::try_from(files_max / FILES_PER_THREAD).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_follows_the_cpus_and_the_limit_on_open_files() {
        assert_eq!([1, 2, 3, 4, 9, 128].map(|cpus| auto(cpus, 1024)), [0, 0, 2, 3, 8, 8]);
        assert_eq!([32, 256].map(|files| auto(128, files)), [0, 2]);
        assert_eq!(
            ["0", "4", "-1", "33", "many"].map(|text| parse(text).ok()),
            [Some(0), Some(4), None, None, None]
        );
    }
}
