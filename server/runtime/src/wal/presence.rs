//! Notices that the files of a running node were deleted, moved, truncated or replaced.
//!
//! Writes to an open file succeed even after it has lost its name, but a restart finds only what the path
//! leads to.
//!
//! Invariant: a check fails only if a restart would not find a file that it needs, as this process wrote it.

use platform::fingerprint;
use platform::types::Fingerprint;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// A file that a restart needs, and no longer finds.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Vanished {
    #[error("{} was deleted or moved", .0.display())]
    Missing(PathBuf),
    #[error("{} was truncated or replaced by another file", .0.display())]
    Replaced(PathBuf),
}

/// The files of a log, as they were when they were first checked.
#[derive(Debug)]
pub(super) struct Presence {
    directory: PathBuf,
    /// The directory's `ctime` in seconds and nanoseconds, read just before the last complete check.
    directory_changed: Option<(i64, i64)>,
    files: BTreeMap<PathBuf, Fingerprint>,
}

impl Presence {
    pub(super) fn new(directory: PathBuf) -> Presence {
        Presence { directory, directory_changed: None, files: BTreeMap::new() }
    }

    fn directory_changed(&self) -> Option<(i64, i64)> {
        self.directory.metadata().ok().map(|status| (status.ctime(), status.ctime_nsec()))
    }

    /// Checks the `active` segment, and all `needed` files if the directory has changed. That usually takes
    /// two system calls.
    pub(super) fn check_changed(
        &mut self,
        active: &Path,
        needed: impl FnOnce() -> Vec<PathBuf>,
    ) -> Result<(), Vanished> {
        if self.files.contains_key(active) && self.directory_changed() == self.directory_changed {
            return self.check_file(active).map(drop);
        }
        self.check_all(needed())
    }

    /// Checks the `needed` files, and forgets all others.
    pub(super) fn check_all(&mut self, needed: Vec<PathBuf>) -> Result<(), Vanished> {
        self.directory_changed = self.directory_changed();
        let mut files = BTreeMap::new();
        for path in needed {
            files.extend(self.check_file(&path)?.map(|found| (path, found)));
        }
        self.files = files;
        Ok(())
    }

    /// Returns the fingerprint to remember; `None` if the file is new and cannot be examined now.
    fn check_file(&self, path: &Path) -> Result<Option<Fingerprint>, Vanished> {
        use ErrorKind::{NotADirectory, NotFound, StaleNetworkFileHandle};
        let known = self.files.get(path).copied();
        match fingerprint(path) {
            Ok(found) if known.is_none_or(|known| known == found) => Ok(Some(found)),
            Ok(_) => Err(Vanished::Replaced(path.to_owned())),
            Err(e) if matches!(e.kind(), NotFound | NotADirectory | StaleNetworkFileHandle) => {
                Err(Vanished::Missing(path.to_owned()))
            }
            // Other errors say nothing about the file. A failing disk also fails the next write.
            Err(_) => Ok(known),
        }
    }
}
