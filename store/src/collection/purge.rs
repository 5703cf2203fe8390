//! Compacts the old revisions of a collection, and frees their memory in bounded steps.
//!
//! An old revision passes three stages:
//!
//! 1. It is *compacted* when reads no longer reach it. `compact` only moves a number.
//! 2. It is *purged* when the replicas agree that it can go: an entry of the replicated log has moved
//!    `purged` past it. Every entry that touches the collection purges one batch. An empty collection is
//!    dropped only when all is purged, so the batches must be the same at every replica and in every release.
//! 3. It is *freed* when this replica has dropped its versions. That is local work, which a large batch
//!    leaves for later.
//!
//! For example, a compaction covers 5,000 changes. Its own entry purges about 2,000 of them, and two further
//! entries purge the rest.
//!
//! Invariant: nothing is freed while a deletion is deferred. Freeing finds its keys through `changes`, which
//! lacks a deleted key until its tombstone is stored.

use super::write::Observer;
use super::{CHANGE_BYTES, Collection, HistoryLimits, IMMEDIATE_KEYS_MAX, KEY_BYTES};
use crate::record::Index;

/// Key changes that one log entry purges, rounded up to a whole revision.
pub(super) const PURGE_BATCH_MAX: usize = 2000;

/// A history with at least this many changes in at most `BULK_REVISIONS_MAX` revisions may end with a bulk
/// deletion that was spread over several revisions.
const BULK_CHANGES_MIN: usize = 10_000;
const BULK_REVISIONS_MAX: usize = 64;

/// Purged revisions that have yet to be freed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Purge {
    /// The revisions before this one are purged.
    before: Index,
    /// The collection's `compacted` at the time of the purge, which is the oldest readable revision. Each key
    /// keeps the version that a read at that revision sees.
    compacted: Index,
}

impl Collection {
    /// Compacts the history before `first`. The latest revision stays readable while the collection has keys
    /// or leases. Otherwise it can be compacted too, which allows the collection to be dropped.
    pub(crate) fn compact(&mut self, first: Index) {
        let is_in_use = !self.is_empty() || !self.leases.is_empty();
        let first_max = if is_in_use { self.revision } else { self.revision + 1 };
        self.compacted = self.compacted.max(first.min(first_max));
    }

    /// The revision to compact at, if the history exceeds `max`. Its size is known only while the collection
    /// is settled.
    pub fn retention_compaction_point(&self, max: HistoryLimits) -> Option<Index> {
        if !self.is_settled() {
            return None;
        }
        let excess = self.excess_revisions(max)?;
        let first_kept = match self.changes.nth_revision(excess) {
            Some(revision) => revision,
            // All revisions are in excess, but the latest is kept.
            None => self.changes.last()?.revision,
        };
        if first_kept > self.compacted { Some(first_kept) } else { None }
    }

    /// How many of the oldest revisions to compact, if the history exceeds `max`.
    fn excess_revisions(&self, max: HistoryLimits) -> Option<usize> {
        let revisions = self.changes.revision_count();
        if revisions > max.revisions {
            // A tenth of the limit is left free, so that the next write does not need another compaction.
            return Some(revisions - max.revisions / 10 * 9);
        }
        // The keys' current versions, each with its entry in `changes`, are not history.
        let current_bytes = self.data_bytes() + CHANGE_BYTES * self.len();
        if self.bytes().saturating_sub(current_bytes) <= max.bytes {
            return None;
        }
        // The history is too large in bytes, so half of it is compacted. But a few revisions with very many
        // changes may end with one bulk deletion, which must stay readable so that it can be undone. Then
        // only one revision is compacted.
        let may_end_with_bulk_deletion =
            revisions <= BULK_REVISIONS_MAX && self.changes.len() >= BULK_CHANGES_MIN;
        Some(if may_end_with_bulk_deletion { 1 } else { revisions / 2 })
    }

    /// Whether further log entries have to purge compacted history.
    pub fn needs_purge(&self) -> bool {
        self.purged < self.compacted
            && self.changes.since(self.purged).next().is_some_and(|first| first.revision < self.compacted)
    }

    /// Purges one batch of compacted history. `observer` learns of each deleted key of which no version is
    /// left.
    pub(crate) fn purge(&mut self, observer: &mut dyn Observer) {
        if self.needs_purge() {
            self.purge_before(self.end_of_batch(), observer);
        } else {
            // No change is left between the two revisions.
            self.purged = self.compacted;
        }
    }

    /// The first revision after the next batch.
    fn end_of_batch(&self) -> Index {
        let mut count = 0;
        for change in self.changes.since(self.purged).take_while(|change| change.revision < self.compacted) {
            count += 1;
            // Replicas store deferred tombstones at their own pace. So those that `changes` still lacks count
            // too, or the batches would differ. They are added once, at the first change of their revision
            // (`sub_revision` 0).
            if change.sub_revision == 0 {
                count += self.histories.unstored_at(change.revision);
            }
            if count >= PURGE_BATCH_MAX {
                return change.revision + 1;
            }
        }
        self.compacted
    }

    /// Purges the revisions before `before`, and queues them to be freed. A settled collection frees up to
    /// `IMMEDIATE_KEYS_MAX` of their changes at once. An unsettled one frees nothing now, because a deletion
    /// is deferred (see the invariant) or because earlier work is waiting.
    pub(super) fn purge_before(&mut self, before: Index, observer: &mut dyn Observer) {
        let mut steps = if self.is_settled() { IMMEDIATE_KEYS_MAX } else { 0 };
        self.purged = before;
        // This purge includes a pending one with the same compaction revision, and replaces it.
        self.purges.pop_back_if(|last| last.compacted == self.compacted);
        self.purges.push_back(Purge { before, compacted: self.compacted });
        self.continue_purges(&mut steps, observer);
    }

    /// Frees purged changes, the oldest first, one for each of `steps`.
    pub(super) fn continue_purges(&mut self, steps: &mut usize, observer: &mut dyn Observer) {
        while *steps > 0
            && let Some(purge) = self.purges.front()
        {
            let Some(change) = self.changes.pop_before(purge.before) else {
                self.purges.pop_front();
                continue;
            };
            *steps -= 1;
            let purged = self.histories.purge(&change.key, purge.compacted);
            let mut freed = purged.bytes;
            if purged.is_key_gone {
                freed += KEY_BYTES + change.key.as_bytes().len();
                observer.on_key_purged(&change.key);
            }
            self.release_bytes(freed);
        }
    }
}
