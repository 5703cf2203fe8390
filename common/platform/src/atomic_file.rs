//! Replaces a file atomically and durably.
//!
//! Invariants:
//! 1. A reader, also after a power cut, finds the old or the new contents. Once the write has returned, it
//!    finds the new ones.
//! 2. The new contents are never readable by a user who could not read the finished file.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;

/// The mode of a file that only its owner can read and write.
pub const PRIVATE_MODE: u32 = 0o600;

/// Who can read a file after it was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readers {
    /// Only the user of this process, whatever was at the path before.
    OnlyOwner,
    /// Those of the file that is replaced, because a node that reads it may run as another user. The file
    /// keeps its owner, group, mode and ACL, and a symbolic link to it stays a link.
    Unchanged {
        /// The mode of a file that does not exist yet, before the umask is applied.
        new_mode: u32,
    },
}

/// Creates or replaces the file at `path`. It blocks.
pub fn write(path: &Path, contents: &[u8], readers: Readers) -> io::Result<()> {
    let (path, old, mode) = match readers {
        Readers::OnlyOwner => (path.to_owned(), None, PRIVATE_MODE),
        Readers::Unchanged { new_mode } => match File::open(path) {
            Ok(old) => (fs::canonicalize(path)?, Some(old), PRIVATE_MODE),
            Err(error) if error.kind() == ErrorKind::NotFound => (path.to_owned(), None, new_mode),
            Err(error) => return Err(error),
        },
    };
    let mut new = tempfile::Builder::new()
        .prefix(".kvnode-new-")
        .permissions(Permissions::from_mode(mode))
        .tempfile_in(directory_of(&path))?;
    if let Some(old) = old {
        let metadata = old.metadata()?;
        fchown(new.as_file(), Some(metadata.uid()), Some(metadata.gid()))?;
        // With an ACL, the group bits of the mode are its mask. Set first, they would open the file to the
        // whole group.
        crate::copy_acl(&old, new.as_file())?;
        new.as_file().set_permissions(metadata.permissions())?;
    }
    new.as_file_mut().write_all(contents)?;
    new.as_file().sync_all()?;
    new.persist(&path)?;
    sync_name(&path)
}

/// Makes the name of a new or renamed file durable, by syncing its directory.
pub fn sync_name(path: &Path) -> io::Result<()> {
    // A directory without read permission cannot be opened, and some network file systems cannot sync a
    // directory. The file is in place all the same.
    let impossible = [ErrorKind::PermissionDenied, ErrorKind::InvalidInput, ErrorKind::Unsupported];
    match File::open(directory_of(path)).and_then(|directory| directory.sync_all()) {
        Err(error) if impossible.contains(&error.kind()) => Ok(()),
        result => result,
    }
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
