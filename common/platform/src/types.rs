//! The results that all platforms share.

use rustix::process::Pid;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;

/// A process, with IDs that are valid in this process's PID namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    /// Its ID.
    pub pid: Pid,
    /// Its process group; `None` if the group's leader is outside the namespace.
    pub group: Option<Pid>,
}

/// What changes when a file is replaced, truncated or extended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    /// The number of its inode.
    pub inode: u64,
    /// Its size.
    pub bytes: u64,
}

impl From<Metadata> for Fingerprint {
    fn from(metadata: Metadata) -> Fingerprint {
        Fingerprint { inode: metadata.ino(), bytes: metadata.len() }
    }
}

/// Memory that this process shares with others: that of the machine, or of a cgroup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryPool {
    /// Its size.
    pub total_bytes: u64,
    /// What is free, or holds only caches that the system can drop.
    pub available_bytes: u64,
}
