//! What a collection's history costs, and how far to compact it when memory is short.
//!
//! Invariants:
//! 1. Nothing here changes the result of a logged command, so each replica may do it at its own time.

use super::{CHANGE_BYTES, Collection, KEY_BYTES, VersionRef};
use crate::record::Index;

/// Changes that are examined to choose one compaction. A longer history takes several compactions.
const EXAMINED_MAX: usize = 10_000;

impl Collection {
    /// Bytes of history that compaction or `Collection::release` may still free.
    pub fn history_bytes(&self) -> usize {
        if self.released == self.revision {
            return 0;
        }
        self.bytes.saturating_sub(self.data_bytes())
    }

    /// The revision to compact at in order to free about `bytes`. None if it is compacted up to its latest revision.
    pub fn compaction_point(&self, bytes: usize) -> Option<Index> {
        let (mut freed, mut examined) = (0, 0);
        for (revision, keys) in &self.changes {
            let is_enough = freed >= bytes || examined >= EXAMINED_MAX || *revision == self.revision;
            if is_enough && *revision > self.compacted {
                return Some(*revision);
            }
            examined += keys.len();
            for key in keys.iter().take(EXAMINED_MAX) {
                let replaced = self.histories.get(key).and_then(|h| h.at(*revision)?.1);
                freed += CHANGE_BYTES + replaced.map_or(0, VersionRef::size_bytes);
            }
        }
        None
    }

    /// Frees the values that the latest revision replaced or deleted, once the collection is compacted up to that revision.
    ///
    /// No read can see them any more, but compaction frees them only after a later revision, which a full node would refuse. As in
    /// etcd, the events of the compacted revision then lack their previous values.
    pub(crate) fn release(&mut self) {
        if self.compacted < self.revision || self.needs_purge() {
            return;
        }
        self.released = self.revision;
        let mut freed = 0;
        for key in self.changes.iter().flat_map(|(_, keys)| keys.iter()) {
            freed += self.histories.drop_replaced_before(key, self.revision + 1);
        }
        self.release_bytes(freed);
    }

    /// Whether the latest revision left at least `bytes` of tombstones. They can be compacted only after another revision.
    pub fn has_pinned_tombstones(&self, bytes: usize) -> bool {
        let deleted = self.last_changed().iter().filter_map(|key| {
            let tombstone = Some(self.histories.get(key)?.last()).filter(|v| v.value.is_none())?;
            Some(KEY_BYTES + CHANGE_BYTES + key.as_bytes().len() + tombstone.size_bytes())
        });
        let mut sum = 0;
        for tombstone_bytes in deleted {
            sum += tombstone_bytes;
            if sum >= bytes {
                return true;
            }
        }
        false
    }
}
