//! Restores: loading a backup's entries into a partition that is closed to clients.
//!
//! A version is normally the index of a log entry. A restored partition adds an offset to it, so that its versions
//! continue above those of the ring that the backup came from.
//!
//! Invariants:
//! 1. The version offset never decreases.
//! 2. Between `Begin` and `Finish`, only the steps of that restore change keys and leases.
//! 3. `Begin` discards no client's key or lease.
//!
//! Source: `docs/protocol.md`, "Backup and restore".

use crate::backup::BackupEntry;
use crate::command::CommandResult;
use crate::key::Key;
use crate::record::Index;
use crate::records::Records;
use crate::snapshot_progress::SnapshotCursor;
use serde::{Deserialize, Serialize};

/// The highest version to which a partition can be raised. It leaves space below etcd's limit of 2^63.
pub const FIRST_VERSION_MAX: Index = 1 << 62;

/// Identifies one run of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreId {
    /// A fingerprint of the backup.
    pub backup: u64,
    /// A random number.
    pub run: u64,
}

/// The last restore of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreState {
    /// There was none, or it was cancelled.
    #[default]
    None,
    /// It is in progress, and clients are refused.
    Loading(RestoreId),
    /// It is complete.
    Finished(RestoreId),
}

/// A step of a restore. Its result is `Done`, or `Aborted` if the partition's state does not allow it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreStep {
    /// Closes a partition that is empty, or discards what another restore has loaded so far.
    Begin {
        /// All later versions and revisions are at least this.
        first_version: Index,
    },
    /// Adds entries, in any order. Loading an entry again changes nothing.
    Load(Vec<BackupEntry>),
    /// Opens the partition.
    Finish,
    /// Discards what was loaded, and opens the partition.
    Cancel,
}

impl RestoreStep {
    pub(crate) fn size_bytes(&self) -> usize {
        if let RestoreStep::Load(entries) = self {
            entries.iter().map(BackupEntry::size_bytes).sum()
        } else {
            0
        }
    }
}

/// The part of a partition's state that restores change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Versioning {
    pub(crate) version_offset: Index,
    pub(crate) restore: RestoreState,
}

impl Records {
    /// The version that the log entry at `index` would write now.
    pub fn version_at(&self, index: Index) -> Index {
        index.saturating_add(self.versioning.version_offset)
    }

    /// The state of the last restore.
    pub fn restore_state(&self) -> RestoreState {
        self.versioning.restore
    }

    /// Whether a restore is in progress, so that no client may see or change the partition.
    pub fn is_restoring(&self) -> bool {
        matches!(self.versioning.restore, RestoreState::Loading(_))
    }

    /// Whether it has a client's key, lease or lock.
    pub fn is_in_use(&self) -> bool {
        !self.is_restoring() && (self.len() + self.collections.lease_count() > 0 || !self.locks.is_empty())
    }

    /// The empty state of a partition whose replicas are all lost, in a ring whose versions have this offset.
    pub fn with_version_offset(version_offset: Index) -> Records {
        let mut records = Records::default();
        records.versioning.version_offset = version_offset;
        records
    }

    /// Raises the offset so that the entry with this version gets at least `first`. Returns its new version.
    fn raise_version(&mut self, version: Index, first: Index) -> Index {
        let raise = first.min(FIRST_VERSION_MAX).saturating_sub(version);
        self.versioning.version_offset += raise;
        version + raise
    }

    /// Moves a collection to a revision above `above`, and compacts it there.
    pub(crate) fn raise_revision(&mut self, version: Index, name: &Key, above: Index) -> CommandResult {
        let version = self.raise_version(version, above.saturating_add(1));
        let on_changed = crate::records::change_tracker(&mut self.outgoing, name, version);
        self.collections.change(version, name, on_changed, |c| c.restart_at(version));
        CommandResult::Done { version, value: None }
    }

    pub(crate) fn restore(&mut self, mut version: Index, id: RestoreId, step: &RestoreStep) -> CommandResult {
        let is_own = self.versioning.restore == RestoreState::Loading(id);
        match step {
            RestoreStep::Begin { first_version } if !self.is_in_use() => {
                version = self.raise_version(version, *first_version);
                self.clear(version);
                self.versioning.restore = RestoreState::Loading(id);
            }
            RestoreStep::Load(entries) if is_own => {
                entries.iter().for_each(|entry| self.load(version, entry))
            }
            RestoreStep::Finish if is_own || self.versioning.restore == RestoreState::Finished(id) => {
                self.versioning.restore = RestoreState::Finished(id);
            }
            RestoreStep::Cancel if is_own => {
                self.clear(version);
                self.versioning.restore = RestoreState::None;
            }
            RestoreStep::Begin { .. } | RestoreStep::Load(_) | RestoreStep::Finish | RestoreStep::Cancel => {
                return CommandResult::Aborted;
            }
        }
        CommandResult::Done { version, value: None }
    }

    fn clear(&mut self, version: Index) {
        self.pins.clear();
        for key in self.records.keys().cloned().collect::<Vec<_>>() {
            self.write(version, &key, None);
        }
        self.removed = version;
        for (name, collection) in self.collections.clear(version) {
            for (key, _) in collection.items_after(None) {
                self.resend_history(&name, key);
            }
        }
    }

    fn load(&mut self, version: Index, entry: &BackupEntry) {
        match entry {
            BackupEntry::Key { key, value, version, ttl_ms } => {
                self.write(*version, key, Some(value.clone()));
                self.expiring.extend(ttl_ms.map(|ttl_ms| (key.clone(), (*version, ttl_ms))));
            }
            BackupEntry::Lease { collection, lease, ttl_s } => {
                self.collections.change(version, collection, |_| (), |c| c.load_lease(*lease, *ttl_s));
            }
            BackupEntry::Item { collection, item } => {
                self.collections.change(version, collection, |_| (), |c| c.load_item(item));
                self.resend_history(collection, &item.key);
            }
        }
    }

    /// Makes outgoing snapshots send all of a key's history again.
    fn resend_history(&mut self, name: &Key, key: &Key) {
        for snapshot in &mut self.outgoing {
            snapshot.mark_changed(SnapshotCursor::CollectionKey(name.clone(), key.clone()), 0);
        }
    }
}
