//! The file in which the image's health check remembers, between its runs, whether it has passed for a node's
//! process, and since when that process has been stalled.
//!
//! The node cannot keep this state, because it is needed while the node does not answer. The file is in
//! `/dev/shm`, which container engines mount writable even with a read-only root.
//!
//! Invariants:
//! 1. A record applies to one process. The next process at that address has to become ready again, and then
//!    replaces the file.
//! 2. Files of other users are ignored, and no symbolic link is followed.

use crate::local_node::process_stat_field;
use config::Listen;
use rustix::process::geteuid;
use rustix::time::{ClockId, clock_gettime};
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

const DIRECTORY: &str = "/dev/shm";
/// How long a node may fail the liveness check before that is reported.
const STALL_MAX_S: i64 = 60;
/// The field of `/proc/PID/stat` that has the time at which the process started.
const START_TIME_FIELD: usize = 22;

/// What the checks have found since the first one passed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Live,
    /// The liveness check has failed since this second of the monotonic clock.
    StalledSince(i64),
}

/// The file has one line: the process, a space, and the second at which a stall began, if there is one.
pub(super) struct Record {
    path: PathBuf,
    process: String,
}

impl Record {
    /// The record of the node whose directory in `/proc` is `process`.
    pub(super) fn of(process: &Path, listen: Listen) -> Option<Record> {
        // Containers may share `/dev/shm`, so the file's name includes the network namespace.
        let network = fs::metadata(process.with_file_name("self").join("ns/net")).map_or(0, |ns| ns.ino());
        let address = match listen {
            Listen::Addr(address) => address.to_string(),
            Listen::Auto { port } => port.to_string(),
        };
        let name = format!("kvnode-health-{}-{network}-{address}", geteuid().as_raw());
        let process = format!("{}@{}", process.display(), process_stat_field(process, START_TIME_FIELD)?);
        Some(Record { path: Path::new(DIRECTORY).join(name), process })
    }

    /// Whether the check has ever passed for this process.
    pub(super) fn has_passed(&self) -> bool {
        self.read().is_some()
    }

    /// Notes that the check has passed, which also ends a stall.
    pub(super) fn pass(&self) -> io::Result<()> {
        if self.read() == Some(State::Live) { Ok(()) } else { self.write(State::Live) }
    }

    /// Notes that the node is not live, and returns whether that is still tolerated.
    pub(super) fn stall(&self) -> io::Result<bool> {
        self.stall_at(clock_gettime(ClockId::Monotonic).tv_sec)
    }

    fn stall_at(&self, now_s: i64) -> io::Result<bool> {
        match self.read() {
            Some(State::StalledSince(since_s)) => Ok(now_s.saturating_sub(since_s) <= STALL_MAX_S),
            Some(State::Live) | None => self.write(State::StalledSince(now_s)).map(|()| true),
        }
    }

    /// `None` if the check has never passed for this process.
    fn read(&self) -> Option<State> {
        fs::symlink_metadata(&self.path)
            .ok()
            .filter(|file| file.is_file() && file.uid() == geteuid().as_raw())?;
        let line = fs::read_to_string(&self.path).ok()?;
        let since_s = line.strip_prefix(&self.process)?.strip_prefix(' ')?;
        Some(since_s.parse().map_or(State::Live, State::StalledSince))
    }

    fn write(&self, state: State) -> io::Result<()> {
        let mut file = NamedTempFile::new_in(self.path.with_file_name("."))?;
        write!(file, "{} ", self.process)?;
        if let State::StalledSince(since_s) = state {
            write!(file, "{since_s}")?;
        }
        file.persist(&self.path)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_stall_is_tolerated_for_a_minute_from_its_first_failed_check() {
        let directory = tempfile::tempdir().unwrap();
        let record = Record { path: directory.path().join("record"), process: "1@7".to_owned() };
        for began_s in [1000, 2000] {
            record.pass().unwrap();
            let tolerated = [0, 30, 60, 61].map(|later_s| record.stall_at(began_s + later_s).unwrap());
            assert_eq!(tolerated, [true, true, true, false]);
            assert!(record.has_passed());
        }
    }
}
