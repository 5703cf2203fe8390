//! A collection: a named, ordered MVCC key space that lives in one partition.
//!
//! This file has the `Collection` struct, the edits that log entries apply to it, and the accounting of its
//! size. The submodules have its reads, transactions, leases and snapshots.
//!
//! Applying one log entry must not take long, so two kinds of work are deferred: a large deletion stores its
//! tombstones later (`deletion`), and compacted history is freed later (`purge`). The replica does deferred
//! work in bounded slices, until the collection is settled.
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
mod compare;
mod compare_scan;
pub mod condition;
mod deletion;
mod digest;
mod events;
mod growth;
mod incoming;
mod item;
mod key_history;
mod lease;
mod lease_pages;
mod leases;
mod purge;
mod query;
mod quota;
mod range_guard;
mod read_back;
mod reclaim;
mod revision_log;
mod scan;
mod snapshot;
mod standby;
mod summaries;
#[cfg(test)]
mod tests;
mod txn;
mod update;
mod versions;
mod work;
mod write;

pub use compare::{Compare, CompareNote, CompareOperand, Relation};
pub use events::LargeRevision;
pub(crate) use incoming::IncomingCollection;
pub use item::{CollectionItem, KeyEvent, KeyRange, LeaseId, RangeEnd, RevisionEvents};
use key_history::{Histories, KeyHistory, KeyTotals};
pub use key_history::{KeyVersion, VersionRef};
pub use lease::Lease;
use lease_pages::EndedLeases;
pub use lease_pages::LEASE_PAGE_LEN;
pub use query::{OrderBy, PageBudget, Projection, RangeOrder, RangePage, RangeQuery, RangeResult};
pub use quota::CollectionQuota;
pub use range_guard::RangeGuard;
pub use snapshot::{CollectionMetadata, KeyHistoryChunk};
pub use summaries::{ChangePlace, ChangeSummary, SummaryPage};
pub use txn::{KEYS_MAX, Op, Put, RESULT_BYTES_MAX, Txn, TxnOpResult, TxnResult};
pub use update::Update;
pub use versions::VersionPage;
pub(crate) use write::Observer;

use crate::change::ChangeRefusal;
use crate::defragment::Heap;
use crate::garbage::Garbage;
use crate::key::Key;
use crate::record::Index;
use purge::Purge;
use revision_log::{ChangedKey, RevisionLog};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use txn::ScanLimit;
use write::PendingRevision;

/// The fixed size that is counted for each key and lease, on top of its bytes and versions. Quotas depend on
/// it, so it never changes.
const KEY_BYTES: usize = 100;
/// Approximate memory of one entry of `Collection::changes`.
const CHANGE_BYTES: usize = 48;
/// The most keys that a deletion or a purge handles while its entry is applied. It is small in unit tests, so
/// that they reach the deferred work with few keys.
pub(crate) const IMMEDIATE_KEYS_MAX: usize = if cfg!(test) { 8 } else { 512 };
/// The memory of a lease beyond [`KEY_BYTES`]. Most of it is its timer, which any replica needs when it
/// leads.
const LEASE_OVERHEAD_BYTES: usize = 290;
/// The memory that attaches a key to a lease.
const ATTACHMENT_BYTES: usize = 64;
/// The memory of an empty collection, with the first blocks of its lists.
const COLLECTION_BYTES: usize = 1200;
/// The first nodes of the trees of leases and attachments.
const LEASE_ROOTS_BYTES: usize = 1000;
/// The steps of deferred work that an edit does for each key that it changes. Each write may later need a
/// deletion and two purges, so writers cannot outrun the slices.
const SETTLE_STEPS_PER_CHANGE: usize = 3;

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
    /// The transaction would raise the number of keys above the quota, which this holds.
    #[error("it would have more keys than its quota of {0}")]
    KeyQuotaReached(u64),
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
    /// Like [`CollectionEdit::Txn`], but deleted keys do not count towards [`KEYS_MAX`], the most keys that
    /// it may scan. It is a separate variant because a logged `Txn` must keep its result when it is applied
    /// again.
    LiveTxn(Txn),
    /// Grants a lease that only gives keys a TTL, and so also ends when a transaction takes its last key
    /// away. A deletion of more keys than are deleted at once may leave it to expire.
    GrantForKeys {
        /// The ID of the new lease.
        lease: LeaseId,
        /// The lease's TTL.
        ttl_s: u64,
    },
    /// Like [`CollectionEdit::LiveTxn`], in a commit that also writes *plain* keys, which are those outside
    /// any collection. It marks its revision as *joint*, because the collection's history shows only a part
    /// of that commit.
    JointTxn(Txn),
    /// Like [`CollectionEdit::LiveTxn`] or [`CollectionEdit::JointTxn`], and grants the leases for its TTLs.
    GrantingTxn(Box<GrantingTxn>),
}

