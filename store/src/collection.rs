//! A collection: a named, ordered MVCC key space that lives in one partition.
//!
//! The collection's revision is the index of the log entry that last changed it. Earlier revisions stay
//! readable until they are compacted, and so do their events, from which watches are served.
//!
//! Invariants:
//! 1. Each change has one revision, higher than all earlier ones. A key changes at most once per revision.
//! 2. Compacted revisions are never returned, and all later revisions are complete.
//! 3. A key has at most one lease, and is deleted when that lease ends.
//!
//! Source: etcd's data model.

mod backup;
mod changed_keys;
pub mod condition;
mod digest;
mod history;
mod item;
mod query;
mod read_back;
mod reclaim;
mod snapshot;
#[cfg(test)]
mod tests;
mod txn;
mod update;
mod versions;
mod work;

use changed_keys::ChangedKeys;
use history::{Histories, KeyHistory};
pub use history::{KeyVersion, VersionRef};
pub use item::{CollectionItem, KeyEvent, KeyRange, LeaseId, RangeEnd, RevisionEvents};
pub use query::{OrderBy, PageBudget, Projection, RangeOrder, RangePage, RangeQuery, RangeResult};
pub use snapshot::{CollectionMetadata, KeyHistoryChunk};
pub use txn::{
    Compare, CompareOperand, KEYS_MAX, Op, Put, RESULT_BYTES_MAX, Relation, Txn, TxnOpResult, TxnResult,
};
pub use update::Update;
pub use versions::VersionPage;

use crate::change::ChangeRefusal;
use crate::key::Key;
use crate::record::Index;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use txn::PendingRevision;

/// What a key counts, excluding its own bytes and its versions. Quotas depend on it, so it never changes.
const KEY_BYTES: usize = 100;
/// Approximate memory of one key in the change log.
const CHANGE_BYTES: usize = 48;
/// Key changes that one log entry purges, rounded up to a whole revision. Purging blocks the event loop.
const PURGE_BATCH_MAX: usize = 2000;

/// Why a read or an edit of a collection failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum StoreError {
    /// The requested revision was compacted. Holds the compaction revision.
    #[error("revisions before {0} have been compacted")]
    Compacted(Index),
    /// The requested revision is in the future. Holds the current revision.
    #[error("the collection is at revision {0}")]
    FutureRevision(Index),
    /// The lease does not exist.
    #[error("lease not found")]
    LeaseNotFound,
    /// A lease with this ID already exists.
    #[error("lease already exists")]
    LeaseExists,
    /// A put was to keep the value or lease of a key that does not exist.
    #[error("key not found")]
    KeyNotFound,
    /// The transaction scans too many keys or returns too many bytes.
    #[error("the request scans more than {KEYS_MAX} keys or returns more than {RESULT_BYTES_MAX} bytes")]
    TooLarge,
    /// An update does not apply to its key's state.
    #[error("an update does not apply to its key")]
    Refused {
        /// Its place in [`Txn::updates`].
        update: usize,
        /// The reason.
        refusal: ChangeRefusal,
        /// The revision that last modified the key; 0 if it does not exist.
        version: Index,
    },
    /// The updates of the transaction process too many bytes together.
    #[error("the updates process more than {} MiB", crate::patch::WORK_BYTES_MAX >> 20)]
    TooMuchUpdated,
}

/// A change of a collection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CollectionEdit {
    /// Runs a transaction.
    Txn(Txn),
    /// Grants a lease.
    Grant {
        /// The ID of the new lease.
        lease: LeaseId,
        /// The lease's TTL.
        ttl_s: u64,
    },
    /// Revokes a lease and deletes its keys.
    Revoke {
        /// The lease to revoke.
        lease: LeaseId,
    },
    /// Compacts the history before a revision.
    Compact {
        /// The oldest revision that stays readable.
        revision: Index,
    },
}

impl CollectionEdit {
    /// Approximate size of the payload.
    pub fn size_bytes(&self) -> usize {
        if let CollectionEdit::Txn(t) = self { t.size_bytes() } else { 16 }
    }

    /// The updates in it.
    pub fn updates(&self) -> Vec<&Update> {
        if let CollectionEdit::Txn(txn) = self { txn.updates() } else { Vec::new() }
    }

