//! The model of a file system behind [`MemoryDisk`](super::MemoryDisk): what is cached, and what is durable.
//!
//! It promises no more than POSIX does. Unsynced sectors, sizes and directory operations reach the disk in
//! any subset, and syncing a file does not sync its name. Only a sector and a rename are atomic.

use crate::SECTOR_BYTES;
use rand_chacha::ChaCha8Rng;
use rand_core::Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::path::{Component, Path, PathBuf};

/// What a power cut loses of the changes that are not synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// Every change.
    All,
    /// No change.
    Nothing,
    /// A random subset of the sectors, file sizes and directory operations.
    Random,
}

/// Decides for each unsynced change whether it reaches the disk.
pub(super) fn survival(loss: Loss, rng: &mut ChaCha8Rng) -> impl FnMut() -> bool {
    // The rate varies, so that long writes also lose or keep just one sector.
    let eighths = match loss {
        Loss::All => 0,
        Loss::Nothing => 8,
        Loss::Random => 1 + rng.next_u32() % 7,
    };
    move || rng.next_u32() % 8 < eighths
}

pub(super) type Inode = u64;
const ROOT: Inode = 0;

/// A directory and a name in it.
pub(super) type Slot = (Inode, OsString);

/// An atomic change to directories: each slot gets an inode, or is removed.
type DirOperation = Vec<(Slot, Option<Inode>)>;

/// A sector whose cached contents may differ from those on disk.
#[derive(Clone, Debug)]
struct StaleSector {
    on_disk: Vec<u8>,
    /// False after a failed sync: the kernel will not write the sector unless it is modified again.
    is_dirty: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct FileData {
    pub(super) cached: Vec<u8>,
    durable_size: usize,
    /// By sector number. Any other sector is the same on disk as in `cached`.
    stale: BTreeMap<usize, StaleSector>,
}

impl FileData {
    /// The caller has extended the file to hold the bytes.
    pub(super) fn write(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        for sector in offset / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES) {
            let start = sector * SECTOR_BYTES;
            let old = &self.cached[start..self.cached.len().min(start + SECTOR_BYTES)];
            let stale = || StaleSector { on_disk: old.to_vec(), is_dirty: true };
            self.stale.entry(sector).or_insert_with(stale).is_dirty = true;
        }
        self.cached[offset..end].copy_from_slice(bytes);
    }

    pub(super) fn sync(&mut self) {
        self.stale.retain(|_, sector| !sector.is_dirty);
        self.durable_size = self.cached.len();
    }

    /// Writes some of the dirty sectors, and marks all of them clean, as Linux does.
    pub(super) fn fail_sync(&mut self, survives: &mut impl FnMut() -> bool) {
        self.stale.retain(|_, sector| !(std::mem::take(&mut sector.is_dirty) && survives()));
    }

    /// Reads the clean sectors from the disk again.
    pub(super) fn evict(&mut self) {
        for (sector, mut stale) in self.stale.extract_if(.., |_, stale| !stale.is_dirty) {
            stale.on_disk.resize(SECTOR_BYTES, 0);
            let cached = self.cached.iter_mut().skip(sector * SECTOR_BYTES);
            cached.zip(stale.on_disk).for_each(|(byte, old)| *byte = old);
        }
    }

    fn power_cut(&mut self, survives: &mut impl FnMut() -> bool) {
        self.fail_sync(survives);
        self.evict();
        if self.durable_size != self.cached.len() && !survives() {
            self.cached.truncate(self.durable_size);
        }
        self.durable_size = self.cached.len();
    }

    /// Changes one byte both in the cache and on disk.
    pub(super) fn corrupt(&mut self, offset: usize, change: impl Fn(u8) -> u8) {
        let stale = self.stale.get_mut(&(offset / SECTOR_BYTES));
        let on_disk = stale.and_then(|sector| sector.on_disk.get_mut(offset % SECTOR_BYTES));
        for byte in self.cached.get_mut(offset).into_iter().chain(on_disk) {
            *byte = change(*byte);
        }
    }

    pub(super) fn truncate(&mut self, size: usize) {
        self.cached.truncate(size);
        self.durable_size = self.durable_size.min(size);
        self.stale.retain(|sector, _| sector * SECTOR_BYTES < size);
    }
}

/// Files and directories. An inode that is not in `files` is a directory.
#[derive(Clone, Debug, Default)]
pub(super) struct Volume {
    pub(super) files: BTreeMap<Inode, FileData>,
    /// The directory entries that a process sees: `durable` with the `unsynced` operations applied.
    cached: BTreeMap<Slot, Inode>,
    durable: BTreeMap<Slot, Inode>,
    unsynced: Vec<DirOperation>,
    last_inode: Inode,
}

fn apply(entries: &mut BTreeMap<Slot, Inode>, operation: DirOperation) {
    for (slot, inode) in operation {
        match inode {
            Some(inode) => entries.insert(slot, inode),
            None => entries.remove(&slot),
        };
    }
}

