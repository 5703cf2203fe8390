//! Compares a file with the backup that was just taken, which may replace or outdate it.
//!
//! Invariant: a backup with data is replaced only by a backup with data of the same ring and collection.

use backup::{FileError, Header, Reader, Summary};
use destination::encryption::BackupKeys;
use errors::text::shell_path;
use errors::{Diagnostic, key_text};
use ring::RingId;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;

/// A backup that is in a file already.
pub(super) struct Earlier {
    /// A snapshot of etcdctl has none.
    pub(super) header: Option<Header>,
    /// Whether it has any key or lease.
    pub(super) has_data: bool,
}

impl Earlier {
    /// Reads up to the first key. The file must be a regular one.
    pub(super) fn read(path: &Path, keys: &BackupKeys) -> Result<Earlier, FileError> {
        let mut content = keys.decrypt(Box::new(File::open(path)?))?;
        let mut reader = Reader::open(&mut content, "etcd")?;
        let header = reader.header().cloned();
        // A quota does not count as data, because a collection keeps it when it loses its keys.
        while let Some(block) = reader.next_block()? {
            if block.entries()?.iter().any(|entry| entry.quota().is_none()) {
                return Ok(Earlier { header, has_data: true });
            }
        }
        Ok(Earlier { header, has_data: false })
    }

    /// Why a new backup cannot take its place.
    fn difference(&self, new: &Summary) -> Option<String> {
        let what = |header: &Header| match &header.collection {
            Some(name) => format!("collection \"{}\" of ring {}", key_text(name), RingId(header.ring)),
            None => format!("ring {}", RingId(header.ring)),
        };
        let is_empty = new.counts.keys + new.counts.collection_keys + new.counts.leases == 0;
        match (&self.header, &new.header) {
            _ if !self.has_data => None,
            (Some(old), Some(new)) if (old.ring, &old.collection) != (new.ring, &new.collection) => {
                Some(format!("it holds {}, and the new backup holds {}", what(old), what(new)))
            }
            (None, _) => Some("it is a snapshot that etcdctl has saved".to_owned()),
            (Some(_), _) => is_empty.then(|| "it has data, and the new backup has none".to_owned()),
        }
    }
}

/// Fails if the file at `path` may be the only copy of some data.
pub(super) fn check_replaceable(path: &Path, new: &Summary, keys: &BackupKeys) -> Result<(), Diagnostic> {
    if fs::metadata(path).map_or_else(|e| e.kind() == ErrorKind::NotFound, |found| found.len() == 0) {
        return Ok(());
    }
    let cause = match Earlier::read(path, keys) {
        Ok(earlier) => earlier.difference(new),
        // Nothing can be restored from these.
        Err(FileError::Foreign | FileError::Truncated(_) | FileError::Damaged { .. }) => None,
        Err(error) => Some(format!("it may be a backup, but cannot be read: {error}")),
    };
    let Some(cause) = cause else { return Ok(()) };
    let fix = format!(
        "if the ring has lost its data, run 'kvnode restore {}'; otherwise move that file away, or name another",
        shell_path(path)
    );
    let message = format!("{} was not replaced, so no backup was saved", path.display());
    Err(Diagnostic::new(errors::BACKUP_NOT_REPLACED, message, cause, fix))
}
