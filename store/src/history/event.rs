//! The events of a partition's history, which watchers read, and the reasons why older ones are missing.

use crate::key::Key;
use crate::record::Index;
use crate::transaction::TxId;
use crate::value::Value;
use serde::{Deserialize, Serialize};

/// The memory of an event besides its key and value. It must never change: replicas discard events by this count, and must agree.
pub(crate) const EVENT_BYTES: usize = 160;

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
}

impl Event {
    /// Its approximate memory, which is also an upper bound of its encoded size.
    #[inline]
    pub fn size_bytes(&self) -> usize {
        EVENT_BYTES + self.key.as_bytes().len() + self.value.as_ref().map_or(0, |v| v.as_bytes().len())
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
    /// The history has every change of the entries after this one. A watcher that has read up to this index can still continue.
    pub index: Index,
    /// Why it does not reach further back.
    pub loss: Loss,
}
