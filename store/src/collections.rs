//! All collections of one partition.
//!
//! Invariants:
//! 1. An empty collection may be dropped. If it is created again, its revision never goes back.

use crate::collection::{
    Collection, CollectionEdit, CollectionMetadata, EditResult, KeyHistoryChunk, LeaseId, StoreError,
};
use crate::key::Key;
use crate::record::Index;
use crate::ttl::LeaseCheckpoint;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// Sums over the collections of a partition. They are read after every log entry, so they are maintained incrementally.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Totals {
    keys: usize,
    leases: usize,
    bytes: usize,
    history_bytes: usize,
}

impl Totals {
    fn add(&mut self, collection: &Collection) {
        self.keys += collection.len();
        self.leases += collection.lease_count();
        self.bytes += collection.bytes();
        self.history_bytes += collection.history_bytes();
    }

    fn subtract(&mut self, collection: &Collection) {
        self.keys -= collection.len();
        self.leases -= collection.lease_count();
        self.bytes -= collection.bytes();
        self.history_bytes -= collection.history_bytes();
    }
}

/// The collections of a partition.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Collections {
    pub(crate) all: BTreeMap<Key, Collection>,
    /// The highest revision of any dropped collection.
    pub(crate) dropped: Index,
    totals: Totals,
    /// The first invariant that any collection has violated.
    pub(crate) violation: Option<&'static str>,
}

impl Collections {
    /// The collection with this name, or an empty one if it does not exist.
    pub fn get(&self, name: &Key) -> Cow<'_, Collection> {
        self.all.get(name).map_or_else(|| Cow::Owned(Collection::new(self.dropped)), Cow::Borrowed)
    }

    /// All collections, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&Key, &Collection)> {
        self.all.iter()
    }

    /// Whether there is no collection.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Approximate memory use of all collections.
    pub fn bytes(&self) -> usize {
        self.totals.bytes
    }

    /// The part of their bytes that is history and can be freed.
    pub fn history_bytes(&self) -> usize {
        self.totals.history_bytes
    }

    /// See [`Collection::release`].
    pub(crate) fn release(&mut self, name: &Key) {
        if let Some(collection) = self.all.get_mut(name) {
            self.totals.subtract(collection);
            collection.release();
            self.violation = self.violation.or(collection.violation);
            self.totals.add(collection);
        }
    }

    /// Live keys in all of them.
    pub fn key_count(&self) -> usize {
        self.totals.keys
    }

    /// Leases in all of them.
    pub fn lease_count(&self) -> usize {
        self.totals.leases
    }

    /// Applies an edit to a collection, and calls `on_changed` for each key whose history changed.
    pub(crate) fn edit(
        &mut self,
        index: Index,
        name: &Key,
        edit: &CollectionEdit,
        on_changed: impl FnMut(&Key),
    ) -> Result<EditResult, StoreError> {
        self.change(index, name, on_changed, |c| c.edit(index, edit))
    }

    /// Expires a lease.
    pub(crate) fn expire(
        &mut self,
        index: Index,
        name: &Key,
        lease: (LeaseId, Index),
        on_changed: impl FnMut(&Key),
    ) {
        self.change(index, name, on_changed, |c| c.expire(index, lease.0, lease.1));
    }

    /// Records the remaining times of leases.
    pub(crate) fn checkpoint_leases(&mut self, name: &Key, leases: &[LeaseCheckpoint]) {
        if let Some(collection) = self.all.get_mut(name) {
            leases.iter().for_each(|c| collection.checkpoint_lease(c.lease, c.granted, c.remaining_ms));
        }
    }

    /// Compacts the history before revision `first`, and drops the collection if nothing is left.
    pub(crate) fn compact(&mut self, index: Index, name: &Key, first: Index, on_changed: impl FnMut(&Key)) {
        self.change(index, name, on_changed, |c| c.compact(first));
    }

    /// Removes and returns all collections. New ones start at `revision`.
    pub(crate) fn clear(&mut self, revision: Index) -> BTreeMap<Key, Collection> {
        let empty = Collections { dropped: revision, violation: self.violation, ..Collections::default() };
        core::mem::replace(self, empty).all
    }

    pub(crate) fn change<T>(
        &mut self,
        index: Index,
        name: &Key,
        mut on_changed: impl FnMut(&Key),
        change: impl FnOnce(&mut Collection) -> T,
    ) -> T {
        let dropped = self.dropped;
        let collection = self.all.entry(name.clone()).or_insert_with(|| Collection::new(dropped));
        self.totals.subtract(collection);
        let done = change(collection);
        if collection.revision() == index {
            collection.last_changed().iter().for_each(&mut on_changed);
        }
        if collection.needs_purge() {
            collection.purge().iter().for_each(on_changed);
        }
        self.violation = self.violation.or(collection.violation);
        if collection.is_droppable() {
            self.dropped = dropped.max(collection.revision());
            self.all.remove(name);
        } else {
            self.totals.add(collection);
        }
        done
    }

    /// Installs one key's history from a snapshot.
    pub(crate) fn install_history(&mut self, chunk: KeyHistoryChunk) {
        let KeyHistoryChunk { collection, key, since, versions } = chunk;
        self.all.entry(collection).or_default().install_history(key, since, versions);
    }

    /// Installs the metadata from the last chunk of a snapshot.
    pub(crate) fn finish_snapshot(&mut self, all_metadata: Vec<CollectionMetadata>, dropped: Index) {
        let mut before = core::mem::take(&mut self.all);
        self.totals = Totals::default();
        for metadata in all_metadata {
            let mut collection = before.remove(&metadata.name).unwrap_or_default();
            collection.finish_snapshot(&metadata);
            self.violation = self.violation.or(collection.violation);
            self.totals.add(&collection);
            self.all.insert(metadata.name, collection);
        }
        self.dropped = dropped;
    }

    pub(crate) fn metadata(&self) -> Vec<CollectionMetadata> {
        self.all.iter().map(|(name, c)| c.metadata(name)).collect()
    }
}