    /// Whether a node accepts this edit even when its memory is full.
    pub fn is_allowed_when_full(&self) -> bool {
        match self {
            CollectionEdit::Txn(t) => t.is_allowed_when_full(),
            CollectionEdit::Grant { .. } => false,
            CollectionEdit::Revoke { .. } | CollectionEdit::Compact { .. } => true,
        }
    }
}

/// The result of a successful edit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EditResult {
    /// The collection's revision after the edit. It is new only if a key changed.
    pub revision: Index,
    /// The transaction's result, for [`CollectionEdit::Txn`].
    pub txn: Option<TxnResult>,
}

impl EditResult {
    /// Approximate size of the returned keys and values.
    pub fn size_bytes(&self) -> usize {
        self.txn.as_ref().map_or(0, TxnResult::size_bytes)
    }
}

/// A lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The index of the log entry that granted the lease.
    pub granted: Index,
    /// The lease expires if it is not renewed for this long.
    pub ttl_s: u64,
    /// The remaining time as last logged, unless the lease was renewed since.
    pub remaining_ms: Option<u64>,
    /// The keys attached to the lease.
    pub keys: BTreeSet<Key>,
}

impl Lease {
    fn new(granted: Index, ttl_s: u64) -> Lease {
        Lease { granted, ttl_s, remaining_ms: None, keys: BTreeSet::new() }
    }
}

/// Limits on the history that a collection retains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryLimits {
    /// The maximum number of revisions.
    pub revisions: usize,
    /// The maximum bytes of history, excluding the current state.
    pub bytes: usize,
}

/// The keys of one collection with their history, and its leases.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Collection {
    histories: Histories,
    /// The change log: the keys that each revision changed, in order.
    changes: VecDeque<(Index, ChangedKeys)>,
    leases: BTreeMap<LeaseId, Lease>,
    revision: Index,
    /// The compaction revision. Earlier revisions are not readable.
    compacted: Index,
    live: usize,
    /// Bytes of the live keys and their current versions.
    live_bytes: usize,
    bytes: usize,
    pub(crate) quota_bytes: Option<u64>,
    /// The revision at which this replica last had no more history to free. Local, so not in snapshots.
    released: Index,
    /// The first invariant that an edit or a snapshot has violated.
    pub(crate) violation: Option<&'static str>,
}

impl Collection {
    /// An empty collection whose last change was at `revision`.
    pub fn new(revision: Index) -> Collection {
        // The events of that revision are lost, so it counts as compacted.
        let compacted = if revision == 0 { 0 } else { revision + 1 };
        Collection { revision, compacted, ..Collection::default() }
    }

    /// The revision of the last change. As in etcd, it starts at 1, and revision 1 has no events.
    pub fn revision(&self) -> Index {
        self.revision.max(1)
    }

    /// The compaction revision, which is the oldest one retained. Zero if nothing was compacted.
    pub fn compacted(&self) -> Index {
        self.compacted
    }

    /// The number of live keys.
    pub fn len(&self) -> usize {
        self.live
    }

    /// Whether there is no live key.
    pub fn is_empty(&self) -> bool {
        self.live == 0
    }

