//! The file system operations that storage needs.

mod os;
mod owner;

pub use os::OsDisk;

use std::ffi::OsString;
use std::fmt::Debug;
use std::io;
use std::path::Path;

/// The unit that a disk writes atomically: after a power cut, a sector has its old or its new contents.
pub const SECTOR_BYTES: usize = 512;

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// An existing file, for reading.
    Read,
    /// An existing file, for reading and writing.
    Write,
    /// A new file that only its owner can access, for reading and writing.
    Create,
}

/// Holds the lock of a directory until it is dropped.
pub type DiskLock = Box<dyn Debug + Send + Sync>;

/// A file system. A change to a directory is durable only after [`Disk::sync_dir`].
pub trait Disk: Debug + Send + Sync {
    /// Opens a file.
    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn DiskFile>>;
    /// Renames a file or directory atomically.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Deletes a file.
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Creates a directory that only its owner can access. Its parent must exist.
    fn create_dir(&self, path: &Path) -> io::Result<()>;
    /// Deletes an empty directory.
    fn remove_dir(&self, path: &Path) -> io::Result<()>;
    /// The names in a directory, in any order.
    fn list(&self, path: &Path) -> io::Result<Vec<OsString>>;
    /// Makes the entries of a directory durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Locks a directory without modifying it. Fails with [`io::ErrorKind::WouldBlock`] if it is locked.
    fn lock(&self, path: &Path) -> io::Result<DiskLock>;
    /// Locks a regular file, which also excludes other machines that share the file system. For writing, the
    /// file is created if it is missing. Fails as [`Disk::lock`]. A disk that no other machine can reach does
    /// nothing.
    fn lock_file(&self, _path: &Path, _is_writing: bool) -> io::Result<DiskLock> {
        Ok(Box::new(()))
    }
    /// Fails if this process cannot create files in a directory. Modifies nothing.
    fn check_writable(&self, path: &Path) -> io::Result<()>;
    /// The space that this process can still use on the file system of `path`. It may ignore quotas.
    fn free_bytes(&self, path: &Path) -> io::Result<u64>;
}

/// An open file. A change to it is durable only after [`DiskFile::sync`].
pub trait DiskFile: Debug + Send {
    /// Its size in bytes.
    fn size(&self) -> io::Result<u64>;
    /// Fills `buffer` from `offset`.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
    /// Writes all of `bytes` at `offset`. If space is lacking, it may have written some of the sectors.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Extends the file with zeros to at least `size`, and reserves the space. A copy-on-write file system
    /// may still need more for a later write.
    fn allocate(&self, size: u64) -> io::Result<()>;
    /// Makes its contents and size durable.
    fn sync(&self) -> io::Result<()>;
    /// Makes the next read of synced data reach the device, if the system allows that.
    fn evict_cached(&self) {}
}
