//! Deletes many keys in one revision, without visiting their histories in one step.
//!
//! Applying a log entry must not take long. So a deletion of more than `IMMEDIATE_KEYS_MAX` keys only records
//! their range or their lease, and reads treat those keys as deleted from then on. The replica stores their
//! tombstones later, in slices of bounded work, or when a key is written again. Until then, the deletion is
//! deferred.
//!
//! For example, revision 50 deletes the 10,000 keys under `a/`, and stores only the first tombstone. If
//! revision 51 writes `a/x`, it first stores that key's tombstone of revision 50. `continue_deletions` stores
//! all others in the background.
//!
//! Invariants:
//! 1. No result of a command or a read depends on how many of the tombstones are stored.
//! 2. The first tombstone of a deletion is stored at once, so its revision is in the log of revisions.
//! 3. The other tombstones share one sub-revision. Their events are thus in key order, as those of an
//!    immediate deletion are.

use super::key_history::{DeletedKeys, Deletion, KeyTotals};
use super::write::{Observer, PendingRevision};
use super::{Collection, IMMEDIATE_KEYS_MAX, KeyRange, LeaseId};
use crate::key::Key;
use crate::record::Index;

/// The number of deferred deletions at which a leader pauses further ones, because each read of a key checks
/// all of them.
const DELETIONS_MAX: usize = 16;

impl Collection {
    /// Whether some deleted keys lack their stored tombstones.
    #[inline]
    pub fn is_deleting(&self) -> bool {
        !self.histories.deletions.is_empty()
    }

    /// Whether some keys of a lease that has ended lack their stored tombstones.
    pub fn is_deleting_keys_of(&self, lease: LeaseId) -> bool {
        self.histories.deletions.iter().any(|d| matches!(d.keys, DeletedKeys::Lease(id) if id == lease))
    }

    /// Whether so many deletions are deferred that a leader should propose no more for now.
    pub fn has_many_deletions(&self) -> bool {
        self.histories.deletions.len() >= DELETIONS_MAX
    }

    /// Deletes the keys of a range, and returns their number.
    pub(super) fn delete_range(&mut self, pending: &mut PendingRevision<'_>, span: &KeyRange) -> usize {
        let mut first_keys = Vec::new();
        let mut totals = KeyTotals::default();
        let mut newest_revision = 0;
        for (key, version) in self.live_versions(span) {
            totals = totals.and(KeyTotals::of(key, version));
            newest_revision = version.mod_revision.max(newest_revision);
            if totals.keys <= IMMEDIATE_KEYS_MAX {
                first_keys.push(key.clone());
            }
        }
        // `pending.index` is the revision that is being written. If one of the keys has it already, the same
        // transaction both writes and deletes that key, which is an internal error.
        if newest_revision >= pending.index {
            self.violate("a key changed twice in one revision");
        } else if totals.keys <= IMMEDIATE_KEYS_MAX {
            first_keys.iter().for_each(|key| self.delete(pending, key));
        } else {
            self.defer_deletion(pending, DeletedKeys::Range(span.clone()), first_keys.swap_remove(0), totals);
        }
        totals.keys
    }

    /// Deletes `keys`, but stores only the tombstone of the lowest one, `first`. `totals` has the number and
    /// the size of all of them.
    pub(super) fn defer_deletion(
        &mut self,
        pending: &mut PendingRevision<'_>,
        keys: DeletedKeys,
        first: Key,
        totals: KeyTotals,
    ) {
        // `self.stored` totals the keys whose last stored version has a value, so it falls by just the totals
        // of `first`.
        let stored_before = self.stored;
        // This puts the revision into the log of revisions (invariant 2).
        self.delete(pending, &first);
        let first_totals = stored_before.without(self.stored);
        // All keys but `first` still lack a tombstone.
        let left = totals.without(first_totals);
        if left.keys > 0 {
            self.histories.deletions.push(Deletion {
                keys,
                tombstone: pending.next_tombstone(),
                next: first,
                left,
            });
        }
    }

    /// Stores tombstones, the oldest deletion first, until `steps` is used up. Each key takes one step.
    pub(crate) fn continue_deletions(&mut self, steps: &mut usize, observer: &mut dyn Observer) {
        while *steps > 0
            && let Some(oldest) = self.histories.deletions.first()
        {
            let tombstone = oldest.tombstone;
            let slice_len = IMMEDIATE_KEYS_MAX.min(*steps);
            // One key more than the slice shows where the next slice starts.
            let mut keys = self.next_keys_of(oldest, slice_len + 1);
            let next_slice = if keys.len() > slice_len { keys.pop() } else { None };
            *steps -= keys.len();
            for key in &keys {
                self.store_tombstone(key, observer);
            }
            // `store_tombstone` removes a deletion from the list when it stores its last tombstone. Each
            // deletion has its own `tombstone`, so this one is done if the list is now empty, or begins with
            // a different one.
            let Some(unfinished) = self.histories.deletions.first_mut() else { continue };
            if unfinished.tombstone != tombstone {
                continue;
            }
            if let Some(next) = next_slice {
                unfinished.next = next;
            } else {
                // It still counts keys without a tombstone, but none is left to find. Dropping it keeps the
                // loop finite.
                self.histories.deletions.remove(0);
                self.violate("a deletion has fewer keys than it counted");
            }
        }
    }

    /// The next keys that may still lack this deletion's tombstone.
    fn next_keys_of(&self, deletion: &Deletion, count_max: usize) -> Vec<Key> {
        let from = deletion.next.clone();
        match &deletion.keys {
            DeletedKeys::Lease(id) => self.attached_keys(*id, from).take(count_max).cloned().collect(),
            DeletedKeys::Range(span) => {
                let rest = KeyRange { from, until: span.until.clone() };
                self.versions_at(&rest, Index::MAX).take(count_max).map(|(key, _)| key.clone()).collect()
            }
        }
    }
}
