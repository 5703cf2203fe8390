//! All collections of one partition.
//!
//! Invariants:
//! 1. An empty collection may be dropped. If it is created again, its revision never goes back.
//! 2. The staged copy of a restore counts towards memory, but its keys and leases are neither listed nor counted.
//! 3. The ring's own collection is not counted either, and is not part of a backup's entries. A restore of the ring spares it.

use crate::collection::{
    Collection, CollectionEdit, CollectionMetadata, EditResult, KeyHistoryChunk, LeaseId, StoreError,
};
use crate::key::{Key, RESERVED, RING_COLLECTION};
use crate::record::Index;
use crate::ttl::LeaseCheckpoint;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// The name of the staged copy that a restore of this collection loads. It sorts after the names of clients.
pub(crate) fn staged_name(name: &Key) -> Key {
    Key::new(&[&[RESERVED], name.as_bytes()].concat())
}

/// Whether a collection holds the keys of clients.
pub(crate) fn is_of_clients(name: &Key) -> bool {
    !name.is_reserved() && !name.is_ring_collection()
}

/// Sums over the collections of a partition. They are read after every log entry, so they are maintained incrementally.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Totals {
    keys: usize,
    leases: usize,
    bytes: usize,
    history_bytes: usize,
}

impl Totals {
    fn add(&mut self, name: &Key, collection: &Collection) {
        if is_of_clients(name) {
            self.keys += collection.len();
            self.leases += collection.lease_count();
        }
        self.bytes += collection.memory_bytes();
        self.history_bytes += collection.history_bytes();
    }

    fn subtract(&mut self, name: &Key, collection: &Collection) {
        if is_of_clients(name) {
            self.keys -= collection.len();
            self.leases -= collection.lease_count();
        }
        self.bytes -= collection.memory_bytes();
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
        // Revision 1 has no events that could be lost: see `Command::KeepFirstRevision`.
        let revision = if self.dropped == 1 { 0 } else { self.dropped };
        self.all.get(name).map_or_else(|| Cow::Owned(Collection::new(revision)), Cow::Borrowed)
    }

    /// The highest revision of any dropped collection, if there is no collection with this name.
    pub fn revision_if_missing(&self, name: &Key) -> Option<Index> {
        (!self.all.contains_key(name)).then_some(self.dropped)
    }

    pub(crate) fn keep_first_revision(&mut self) {
        if self.dropped == 1 {
            self.dropped = 0;
        }
    }

    /// Whether this restore of a collection has a staged copy.
    pub fn is_staged(&self, name: &Key, restore: Index) -> bool {
        self.all.get(&staged_name(name)).is_some_and(|staged| staged.revision() == restore)
    }

    /// The name of each collection that is being restored, with the staged copy, whose revision identifies the restore.
    pub fn staged(&self) -> impl Iterator<Item = (Key, &Collection)> {
        let staged = self.all.range(Key::new(&[RESERVED])..);
        staged.map(|(name, copy)| (Key::new(name.as_bytes().get(1..).unwrap_or_default()), copy))
    }

    /// Inserts or removes a whole collection, and returns the former one.
    pub(crate) fn replace(&mut self, name: &Key, new: Option<Collection>) -> Option<Collection> {
        let former = self.all.remove(name).inspect(|former| self.totals.subtract(name, former));
        self.all.extend(new.inspect(|new| self.totals.add(name, new)).map(|new| (name.clone(), new)));
        former
    }

    /// All collections, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&Key, &Collection)> {
        self.all.iter().take_while(|(name, _)| !name.is_reserved())
    }

    /// Like [`Collections::iter`], without the ring's own collection.
    pub fn of_clients(&self) -> impl Iterator<Item = (&Key, &Collection)> {
        self.iter().filter(|(name, _)| is_of_clients(name))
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
            self.totals.subtract(name, collection);
            collection.release();
            self.violation = self.violation.or(collection.violation);
            self.totals.add(name, collection);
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

    /// Removes and returns all collections except the ring's own. New ones start at `revision`.
    pub(crate) fn clear(&mut self, revision: Index) -> BTreeMap<Key, Collection> {
        let empty = Collections { dropped: revision, violation: self.violation, ..Collections::default() };
        let (mut removed, own) = (core::mem::replace(self, empty).all, Key::new(RING_COLLECTION));
        self.replace(&own, removed.remove(&own));
        removed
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
        self.totals.subtract(name, collection);
        let done = change(collection);
        if collection.revision() == index {
            collection.last_changed().iter().for_each(&mut on_changed);
        }
        if collection.needs_purge() {
            collection.purge().iter().for_each(on_changed);
        }
        self.violation = self.violation.or(collection.violation);
        if collection.is_droppable() && !name.is_reserved() {
            self.dropped = dropped.max(collection.revision());
            self.all.remove(name);
        } else {
            self.totals.add(name, collection);
        }
        done
    }

    /// Installs one key's history from a snapshot.
    pub(crate) fn install_history(&mut self, chunk: KeyHistoryChunk) {
        let KeyHistoryChunk { collection, key, since, versions } = chunk;
        self.all.entry(collection).or_default().install_history(&key, since, versions);
    }

    /// Installs the metadata from the last chunk of a snapshot.
    pub(crate) fn finish_snapshot(&mut self, all_metadata: Vec<CollectionMetadata>, dropped: Index) {
        let mut before = core::mem::take(&mut self.all);
        self.totals = Totals::default();
        for metadata in all_metadata {
            let mut collection = before.remove(&metadata.name).unwrap_or_default();
            collection.finish_snapshot(&metadata);
            self.violation = self.violation.or(collection.violation);
            self.totals.add(&metadata.name, &collection);
            self.all.insert(metadata.name, collection);
        }
        self.dropped = dropped;
    }

    pub(crate) fn metadata(&self) -> Vec<CollectionMetadata> {
        self.all.iter().map(|(name, c)| c.metadata(name)).collect()
    }
}
