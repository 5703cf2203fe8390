//! Deletes many keys in one revision, without visiting their histories in one step.
//!
//! The log entry only records which keys are deleted, and reads see their tombstones from then on. The replica stores those
//! tombstones later, in slices of bounded work, or when a key is written again. Until then, the deletion is *deferred*. A
//! *sub-revision* orders the events within one revision.
//!
//! Invariants:
//! 1. No result of a command or a read depends on how many of the tombstones are stored.
//! 2. The first tombstone of a deletion is stored at once, so its revision is in the log of revisions.
//! 3. The others share one sub-revision. Their keys then give their events the order that they would have had anyway.

use super::history::{DeletedKeys, Deletion, KeyTotals};
use super::write::{Observer, PendingRevision};
use super::{Collection, IMMEDIATE_KEYS_MAX, KeyRange, LeaseId};
use crate::key::Key;
use crate::record::Index;

/// The number of deferred deletions at which a leader pauses further ones, because each read of a key checks all of them.
const DELETIONS_MAX: usize = 16;

impl Collection {
    /// Whether some deleted keys lack their stored tombstones.
    #[inline]
    pub fn is_deleting(&self) -> bool {
        !self.histories.deletions.is_empty()
    }

    /// Whether that is so for the keys of a lease that has ended.
    pub fn is_deleting_keys_of(&self, lease: LeaseId) -> bool {
        self.histories.deletions.iter().any(|d| matches!(d.keys, DeletedKeys::Lease(id) if id == lease))
    }

    /// Whether so many deletions are deferred that a leader should propose no more for now.
    pub fn has_many_deletions(&self) -> bool {
        self.histories.deletions.len() >= DELETIONS_MAX
    }

    /// Deletes the keys of a range, and returns their number.
    pub(super) fn delete_range(&mut self, pending: &mut PendingRevision<'_>, span: &KeyRange) -> usize {
        let (mut first_keys, mut totals, mut newest) = (Vec::new(), KeyTotals::default(), 0);
        for (key, version) in self.live_versions(span) {
            (totals, newest) = (totals.and(KeyTotals::of(key, version)), version.mod_revision.max(newest));
            if totals.keys <= IMMEDIATE_KEYS_MAX {
                first_keys.push(key.clone());
            }
        }
        if newest >= pending.index {
            self.violate("a key changed twice in one revision");
        } else if totals.keys <= IMMEDIATE_KEYS_MAX {
            first_keys.iter().for_each(|key| self.delete(pending, key));
        } else {
            self.defer_deletion(pending, DeletedKeys::Range(span.clone()), first_keys.swap_remove(0), totals);
        }
        totals.keys
    }

    /// Deletes live keys with these totals, the lowest of which is `first`.
    pub(super) fn defer_deletion(
        &mut self,
        pending: &mut PendingRevision<'_>,
        keys: DeletedKeys,
        first: Key,
        totals: KeyTotals,
    ) {
        let before = self.stored;
        // This puts the revision into the log of revisions (invariant 2).
        self.delete(pending, &first);
        // The totals of the keys that still lack a tombstone, which are all but `first`.
        let left = totals.without(before.without(self.stored));
        if left.keys > 0 {
            self.histories.deletions.push(Deletion {
                keys,
                tombstone: pending.next_tombstone(),
                next: first,
                left,
            });
        }
    }

    /// Stores tombstones, the oldest deletion first, until the steps are used up.
    pub(crate) fn continue_deletions(&mut self, steps: &mut usize, observer: &mut dyn Observer) {
        while *steps > 0
            && let Some(oldest) = self.histories.deletions.first()
        {
            let (tombstone, from, count) =
                (oldest.tombstone, oldest.next.clone(), IMMEDIATE_KEYS_MAX.min(*steps));
            // One key more than the slice shows where the next slice starts.
            let mut keys: Vec<Key> = match &oldest.keys {
                DeletedKeys::Lease(id) => self.attached_keys(*id, from).take(count + 1).cloned().collect(),
                DeletedKeys::Range(span) => {
                    let rest = KeyRange { from, until: span.until.clone() };
                    self.versions_at(&rest, Index::MAX).take(count + 1).map(|(key, _)| key.clone()).collect()
                }
            };
            let next = if keys.len() > count { keys.pop() } else { None };
            *steps -= keys.len();
            keys.iter().for_each(|key| self.store_tombstone(key, observer));
            match (self.histories.deletions.first_mut().filter(|d| d.tombstone == tombstone), next) {
                // Storing its last tombstone has removed the deletion.
                (None, _) => {}
                (Some(unfinished), Some(next)) => unfinished.next = next,
                (Some(_), None) => {
                    self.histories.deletions.remove(0);
                    self.violate("a deletion has fewer keys than it counted");
                }
            }
        }
    }
}
