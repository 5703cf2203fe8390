//! The events of a partition's history, which watchers read, and the reasons why older ones are missing.

use crate::key::Key;
use crate::record::Index;
use crate::transaction::TxId;
use crate::transaction::places::Places;
use crate::value::Value;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The memory of an event besides its key and value. It must never change: replicas discard events by this
/// count, and must agree.
pub(crate) const EVENT_BYTES: usize = 160;
/// The same for a [`PlacedEntry`] besides its places.
const PLACED_BYTES: usize = 96;

/// A change that a log entry has applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The log index of that entry, which can differ from `version`. One entry can have several events.
    pub index: Index,
    /// The plain key, or the collection's name.
    pub key: Key,
    /// The key's new version, or the collection's new revision. A deletion has the version of its entry.
    pub version: Index,
    /// The new value of a plain key. A deletion has none, and neither has the event of a collection.
    pub value: Option<Value>,
    /// The TTL of that value, if it has one: its full length, not the time that is left.
    pub ttl_ms: Option<u64>,
    /// What made the change.
    pub cause: Cause,
    /// Set if the entry applies a part of a transaction with places. It is encoded separately, in
    /// [`PlacedEntries`].
    #[serde(skip)]
    pub placed: Option<Arc<PlacedEntry>>,
}

impl Event {
    /// Its approximate memory, which is also an upper bound of its encoded size.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        let value_bytes = self.value.as_ref().map_or(0, |v| v.as_bytes().len());
        let placed_bytes = self.placed.as_deref().map_or(0, PlacedEntry::bytes_per_event);
        EVENT_BYTES + self.key.as_bytes().len() + value_bytes + placed_bytes
    }
}

/// What the events of one entry share, if it applies a part of a transaction with places.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacedEntry {
    /// The transaction.
    pub tx: TxId,
    /// Its places.
    pub places: Places,
    /// The partition's watermark after the entry.
    pub watermark: Index,
    /// The number of events among which its memory is divided.
    pub events: u32,
}

impl PlacedEntry {
    /// Its approximate memory, which is also an upper bound of its encoded size.
    pub fn memory_bytes(&self) -> usize {
        PLACED_BYTES + self.places.wire_bytes()
    }

    /// The share of its memory that each of its events counts.
    pub fn bytes_per_event(&self) -> usize {
        self.memory_bytes().div_ceil(usize::try_from(self.events.max(1)).unwrap_or(1))
    }
}

/// The [`PlacedEntry`] of each log entry among some consecutive events, by ascending index. It is sent beside
/// the events, because earlier releases decode an [`Event`], whose encoding therefore cannot change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacedEntries(Vec<(Index, Arc<PlacedEntry>)>);

impl PlacedEntries {
    /// Adds the [`PlacedEntry`] of the next event, unless an earlier event of its log entry has done so.
    /// Returns the bytes that this adds.
    pub fn note(&mut self, index: Index, placed: Option<&Arc<PlacedEntry>>) -> usize {
        let Some(placed) = placed else { return 0 };
        if self.0.last().is_some_and(|(last, _)| *last == index) {
            return 0;
        }
        self.0.push((index, Arc::clone(placed)));
        placed.memory_bytes()
    }

    /// The [`PlacedEntry`] of the log entry at this index.
    pub fn get(&self, index: Index) -> Option<Arc<PlacedEntry>> {
        let found = self.0.binary_search_by_key(&index, |(index, _)| *index).ok()?;
        self.0.get(found).map(|(_, placed)| Arc::clone(placed))
    }

    /// Whether no entry has one.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// An upper bound of its encoded size.
    pub fn wire_bytes(&self) -> usize {
        self.0.iter().map(|(_, placed)| placed.memory_bytes()).sum()
    }
}

/// What has changed a key or a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// An operation on one plain key.
    Write,
    /// A change of a key's TTL, which has left its value as it was.
    TtlChange,
    /// The end of a key's TTL.
    Expiry,
    /// A transaction. One that ran in a single entry has no ID: its partition and [`Event::index`] name it.
    Transaction(Option<TxId>),
    /// A collection has a new revision, whose events are in the collection's own history.
    CollectionChanged,
    /// A collection was deleted with its history.
    CollectionDeleted,
    /// A collection was replaced by a restore, without events for its keys.
    CollectionRestored,
}

/// Why a history lacks the changes up to its [`Floor`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Loss {
    /// The rule did not exist yet.
    RuleStart,
    /// They were older than the rule's retention.
    Age,
    /// They exceeded the rule's limit in bytes.
    Bytes,
    /// A node was short of memory.
    Memory,
    /// A restore has replaced the partition's data.
    Restore,
}

/// Where a history begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Floor {
    /// The history has every change of the entries after this one. A watcher that has read up to this index
    /// can still continue.
    pub index: Index,
    /// Why it does not reach further back.
    pub loss: Loss,
}
