//! `backup --keep`: deletes the old backups of one ring, or of one of its collections, from a directory.
//!
//! Invariants:
//! 1. A file is deleted only if it is a backup of the ring and collection that were just saved, or has no
//!    bytes.
//! 2. A backup with data is deleted only if `keep` newer backups of that ring and collection have data.
//! 3. The backup that was just saved stays, even if a clock was wrong.

use super::earlier::Earlier;
use super::output_file::is_backup_name;
use backup::{FileError, Header};
use destination::encryption::BackupKeys;
use errors::Diagnostic;
use std::fs;
use std::io;
use std::num::NonZeroUsize;
use std::path::Path;

#[derive(Default)]
pub(super) struct Pruned {
    /// The names of the deleted files, oldest first.
    pub(super) deleted: Vec<String>,
    /// The names of the backups that belong to other rings, are partial or cannot be read.
    pub(super) foreign: Vec<String>,
}

/// Whether a backup has any key or lease. `None` if it is partial, or of another ring or collection than
/// `saved`.
fn has_data(path: &Path, saved: &Header, keys: &BackupKeys) -> Result<Option<bool>, FileError> {
    // Anything but a file is left alone, since opening a pipe would block. A file without bytes has no
    // header, and counts as an empty backup of this ring (invariant 1).
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() || metadata.len() == 0 {
        return Ok(metadata.is_file().then_some(false));
    }
    let Earlier { header, has_data } = Earlier::read(path, keys)?;
    let is_own = header.is_some_and(|header| {
        !header.is_partial() && header.ring == saved.ring && header.collection == saved.collection
    });
    Ok(is_own.then_some(has_data))
}

/// Keeps the `keep` newest backups like `saved`, and the `keep` newest that have data, in its directory.
pub(super) fn prune(
    saved: &Path,
    header: &Header,
    keep: NonZeroUsize,
    keys: &BackupKeys,
) -> Result<Pruned, Diagnostic> {
    let mut pruned = Pruned::default();
    match delete_old(saved, header, keep, keys, &mut pruned) {
        Ok(()) => Ok(pruned),
        Err(e) => {
            let message = format!("{} was saved, but older backups cannot be deleted", saved.display());
            let cause = match pruned.deleted.as_slice() {
                [] => e.to_string(),
                deleted => format!("{e}; already deleted: {}", deleted.join(", ")),
            };
            Err(Diagnostic::new(
                errors::BACKUP_UNWRITABLE,
                message,
                cause,
                "check the directory's permissions",
            ))
        }
    }
}

fn delete_old(
    saved: &Path,
    header: &Header,
    keep: NonZeroUsize,
    keys: &BackupKeys,
    pruned: &mut Pruned,
) -> io::Result<()> {
    let directory = saved.parent().unwrap_or(Path::new("."));
    let (mut names, collection) = (Vec::new(), header.collection.as_deref());
    for entry in fs::read_dir(directory)? {
        names.extend(entry?.file_name().into_string().ok().filter(|name| is_backup_name(name, collection)));
    }
    // Oldest first, by the time with which every name ends. The saved file comes last (invariant 3).
    names.sort_by_cached_key(|name| (saved.ends_with(name), name.rsplit('-').next().map(str::to_owned)));

    let (mut newer, mut newer_with_data, mut old) = (0, 0, Vec::new());
    for name in names.into_iter().rev() {
        let Ok(Some(has_data)) = has_data(&directory.join(&name), header, keys) else {
            pruned.foreign.push(name);
            continue;
        };
        // A backup with data is displaced only by newer ones with data (invariant 2), and an empty one by
        // any.
        if (if has_data { newer_with_data } else { newer }) >= keep.get() {
            old.push(name);
        }
        newer += 1;
        newer_with_data += usize::from(has_data);
    }
    pruned.foreign.reverse();
    for name in old.into_iter().rev() {
        match fs::remove_file(directory.join(&name)) {
            Ok(()) => pruned.deleted.push(name),
            // A concurrent backup has deleted it.
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            Err(e) => return Err(io::Error::new(e.kind(), format!("{name}: {e}"))),
        }
    }
    Ok(())
}