/// A transaction that grants each of its leases with the first put that names it. They end with their keys,
/// as after [`CollectionEdit::GrantForKeys`]. If one of their IDs is in use, it is refused with
/// [`StoreError::LeaseExists`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantingTxn {
    /// The transaction.
    pub txn: Txn,
    /// The new leases, each with its TTL in seconds.
    pub leases: Vec<(LeaseId, u64)>,
    /// Whether its commit also writes plain keys.
    pub is_joint: bool,
}

impl CollectionEdit {
    /// Its transaction, if it is one.
    #[inline]
    pub fn txn(&self) -> Option<&Txn> {
        match self {
            CollectionEdit::GrantingTxn(granting) => Some(&granting.txn),
            CollectionEdit::Txn(txn) | CollectionEdit::LiveTxn(txn) | CollectionEdit::JointTxn(txn) => {
                Some(txn)
            }
            CollectionEdit::Grant { .. }
            | CollectionEdit::GrantForKeys { .. }
            | CollectionEdit::Revoke { .. }
            | CollectionEdit::Compact { .. } => None,
        }
    }

    /// Like [`CollectionEdit::txn`], for changing the transaction.
    #[inline]
    pub fn txn_mut(&mut self) -> Option<&mut Txn> {
        match self {
            CollectionEdit::GrantingTxn(granting) => Some(&mut granting.txn),
            CollectionEdit::Txn(txn) | CollectionEdit::LiveTxn(txn) | CollectionEdit::JointTxn(txn) => {
                Some(txn)
            }
            CollectionEdit::Grant { .. }
            | CollectionEdit::GrantForKeys { .. }
            | CollectionEdit::Revoke { .. }
            | CollectionEdit::Compact { .. } => None,
        }
    }

    /// The leases that it may grant, each with its TTL in seconds.
    #[inline]
    pub fn granted_leases(&self) -> impl Iterator<Item = (LeaseId, u64)> {
        let (one, several): (_, &[(LeaseId, u64)]) = match self {
            CollectionEdit::Grant { lease, ttl_s } | CollectionEdit::GrantForKeys { lease, ttl_s } => {
                (Some((*lease, *ttl_s)), &[])
            }
            CollectionEdit::GrantingTxn(granting) => (None, granting.leases.as_slice()),
            CollectionEdit::Txn(_)
            | CollectionEdit::LiveTxn(_)
            | CollectionEdit::JointTxn(_)
            | CollectionEdit::Revoke { .. }
            | CollectionEdit::Compact { .. } => (None, &[]),
        };
        one.into_iter().chain(several.iter().copied())
    }

    /// Whether it discards history.
    #[inline]
    pub fn compacts(&self) -> bool {
        match self {
            CollectionEdit::Compact { .. } => true,
            CollectionEdit::Txn(_)
            | CollectionEdit::LiveTxn(_)
            | CollectionEdit::JointTxn(_)
            | CollectionEdit::GrantingTxn(_)
            | CollectionEdit::Grant { .. }
            | CollectionEdit::GrantForKeys { .. }
            | CollectionEdit::Revoke { .. } => false,
        }
    }

