//! CPU time and memory of other processes, from `/proc`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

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
        let mut ticks = 0u32;
        for pid in pids {
            let path = format!("/proc/{pid}/stat");
            let stat = std::fs::read_to_string(&path).map_err(|e| format!("{path}: {e}"))?;
            ticks += ticks_of(&stat).ok_or_else(|| format!("{path} is not as expected: {stat}"))?;
        }
        Ok(Duration::from_secs(1) * ticks / self.ticks_per_second)
    }
}

/// Fields 14 and 15; the second field is a name in parentheses that may contain anything.
fn ticks_of(stat: &str) -> Option<u32> {
    let mut after = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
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

/// Resident memory of these processes in bytes.
pub fn resident_bytes(pids: &[u32]) -> Result<u64, String> {
    status_bytes(pids, "VmRSS:")
}

/// The most resident memory that a process has had, in bytes.
pub fn peak_resident_bytes(pid: u32) -> Result<u64, String> {
    status_bytes(&[pid], "VmHWM:")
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
        let stat = "7 (a) b) S 1 7 7 0 -1 4194560 100 0 0 0 250 50 0 0 20 0 3 0 100 1000 10";
        assert_eq!(ticks_of(stat), Some(300));
        assert_eq!(ticks_of("7 (a"), None);
    }
}
