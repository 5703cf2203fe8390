//! The logged commands by which an operator deletes or restores a whole collection, or sets its quotas.
//! `records::admin` applies them.
//!
//! A backup is too large for one log entry, so the restore of a collection takes several steps.
//! `BeginRestore` creates a staged copy that clients cannot see, `Load` fills it, and `FinishKeepingLocks`
//! puts it in the collection's place in one entry.

use crate::backup::BackupEntry;
use crate::record::Index;
use serde::{Deserialize, Serialize};

/// A step on one collection. Its `CommandResult` is `Done` with a revision, unless the variant says
/// otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminStep {
    /// Sets or removes the quota in bytes.
    SetQuota {
        /// The limit on the collection's keys and leases.
        quota_bytes: Option<u64>,
    },
    /// Removes the collection with its keys, leases, history and quota. The result is `Aborted` if there is
    /// none.
    Delete,
    /// Creates an empty staged copy, in place of any earlier one. The resulting revision identifies the
    /// restore.
    BeginRestore {
        /// All later revisions are at least this.
        first_version: Index,
    },
    /// Adds entries to the staged copy, in any order and whichever collection they name. Loading an entry
    /// again changes nothing. The result is `Aborted` if the copy is gone.
    Load {
        /// The revision that `BeginRestore` has returned.
        restore: Index,
        /// The collection's keys, leases and quota. Keys outside any collection are ignored.
        entries: Vec<BackupEntry>,
    },
    /// Replaces the collection with the staged copy. The result is `Aborted` if the copy is gone.
    FinishRestore {
        /// The restore.
        restore: Index,
        /// Without this, the result is `Conflict` and the copy is discarded if the collection has keys or
        /// leases.
        may_overwrite: bool,
    },
    /// Discards the staged copy, if it still exists.
    CancelRestore {
        /// The restore.
        restore: Index,
    },
    /// Like `FinishRestore`, but clients keep the locks that they hold in the collection now. The restore may
    /// bring back a lease that has ended since the backup, but a commit that requires such a lease is
    /// refused. So a former holder of a lock cannot write again.
    FinishKeepingLocks {
        /// The restore.
        restore: Index,
        /// As in `FinishRestore`.
        may_overwrite: bool,
    },
    /// Sets or removes the quota in keys.
    SetKeyQuota {
        /// The limit on the number of the collection's keys.
        quota_keys: Option<u64>,
    },
}

impl AdminStep {
    /// Whether it may replace or remove the keys of its collection.
    pub fn replaces_keys(&self) -> bool {
        match self {
            AdminStep::Delete | AdminStep::FinishRestore { .. } | AdminStep::FinishKeepingLocks { .. } => {
                true
            }
            AdminStep::SetQuota { .. }
            | AdminStep::SetKeyQuota { .. }
            | AdminStep::BeginRestore { .. }
            | AdminStep::Load { .. }
            | AdminStep::CancelRestore { .. } => false,
        }
    }

    pub(crate) fn wire_bytes(&self) -> usize {
        if let AdminStep::Load { entries, .. } = self {
            entries.iter().map(BackupEntry::wire_bytes).sum()
        } else {
            0
        }
    }
}
