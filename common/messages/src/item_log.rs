//! What a transaction has read and written in its collection.
//!
//! The client keeps one entry for each key. It sends a call only the entries of that call's keys, and the
//! commit all of them. No server keeps them between calls.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use store::collection::RangeGuard;
use store::{Key, LeaseId, Value};

/// When a written key of a collection expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ItemExpiry {
    /// It keeps the lease that it had before the transaction. A new key gets none.
    Keep,
    /// With this lease, or with [`LeaseId::NONE`] never.
    Lease(LeaseId),
    /// This many seconds after the commit.
    AfterSeconds(u32),
}

/// The sum of a transaction's writes to one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ItemWrite {
    /// The key is deleted.
    Delete,
    /// The key gets this value.
    Put(Value, ItemExpiry),
}

/// What a transaction has done with one key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyEntry {
    /// If a result depends on the stored key: the revision that had last modified it, or 0 if it did not
    /// exist.
    pub read: Option<u64>,
    /// The buffered write, if any.
    pub write: Option<ItemWrite>,
    /// Whether an operation has failed, so that the transaction cannot commit.
    pub has_failed: bool,
}

/// One entry, as it travels. Clients carry it from node to node, so variants are only appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ItemLogEntry {
    /// The entry of a key.
    Key(Key, KeyEntry),
    /// A range that was listed or counted. Only the commit needs it.
    Range(RangeGuard),
}

/// The entries of one call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ItemLog {
    /// The entry of each key.
    pub keys: BTreeMap<Key, KeyEntry>,
    /// The ranges that were read.
    pub ranges: Vec<RangeGuard>,
}

impl ItemLog {
    /// Adds an entry. It replaces an earlier one of the same key.
    pub fn insert(&mut self, entry: ItemLogEntry) {
        match entry {
            ItemLogEntry::Key(key, entry) => _ = self.keys.insert(key, entry),
            ItemLogEntry::Range(read) => self.ranges.push(read),
        }
    }

    /// Its entries.
    pub fn into_entries(self) -> impl Iterator<Item = ItemLogEntry> {
        let keys = self.keys.into_iter().map(|(key, entry)| ItemLogEntry::Key(key, entry));
        keys.chain(self.ranges.into_iter().map(ItemLogEntry::Range))
    }

    /// Drops its writes and its failures.
    pub fn keep_only_reads(&mut self) {
        for entry in self.keys.values_mut() {
            (entry.write, entry.has_failed) = (None, false);
        }
    }

    /// The size of the written values.
    pub fn value_bytes(&self) -> usize {
        let bytes = |entry: &KeyEntry| match &entry.write {
            Some(ItemWrite::Put(value, _)) => value.as_bytes().len(),
            Some(ItemWrite::Delete) | None => 0,
        };
        self.keys.values().map(bytes).sum()
    }
}
