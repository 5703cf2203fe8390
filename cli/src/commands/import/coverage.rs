//! Decides whether a file proves that a key did not exist. `import --delete` deletes the keys that the file
//! lacks, so it needs that proof.
//!
//! Invariant: only a verified backup of all partitions is such a proof. It counts for the plain keys, or for
//! a collection, only if it has at least one key there.

use super::key_versions::KeyVersions;
use crate::input::usage;
use backup::Header;
use errors::text::shell_word;
use errors::{Diagnostic, count_text, key_text};
use ring::RingId;
use std::sync::Arc;

const WITHOUT_DELETE: &str = "omit --delete to only create and overwrite keys";

/// What a verified backup has in the scope of an import.
pub(super) struct Coverage {
    pub(super) time_ms: u64,
    pub(super) ring: RingId,
    /// Its keys, including those with a lease.
    pub(super) keys: Arc<KeyVersions>,
    /// The number of those with a lease.
    pub(super) leased: u64,
    /// Whether some of its keys get their full TTL, instead of their time of expiry.
    pub(super) restarts_ttls: bool,
    /// A warning if it has no key with the import's prefixes.
    pub(super) absence: Option<String>,
}

fn message(file: &str) -> String {
    format!("{file} cannot show which keys to delete")
}

fn key_space(collection: Option<&str>) -> String {
    collection
        .map_or_else(|| "the plain keys".to_owned(), |name| format!("the collection \"{}\"", key_text(name)))
}

pub(super) fn not_a_backup(file: &str) -> Diagnostic {
    let cause = "it is not a backup, and an export may be filtered without any sign of that";
    usage(message(file), cause, format!("pass a backup or a destination of backups, or {WITHOUT_DELETE}"))
}

/// Fails unless a backup with this header has all keys of a collection, or all plain keys.
pub(super) fn check_header(file: &str, header: &Header, collection: Option<&str>) -> Result<(), Diagnostic> {
    if header.is_partial() {
        let cause = format!(
            "it is a partial backup, which lacks {}",
            count_text(header.missing().count(), "partition")
        );
        let fix = format!("pass a whole backup, or add --partial and {WITHOUT_DELETE}");
        return Err(Diagnostic::new(errors::BACKUP_PARTIAL, message(file), cause, fix));
    }
    match header.collection.as_deref() {
        Some(saved) if Some(saved) != collection => Err(usage(
            message(file),
            format!("it has only {}, and nothing about {}", key_space(Some(saved)), key_space(collection)),
            format!("pass --collection {}, or a backup of the whole ring", shell_word(saved)),
        )),
        Some(_) | None => Ok(()),
    }
}

/// The error for a backup without any key there. It may be of a wiped ring or the wrong one, and the import
/// would delete everything.
pub(super) fn lacks_key_space(file: &str, collection: Option<&str>) -> Diagnostic {
    let cause = match collection {
        Some(_) => format!("it has no key at all in {}", key_space(collection)),
        None => "it has no plain key at all".to_owned(),
    };
    let fix = "check --collection and the time of the backup; to only delete keys, use 'kvnode del --prefix'";
    usage(message(file), cause, fix)
}
