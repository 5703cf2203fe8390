//! A deterministic disk in memory with fault injection, for tests and the simulator.

mod volume;

pub use volume::Loss;

use crate::{Access, Disk, DiskFile, DiskLock, SECTOR_BYTES};
use parking_lot::{Mutex, MutexGuard};
use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;
use ring::to_u64;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};
use volume::{FileData, Inode, Volume, survival};

/// A deterministic disk in memory. A clone is another handle on the same disk.
///
/// The functions that damage a file do nothing if the file or the offset does not exist.
#[derive(Clone)]
pub struct MemoryDisk(Arc<Mutex<State>>);

impl fmt::Debug for MemoryDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryDisk").finish_non_exhaustive()
    }
}

#[derive(Clone)]
struct State {
    volume: Volume,
    rng: ChaCha8Rng,
    capacity_bytes: Option<u64>,
    quota_bytes: Option<u64>,
    is_copy_on_write: bool,
    /// The numbers of the operations that find no space.
    without_space: Range<u64>,
    is_read_only: bool,
    operations: u64,
    /// Counts kills. Files and locks of an earlier process are void.
    process: u64,
    locked: BTreeSet<Inode>,
    operations_until_crash: Option<u64>,
    has_crashed: bool,
    syncs_until_failure: Option<u64>,
}

/// Counts down, and returns true once, when the count is used up.
fn is_due(countdown: &mut Option<u64>) -> bool {
    let is_due = *countdown == Some(0);
    *countdown = countdown.and_then(|left| left.checked_sub(1));
    is_due
}

/// An offset on disk as an index in memory. It saturates, so that a bounds check fails.
fn to_usize(offset: u64) -> usize {
    usize::try_from(offset).unwrap_or(usize::MAX)
}

fn crashed() -> io::Error {
    io::Error::other("the simulated process has crashed")
}

impl State {
    fn kill(&mut self) {
        self.process += 1;
        self.locked.clear();
        self.operations_until_crash = None;
        self.has_crashed = false;
    }

    fn free_bytes(&self) -> u64 {
        self.capacity_bytes.unwrap_or(u64::MAX).saturating_sub(to_u64(self.volume.used_bytes()))
    }

    fn check_writable(&self) -> io::Result<()> {
        if self.is_read_only { Err(io::ErrorKind::ReadOnlyFilesystem.into()) } else { Ok(()) }
    }