    /// Approximate memory use, including history.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes.saturating_sub(self.live_bytes + KEY_BYTES * self.live) + self.histories.live_bytes()
    }

    /// Its size as clients see it: [`Collection::data_bytes`] and the history.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The size of the live keys and the leases, without history. It is the same at every replica.
    pub fn data_bytes(&self) -> usize {
        self.live_bytes + KEY_BYTES * (self.live + self.leases.len())
    }

    /// The limit on [`Collection::data_bytes`]. The leader enforces it before it proposes a write.
    pub fn quota_bytes(&self) -> Option<u64> {
        self.quota_bytes
    }

    /// Looks up a lease.
    pub fn lease(&self, lease: LeaseId) -> Option<&Lease> {
        self.leases.get(&lease)
    }

    /// All leases.
    pub fn leases(&self) -> impl Iterator<Item = (LeaseId, &Lease)> {
        self.leases.iter().map(|(id, l)| (*id, l))
    }

    /// The number of leases.
    pub fn lease_count(&self) -> usize {
        self.leases.len()
    }

    /// Whether it has no keys, leases, events or quota left, so that it can be dropped.
    pub fn is_droppable(&self) -> bool {
        self.live == 0 && self.leases.is_empty() && self.changes.is_empty() && self.quota_bytes.is_none()
    }

    /// Applies the edit of the log entry at `index`.
    pub(crate) fn edit(&mut self, index: Index, edit: &CollectionEdit) -> Result<EditResult, StoreError> {
        let mut txn = None;
        match edit {
            CollectionEdit::Txn(t) => txn = Some(self.txn(index, t)?),
            CollectionEdit::Grant { lease, ttl_s } => {
                if self.leases.contains_key(lease) {
                    return Err(StoreError::LeaseExists);
                }
                self.leases.insert(*lease, Lease::new(index, *ttl_s));
                self.bytes += KEY_BYTES;
            }
            CollectionEdit::Revoke { lease } => {
                if !self.revoke_lease(index, *lease) {
                    return Err(StoreError::LeaseNotFound);
                }
            }
            CollectionEdit::Compact { revision } => {
                if *revision > self.revision() {
                    return Err(StoreError::FutureRevision(self.revision()));
                } else if *revision <= self.compacted {
                    return Err(StoreError::Compacted(self.compacted));
                }
                self.compacted = *revision;
            }
        }
        Ok(EditResult { revision: self.revision(), txn })
    }

    /// Expires the lease that the entry at `granted` created. A later lease with the same ID is unaffected.
    pub(crate) fn expire(&mut self, index: Index, lease: LeaseId, granted: Index) {
        if self.leases.get(&lease).is_some_and(|l| l.granted == granted) {
            self.revoke_lease(index, lease);
        }
    }

    /// Records the remaining time of the lease that the entry `granted` created, if it still exists.
    pub(crate) fn checkpoint_lease(&mut self, id: LeaseId, granted: Index, remaining_ms: Option<u64>) {
        if let Some(lease) = self.leases.get_mut(&id).filter(|l| l.granted == granted) {
            lease.remaining_ms = remaining_ms;
        }
    }

    fn violate(&mut self, invariant: &'static str) {
        self.violation.get_or_insert(invariant);
    }

    fn release_bytes(&mut self, bytes: usize) {
        match self.bytes.checked_sub(bytes) {
            Some(left) => self.bytes = left,
            None => self.violate("a collection freed more bytes than it counted"),
        }
    }

    fn revoke_lease(&mut self, index: Index, lease: LeaseId) -> bool {
        let Some(Lease { keys, .. }) = self.leases.remove(&lease) else { return false };
        self.release_bytes(KEY_BYTES);
        let mut pending = PendingRevision { index, keys: Vec::new() };
        for key in keys {
            if self.delete(&mut pending, key).is_none_or(|deleted| deleted.lease != lease) {
                self.violate("a lease lists a key that is not attached to it");
            }
        }
        self.commit_revision(pending);
        true
    }

    /// Compacts the history before `first`. The latest revision can be compacted only if the collection has
    /// no keys or leases.
    pub(crate) fn compact(&mut self, first: Index) {
        let is_in_use = self.live > 0 || !self.leases.is_empty();
        let last = if is_in_use { self.revision } else { self.revision + 1 };
        self.compacted = self.compacted.max(first.min(last));
    }

    /// Appends the revision to the change log, if it changed any key.
    fn commit_revision(&mut self, pending: PendingRevision) {
        if !pending.keys.is_empty() {
            if pending.index <= self.revision {
                self.violate("a revision is not above the one before it");
            }
            self.revision = pending.index;
            self.bytes += CHANGE_BYTES * pending.keys.len();
            self.changes.push_back((pending.index, pending.keys.into()));
        }
    }

    /// Adds a version to a key's history. `build` makes it from a tombstone of this revision and the key's live version.
    fn write(
        &mut self,
        pending: &mut PendingRevision,
        key: &Key,
        build: impl FnOnce(KeyVersion, Option<VersionRef<'_>>) -> KeyVersion,
    ) {
        let tombstone = KeyVersion {
            mod_revision: pending.index,
            create_revision: 0,
            version: 0,
            sub_revision: u32::try_from(pending.keys.len()).unwrap_or(u32::MAX),
            lease: LeaseId::NONE,
            value: None,
        };
        pending.keys.push(key.clone());
        self.histories.push(key, |last| {
            let live = last.filter(|last| last.value.is_some());
            let version = build(tombstone, live);
            let (size, lease) = (version.borrowed().size_bytes(), version.lease);
            self.bytes += size + if last.is_none() { KEY_BYTES + key.as_bytes().len() } else { 0 };
            if last.is_some_and(|last| last.mod_revision >= pending.index) {
                self.violation.get_or_insert("a key changed twice in one revision");
            }
            if let Some(before) = live {
                let live_bytes = self.live_bytes.checked_sub(key.as_bytes().len() + before.size_bytes());
                match self.live.checked_sub(1).zip(live_bytes) {
                    Some(left) => (self.live, self.live_bytes) = left,
                    None => {
                        _ = self.violation.get_or_insert("a collection has more live keys than it counted")
                    }
                }
                if before.lease != lease
                    && let Some(l) = self.leases.get_mut(&before.lease)
                {
                    l.keys.remove(key);
                }
            }
            if version.value.is_some() {
                self.live += 1;
                self.live_bytes += key.as_bytes().len() + size;
                if let Some(l) = self.leases.get_mut(&lease) {
                    l.keys.insert(key.clone());
                } else if lease != LeaseId::NONE {
                    self.violation.get_or_insert("a key was attached to a lease that does not exist");
                }
            }
            version
        });
    }

    fn delete(&mut self, pending: &mut PendingRevision, key: Key) -> Option<CollectionItem> {
        let before = self.histories.get(&key)?.live()?.item(&key);
        self.write(pending, &key, |tombstone, _| tombstone);
        Some(before)
    }

    /// The events after revision `after`, up to about `bytes_max`. A revision is never split.
    pub fn changes(
        &self,
        after: Index,
        include_previous: bool,
        bytes_max: usize,
    ) -> Result<Vec<RevisionEvents>, StoreError> {
        if after.saturating_add(1) < self.compacted {
            return Err(StoreError::Compacted(self.compacted));
        }
        let from = self.changes.partition_point(|(r, _)| *r <= after);
        let mut bytes = 0;
        let mut all = Vec::new();
        for (revision, keys) in self.changes.range(from..) {
            if bytes >= bytes_max {
                break;
            }
            let event = |key: &Key| {
                let (version, before) = self.histories.get(key)?.at(*revision)?;
                let is_live = |v: &VersionRef<'_>| include_previous && v.value.is_some();
                Some(KeyEvent {
                    current: version.item(key),
                    previous: before.filter(is_live).map(|v| v.item(key)),
                })
            };
            let events: Vec<KeyEvent> = keys.iter().filter_map(event).collect();
            let revision = RevisionEvents { revision: *revision, events };
            bytes += revision.size_bytes();
            all.push(revision);
        }
        Ok(all)
    }

    /// The revision to compact at, if the history exceeds `max`.
    pub fn retention_compaction_point(&self, max: HistoryLimits) -> Option<Index> {
        let len = self.changes.len();
        let over = if len > max.revisions {
            len - max.revisions / 10 * 9
        } else if self.bytes.saturating_sub(self.live_bytes)
            > max.bytes + self.live * (KEY_BYTES + CHANGE_BYTES) + self.leases.len() * KEY_BYTES
        {
            len / 2
        } else {
            return None;
        };
        self.changes.get(over).or(self.changes.back()).map(|c| c.0).filter(|r| *r > self.compacted)
    }

    /// Whether compacted history still occupies memory.
    pub fn needs_purge(&self) -> bool {
        self.changes.front().is_some_and(|(r, _)| *r < self.compacted)
    }

    /// Frees one batch of compacted history. Returns the keys that have no versions left.
    pub(crate) fn purge(&mut self) -> Vec<Key> {
        let mut gone = Vec::new();
        let mut left = PURGE_BATCH_MAX;
        while left > 0
            && let Some((_, keys)) = self.changes.pop_front_if(|(r, _)| *r < self.compacted)
        {
            left = left.saturating_sub(keys.len());
            let mut freed = CHANGE_BYTES * keys.len();
            for key in &*keys {
                let (versions_bytes, is_gone) = self.histories.purge(key, self.compacted);
                freed += versions_bytes;
                if is_gone {
                    freed += KEY_BYTES + key.as_bytes().len();
                    gone.push(key.clone());
                }
            }
            self.release_bytes(freed);
        }
        if self.changes.len() < self.changes.capacity() / 4 {
            self.changes.shrink_to_fit();
        }
        gone
    }

    /// The keys that the latest revision changed.
    pub(crate) fn last_changed(&self) -> &[Key] {
        self.changes.back().map_or(&[], |(_, keys)| keys)
    }
}
