//! The calls for Linux.
//!
//! Source: proc(5), prctl(2), signal(7), tcp(7), unix(7), fallocate(2), statx(2).

mod alarm;
mod descendants;
mod memory;

pub use alarm::Alarm;
pub use descendants::Descendants;
pub use memory::{MemoryPools, memory_limit_bytes};

use crate::types::Fingerprint;
use rustix::fs::{
    Advice, AtFlags, CWD, FallocateFlags, StatxFlags, XattrFlags, fadvise, fallocate, fgetxattr, fsetxattr,
    statx,
};
use rustix::io::{Errno, retry_on_intr};
use rustix::net::netdevice::name_to_index;
use rustix::process::{Resource, Rlimit, Signal, getrlimit, set_parent_process_death_signal, setrlimit};
use rustix::time::{ClockId, clock_gettime};
use rustix_libc_wrappers::process::SignalExt;
use socket2::{SockFilter, SockRef};
use std::fs::{self, File};
use std::io;
use std::net::{Ipv6Addr, UdpSocket};
use std::os::fd::AsFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The directory that shows the arguments and the environment of each process.
pub const PROCESS_DIRECTORY: Option<&str> = Some("/proc");

/// The signal that reports a power failure.
pub const POWER_FAILURE_SIGNAL: Option<i32> = Some(Signal::POWER.as_raw());

/// The other signals that only this system has, and that end a process by default.
///
/// The C library reserves the first real-time signals. Container managers send SIGRTMIN+3 to stop a
/// container.
pub fn other_fatal_signals() -> Vec<i32> {
    [Signal::STKFLT.as_raw()].into_iter().chain(35..=64).collect()
}

/// The signal with this number, which may be a real-time signal.
pub fn signal_with_number(number: i32) -> Option<Signal> {
    Signal::from_raw(number)
}

/// The signals among `numbers` that this process ignores.
pub fn ignored_signals(numbers: &[i32]) -> Vec<i32> {
    // Bit 0 is signal 1.
    let mask = own_status("SigIgn:").and_then(|mask| u64::from_str_radix(&mask, 16).ok()).unwrap_or(0);
    let bit = |number: i32| mask.checked_shr(u32::try_from(number - 1).ok()?).map(|bits| bits & 1);
    numbers.iter().copied().filter(|number| bit(*number) == Some(1)).collect()
}

/// Whether a signal that a terminal can send, and that has this `si_code`, came from the terminal and not
/// from a process.
pub fn is_from_terminal(signal_code: i32) -> bool {
    const SI_KERNEL: i32 = 0x80;
    signal_code == SI_KERNEL
}

/// The time since boot. All processes share this clock, and it keeps running while the machine is suspended.
pub fn uptime() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default()
}

/// The name of this machine, or an empty string if it is unknown.
pub fn host_name() -> String {
    fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}

const BOOT_ID_FILE: &str = "/proc/sys/kernel/random/boot_id";

/// The random UUID that the kernel has chosen at boot. All containers of a machine share it, unless it
/// [is masked](is_boot_id_masked).
pub fn boot_id() -> Option<String> {
    Some(fs::read_to_string(BOOT_ID_FILE).ok()?.trim().to_owned())
}

/// Whether the container has a boot ID of its own, which LXC and systemd-nspawn mount over the kernel's.
pub fn is_boot_id_masked() -> bool {
    is_mount_point(Path::new(BOOT_ID_FILE))
}

/// Tells this process's network namespace from the others that exist at the same time.
pub fn network_namespace() -> Option<u64> {
    Some(std::os::unix::fs::MetadataExt::ino(&fs::metadata("/proc/self/ns/net").ok()?))
}

/// Whether [`resident_bytes`] takes only microseconds.
pub const IS_RESIDENT_SIZE_CHEAP: bool = true;

/// The resident memory of this process.
pub fn resident_bytes() -> Option<u64> {
    Some(own_status("VmRSS:")?.strip_suffix("kB")?.trim().parse::<u64>().ok()? << 10)
}

fn own_status(field: &str) -> Option<String> {
    let text = fs::read_to_string("/proc/self/status").ok()?;
    Some(text.lines().find_map(|line| line.strip_prefix(field))?.trim().to_owned())
}

/// Raises the limit on open files as far as the system allows.
pub fn raise_open_files_limit() {
    let files = getrlimit(Resource::Nofile);
    // If it cannot be raised it stays as it is.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files });
}

/// A path of the running executable, even if an upgrade has replaced its file.
pub fn this_program() -> io::Result<PathBuf> {
    Ok(PathBuf::from("/proc/self/exe"))
}