    /// Fails if the current operation is one of those that find no space.
    fn check_space(&self) -> io::Result<()> {
        let is_refused = self.without_space.contains(&(self.operations - 1));
        if is_refused { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    /// How much of a write finds space.
    fn writable_bytes(&self, bytes: usize) -> usize {
        let fitting = match self.check_space() {
            Err(_) => bytes / 2,
            Ok(()) if self.is_copy_on_write => to_usize(self.free_bytes()),
            Ok(()) => bytes,
        };
        if fitting < bytes { fitting - fitting % SECTOR_BYTES } else { bytes }
    }

    fn extend(&mut self, inode: Inode, size: u64) -> io::Result<()> {
        let growth = size.saturating_sub(to_u64(self.volume.file(inode)?.cached.len()));
        if growth > 0 {
            if growth > self.free_bytes() {
                return Err(io::ErrorKind::StorageFull.into());
            }
            if self.quota_bytes.is_some_and(|quota| to_u64(self.volume.used_bytes()) + growth > quota) {
                return Err(io::ErrorKind::QuotaExceeded.into());
            }
            self.volume.file(inode)?.cached.append(&mut vec![0; to_usize(growth)]);
        }
        Ok(())
    }
}

impl MemoryDisk {
    /// An empty disk of unlimited size. The seed decides what power cuts and failed syncs lose.
    pub fn new(seed: u64) -> MemoryDisk {
        MemoryDisk(Arc::new(Mutex::new(State {
            volume: Volume::default(),
            rng: ChaCha8Rng::seed_from_u64(seed),
            capacity_bytes: None,
            quota_bytes: None,
            is_copy_on_write: false,
            without_space: 0..0,
            is_read_only: false,
            operations: 0,
            process: 0,
            locked: BTreeSet::new(),
            operations_until_crash: None,
            has_crashed: false,
            syncs_until_failure: None,
        })))
    }

    /// An independent copy, on which all writes that are still unsynced here have reached the disk.
    pub fn fork(&self) -> MemoryDisk {
        let state = State { syncs_until_failure: None, ..self.0.lock().clone() };
        let copy = MemoryDisk(Arc::new(Mutex::new(state)));
        copy.power_cut(Loss::Nothing);
        copy
    }

    /// Ends the process that uses the disk. Its open files and locks become void, and the page cache stays.
    pub fn kill(&self) {
        self.0.lock().kill();
    }

    /// Ends the process, and drops the page cache.
    pub fn power_cut(&self, loss: Loss) {
        let state = &mut *self.0.lock();
        state.kill();
        state.volume.power_cut(&mut survival(loss, &mut state.rng));
    }

    /// Lets that many more modifying operations succeed. Then everything fails until the next kill or power
    /// cut.
    pub fn crash_after(&self, operations: u64) {
        self.0.lock().operations_until_crash = Some(operations);
    }

    /// The number of modifying operations so far, including syncs.
    pub fn operations(&self) -> u64 {
        self.0.lock().operations
    }

    /// Lets that many more file syncs succeed. The next one fails: it writes a random subset of the dirty
    /// sectors and marks all of them clean.
    pub fn fail_sync_after(&self, syncs: u64) {
        self.0.lock().syncs_until_failure = Some(syncs);
    }

    /// Drops the clean pages from the page cache, including those that a failed sync did not write.
    pub fn evict_cache(&self) {
        self.0.lock().volume.files.values_mut().for_each(FileData::evict);
    }

    /// Limits the total size of the files, or removes the limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.0.lock().capacity_bytes = bytes;
    }

    /// Like [`MemoryDisk::set_capacity`], but the free space does not show this limit.
    pub fn set_quota(&self, bytes: Option<u64>) {
        self.0.lock().quota_bytes = bytes;
    }

    /// From now on, a write needs as much free space as it writes, even over allocated sectors.
    pub fn make_copy_on_write(&self) {
        self.0.lock().is_copy_on_write = true;
    }

    /// Makes the modifying operations with these numbers find no space, if they create, extend, write, sync
    /// or rename a file. They are numbered from 0, as `operations` counts them. A write then ends halfway,
    /// and a sync fails as in [`MemoryDisk::fail_sync_after`].
    pub fn refuse_space(&self, operations: Range<u64>) {
        self.0.lock().without_space = operations;
    }

    /// The total size of the files.
    pub fn used_bytes(&self) -> u64 {
        to_u64(self.0.lock().volume.used_bytes())
    }

    /// Makes all modifying operations fail, or succeed again.
    pub fn set_read_only(&self, is_read_only: bool) {
        self.0.lock().is_read_only = is_read_only;
    }

    /// The absolute path and the size of every file, sorted by path.
    pub fn files(&self) -> Vec<(PathBuf, u64)> {
        self.0
            .lock()
            .volume
            .walk()
            .into_iter()
            .map(|(path, file)| (path, to_u64(file.cached.len())))
            .collect()
    }

    /// The contents of a file.
    pub fn contents(&self, path: &Path) -> Option<Vec<u8>> {
        self.with_file(path, |file| file.cached.clone())
    }

    /// Inverts one bit of a file, counted from its start.
    pub fn flip_bit(&self, path: &Path, bit: u64) {
        self.with_file(path, |file| file.corrupt(to_usize(bit / 8), |byte| byte ^ (1 << (bit % 8))));
    }

    /// Replaces bytes of a file.
    pub fn overwrite(&self, path: &Path, offset: u64, bytes: &[u8]) {
        self.with_file(path, |file| {
            bytes.iter().zip(to_usize(offset)..).for_each(|(byte, at)| file.corrupt(at, |_| *byte));
        });
    }

    /// Shortens a file.
    pub fn truncate(&self, path: &Path, size: u64) {
        self.with_file(path, |file| file.truncate(to_usize(size)));
    }

    /// Deletes a file, or a directory with its contents.
    pub fn delete(&self, path: &Path) {
        self.0.lock().volume.destroy(path).ok();
    }

    fn with_file<T>(&self, path: &Path, action: impl FnOnce(&mut FileData) -> T) -> Option<T> {
        let volume = &mut self.0.lock().volume;
        let inode = volume.resolve(path).ok()?;
        volume.file(inode).ok().map(action)
    }

    fn read(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.0.lock();
        if state.has_crashed { Err(crashed()) } else { Ok(state) }
    }

    /// Counts a modifying operation, or fails if the planned crash is due.
    fn modify(&self) -> io::Result<MutexGuard<'_, State>> {
        let mut state = self.read()?;
        state.check_writable()?;
        if is_due(&mut state.operations_until_crash) {
            state.has_crashed = true;
            return Err(crashed());
        }
        state.operations += 1;
        Ok(state)
    }
}

