//! Adds to a partition's history (`crate::history`). The code that applies log entries calls `with_event` for
//! a plain key, and `record_collection` for a collection.
//!
//! A variable `place` is the position of a rule's queue in the list of queues. It is unrelated to `Places`
//! and `placed`, which are a transaction's places in the glossary's sense.
//!
//! Invariants:
//! 1. Every change that a client or a timer makes to a plain key passes through [`Records::with_event`].
//! 2. A restore of the partition from a backup records nothing, and restarts every queue.
//! 3. An event depends only on the state that all replicas share. A collection's event therefore has only its
//!    new revision and not the changed keys, because replicas store the tombstones of a large deletion at
//!    different times.

#[cfg(test)]
mod tests;

use super::Records;
use crate::change::Change;
use crate::collection::Collection;
use crate::collections::is_of_clients;
use crate::command::Action;
use crate::history::{Cause, Event, PlacedEntry, Scope};
use crate::key::Key;
use crate::record::Index;
use crate::transaction::TxId;
use crate::transaction::places::Places;
use std::sync::Arc;

impl Cause {
    pub(super) fn of(change: &Change) -> Cause {
        if matches!(change, Change::SetTtl { .. }) { Cause::TtlChange } else { Cause::Write }
    }
}

impl Collection {
    /// Whether deleting this collection is an event: it has keys, leases, a quota in bytes or uncompacted
    /// revisions. Its mere existence cannot decide that, because replicas drop an emptied collection at
    /// different times.
    pub(super) fn has_anything_to_lose(&self) -> bool {
        !self.is_empty()
            || self.lease_count() > 0
            || self.quota_bytes().is_some()
            || self.revision() > self.compacted()
    }
}

impl Records {
    /// The part of [`Records::bytes`] that is past changes and can be freed: old revisions of collections,
    /// and events.
    #[inline]
    pub fn history_bytes(&self) -> usize {
        self.collections.history_bytes() + self.history.bytes()
    }

    /// The oldest revision that the leader keeps when it compacts a collection: one that a client's snapshot
    /// reads, or one that an event of a rule may name. `None` if nothing holds the compaction back.
    pub fn oldest_needed_revision(&self, name: &Key) -> Option<Index> {
        let queue = if is_of_clients(name) { self.history.queue(Scope::Collections, name) } else { None };
        // The revisions of all collections of a partition come from one sequence. So the queue's first event
        // above this collection's floor is a lower bound, even if it belongs to another collection.
        let named = queue.and_then(|queue| queue.first_after(queue.floor_of(name).index));
        named.map(|event| event.version).into_iter().chain(self.oldest_cut_revision()).min()
    }

    /// About how much the events of an action exceed its own size: a small change of a large value records
    /// the whole value.
    #[inline]
    pub fn recorded_bytes(&self, action: &Action) -> usize {
        if self.history.queues().is_empty() {
            return 0;
        }
        let Action::Change { key, change, .. } = action else { return 0 };
        // An unconditional put (`blind_write`) carries its value, which the event shares. A key without a
        // rule has no event.
        if change.blind_write(usize::MAX).is_some() || self.history.place(Scope::Keys, key).is_none() {
            return 0;
        }
        self.record(key).and_then(|record| record.value).map_or(0, |value| value.as_bytes().len())
    }

    /// Whether the changes of this plain key are recorded.
    #[inline]
    pub(super) fn has_history(&self, key: &Key) -> bool {
        !self.history.queues().is_empty() && self.history.place(Scope::Keys, key).is_some()
    }

    /// What the events of the current entry share, if it applies the transaction `tx` to the `written` keys.
    /// Watchers need it to put whole transactions together. `None` if none of the keys has a history.
    pub(super) fn placed_entry<'a>(
        &self,
        tx: TxId,
        places: &Places,
        written: impl Iterator<Item = &'a Key>,
    ) -> Option<Arc<PlacedEntry>> {
        let events = u32::try_from(written.filter(|key| self.has_history(key)).count()).unwrap_or(u32::MAX);
        if events == 0 {
            return None;
        }
        let watermark = self.watermark_without(self.applied, Some(tx));
        Some(Arc::new(PlacedEntry { tx, places: places.clone(), watermark, events }))
    }

    /// Runs `write`, which writes or deletes this key and sets its TTL, and records the result if the key has
    /// a history.
    #[inline]
    pub(super) fn with_event(&mut self, key: &Key, cause: Cause, write: impl FnOnce(&mut Records)) {
        let place =
            if self.history.queues().is_empty() { None } else { self.history.place(Scope::Keys, key) };
        let existed = place.is_some() && self.record(key).is_some();
        write(self);
        if let Some(place) = place {
            self.record_key(place, key, cause, existed);
        }
    }

    /// Appends the key's state after a write to the queue at `place`. `existed` says whether it existed
    /// before the write.
    fn record_key(&mut self, place: usize, key: &Key, cause: Cause, existed: bool) {
        let record = self.record(key);
        // Deleting a missing key changes nothing, and a restore records nothing (invariant 2).
        let deletes_missing_key = record.is_none() && !existed;
        if deletes_missing_key || self.is_restoring() {
            return;
        }
        let event = Event {
            index: self.applied,
            key: key.clone(),
            // A deleted key has no version left, so its event gets that of the current entry.
            version: record.map_or(self.version_at(self.applied), |record| record.version),
            value: record.and_then(|record| record.to_value()),
            ttl_ms: self.full_ttl_ms(key),
            cause,
            placed: self.placed.clone(),
        };
        self.history.record(place, event, &mut self.garbage);
    }

    /// Records that the current entry has given a collection this revision.
    #[inline]
    pub(super) fn record_collection(&mut self, name: &Key, revision: Index, cause: Cause) {
        let Some(place) = self.history.place(Scope::Collections, name) else { return };
        // Internal collections have no history, and a restore records nothing (invariant 2).
        if is_of_clients(name) && !self.is_restoring() {
            let event = Event {
                index: self.applied,
                key: name.clone(),
                version: revision,
                value: None,
                ttl_ms: None,
                cause,
                placed: None,
            };
            self.history.record(place, event, &mut self.garbage);
        }
    }
}
