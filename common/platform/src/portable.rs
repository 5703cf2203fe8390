//! The fallbacks for macOS. They use POSIX calls and standard programs, and so also work on Linux.
//!
//! A program is run where the system call would need `unsafe`.

mod alarm;
mod descendants;
mod program;

pub use alarm::Alarm;
pub use descendants::Descendants;

use crate::types::Fingerprint;
use program::output_of;
use rustix::process::{Resource, Rlimit, Signal, getpgrp, getrlimit, setrlimit};
use rustix::termios::tcgetpgrp;
use rustix::time::{ClockId, clock_gettime};
use std::fs::File;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// No directory shows the arguments and the environment of other processes.
pub const PROCESS_DIRECTORY: Option<&str> = None;

/// No signal reports a power failure.
pub const POWER_FAILURE_SIGNAL: Option<i32> = None;

/// The signals beyond those of POSIX that end a process by default: none is handled.
pub fn other_fatal_signals() -> Vec<i32> {
    Vec::new()
}

/// The signal with this number.
pub fn signal_with_number(number: i32) -> Option<Signal> {
    Signal::from_named_raw(number)
}

/// The signals among `numbers` that this process ignores.
pub fn ignored_signals(numbers: &[i32]) -> Vec<i32> {
    // A shell inherits the ignored signals, and POSIX forbids it to trap them. So it prints all the others.
    let probes: Vec<String> =
        numbers.iter().map(|n| format!("trap 'echo {n}' {n}; kill -{n} $$; ")).collect();
    let Some(caught) = output_of("/bin/sh", &["-c", &(probes.concat() + "true")]) else { return Vec::new() };
    numbers.iter().copied().filter(|number| !caught.lines().any(|line| line.parse() == Ok(*number))).collect()
}

/// Whether a signal that a terminal can send came from the terminal. The sender is unknown, so that is
/// assumed while this process is in a terminal's foreground.
pub fn is_from_terminal(_signal_code: i32) -> bool {
    File::open("/dev/tty").is_ok_and(|terminal| tcgetpgrp(terminal) == Ok(getpgrp()))
}

/// The time since boot. All processes share this clock, and on macOS it keeps running while the machine
/// sleeps.
pub fn uptime() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default()
}

/// The name of this machine, or an empty string if it is unknown.
pub fn host_name() -> String {
    output_of("/usr/bin/uname", &["-n"]).unwrap_or_default()
}

/// The random UUID that the kernel has chosen at boot. It is unknown here.
pub fn boot_id() -> Option<String> {
    None
}

/// Whether the container has a boot ID of its own.
pub fn is_boot_id_masked() -> bool {
    false
}

/// Tells this process's network namespace from others. There are none here.
pub fn network_namespace() -> Option<u64> {
    None
}

/// Whether [`resident_bytes`] takes only microseconds.
pub const IS_RESIDENT_SIZE_CHEAP: bool = false;

/// The resident memory of this process.
pub fn resident_bytes() -> Option<u64> {
    Some(number_from("/bin/ps", &["-o", "rss=", "-p", &std::process::id().to_string()])? << 10)
}

/// The size of the physical memory.
pub fn memory_limit_bytes() -> Option<u64> {
    let setting = |name| number_from("/usr/bin/getconf", &[name]);
    number_from("/usr/sbin/sysctl", &["-n", "hw.memsize"])
        .or_else(|| setting("_PHYS_PAGES")?.checked_mul(setting("PAGESIZE")?))
}

/// The memory that this process shares with others. It cannot be read cheaply, so no pool is known.
#[derive(Debug)]
pub struct MemoryPools;

impl MemoryPools {
    /// Finds no pools.
    pub fn find() -> MemoryPools {
        MemoryPools
    }

    /// An empty list.
    pub fn read(&self) -> Option<Vec<crate::types::MemoryPool>> {
        Some(Vec::new())
    }
}

fn number_from(program: &str, arguments: &[&str]) -> Option<u64> {
    output_of(program, arguments)?.parse().ok()
}

/// Raises the limit on open files as far as every version of macOS allows. Its hard limit is usually
/// infinite, which is not a valid soft limit.
pub fn raise_open_files_limit() {
    const OPEN_MAX: u64 = 10_240;
    let files = getrlimit(Resource::Nofile);
    let wanted = files.maximum.unwrap_or(OPEN_MAX).min(OPEN_MAX);
    if files.current.is_some_and(|current| current < wanted) {
        // If it cannot be raised it stays as it is.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), ..files });
    }
}

/// The path from which this process was started.
pub fn this_program() -> io::Result<PathBuf> {
    std::env::current_exe()
}

/// Does nothing: a process keeps the name of its executable.
pub fn set_process_name(_name: &str) {}

/// Does nothing: a process outlives its parent.
pub fn die_with_parent() -> io::Result<()> {
    Ok(())
}

/// Does nothing: only the system's own limit on retransmissions ends a TCP connection.
pub fn set_send_timeout(_socket: &impl AsFd, _timeout: Duration) -> io::Result<()> {
    Ok(())
}

/// Does nothing: a socket is full only when its send buffer is.
pub fn limit_unsent(_socket: &impl AsFd, _bytes: u32) -> io::Result<()> {
    Ok(())
}

/// An ordinary write.
pub fn send_unmerged(socket: &impl AsFd, parts: &[io::IoSlice<'_>]) -> io::Result<usize> {
    Ok(rustix::io::writev(socket, parts)?)
}

/// Fails: a listener accepts connections until it is closed.
pub fn drop_new_connections(_listener: &impl AsFd) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Fails: every Unix socket has a path.
pub fn abstract_socket_address(_name: &[u8]) -> io::Result<net::SocketAddr> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "only Linux has abstract sockets"))
}

/// The number of a network interface, for the zone of an IPv6 address.
#[allow(clippy::disallowed_methods, reason = "the static program does not use the fallbacks")]
pub fn interface_index(name: &str) -> Option<u32> {
    // The resolver translates the zone of a link-local address (RFC 4007, section 11).
    match (format!("fe80::1%{name}"), 0).to_socket_addrs().ok()?.next()? {
        SocketAddr::V6(address) => Some(address.scope_id()).filter(|index| *index != 0),
        SocketAddr::V4(_) => None,
    }
}

/// Returns false, and changes nothing: space is reserved only by writing it.
pub fn preallocate(_file: &File, _size: u64) -> io::Result<bool> {
    Ok(false)
}

/// Does nothing: the next read may come from the page cache.
pub fn evict_cached(_file: &File) -> io::Result<()> {
    Ok(())
}

/// The inode and the size of a file.
pub fn fingerprint(path: &Path) -> io::Result<Fingerprint> {
    path.metadata().map(Fingerprint::from)
}

/// Whether this path is on another device than its parent.
pub fn is_mount_point(path: &Path) -> bool {
    let device = |path: &Path| path.metadata().map(|status| status.dev());
    matches!((device(path), device(&path.join(".."))), (Ok(own), Ok(parent)) if own != parent)
}

/// Does nothing: `new` keeps the ACL that it has inherited from its directory.
pub fn copy_acl(_old: &File, _new: &File) -> io::Result<()> {
    Ok(())
}
