//! Mutations of the storage code, made by changing what its disk does.

use crate::volume::DATA_DIR;
use memory_disk::MemoryDisk;
use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use storage::{Access, DataDir, Disk, DiskFile, DiskLock};

/// Deletes the segments that will be obsolete once the written batch is synced.
pub(crate) fn delete_segments_early(disk: &MemoryDisk, segment_bytes: u64) -> Result<(), storage::Error> {
    let synced = disk.fork();
    let dir = DataDir::open(Arc::new(synced.clone()), Path::new(DATA_DIR))?;
    dir.replay(|_, _, _| Ok::<(), String>(()))?.into_wal(segment_bytes)?.maintenance().run()?;
    for (path, _) in disk.files() {
        if path.extension().is_none_or(|e| e != "tmp") && synced.contents(&path).is_none() {
            disk.delete(&path);
        }
    }
    Ok(())
}

/// A disk, or one of its files, that skips writes and syncs of files while `is_lazy` is set.
#[derive(Debug)]
pub(crate) struct Lazy<T> {
    pub(crate) inner: T,
    pub(crate) is_lazy: Arc<AtomicBool>,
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
