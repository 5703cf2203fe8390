//! Decides what becomes of an upload that was not published.
//!
//! Such an upload may be a good backup: its writer may have died at the last step, and a bucket that was replicated or undeleted
//! has the `.partial` objects of all its backups.
//!
//! Invariant: a complete file is deleted only if it was read and found damaged.

use crate::encryption::BackupKeys;
use crate::pace::Supervision;
use crate::storage::Storage;
use backup::Reader;
use errors::{Code, Diagnostic};

/// The errors that are the file's own, and not those of the network, a key or this release.
const DAMAGE: [&Code; 4] =
    [errors::BACKUP_DAMAGED, errors::BACKUP_TRUNCATED, errors::BACKUP_TRAILING, errors::NOT_A_BACKUP];

/// Publishes an upload that verifies, and removes one that is damaged or incomplete. Any other is left as it is.
pub(crate) fn settle(
    storage: &dyn Storage,
    keys: &BackupKeys,
    supervision: &Supervision,
    name: &str,
) -> Result<(), Diagnostic> {
    let file = storage.upload_file(name);
    if !storage.list(&file)?.contains_key(&file) {
        return storage.discard(name);
    }
    let verify = || {
        let content = keys.decrypt(supervision.pace(storage.read(&file)?));
        let verified = content.and_then(|mut content| backup::verify(Reader::open(&mut content, "")?));
        verified.map_err(|e| e.diagnose(&file))
    };
    // The damage may have happened on the way here.
    match verify().or_else(|e| if DAMAGE.contains(&e.code) { verify() } else { Err(e) }) {
        Ok(_) => storage.publish(name),
        Err(e) if DAMAGE.contains(&e.code) => storage.delete(&file).and_then(|()| storage.discard(name)),
        Err(e) if [errors::BACKUP_KEY_MISSING, errors::BACKUP_NEWER].contains(&e.code) => Ok(()),
        Err(e) => Err(e),
    }
}
