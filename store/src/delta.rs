//! The kinds of change of which an incremental backup consists.
//!
//! If the deletions in some scope are not known, the delta *lists* that scope: whatever it does not name
//! there counts as deleted.
//!
//! For example, the keys `a`, `b` and `c` existed at the earlier cut. Since then, `a` was overwritten and `b`
//! was deleted. The delta is `Put(a)`, `Delete(b)`. If the deletion is no longer on record, it is `List`,
//! `Put(a)`, `Keep(c)`.
//!
//! An *entry* is a plain key, or a key, lease or quota of a collection. A *position* names an entry.
//!
//! Invariant: the changes of one delta are in no particular order, and at most one of them names a given key,
//! lease or quota.
//!
//! Source: `docs/design/cuts.md`, "Deltas".

use crate::backup::{BackupEntry, BackupPosition};
use crate::key::Key;
use serde::{Deserialize, Serialize};

/// The most bytes that a change other than a put encodes to, without its names.
const FIELDS_BYTES: usize = 24;

/// One statement of a delta about the state at its cut.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupChange {
    /// This entry exists. It may have been the same before.
    Put(BackupEntry),
    /// This entry does not exist. It may have been absent before.
    Delete(BackupPosition),
    /// This entry of a listed scope exists, and has not changed.
    Keep(BackupPosition),
    /// This collection of a listed partition exists. Its entries are as before, unless other changes name
    /// them.
    KeepCollection(Key),
    /// The delta names all that exists in this scope, because the deletions there are not known.
    List(ListedScope),
}

/// A part of a ring's data of which a delta can give a complete list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ListedScope {
    /// The plain keys of the partition with this number. Each one that exists has a `Put` or a `Keep`.
    Keys(u32),
    /// The collections of the partition with this number. Each one that exists has a `KeepCollection`. The
    /// others have lost their keys, leases and quotas.
    Collections(u32),
    /// The keys of a collection. Each one that exists has a `Put` or a `Keep`.
    Items(Key),
    /// The leases of a collection. Each one that exists has a `Put` or a `Keep`.
    Leases(Key),
}

impl BackupChange {
    /// The entry that it puts, if it does.
    pub fn entry(&self) -> Option<&BackupEntry> {
        if let BackupChange::Put(entry) = self { Some(entry) } else { None }
    }

    /// An upper bound of its encoded size.
    pub fn wire_bytes(&self) -> usize {
        let names_bytes = match self {
            BackupChange::Put(entry) => return entry.wire_bytes(),
            BackupChange::Delete(position) | BackupChange::Keep(position) => match position {
                BackupPosition::Item(name, key) => name.as_bytes().len() + key.as_bytes().len(),
                BackupPosition::Key(name) | BackupPosition::Lease(name, _) | BackupPosition::Quota(name) => {
                    name.as_bytes().len()
                }
            },
            BackupChange::KeepCollection(name)
            | BackupChange::List(ListedScope::Items(name) | ListedScope::Leases(name)) => {
                name.as_bytes().len()
            }
            BackupChange::List(ListedScope::Keys(_) | ListedScope::Collections(_)) => 0,
        };
        FIELDS_BYTES + names_bytes
    }
}
