//! Checks that a backup which a command has selected in a destination was not planted there.
//!
//! A holder of a retired secret can still encrypt for its backup key. With write access to the destination,
//! that person could add a backup that contains a new administrator, and wait for it to be restored.
//!
//! A ring does not go back to a retired key, so the order of the backups gives such a file away. For example,
//! backup 1 has the retired key, backup 2 the current one, and backup 3 the retired one again. Backup 1 is
//! accepted, because it may predate the rotation. Backup 3 is refused.
//!
//! Of a chain, only the last link is checked. It names the SHA-256 of the link before it, and so vouches for
//! all of them.

use crate::encryption::BackupKeys;
use crate::listing::StoredBackup;
use crate::name::is_delta;
use crate::pace::Supervision;
use crate::storage::Storage;
use crate::transfer::Transfer;
use errors::Diagnostic;

/// Returns the keys with which `chosen` may be read. `earlier` are the backups and deltas of its ring before
/// it.
///
/// The first `trusted` keys belong to secrets that are not retired. The retired keys follow, newest first.
pub fn check(
    storage: &dyn Storage,
    keys: &BackupKeys,
    trusted: usize,
    chosen: &StoredBackup,
    earlier: &[StoredBackup],
) -> Result<BackupKeys, Diagnostic> {
    let path = storage.location().file(&chosen.name);
    let doubtful = |cause: String| {
        let fix = "find out who wrote it; name an earlier file of 'kvnode backup list', or this one if you trust it";
        Diagnostic::new(
            errors::BACKUP_AMBIGUOUS,
            format!("{path} may not be a backup of {}", chosen.ring),
            cause,
            fix,
        )
    };
    let position = |backup: &StoredBackup| {
        keys.position_for(&mut storage.read(&backup.name)?).map_err(|e| e.diagnose(&backup.name))
    };
    let retired = position(chosen)?.filter(|position| *position >= trusted);
    if let Some(retired) = retired {
        // A new key is soon followed by a base, so only the full backups and the last delta are read. A delta
        // with the size 0 is missing.
        let last_delta = earlier.iter().rfind(|other| is_delta(&other.name) && other.bytes > 0);
        for other in last_delta.into_iter().chain(earlier.iter().rev().filter(|other| !is_delta(&other.name)))
        {
            if position(other)?.is_some_and(|position| position < retired) {
                let cause = format!(
                    "it is encrypted for a retired key, but follows {}, which has a newer one",
                    other.name
                );
                return Err(doubtful(cause));
            }
        }
    }
    let transfer = Transfer { storage, keys, supervision: &Supervision::without_rests() };
    match transfer.header(&chosen.name)?.map_err(|e| e.diagnose(&path))? {
        Some(header) if header.ring == chosen.ring.0 => {
            // The caller reads the file again, and it could be replaced before that. So the caller gets no
            // key that is older than the one which was checked.
            Ok(keys.first(retired.map_or(trusted, |last| last + 1)))
        }
        Some(header) => Err(doubtful(format!("it holds the ring {}", ring::RingId(header.ring)))),
        None => Err(doubtful("it is a snapshot of etcdctl".to_owned())),
    }
}