impl Disk for MemoryDisk {
    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn DiskFile>> {
        let mut state = if access == Access::Create { self.modify()? } else { self.read()? };
        if access == Access::Write {
            state.check_writable()?;
        }
        if access == Access::Create {
            state.check_space()?;
            let inode = state.volume.create(path)?;
            state.volume.files.insert(inode, FileData::default());
        }
        let inode = state.volume.resolve(path)?;
        // Fails if the path names a directory.
        state.volume.file(inode)?;
        Ok(Box::new(MemoryFile { disk: self.clone(), inode, access, process: state.process }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.modify()?;
        state.check_space()?;
        state.volume.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.modify()?.volume.remove(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.modify()?.volume.create(path).map(drop)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.modify()?.volume.remove(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<OsString>> {
        let volume = &self.read()?.volume;
        Ok(volume.entries(volume.directory(path)?).map(|(name, _)| name.clone()).collect())
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let volume = &mut self.modify()?.volume;
        volume.sync_dir(volume.directory(path)?);
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<DiskLock> {
        let mut state = self.read()?;
        let inode = state.volume.directory(path)?;
        if !state.locked.insert(inode) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(MemoryLock { disk: self.clone(), inode, process: state.process }))
    }

    fn check_writable(&self, _: &Path) -> io::Result<()> {
        self.read()?.check_writable()
    }

    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        Ok(self.read()?.free_bytes())
    }
}

#[derive(Debug)]
struct MemoryLock {
    disk: MemoryDisk,
    inode: Inode,
    process: u64,
}

impl Drop for MemoryLock {
    fn drop(&mut self) {
        let mut state = self.disk.0.lock();
        if state.process == self.process {
            state.locked.remove(&self.inode);
        }
    }
}

#[derive(Debug)]
struct MemoryFile {
    disk: MemoryDisk,
    inode: Inode,
    access: Access,
    process: u64,
}

impl MemoryFile {
    fn read(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.disk.read()?;
        if state.process == self.process { Ok(state) } else { Err(crashed()) }
    }

    fn modify(&self) -> io::Result<MutexGuard<'_, State>> {
        drop(self.read()?);
        if self.access == Access::Read {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        self.disk.modify()
    }
}

impl DiskFile for MemoryFile {
    fn size(&self) -> io::Result<u64> {
        Ok(to_u64(self.read()?.volume.file(self.inode)?.cached.len()))
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let mut state = self.read()?;
        let rest = state.volume.file(self.inode)?.cached.get(to_usize(offset)..);
        let bytes = rest.and_then(|rest| rest.get(..buffer.len())).ok_or(io::ErrorKind::UnexpectedEof)?;
        buffer.copy_from_slice(bytes);
        Ok(())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.modify()?;
        state.extend(self.inode, offset + to_u64(bytes.len()))?;
        let written = state.writable_bytes(bytes.len());
        state.volume.file(self.inode)?.write(to_usize(offset), &bytes[..written]);
        if written < bytes.len() { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn allocate(&self, size: u64) -> io::Result<()> {
        let mut state = self.modify()?;
        state.check_space()?;
        state.extend(self.inode, size)
    }

    fn sync(&self) -> io::Result<()> {
        let state = &mut *self.modify()?;
        let space = state.check_space();
        let file = state.volume.file(self.inode)?;
        if is_due(&mut state.syncs_until_failure) || space.is_err() {
            file.fail_sync(&mut survival(Loss::Random, &mut state.rng));
            return space.and(Err(io::Error::other("simulated input/output error")));
        }
        file.sync();
        Ok(())
    }
}
