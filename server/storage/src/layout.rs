//! Lists, creates, renames and syncs the entries of a data directory.
//!
//! The directory holds the WAL, here called the *log*, in numbered files, its *segments*, and the file
//! `identity`. `names` explains the other entries. Some are folders that exist only while a log is being set
//! aside, or replaced by one that an offline recovery has written.

use crate::disk::{Access, Disk};
use crate::error::{Error, IoContext};
use crate::file::OpenFile;
use crate::names::{
    IDENTITY_PENDING, LOCK, NEXT_SEGMENT, NFS_DELETED_PREFIX, RECOVERED_COMPLETE, RECOVERED_MOVING,
    RECOVERED_PENDING, SAFEGUARD_PREFIX, SET_ASIDE_PENDING, SET_ASIDE_PREFIX, SPARE_SEGMENT, SYSTEM_ENTRIES,
    segment_number,
};
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The sorted names in a directory.
#[derive(Debug)]
pub(crate) struct Listing(Vec<OsString>);

impl Listing {
    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|entry| entry == name)
    }

    /// The numbers of the segments, in ascending order.
    pub(crate) fn segments(&self) -> Vec<u64> {
        self.0.iter().filter_map(|name| segment_number(name)).collect()
    }

    /// The number of logs that were set aside.
    pub(crate) fn set_aside_count(&self) -> usize {
        self.0.iter().filter(|name| name.to_string_lossy().starts_with(SET_ASIDE_PREFIX)).count()
    }

    /// The entries that belong to the current log, or to another program. That leaves out those of the file
    /// system, the lock, the files that record the node's security settings (its *safeguards*), and the
    /// folders of set-aside and recovered logs.
    pub(crate) fn contents(&self) -> impl Iterator<Item = &OsString> {
        let own = [LOCK, SET_ASIDE_PENDING, RECOVERED_PENDING, RECOVERED_COMPLETE, RECOVERED_MOVING];
        self.0.iter().filter(move |name| {
            let name = name.to_string_lossy();
            !own.iter().chain(&SYSTEM_ENTRIES).any(|known| name == *known)
                && ![SAFEGUARD_PREFIX, SET_ASIDE_PREFIX, NFS_DELETED_PREFIX]
                    .iter()
                    .any(|prefix| name.starts_with(prefix))
        })
    }

    /// An entry which suggests that the directory belongs to another program. It may be `identity`, so the
    /// caller has to check whether that file is ours.
    pub(crate) fn foreign_entry(&self) -> Option<&OsString> {
        // A segment or a move in progress proves that the directory is ours, whatever else it holds.
        if self.has(SET_ASIDE_PENDING) || self.has(RECOVERED_MOVING) || !self.segments().is_empty() {
            return None;
        }
        // A node may have left these temporary files before it had a segment.
        let files = [IDENTITY_PENDING, SPARE_SEGMENT, NEXT_SEGMENT];
        self.contents().find(|name| !files.iter().any(|file| name == file))
    }
}

/// A directory on a disk. Its errors name the file.
#[derive(Clone, Debug)]
pub(crate) struct Folder {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) path: PathBuf,
}

impl Folder {
    pub(crate) fn free_bytes(&self) -> Result<u64, Error> {
        self.disk.free_bytes(&self.path).context("read the free space of", &self.path)
    }

    pub(crate) fn child(&self, name: &str) -> Folder {
        Folder { disk: self.disk.clone(), path: self.path.join(name) }
    }

    pub(crate) fn list(&self) -> Result<Listing, Error> {
        let mut names = self.disk.list(&self.path).context("list", &self.path)?;
        names.sort();
        Ok(Listing(names))
    }

    pub(crate) fn sync(&self) -> Result<(), Error> {
        self.disk.sync_dir(&self.path).context("sync", &self.path)
    }

    pub(crate) fn open(&self, name: &str, access: Access) -> Result<OpenFile, Error> {
        let path = self.path.join(name);
        let operation = if access == Access::Create { "create" } else { "open" };
        Ok(OpenFile { file: self.disk.open(&path, access).context(operation, &path)?, path })
    }

    /// Deletes a file if it exists.
    pub(crate) fn remove(&self, name: &str) -> Result<(), Error> {
        let path = self.path.join(name);
        match self.disk.remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result.context("delete", &path),
        }
    }

    pub(crate) fn rename(&self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> Result<(), Error> {
        let from = self.path.join(from);
        self.disk.rename(&from, &self.path.join(to)).context("rename", &from)
    }

    /// Creates a file of `size` zeros, without syncing it. Leaves no file behind on a full disk.
    pub(crate) fn create_zeroed(&self, name: &str, size: u64) -> Result<OpenFile, Error> {
        let created = self.open(name, Access::Create).and_then(|file| file.allocate(size).map(|()| file));
        self.discard_if_full(name, created)
    }

    /// Deletes a file that holds nothing of value if preparing it has failed for lack of space. That includes
    /// a failed sync, which is not retried because the file is gone.
    pub(crate) fn discard_if_full<T>(&self, name: &str, result: Result<T, Error>) -> Result<T, Error> {
        let result = result.map_err(|error| error.or_full(&self.path.join(name)));
        if matches!(result, Err(Error::Full { .. })) {
            self.remove(name)?;
        }
        result
    }

    /// Creates the directory and its parents, where they are missing.
    pub(crate) fn create(&self) -> Result<(), Error> {
        let is_missing = |path: &&Path| self.disk.list(path).is_err_and(|e| e.kind() == ErrorKind::NotFound);
        let ancestors = self.path.ancestors().filter(|path| !path.as_os_str().is_empty());
        let missing: Vec<&Path> = ancestors.take_while(is_missing).collect();
        for path in missing.into_iter().rev() {
            match self.disk.create_dir(path) {
                // Nodes that start together may share a missing parent.
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                result => result.context("create", path)?,
            }
        }
        Ok(())
    }

    /// Makes the directory's own name durable, and those of its parents.
    pub(crate) fn sync_ancestors(&self) -> Result<(), Error> {
        use ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem};
        for path in self.path.ancestors().skip(1) {
            let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
            match self.disk.sync_dir(path) {
                // This process cannot have created anything in such a directory.
                Err(e) if matches!(e.kind(), InvalidInput | PermissionDenied | ReadOnlyFilesystem) => {}
                result => result.context("sync", path)?,
            }
        }
        Ok(())
    }
}
