//! CPU time, memory and files of other processes, mostly from `/proc`.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The fields of `stat` with the user time of a process and of its ended children. The system time follows
/// each.
const OWN_TIME_FIELD: usize = 14;
const CHILDREN_TIME_FIELD: usize = 16;

/// The tick rate in which the kernel reports CPU time.
#[derive(Clone, Copy, Debug)]
pub struct CpuClock {
    ticks_per_second: u32,
}

impl CpuClock {
    /// Queries the tick rate with `getconf`.
    pub fn new() -> Result<CpuClock, String> {
        let out = Command::new("getconf").arg("CLK_TCK").output().map_err(|e| format!("getconf: {e}"))?;
        let text = String::from_utf8_lossy(&out.stdout);
        let ticks_per_second = text.trim().parse().map_err(|_| format!("getconf CLK_TCK gave {text:?}"))?;
        Ok(CpuClock { ticks_per_second })
    }

    /// User and system time of all threads of these processes since they began.
    pub fn cpu_time(&self, pids: &[u32]) -> Result<Duration, String> {
        self.read(pids, OWN_TIME_FIELD)
    }

    /// The same for the children that this process has waited for.
    pub fn ended_children_time(&self) -> Result<Duration, String> {
        self.read(&[std::process::id()], CHILDREN_TIME_FIELD)
    }

    fn read(&self, pids: &[u32], field: usize) -> Result<Duration, String> {
        let mut ticks = 0u32;
        for pid in pids {
            let path = format!("/proc/{pid}/stat");
            let stat = std::fs::read_to_string(&path).map_err(|e| format!("{path}: {e}"))?;
            ticks += ticks_of(&stat, field).ok_or_else(|| format!("{path} is not as expected: {stat}"))?;
        }
        Ok(Duration::from_secs(1) * ticks / self.ticks_per_second)
    }
}

/// The sum of a field and the next. The second field is a name in parentheses that may contain anything.
fn ticks_of(stat: &str, field: usize) -> Option<u32> {
    let mut after = stat.rsplit_once(')')?.1.split_whitespace().skip(field - 3);
    let (user, system): (u32, u32) = (after.next()?.parse().ok()?, after.next()?.parse().ok()?);
    Some(user + system)
}

/// The CPU time of each thread of some processes, to the nanosecond.
#[derive(Debug)]
pub struct ThreadTimes(BTreeMap<PathBuf, Duration>);

impl ThreadTimes {
    /// Reads the scheduler's statistics.
    pub fn read(pids: &[u32]) -> Result<ThreadTimes, String> {
        let mut times = BTreeMap::new();
        for pid in pids {
            let path = format!("/proc/{pid}/task");
            for thread in std::fs::read_dir(&path).map_err(|e| format!("{path}: {e}"))?.flatten() {
                // A thread may have ended since it was listed.
                let stat = std::fs::read_to_string(thread.path().join("schedstat")).unwrap_or_default();
                let nanos = stat.split(' ').next().and_then(|nanos| nanos.parse().ok());
                times.extend(nanos.map(|nanos| (thread.path(), Duration::from_nanos(nanos))));
            }
        }
        Ok(ThreadTimes(times))
    }

    /// What each thread that still runs has used since `before`.
    pub fn since(&self, before: &ThreadTimes) -> impl Iterator<Item = Duration> {
        self.0
            .iter()
            .map(|(thread, time)| time.saturating_sub(before.0.get(thread).copied().unwrap_or_default()))
    }
}

/// These processes, and all that they have started.
pub fn with_descendants(pids: &[u32]) -> Vec<u32> {
    let parent_of = |pid: u32| {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        Some((pid, stat.rsplit_once(')')?.1.split_whitespace().nth(1)?.parse::<u32>().ok()?))
    };
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let parents: BTreeMap<u32, u32> =
        entries.filter_map(|entry| parent_of(entry.file_name().to_str()?.parse().ok()?)).collect();
    let line_of = |pid: u32| std::iter::successors(Some(pid), |pid| parents.get(pid).copied());
    parents.keys().copied().filter(|pid| line_of(*pid).any(|ancestor| pids.contains(&ancestor))).collect()
}

/// Resident memory of these processes in bytes.
pub fn resident_bytes(pids: &[u32]) -> Result<u64, String> {
    status_bytes(pids, "VmRSS:")
}

/// The most resident memory that a process has had, in bytes.
pub fn peak_resident_bytes(pid: u32) -> Result<u64, String> {
    status_bytes(&[pid], "VmHWM:")
}

/// Makes [`peak_resident_bytes`] begin again at the present size.
pub fn reset_peak_resident_bytes(pid: u32) -> Result<(), String> {
    let path = format!("/proc/{pid}/clear_refs");
    std::fs::write(&path, "5").map_err(|e| format!("{path}: {e}"))
}

/// The resident memory of a process without its program and other files, in bytes.
pub fn anonymous_bytes(pid: u32) -> Result<u64, String> {
    status_bytes(&[pid], "RssAnon:")
}

/// The number of files and sockets that a process has open.
pub fn open_files(pid: u32) -> Result<u32, String> {
    let path = format!("/proc/{pid}/fd");
    Ok(std::fs::read_dir(&path).map_err(|e| format!("{path}: {e}"))?.map(|_| 1).sum())
}

/// The disk space of all files below a directory.
pub fn directory_bytes(path: &Path) -> Result<u64, String> {
    let mut sum = 0;
    for entry in std::fs::read_dir(path).map_err(|e| format!("{}: {e}", path.display()))?.flatten() {
        // A file may have been deleted since it was listed.
        let Ok(metadata) = entry.metadata() else { continue };
        sum += if metadata.is_dir() { directory_bytes(&entry.path())? } else { metadata.blocks() * 512 };
    }
    Ok(sum)
}

/// Converts bytes to megabytes.
pub fn megabytes(bytes: u64) -> f64 {
    f64::from(u32::try_from(bytes / 1000).unwrap_or(u32::MAX)) / 1e3
}

fn status_bytes(pids: &[u32], field: &str) -> Result<u64, String> {
    let mut sum = 0;
    for pid in pids {
        let path = format!("/proc/{pid}/status");
        let status = std::fs::read_to_string(&path).map_err(|e| format!("{path}: {e}"))?;
        let kib: Option<u64> = status
            .lines()
            .find_map(|l| l.strip_prefix(field)?.trim().strip_suffix("kB")?.trim().parse().ok());
        sum += kib.ok_or_else(|| format!("{path} has no {field}"))? * 1024;
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_times_are_parsed_for_any_process_name() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194560 100 0 0 0 250 50 8 4 20 0 3 0 100 1000 10";
        assert_eq!(ticks_of(stat, OWN_TIME_FIELD), Some(300));
        assert_eq!(ticks_of(stat, CHILDREN_TIME_FIELD), Some(12));
        assert_eq!(ticks_of("7 (a", OWN_TIME_FIELD), None);
    }
}
