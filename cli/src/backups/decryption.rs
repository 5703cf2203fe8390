//! Decides with which keys a backup is read, and whether it may be unencrypted.
//!
//! Invariant: with a secret, an unencrypted backup is read only if the user named it. Otherwise, write access to the destination would
//! be enough to add an administrator to the restored ring. The same holds for a file that returns to a retired key.

use crate::options::ClientOptions;
use backup::FileError;
use destination::encryption::{self, BackupKeys};
use destination::listing::StoredBackup;
use destination::origin;
use destination::storage::Storage;
use errors::Diagnostic;
use std::io::{self, Cursor, Read};

/// So many bytes show whether a file is encrypted.
pub(super) const START_BYTES: usize = 32;

#[derive(Clone)]
pub(super) struct Decryption {
    keys: BackupKeys,
    /// How many of the keys are not retired.
    trusted: usize,
    has_secret: bool,
    /// Whether the command has selected the backup, and not the user.
    is_selected: bool,
}

impl Decryption {
    pub(super) fn new(target: &ClientOptions, is_selected: bool) -> Result<Decryption, Diagnostic> {
        let texts = target.backup_keys();
        let trusted = target.secrets.as_ref().map_or(0, |secrets| secrets.current().secrets().count());
        Ok(Decryption {
            keys: BackupKeys::parse(&texts)?,
            trusted,
            has_secret: !texts.is_empty(),
            is_selected,
        })
    }

    /// Checks the origin of the last one of a ring's backups, and returns the keys that may open it.
    pub(super) fn of_last(
        &self,
        storage: &dyn Storage,
        history: &[StoredBackup],
    ) -> Result<Decryption, Diagnostic> {
        let Some((chosen, earlier)) = history.split_last() else { return Ok(self.clone()) };
        let keys = origin::check(storage, &self.keys, self.trusted, chosen, earlier)?;
        Ok(Decryption { keys, ..self.clone() })
    }

    /// The content of a file. `fix` says how a user can accept that it is not encrypted.
    pub(super) fn open(
        &self,
        mut file: Box<dyn Read>,
        path: &str,
        fix: &str,
    ) -> Result<Box<dyn Read>, FileError> {
        let mut start = Vec::new();
        file.by_ref().take(ring::to_u64(START_BYTES)).read_to_end(&mut start)?;
        if self.has_secret
            && (self.is_selected || path.ends_with(".age"))
            && !encryption::is_encrypted(&start)
        {
            let cause = "a ring with a secret encrypts its scheduled backups, so this file is older than the secret or has another origin";
            let refusal =
                Diagnostic::new(errors::BACKUP_AMBIGUOUS, format!("{path} is not encrypted"), cause, fix);
            return Err(io::Error::other(refusal).into());
        }
        self.keys.decrypt(Box::new(Cursor::new(start).chain(file)))
    }
}

/// The `fix` for a full backup.
pub(super) const TRUST_FILE: &str = "if you trust the file, pass its own path, which must not end in .age; otherwise select another backup with --at TIME";
