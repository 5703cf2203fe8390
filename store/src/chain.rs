//! The types with which an incremental backup is read: where a partition stood at the last backup, and how
//! far the reading of its changes has come. `records::backup` produces them.
//!
//! At each cut, a backup stores a `PartitionMark` for every partition. The next delta is read from that mark,
//! one page at a time (`DeltaPageBuilder`), and each page ends with a `DeltaCursor`. A *probe* only asks
//! whether anything has changed since the last cut.
//!
//! Source: `docs/design/cuts.md`, "Deltas".

use crate::collection::LeaseId;
use crate::delta::BackupChange;
use crate::key::Key;
use crate::record::Index;
use crate::restore::RestoreState;
use serde::{Deserialize, Serialize};

/// What a later delta needs to know of a partition's state. It is valid at every replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionMark {
    /// The last applied log entry.
    pub index: Index,
    /// The version of that entry.
    pub version: Index,
    /// Every later write of a plain key has a higher version. This is `version`, unless a transaction holds a
    /// write lock: its write will get the version of the lock. With a lock from version 90 and `version` 100,
    /// the watermark is 89.
    pub watermark: Index,
}

impl PartitionMark {
    /// Whether a transaction had locked a key in order to write it.
    pub fn has_write_locks(&self) -> bool {
        self.watermark < self.version
    }
}

/// What a leader reports of its partition for a cut or a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionProgress {
    /// Where it stands.
    pub mark: PartitionMark,
    /// The index after which no entry has changed a client's key, lease or quota. A replica that came from a
    /// snapshot does not know the earlier changes, and reports at least the snapshot's index.
    pub changed: Index,
    /// About the number of keys, leases and quotas that a full backup of the partition would have.
    pub entries: u64,
    /// Whether a backup is being restored into it, or was.
    pub restore: RestoreState,
}

impl PartitionProgress {
    /// Whether clients' data may differ from that at a mark. A transaction with a lock here may have
    /// committed elsewhere.
    pub fn has_changed_since(&self, since: &PartitionMark) -> bool {
        self.changed > since.index || self.mark.has_write_locks()
    }
}

/// The end of a page of a partition's changes. The plain keys come first, and then each collection with its
/// leases and keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeltaCursor {
    /// No change was read yet.
    #[default]
    Start,
    /// After a plain key.
    Key(Key),
    /// After a lease of a collection.
    Lease(Key, LeaseId),
    /// After a key of a collection.
    Item {
        /// The collection.
        collection: Key,
        /// The key.
        key: Key,
        /// Whether the delta names all keys of the collection, and not only the changed ones. It does if the
        /// tombstones of deletions may be gone, so that a key which is not named counts as deleted.
        is_listed: bool,
    },
    /// After a whole collection.
    Collection(Key),
    /// All changes were read.
    End,
}

impl DeltaCursor {
    /// The bytes of its names.
    pub fn wire_bytes(&self) -> usize {
        match self {
            DeltaCursor::Start | DeltaCursor::End => 0,
            DeltaCursor::Key(name) | DeltaCursor::Lease(name, _) | DeltaCursor::Collection(name) => {
                name.as_bytes().len()
            }
            DeltaCursor::Item { collection, key, .. } => collection.as_bytes().len() + key.as_bytes().len(),
        }
    }
}

/// Collects the changes of one page, which can cover several partitions.
#[derive(Debug)]
pub struct DeltaPageBuilder {
    /// The changes so far.
    pub changes: Vec<BackupChange>,
    /// The room that is left. The work of skipping unchanged keys uses it up too, so a page can be full
    /// without any change.
    bytes_left: usize,
}

impl DeltaPageBuilder {
    /// An empty page that is full at about this size.
    pub fn new(bytes_max: usize) -> DeltaPageBuilder {
        // A page that began full would never move its cursor.
        DeltaPageBuilder { changes: Vec::new(), bytes_left: bytes_max.max(1) }
    }

    /// Whether it has reached its limit on size and work.
    pub fn is_full(&self) -> bool {
        self.bytes_left == 0
    }

    pub(crate) fn count_work(&mut self, bytes: usize) {
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
    }

    pub(crate) fn push(&mut self, change: BackupChange) {
        self.count_work(change.wire_bytes());
        self.changes.push(change);
    }
}
