//! Keeps backups in S3 or a directory: their names, encryption, verification and retention.
//!
//! All calls block, so a node makes them on a thread of its own.
//!
//! Invariants:
//! 1. A backup is listed only after it was read back and verified.
//! 2. The backups of a ring are ordered by their sequence numbers, never by a clock.
//! 3. A ring deletes only its own files.
//! 4. Only retention deletes a file that verifies.
//! 5. A backup is listed even if the destination refuses, forgets or undoes every deletion, and no object is overwritten.
//!
//! Source: `docs/design/backup-format.md`.

mod directory;
pub mod encryption;
pub mod listing;
pub mod manual;
pub mod name;
pub mod origin;
pub mod pace;
mod retention;
mod s3;
pub mod save;
pub mod storage;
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
    Ok(match location {
        Location::Directory(path) => Box::new(directory::Directory(path.clone())),
        Location::S3 { bucket, prefix } => Box::new(s3::S3::new(bucket, prefix, env)?),
    })
}