    /// Turns a transaction that may scan a range into a [`CollectionEdit::LiveTxn`].
    pub fn ignore_deleted_keys(&mut self) {
        if let CollectionEdit::Txn(txn) = self
            && !txn.is_cheap()
        {
            *self = CollectionEdit::LiveTxn(core::mem::take(txn));
        }
    }

    /// Makes a transaction mark its revision as joint.
    pub fn mark_joint(&mut self) {
        if let CollectionEdit::GrantingTxn(granting) = self {
            granting.is_joint = true;
        } else if let Some(txn) = self.txn_mut() {
            *self = CollectionEdit::JointTxn(core::mem::take(txn));
        }
    }

    /// Approximate size of the payload.
    pub fn wire_bytes(&self) -> usize {
        const OTHER_EDIT_BYTES: usize = 16;
        const GRANTED_LEASE_BYTES: usize = 24;
        let Some(txn) = self.txn() else { return OTHER_EDIT_BYTES };
        txn.wire_bytes() + GRANTED_LEASE_BYTES * self.granted_leases().count()
    }

    /// The updates in it.
    pub fn updates(&self) -> Vec<&Update> {
        self.txn().map_or_else(Vec::new, Txn::updates)
    }

    /// Whether a node accepts this edit even when its memory is full.
    pub fn is_allowed_when_full(&self) -> bool {
        match self {
            CollectionEdit::Txn(txn) | CollectionEdit::LiveTxn(txn) | CollectionEdit::JointTxn(txn) => {
                txn.is_allowed_when_full()
            }
            CollectionEdit::Grant { .. }
            | CollectionEdit::GrantForKeys { .. }
            | CollectionEdit::GrantingTxn(_) => false,
            CollectionEdit::Revoke { .. } | CollectionEdit::Compact { .. } => true,
        }
    }
}

/// The result of a successful edit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EditResult {
    /// The collection's revision after the edit. It is new only if a key changed.
    pub revision: Index,
    /// The transaction's result, if the edit is a transaction.
    pub txn: Option<TxnResult>,
}

