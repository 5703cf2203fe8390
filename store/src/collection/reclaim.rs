//! What a collection's history costs, and how far to compact it when memory is short.
//!
//! `changes` lists the keys that each revision has changed. A node that is short of memory asks
//! [`Collection::history_bytes`] what it can gain, and proposes a compaction at
//! [`Collection::compaction_point`].
//!
//! History is freed in three stages. For example, with 7 as the latest revision:
//!
//! - A compaction at 7 frees nothing itself. It makes the revisions before 7 unreadable, and sets
//!   `compacted`.
//! - A purge then frees the old versions of the keys in `changes` before 7, and sets `purged`
//!   (`collection::purge`).
//! - A *release* frees the values that revision 7 itself has replaced, and sets `released`.
//!
//! Large jobs run in the background, a limited number of keys at a time. So a large deletion takes effect at
//! once, but its tombstones are unstored for a while.
//!
//! Invariants:
//! 1. Nothing here changes the result of a logged command, so each replica may do it at its own time.

use super::revision_log::ChangedKey;
use super::{CHANGE_BYTES, Collection, IMMEDIATE_KEYS_MAX, KEY_BYTES};
use crate::record::Index;

/// Changes that are examined to choose one compaction. A longer history takes several compactions.
const EXAMINED_MAX: usize = 10_000;

impl Collection {
    /// Bytes of history that compaction or `Collection::release` may still free.
    pub fn history_bytes(&self) -> usize {
        // Everything up to the latest revision was freed already.
        if self.released == self.revision {
            return 0;
        }
        // The history is all but the live data. `data_bytes` already leaves out a deleted key whose tombstone
        // is unstored, but the key's fixed cost (`KEY_BYTES`) does not count as history until the tombstone
        // is stored.
        self.bytes().saturating_sub(self.data_bytes() + KEY_BYTES * self.histories.unstored().keys)
    }

    /// Its first revision from `first` on whose changes it still has.
    pub fn revision_from(&self, first: Index) -> Option<Index> {
        self.changes.since(first).next().map(|change| change.revision)
    }

    /// The revision to compact at in order to free about `bytes`. None if it is compacted up to its latest
    /// revision.
    pub fn compaction_point(&self, bytes: usize) -> Option<Index> {
        let mut freed = 0;
        for (examined, change) in self.changes.since(self.purged).enumerate() {
            // Stop when enough is freed or examined, or at the latest revision, which has to stay readable.
            if freed >= bytes || examined >= EXAMINED_MAX || change.revision == self.revision {
                // Only the first change of a revision has `sub_revision` 0. A revision is compacted as a
                // whole, so if the loop stops in the middle of one, the compaction takes the rest of it too.
                let is_partly_counted = change.sub_revision > 0;
                let first_uncounted = if is_partly_counted { change.revision + 1 } else { change.revision };
                // A compaction has an effect only above the present compaction revision.
                let first_kept = first_uncounted.max(self.compacted + 1);
                // Revisions are not consecutive, so this finds the first one that exists.
                return self.revision_from(first_kept);
            }
            // Purging a change frees its entry in `changes`, and the version that it has replaced.
            freed += CHANGE_BYTES;
            if let Some(history) = self.histories.get(&change.key)
                && let Some((_, Some(replaced))) = history.at(change.revision)
            {
                freed += replaced.memory_bytes();
            }
        }
        None
    }

    /// Frees the values that the latest revision replaced or deleted, once the collection is compacted up to
    /// that revision.
    ///
    /// No read can see them any more. But a purge would free them only after a later revision, and a node
    /// whose memory is full refuses the write that would create one. As in etcd, the events of the compacted
    /// revision then lack their previous values.
    pub(crate) fn release(&mut self) {
        if self.compacted < self.revision || self.needs_purge() || !self.is_settled() {
            return;
        }
        self.releasing = Some(ChangedKey::start_of(self.revision));
        let mut steps = IMMEDIATE_KEYS_MAX;
        self.continue_release(&mut steps);
    }

    /// Continues [`Collection::release`] until the steps are used up.
    pub(super) fn continue_release(&mut self, steps: &mut usize) {
        let Some(first) = self.releasing.take() else { return };
        let mut freed = 0;
        for change in self.changes.iter_from(&first).take_while(|change| change.revision == first.revision) {
            if *steps == 0 {
                self.releasing = Some(change.clone());
                break;
            }
            *steps -= 1;
            // The bound is exclusive, so `+ 1` includes what this revision itself has replaced.
            freed += self.histories.drop_replaced_before(&change.key, first.revision + 1);
        }
        if self.releasing.is_none() {
            self.released = first.revision;
        }
        self.release_bytes(freed);
    }

    /// Whether the latest revision has left at least `bytes` of tombstones. No compaction can free them until
    /// there is a later revision. So a node whose memory is full still accepts a small write to such a
    /// collection.
    pub fn has_pinned_tombstones(&self, bytes: usize) -> bool {
        let mut sum = (KEY_BYTES + CHANGE_BYTES) * self.histories.unstored_at(self.revision);
        for ChangedKey { key, .. } in self.changes.since(self.revision) {
            let Some(history) = self.histories.get(key) else { continue };
            let last = history.last();
            if last.value.is_some() {
                continue;
            }
            sum += KEY_BYTES + CHANGE_BYTES + key.as_bytes().len() + last.memory_bytes();
            if sum >= bytes {
                return true;
            }
        }
        false
    }
}
