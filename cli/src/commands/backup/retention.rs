//! `backup --keep`: deletes the old backups of one ring from a directory.
//!
//! Invariants:
//! 1. A file is deleted only if it is a backup of the ring that was just saved, or has no bytes.
//! 2. A backup with data is deleted only if `keep` newer backups of its ring have data.
//! 3. The backup that was just saved stays, even if a clock was wrong.

use super::destination::is_backup_name;
use backup::{FileError, Reader};
use errors::Diagnostic;
use std::fs::{self, File};
use std::io;
use std::num::NonZeroUsize;
use std::path::Path;

#[derive(Default)]
pub(super) struct Pruned {
    /// The names of the deleted files, oldest first.
    pub(super) deleted: Vec<String>,
    /// The names of the backups that belong to other rings or cannot be read.
    pub(super) foreign: Vec<String>,
}

/// Whether a backup of `ring` has any entry. `None` for a backup of another ring. Reads at most two blocks.
fn has_data(path: &Path, ring: u64) -> Result<Option<bool>, FileError> {
    // Opening a pipe would block.
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() || metadata.len() == 0 {
        return Ok(metadata.is_file().then_some(false));
    }
    let mut file = File::open(path)?;
    let mut reader = Reader::open(&mut file, "")?;
    if reader.header().is_none_or(|header| header.ring != ring) {
        return Ok(None);
    }
    Ok(Some(reader.next_block()?.is_some()))
}

/// Keeps the ring's `keep` newest backups, and its `keep` newest that have data, in the directory of `saved`.
pub(super) fn prune(saved: &Path, ring: u64, keep: NonZeroUsize) -> Result<Pruned, Diagnostic> {
    let mut pruned = Pruned::default();
    match delete_old(saved, ring, keep, &mut pruned) {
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

fn delete_old(saved: &Path, ring: u64, keep: NonZeroUsize, pruned: &mut Pruned) -> io::Result<()> {
    let directory = saved.parent().unwrap_or(Path::new("."));
    let mut names = Vec::new();
    for entry in fs::read_dir(directory)? {
        names.extend(entry?.file_name().into_string().ok().filter(|name| is_backup_name(name)));
    }
    names.sort_by_cached_key(|name| (saved.ends_with(name), name.clone()));

    let (mut newer, mut newer_with_data, mut old) = (0, 0, Vec::new());
    for name in names.into_iter().rev() {
        let Ok(Some(has_data)) = has_data(&directory.join(&name), ring) else {
            pruned.foreign.push(name);
            continue;
        };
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
