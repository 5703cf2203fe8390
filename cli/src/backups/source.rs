//! The content of a backup that is read several times.
//!
//! Invariants:
//! 1. Each pass downloads and decrypts the backup again, so no decrypted byte reaches a disk, and a container needs no
//!    writable directory.
//! 2. With a secret, an unencrypted backup is read only if the user named it. Otherwise, write access to the destination would be
//!    enough to add an administrator to the restored ring. The same holds for a file that returns to a retired key.

use super::stored::Found;
use crate::options::ClientOptions;
use backup::FileError;
use destination::encryption::{self, BackupKeys};
use destination::origin;
use errors::Diagnostic;
use std::fs::File;
use std::io::{self, Cursor, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

/// So many bytes show whether a file is encrypted.
const START_BYTES: usize = 32;

enum Medium {
    File(File),
    Destination(Found),
}

pub(crate) struct BackupSource {
    medium: Medium,
    keys: BackupKeys,
    must_be_encrypted: bool,
    /// The path or URL of the file.
    pub(crate) path: PathBuf,
}

impl BackupSource {
    /// A pipe can be read only once.
    pub(crate) fn of_file(
        file: File,
        path: PathBuf,
        target: &ClientOptions,
    ) -> Result<BackupSource, Diagnostic> {
        BackupSource::new(Medium::File(file), path, target)
    }

    pub(crate) fn of_destination(found: Found, target: &ClientOptions) -> Result<BackupSource, Diagnostic> {
        let path = found.storage.location().file(&found.name).into();
        BackupSource::new(Medium::Destination(found), path, target)
    }

    fn new(medium: Medium, path: PathBuf, target: &ClientOptions) -> Result<BackupSource, Diagnostic> {
        let texts = target.backup_keys();
        let (mut keys, mut is_selected) = (BackupKeys::parse(&texts)?, false);
        if let Medium::Destination(found) = &medium
            && let Some((chosen, earlier)) = found.history.split_last()
        {
            let trusted = target.secrets.as_ref().map_or(0, |secrets| secrets.current().secrets().count());
            (keys, is_selected) = (origin::check(&*found.storage, &keys, trusted, chosen, earlier)?, true);
        }
        let must_be_encrypted =
            !texts.is_empty() && (is_selected || path.extension() == Some("age".as_ref()));
        Ok(BackupSource { medium, keys, must_be_encrypted, path })
    }

    /// Whether it is an unencrypted file or pipe that the user named.
    pub(crate) fn is_plain_file(&self) -> bool {
        let (Medium::File(file), mut start) = (&self.medium, [0; START_BYTES]) else { return false };
        file.read_at(&mut start, 0).is_err() || !encryption::is_encrypted(&start)
    }

    /// About the length of the content, or 0 if that is unknown.
    pub(crate) fn bytes(&self) -> u64 {
        match &self.medium {
            Medium::File(file) => file.metadata().map_or(0, |metadata| metadata.len()),
            Medium::Destination(found) => found.bytes,
        }
    }

    /// Begins a pass over the content.
    pub(crate) fn read(&self) -> Result<Box<dyn Read>, FileError> {
        let mut file: Box<dyn Read> = match &self.medium {
            Medium::File(file) => {
                let mut file = file.try_clone()?;
                // Only a pipe fails.
                _ = file.rewind();
                Box::new(file)
            }
            Medium::Destination(found) => found.storage.read(&found.name).map_err(io::Error::other)?,
        };
        let mut start = Vec::new();
        file.by_ref().take(ring::to_u64(START_BYTES)).read_to_end(&mut start)?;
        if self.must_be_encrypted && !encryption::is_encrypted(&start) {
            return Err(io::Error::other(self.unencrypted()).into());
        }
        self.keys.decrypt(Box::new(Cursor::new(start).chain(file)))
    }

    fn unencrypted(&self) -> Diagnostic {
        Diagnostic::new(
            errors::BACKUP_AMBIGUOUS,
            format!("{} is not encrypted", self.path.display()),
            "a ring with a secret encrypts its scheduled backups, so this file is older than the secret or has another origin",
            "if you trust the file, pass its own path, which must not end in .age; otherwise select another backup with --at TIME",
        )
    }

    pub(crate) fn into_rewindable(self) -> Result<Rewindable, FileError> {
        Ok(Rewindable { pass: self.read()?, source: self })
    }
}

/// A source that stands in for a file. It can seek only to its start.
pub(crate) struct Rewindable {
    pass: Box<dyn Read>,
    source: BackupSource,
}

impl Read for Rewindable {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.pass.read(buffer)
    }
}

impl Seek for Rewindable {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        if position != SeekFrom::Start(0) {
            return Err(io::ErrorKind::NotSeekable.into());
        }
        self.pass = self.source.read().map_err(io::Error::other)?;
        Ok(0)
    }
}
