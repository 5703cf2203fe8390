//! The user who gets the files that root creates in a data directory.

use crate::names::{IDENTITY, LOCK};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

/// The user and group of the node of a data directory.
#[derive(Clone, Copy, Debug)]
pub(super) struct Owner {
    user: u32,
    group: u32,
}

impl Owner {
    /// The first owner other than root of a data directory's identity file, its lock file, or the directory
    /// itself. `None` if there is none, or if this process is not root.
    ///
    /// The files come first, because a volume's top directory may belong to root and be writable by the
    /// node's group.
    pub(super) fn of(directory: &Path) -> Option<Owner> {
        if !rustix::process::geteuid().is_root() {
            return None;
        }
        let files = [IDENTITY, LOCK].map(|name| fs::symlink_metadata(directory.join(name)));
        let found =
            files.into_iter().chain([fs::metadata(directory)]).flatten().find(|entry| entry.uid() != 0)?;
        Some(Owner { user: found.uid(), group: found.gid() })
    }

    /// Makes this the owner of a new file or folder, durably.
    pub(super) fn take(self, file: &File) -> io::Result<()> {
        use ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
        match fchown(file, Some(self.user), Some(self.group)) {
            // `fdatasync` need not write the owner.
            Ok(()) => file.sync_all(),
            // Root may lack the capability to change owners, as in a container. The node then runs as root
            // too, so the file may stay root's.
            Err(e) if matches!(e.kind(), InvalidInput | PermissionDenied | Unsupported) => Ok(()),
            Err(e) => Err(e),
        }
    }
}