/// Sets the name by which `ps` and `killall` know this process.
pub fn set_process_name(name: &str) {
    let _ = fs::write("/proc/self/comm", name);
}

/// Makes the kernel kill this process when its parent dies.
pub fn die_with_parent() -> io::Result<()> {
    Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
}

/// Ends a TCP connection whose data stays unacknowledged, or unsent because the receiver does not read, for
/// `timeout`.
pub fn set_send_timeout(socket: &impl AsFd, timeout: Duration) -> io::Result<()> {
    SockRef::from(socket).set_tcp_user_timeout(Some(timeout))
}

/// Makes a TCP socket count as full while it holds this many bytes that it has not sent.
pub fn limit_unsent(socket: &impl AsFd, bytes: u32) -> io::Result<()> {
    SockRef::from(socket).set_tcp_notsent_lowat(bytes)
}

/// Sends so that no later write is appended to the same segment, which would evade [`limit_unsent`] by up to
/// 64 KiB.
pub fn send_unmerged(socket: &impl AsFd, parts: &[io::IoSlice<'_>]) -> io::Result<usize> {
    let flags = rustix::net::SendFlags::EOR | rustix::net::SendFlags::NOSIGNAL;
    SockRef::from(socket).send_vectored_with_flags(parts, flags.bits().cast_signed())
}

/// Makes the kernel drop the SYN packets of new connections. Those in the listener's backlog stay.
///
/// Source: Linux, "Linux Socket Filtering": a filter on a listening socket sees the TCP header first.
pub fn drop_new_connections(listener: &impl AsFd) -> io::Result<()> {
    const FLAGS: u32 = 13;
    const SYN: u32 = 2;
    SockRef::from(listener).attach_filter(&[
        SockFilter::new(0x30, 0, 0, FLAGS), // load the TCP flags
        SockFilter::new(0x45, 0, 1, SYN),   // skip the next instruction unless SYN is set
        SockFilter::new(0x06, 0, 0, 0),     // drop the packet
        SockFilter::new(0x06, 0, 0, u32::MAX),
    ])
}

/// The address of a Unix socket in the abstract namespace.
pub fn abstract_socket_address(name: &[u8]) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}

/// The number of a network interface, for the zone of an IPv6 address.
pub fn interface_index(name: &str) -> Option<u32> {
    name_to_index(UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).ok()?, name).ok()
}

/// Extends a file to `size`, and reserves its space without writing it. Returns false, and changes nothing,
/// if the file system cannot do that.
pub fn preallocate(file: &File, size: u64) -> io::Result<bool> {
    match retry_on_intr(|| fallocate(file, FallocateFlags::empty(), 0, size)) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(false),
        result => Ok(result.map(|()| true)?),
    }
}

/// Drops the synced pages of a file from the page cache, so that the next read reaches the device.
pub fn evict_cached(file: &File) -> io::Result<()> {
    Ok(fadvise(file, 0, None, Advice::DontNeed)?)
}

/// The inode and the size of a file.
pub fn fingerprint(path: &Path) -> io::Result<Fingerprint> {
    // Asking for a file's times would make the kernel update its inode at the next write.
    match statx(CWD, path, AtFlags::empty(), StatxFlags::INO | StatxFlags::SIZE) {
        Ok(status) => Ok(Fingerprint { inode: status.stx_ino, bytes: status.stx_size }),
        // Old kernels and some sandboxes have no `statx`.
        Err(_) => path.metadata().map(Fingerprint::from),
    }
}

/// Whether something is mounted at this absolute path. A bind mount counts, although it may have the device
/// of its parent.
pub fn is_mount_point(path: &Path) -> bool {
    let mounts = fs::read("/proc/self/mountinfo").unwrap_or_default();
    let is_at_path = |line: &str| line.split(' ').nth(4).is_some_and(|at| Path::new(at) == path);
    String::from_utf8_lossy(&mounts).lines().any(is_at_path) || crate::portable::is_mount_point(path)
}

/// Gives `new` the POSIX ACL of `old`, if that has one.
pub fn copy_acl(old: &File, new: &File) -> io::Result<()> {
    const ATTRIBUTE: &str = "system.posix_acl_access";
    const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;
    let mut acl = vec![0; ATTRIBUTE_BYTES_MAX];
    if let Ok(length) = fgetxattr(old, ATTRIBUTE, acl.as_mut_slice()) {
        acl.truncate(length);
        fsetxattr(new, ATTRIBUTE, &acl, XattrFlags::empty())?;
    }
    Ok(())
}
