//! A table of the registry's decoded records of one kind, such as instances or checks. It is a persistent
//! tree: a clone shares the records, and a change copies only its path in the tree.

use super::records::{Id, decode};
use rpds::RedBlackTreeMapSync;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use store::collection::CollectionItem;
use store::{Key, LeaseId, Value};

/// The approximate memory of a record and its places in the indexes, and of each string in it, without their
/// bytes.
const RECORD_BYTES: usize = 440;
const STRING_BYTES: usize = 32;

/// The approximate memory of a record.
pub fn record_bytes(key: &Key, value: &Value) -> usize {
    // The value is JSON, so each string has two quotes.
    let strings = value.as_bytes().iter().filter(|byte| **byte == b'"').count() / 2;
    RECORD_BYTES + STRING_BYTES * strings + 3 * key.as_bytes().len() + value.as_bytes().len()
}

/// A record, and what the collection knows about its key.
#[derive(Debug, PartialEq, Eq)]
pub struct Stored<T> {
    /// The record.
    pub record: T,
    /// The revision that created it.
    pub create_revision: u64,
    /// The revision that last wrote it.
    pub mod_revision: u64,
    /// The lease with which it ends.
    pub lease: LeaseId,
    /// Its approximate size in memory.
    pub memory_bytes: usize,
}

impl<T> Stored<T> {
    /// The record that was decoded from `item`.
    pub fn new(record: T, item: &CollectionItem, memory_bytes: usize) -> Stored<T> {
        let CollectionItem { create_revision, mod_revision, lease, .. } = *item;
        Stored { record, create_revision, mod_revision, lease, memory_bytes }
    }

    /// Another record that stems from the same key.
    pub(super) fn derive<U>(&self, record: U) -> Arc<Stored<U>> {
        let Stored { create_revision, mod_revision, lease, memory_bytes, .. } = *self;
        Arc::new(Stored { record, create_revision, mod_revision, lease, memory_bytes })
    }
}

/// The memory that records take, and may take.
#[derive(Clone, Copy, Debug)]
pub(super) struct Space {
    pub(super) used_bytes: usize,
    pub(super) bytes_max: usize,
    /// Whether a record has been left out because it did not fit.
    pub(super) has_overflowed: bool,
}

/// Records by id.
#[derive(Clone, Debug)]
pub struct Table<T>(RedBlackTreeMapSync<Id, Arc<Stored<T>>>);

impl<T: DeserializeOwned> Table<T> {
    pub(super) fn new() -> Table<T> {
        Table(RedBlackTreeMapSync::new_sync())
    }

    /// The record with this id.
    pub fn get(&self, id: &Id) -> Option<&Arc<Stored<T>>> {
        self.0.get(id)
    }

    /// Whether there are no records.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// All records, in the order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = (&Id, &Arc<Stored<T>>)> {
        self.0.iter()
    }

    /// The records of one node in Consul's sense, which is a host of services.
    pub fn of_node<'a>(&'a self, node: &'a str) -> impl Iterator<Item = (&'a Id, &'a Arc<Stored<T>>)> {
        self.0.range(Id::new(node, "")..).take_while(move |(id, _)| id.node == node)
    }

    /// Replaces a record with that in `item`, or removes it if `item` has no value. Returns the previous
    /// record. A new record that is malformed or does not fit counts as absent.
    pub(super) fn apply(
        &mut self,
        id: &Id,
        item: &CollectionItem,
        space: &mut Space,
    ) -> Option<Arc<Stored<T>>> {
        let old = self.get(id).cloned();
        if let Some(old) = &old {
            space.used_bytes -= old.memory_bytes;
            self.0.remove_mut(id);
        }
        let Some(value) = &item.value else { return old };
        let Some(record) = decode(value) else { return old };
        let memory_bytes = record_bytes(&item.key, value);
        if space.used_bytes + memory_bytes > space.bytes_max {
            space.has_overflowed = true;
            return old;
        }
        space.used_bytes += memory_bytes;
        self.0.insert_mut(id.clone(), Arc::new(Stored::new(record, item, memory_bytes)));
        old
    }
}
