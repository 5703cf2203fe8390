//! Keeps backups in S3 or a directory: their names, encryption, verification and retention.
//!
//! All calls block, so a node makes them on a thread of its own.
//!
//! Invariants:
//! 1. A backup is listed only after it was read back and verified.
//! 2. The backups of a ring are ordered by their sequence numbers, never by a clock.
//! 3. A ring deletes only its own files.
//! 4. Only retention deletes a file that verifies.
//! 5. A backup is listed even if the destination refuses, forgets or undoes every deletion, and no backup is
//!    overwritten.
//! 6. A delta follows only a link that its own ring has recorded, and no file of a chain is deleted before
//!    those that need it.
//! 7. A full backup counts as saved only if the listing that a restore makes has it.
//!
//! Source: `docs/design/backup-format.md`.

pub mod chain;
pub mod decryption;
mod deltas;
mod directory;
pub mod encryption;
mod fork;
pub mod line;
pub mod listing;
pub mod manual;
pub mod name;
pub mod origin;
pub mod pace;
pub mod points;
pub mod read_ahead;
mod retention;
mod s3;
pub mod save;
pub mod sign_of_life;
pub mod storage;
mod stored_backup;
#[cfg(test)]
mod test_bucket;
mod tidy;
pub mod transfer;

use config::backup::Location;
use errors::Diagnostic;
use std::collections::BTreeMap;
use storage::Storage;

/// Prepares access to a location, without contacting it. `env` has the variables of AWS.
pub fn open(location: &Location, env: &BTreeMap<String, String>) -> Result<Box<dyn Storage>, Diagnostic> {
    Ok(open_sendable(location, env)?)
}

/// Like [`open`], for a caller that keeps the access, and with it a temporary key, from one thread to the
/// next.
pub fn open_sendable(
    location: &Location,
    env: &BTreeMap<String, String>,
) -> Result<Box<dyn Storage + Send>, Diagnostic> {
    Ok(match location {
        Location::Directory(path) => Box::new(directory::Directory(path.clone())),
        Location::S3 { bucket, prefix } => Box::new(s3::S3::new(bucket, prefix, env)?),
    })
}
