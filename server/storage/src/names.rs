//! The names in a data directory.

use std::ffi::OsStr;

pub(crate) const IDENTITY: &str = "identity";
/// An empty file whose lock excludes other machines. It is never moved or deleted.
pub(crate) const LOCK: &str = "lock";
/// Starts the name of an empty file for each kind of protection that the node had at its last start. These
/// files belong to the directory, and stay when its log is replaced.
pub(crate) const SAFEGUARD_PREFIX: &str = "secured-";
/// The identity file while a log is created or deleted. The segments beside it hold nothing of value.
pub(crate) const IDENTITY_PENDING: &str = "identity.tmp";
/// The next segment, prepared in the background.
pub(crate) const SPARE_SEGMENT: &str = "spare.tmp";
/// The next segment, prepared by the writer because no spare one was ready.
pub(crate) const NEXT_SEGMENT: &str = "next.tmp";
/// Receives the contents of the directory, and is then renamed to `set-aside-N`.
pub(crate) const SET_ASIDE_PENDING: &str = "set-aside.tmp";
pub(crate) const SET_ASIDE_PREFIX: &str = "set-aside-";
/// Holds a recovered log while it is written.
pub(crate) const RECOVERED_PENDING: &str = "recovered.tmp";
/// Holds a complete recovered log while the old one is set aside.
pub(crate) const RECOVERED_COMPLETE: &str = "recovered.complete";
/// Holds the files of a recovered log that are not yet moved into place.
pub(crate) const RECOVERED_MOVING: &str = "recovered.moving";

/// Entries that file systems, storage appliances and macOS put into an empty volume.
pub(crate) const SYSTEM_ENTRIES: [&str; 11] = [
    "lost+found",
    ".snapshot",
    ".snapshots",
    "~snapshot",
    "#snapshot",
    ".zfs",
    ".DS_Store",
    ".fseventsd",
    ".Spotlight-V100",
    ".TemporaryItems",
    ".Trashes",
];
/// NFS gives a name with this prefix to a file that is deleted while it is open.
pub(crate) const NFS_DELETED_PREFIX: &str = ".nfs";

pub(crate) fn segment_name(number: u64) -> String {
    format!("{number:016x}.wal")
}

pub(crate) fn segment_number(name: &OsStr) -> Option<u64> {
    let number = u64::from_str_radix(name.to_str()?.strip_suffix(".wal")?, 16).ok()?;
    (*name == *segment_name(number)).then_some(number)
}
