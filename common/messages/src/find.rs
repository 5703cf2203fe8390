//! The keys that a scan finds, and the definitions of indexes.
//!
//! Source: `docs/design/documents.md`.

use core::time::Duration;
use filter::selector::Fields;
use paxos::Index;
use serde::{Deserialize, Serialize};
use store::collection::CollectionItem;
use store::{Key, LeaseId};

/// A key that matches, or may match.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// The key and its value. For a plain key, `mod_revision` is its version, and the other numbers are 0.
    pub item: CollectionItem,
    /// The encoded size of its value.
    pub value_bytes: u64,
    /// The remaining TTL of a plain key.
    pub ttl: Option<Duration>,
    /// Whether the caller has to read the key and filter it: it is locked, or too large to filter or to
    /// return here.
    pub is_unresolved: bool,
}

impl Found {
    /// A key of which only the name is known.
    pub fn unresolved(key: Key) -> Found {
        Found { item: Found::plain_item(key, 0, None), value_bytes: 0, ttl: None, is_unresolved: true }
    }

    /// The item of a plain key.
    pub fn plain_item(key: Key, version: Index, value: Option<store::Value>) -> CollectionItem {
        CollectionItem {
            key,
            value,
            create_revision: 0,
            mod_revision: version,
            version: 0,
            lease: LeaseId::NONE,
        }
    }
}

/// An index of some fields of the documents with a prefix.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IndexDefinition {
    /// The collection, unless it is an index of plain keys.
    pub collection: Option<Key>,
    /// The prefix.
    pub prefix: Key,
    /// The fields.
    pub fields: Fields,
}
