//! A disk that can skip writes and syncs, which mutates the storage code without changing it.

use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use storage::memory_disk::MemoryDisk;
use storage::{Access, Disk, DiskFile, DiskLock};

/// A disk, or one of its files, that skips writes and syncs of files while `is_lazy` is set.
#[derive(Debug)]
pub(super) struct Lazy<T> {
    pub(super) inner: T,
    pub(super) is_lazy: Arc<AtomicBool>,
}

impl Disk for Lazy<MemoryDisk> {
    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(Lazy { inner: self.inner.open(path, access)?, is_lazy: Arc::clone(&self.is_lazy) }))
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.rename(from, to)
    }
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.inner.remove_file(path)
    }
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.inner.create_dir(path)
    }
    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.inner.remove_dir(path)
    }
    fn list(&self, path: &Path) -> io::Result<Vec<OsString>> {
        self.inner.list(path)
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.inner.sync_dir(path)
    }
    fn lock(&self, path: &Path) -> io::Result<DiskLock> {
        self.inner.lock(path)
    }
    fn check_writable(&self, path: &Path) -> io::Result<()> {
        self.inner.check_writable(path)
    }
    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.inner.free_bytes(path)
    }
}

impl DiskFile for Lazy<Box<dyn DiskFile>> {
    fn size(&self) -> io::Result<u64> {
        self.inner.size()
    }
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.inner.read_at(offset, buffer)
    }
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if self.is_lazy.load(Ordering::Relaxed) { Ok(()) } else { self.inner.write_at(offset, bytes) }
    }
    fn allocate(&self, size: u64) -> io::Result<()> {
        self.inner.allocate(size)
    }
    fn sync(&self) -> io::Result<()> {
        if self.is_lazy.load(Ordering::Relaxed) { Ok(()) } else { self.inner.sync() }
    }
}
