//! Decides with which keys a backup is read, and whether it may be unencrypted.
//!
//! Invariant: with a secret, an unencrypted backup is read only if the user named it. Otherwise, write access
//! to the destination would be enough to add an administrator to the restored ring. The same holds for a file
//! that is encrypted for a retired key after one with a newer key (see `origin`).

use crate::encryption::{self, BackupKeys};
use crate::listing::StoredBackup;
use crate::origin;
use crate::storage::Storage;
use backup::FileError;
use errors::Diagnostic;
use std::io::{self, Cursor, Read};

/// So many bytes show whether a file is encrypted.
pub const START_BYTES: usize = 32;

/// The keys with which a command or a standby reads backups.
#[derive(Clone)]
pub struct Decryption {
    keys: BackupKeys,
    /// How many of the keys are not retired.
    trusted: usize,
    has_secret: bool,
    /// Whether the command has selected the backup, and not the user.
    is_selected: bool,
}

impl Decryption {
    /// The first `trusted` of these keys belong to secrets that are not retired.
    pub fn new(texts: &[String], trusted: usize, is_selected: bool) -> Result<Decryption, Diagnostic> {
        Ok(Decryption {
            keys: BackupKeys::parse(texts)?,
            trusted,
            has_secret: !texts.is_empty(),
            is_selected,
        })
    }

    /// Checks that the last backup in `history`, which are those of one ring, is not for a retired key after
    /// an earlier one had a newer key. Returns the keys that may open it.
    pub fn of_last(&self, storage: &dyn Storage, history: &[StoredBackup]) -> Result<Decryption, Diagnostic> {
        let Some((chosen, earlier)) = history.split_last() else { return Ok(self.clone()) };
        let keys = origin::check(storage, &self.keys, self.trusted, chosen, earlier)?;
        Ok(Decryption { keys, ..self.clone() })
    }

    /// The decrypted content of a file. With a secret, an unencrypted file is refused if the command has
    /// selected it, or if its name ends with `.age` and so claims that it is encrypted. `fix` says how a user
    /// can accept such a file.
    pub fn open(&self, mut file: Box<dyn Read>, path: &str, fix: &str) -> Result<Box<dyn Read>, FileError> {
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
