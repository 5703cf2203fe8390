//! Checks that a backup which a command has selected by its name can be the ring's own.
//!
//! Whoever has a retired secret can still encrypt for its backup key. With write access to the destination, that would be enough to
//! add an administrator to the restored ring.

use crate::encryption::BackupKeys;
use crate::listing::StoredBackup;
use crate::pace::Supervision;
use crate::storage::Storage;
use crate::transfer::Transfer;
use errors::Diagnostic;

/// Returns the keys with which `chosen` may be read. `earlier` are the backups of its ring before it, and the first `trusted` keys
/// are those of secrets that are not retired.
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
        for other in earlier.iter().rev() {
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
        // The file could be replaced before it is read again.
        Some(header) if header.ring == chosen.ring.0 => {
            Ok(keys.first(retired.map_or(trusted, |last| last + 1)))
        }
        Some(header) => Err(doubtful(format!("it holds the ring {}", ring::RingId(header.ring)))),
        None => Err(doubtful("it is a snapshot of etcdctl".to_owned())),
    }
}