impl EditResult {
    /// Approximate size of the returned keys and values.
    pub fn wire_bytes(&self) -> usize {
        self.txn.as_ref().map_or(0, TxnResult::wire_bytes)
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
#[derive(Clone, Debug, Default)]
pub struct Collection {
    // The data. `histories` has the retained versions of each key.
    histories: Histories,
    /// The keys that each retained revision has changed.
    changes: RevisionLog,
    leases: BTreeMap<LeaseId, Lease>,
    /// Leases that have ended lately, which a list of leases that is read in pages may still have to include.
    ended_leases: EndedLeases,
    /// The keys whose last stored version has a lease.
    attachments: BTreeSet<(LeaseId, Key)>,

    // The revisions that can be read, and the history that waits to be freed.
    /// The revision of the last change.
    revision: Index,
    /// The compaction revision. Earlier revisions are not readable.
    compacted: Index,
    /// The revisions before this one are purged: all replicas agree that they can go. It follows `compacted`
    /// in batches, and `purges` has the batches that this replica has yet to free.
    purged: Index,
    purges: VecDeque<Purge>,

    // Sizes, and the limits on them.
    /// The number and the size of the keys whose last stored version has a value.
    stored: KeyTotals,
    /// The bytes that all stored keys and versions count.
    versions_bytes: usize,
    pub(crate) quota: CollectionQuota,

    // A *release* frees the values that the latest revision has replaced, which a purge leaves.
    /// The revision at which this replica last had no more history to free. Local, so not in snapshots.
    released: Index,
    /// The next change whose replaced value is to be freed, see [`Collection::release`].
    releasing: Option<ChangedKey>,

    /// The first invariant that an edit or a snapshot has violated.
    pub(crate) violation: Option<&'static str>,
}

impl PartialEq for Collection {
    fn eq(&self, other: &Collection) -> bool {
        let numbers =
            |c: &Collection| (c.revision, c.compacted, c.stored, c.versions_bytes, c.quota, c.violation);
        numbers(self) == numbers(other)
            && (&self.histories, &self.leases, &self.attachments)
                == (&other.histories, &other.leases, &other.attachments)
            && self.changes.since(0).eq(other.changes.since(0))
    }
}

impl Collection {
    /// Offers the allocations of the keys from `from` on to `heap`. Returns the key at which the next step
    /// continues, if any.
    pub(crate) fn defragment(&mut self, from: Option<Key>, heap: &mut dyn Heap) -> Option<Key> {
        self.histories.defragment(from, heap)
    }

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
        self.live().keys
    }

    /// The number and the size of the live keys. `stored` still counts the keys whose tombstones are
    /// deferred, so they are subtracted.
    fn live(&self) -> KeyTotals {
        self.stored.without(self.histories.unstored())
    }

    /// Whether there is no live key.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Approximate memory use, including history.
    pub(crate) fn memory_bytes(&self) -> usize {
        // `bytes` counts the live keys at a nominal size. That part is replaced by the memory that
        // `histories` uses for them.
        let counted_live_bytes = self.stored.bytes + KEY_BYTES * self.stored.keys;
        self.bytes().saturating_sub(counted_live_bytes) + self.histories.live_bytes()
    }

    /// The memory that `memory_bytes` leaves out, see [`crate::Records::overhead_bytes`].
    pub(crate) fn overhead_bytes(&self) -> usize {
        COLLECTION_BYTES
            + self.histories.rounding_bytes()
            + LEASE_OVERHEAD_BYTES * self.leases.len()
            + EndedLeases::bytes_max(self.leases.len())
            + ATTACHMENT_BYTES * self.attachments.len()
            + if self.leases.is_empty() { 0 } else { LEASE_ROOTS_BYTES }
    }

    /// The number of leases and stored keys, deleted ones included.
    pub(crate) fn item_count(&self) -> usize {
        self.histories.len() + self.leases.len()
    }

    /// Its size as clients see it: [`Collection::data_bytes`] and the history.
    pub fn bytes(&self) -> usize {
        self.versions_bytes + CHANGE_BYTES * self.changes.len() + KEY_BYTES * self.leases.len()
    }

    /// The size of the live keys and the leases, without history. It is the same at every replica.
    pub fn data_bytes(&self) -> usize {
        let live = self.live();
        live.bytes + KEY_BYTES * (live.keys + self.leases.len())
    }

    /// The limit on [`Collection::data_bytes`]. The leader enforces it before it proposes a write.
    pub fn quota_bytes(&self) -> Option<u64> {
        self.quota.bytes
    }

    /// Whether it has no keys, leases, events or quota left, so that it can be dropped.
    pub fn is_droppable(&self) -> bool {
        self.is_empty()
            && self.leases.is_empty()
            && self.changes.last().is_none_or(|last| last.revision < self.purged)
            && !self.quota.is_set()
    }

    /// Applies the edit of the log entry at `index`, and tells `observer` of each changed key and lease. If
    /// deferred work was already waiting, it also does some of that.
    pub(crate) fn edit(
        &mut self,
        index: Index,
        edit: &CollectionEdit,
        observer: &mut dyn Observer,
    ) -> Result<EditResult, StoreError> {
        let was_settled = self.is_settled();
        let changes_before = self.changes.len();
        let txn = self.apply_edit(index, edit, observer)?;
        if !was_settled {
            let new_changes = self.changes.len().saturating_sub(changes_before);
            let mut steps = (SETTLE_STEPS_PER_CHANGE * new_changes).min(IMMEDIATE_KEYS_MAX);
            self.settle(&mut steps, observer);
        }
        Ok(EditResult { revision: self.revision(), txn })
    }

    /// Returns the result of the edit's transaction, if it is one.
    fn apply_edit(
        &mut self,
        index: Index,
        edit: &CollectionEdit,
        observer: &mut dyn Observer,
    ) -> Result<Option<TxnResult>, StoreError> {
        match edit {
            CollectionEdit::Txn(txn) => {
                self.txn(PendingRevision::new(index, observer), txn, ScanLimit::StoredKeys).map(Some)
            }
            CollectionEdit::LiveTxn(txn) => {
                self.txn(PendingRevision::new(index, observer), txn, ScanLimit::LiveKeys).map(Some)
            }
            CollectionEdit::JointTxn(txn) => {
                let pending = PendingRevision { is_joint: true, ..PendingRevision::new(index, observer) };
                self.txn(pending, txn, ScanLimit::LiveKeys).map(Some)
            }
            CollectionEdit::GrantingTxn(granting) => {
                let GrantingTxn { txn, leases: new_leases, is_joint } = &**granting;
                // The puts grant these leases, and must not fail once the transaction has begun to write.
                if new_leases.iter().any(|(id, _)| *id == LeaseId::NONE || self.leases.contains_key(id)) {
                    return Err(StoreError::LeaseExists);
                }
                let pending = PendingRevision {
                    is_joint: *is_joint,
                    new_leases,
                    ..PendingRevision::new(index, observer)
                };
                self.txn(pending, txn, ScanLimit::LiveKeys).map(Some)
            }
            CollectionEdit::Grant { lease, ttl_s } | CollectionEdit::GrantForKeys { lease, ttl_s } => {
                if self.leases.contains_key(lease) {
                    return Err(StoreError::LeaseExists);
                }
                let ends_with_keys = matches!(edit, CollectionEdit::GrantForKeys { .. });
                self.leases.insert(*lease, Lease { ends_with_keys, ..Lease::new(index, *ttl_s, None) });
                // `None` is the lease's former state.
                observer.on_lease_changed(*lease, None);
                Ok(None)
            }
            CollectionEdit::Revoke { lease } => {
                if !self.revoke_lease(index, *lease, observer) {
                    return Err(StoreError::LeaseNotFound);
                }
                Ok(None)
            }
            CollectionEdit::Compact { revision } => {
                if *revision > self.revision() {
                    return Err(StoreError::FutureRevision(self.revision()));
                }
                if *revision <= self.compacted {
                    return Err(StoreError::Compacted(self.compacted));
                }
                self.compacted = *revision;
                Ok(None)
            }
        }
    }

    /// Records a broken invariant. Only the first is kept, because later ones may be its consequences.
    fn violate(&mut self, invariant: &'static str) {
        self.violation.get_or_insert(invariant);
    }

    /// Subtracts the size of freed versions from `versions_bytes`.
    fn release_bytes(&mut self, bytes: usize) {
        match self.versions_bytes.checked_sub(bytes) {
            Some(left) => self.versions_bytes = left,
            None => self.violate("a collection freed more bytes than it counted"),
        }
    }

    /// Whether it has no tombstones left to store, and no purged history left to free.
    #[inline]
    pub fn is_settled(&self) -> bool {
        !self.is_deleting() && self.purges.is_empty() && self.releasing.is_none()
    }

    /// Does deferred work until `steps` is used up ([`crate::Records::settle`]). Each kind gets steps only
    /// when those before it are done.
    pub(crate) fn settle(&mut self, steps: &mut usize, observer: &mut dyn Observer) {
        self.continue_deletions(steps, observer);
        self.continue_purges(steps, observer);
        self.continue_release(steps);
    }

    /// Hands the contents to `garbage`, which frees them in slices.
    pub(crate) fn discard(self, garbage: &mut Garbage) {
        self.histories.discard(garbage);
        self.changes.discard(garbage);
        garbage.add(self.leases.into_iter());
        garbage.add(self.attachments.into_iter());
    }
}