impl Volume {
    pub(super) fn resolve(&self, path: &Path) -> io::Result<Inode> {
        let mut names = path.components().filter(|part| matches!(part, Component::Normal(_)));
        names.try_fold(ROOT, |directory, name| {
            let slot = (directory, name.as_os_str().to_owned());
            self.cached.get(&slot).copied().ok_or(ErrorKind::NotFound.into())
        })
    }

    pub(super) fn directory(&self, path: &Path) -> io::Result<Inode> {
        let inode = self.resolve(path)?;
        if self.files.contains_key(&inode) { Err(ErrorKind::NotADirectory.into()) } else { Ok(inode) }
    }

    pub(super) fn file(&mut self, inode: Inode) -> io::Result<&mut FileData> {
        self.files.get_mut(&inode).ok_or(ErrorKind::IsADirectory.into())
    }

    fn slot(&self, path: &Path) -> io::Result<Slot> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(ErrorKind::InvalidInput)?;
        Ok((self.directory(parent)?, name.to_owned()))
    }

    pub(super) fn entries(&self, directory: Inode) -> impl Iterator<Item = (&OsString, Inode)> {
        let all = self.cached.range((directory, OsString::new())..(directory + 1, OsString::new()));
        all.map(|((_, name), inode)| (name, *inode))
    }

    /// Every file with its contents, in the order of the paths.
    pub(super) fn walk(&self) -> BTreeMap<PathBuf, &FileData> {
        let mut found = BTreeMap::new();
        let mut pending = vec![(PathBuf::from("/"), ROOT)];
        while let Some((path, inode)) = pending.pop() {
            pending.extend(self.entries(inode).map(|(name, child)| (path.join(name), child)));
            found.extend(self.files.get(&inode).map(|file| (path, file)));
        }
        found
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.cached.values().filter_map(|inode| self.files.get(inode)).map(|file| file.cached.len()).sum()
    }

    fn change(&mut self, operation: DirOperation) {
        apply(&mut self.cached, operation.clone());
        self.unsynced.push(operation);
    }

    /// Creates a directory, or a file if the caller then adds the inode to `files`.
    pub(super) fn create(&mut self, path: &Path) -> io::Result<Inode> {
        let slot = self.slot(path)?;
        if self.cached.contains_key(&slot) {
            return Err(ErrorKind::AlreadyExists.into());
        }
        self.last_inode += 1;
        self.change(vec![(slot, Some(self.last_inode))]);
        Ok(self.last_inode)
    }

    pub(super) fn remove(&mut self, path: &Path) -> io::Result<()> {
        if self.entries(self.resolve(path)?).next().is_some() {
            return Err(ErrorKind::DirectoryNotEmpty.into());
        }
        self.change(vec![(self.slot(path)?, None)]);
        Ok(())
    }

    /// Removes an entry from the cache and from the disk at once.
    pub(super) fn destroy(&mut self, path: &Path) -> io::Result<()> {
        let inode = self.resolve(path)?;
        self.cached.retain(|_, target| *target != inode);
        self.durable.retain(|_, target| *target != inode);
        self.unsynced.retain(|operation| operation.iter().all(|(_, target)| *target != Some(inode)));
        self.drop_unlinked_files();
        Ok(())
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let inode = self.resolve(from)?;
        self.change(vec![(self.slot(from)?, None), (self.slot(to)?, Some(inode))]);
        Ok(())
    }

    pub(super) fn sync_dir(&mut self, directory: Inode) {
        // Syncing a rename between two directories also syncs the earlier operations on its name in the other
        // directory. The loop therefore goes from the newest operation to the oldest.
        let mut slots = BTreeSet::new();
        let (mut synced, mut unsynced) = (Vec::new(), Vec::new());
        while let Some(operation) = self.unsynced.pop() {
            if operation.iter().any(|(slot, _)| slot.0 == directory || slots.contains(slot)) {
                slots.extend(operation.iter().map(|(slot, _)| slot.clone()));
                synced.push(operation);
            } else {
                unsynced.push(operation);
            }
        }
        self.unsynced.extend(unsynced.into_iter().rev());
        synced.into_iter().rev().for_each(|operation| apply(&mut self.durable, operation));
        self.drop_unlinked_files();
    }

    pub(super) fn power_cut(&mut self, survives: &mut impl FnMut() -> bool) {
        for operation in std::mem::take(&mut self.unsynced) {
            if survives() {
                apply(&mut self.durable, operation);
            }
        }
        self.cached = self.durable.clone();
        self.drop_unlinked_files();
        self.files.values_mut().for_each(|file| file.power_cut(survives));
    }

    fn drop_unlinked_files(&mut self) {
        let unsynced = self.unsynced.iter().flatten().filter_map(|(_, inode)| *inode);
        let linked: BTreeSet<Inode> = self.durable.values().copied().chain(unsynced).collect();
        self.files.retain(|inode, _| linked.contains(inode));
    }
}
