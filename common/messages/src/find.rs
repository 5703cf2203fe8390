//! Finds in one partition, and the definitions of indexes.
//!
//! Source: `docs/design/documents.md`.

use core::time::Duration;
use filter::FilterSource;
use filter::selector::Fields;
use paxos::Index;
use ring::PartitionId;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use store::collection::{CollectionItem, KeyRange, PageBudget};
use store::{Key, LeaseId};

/// The keys among which a find looks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FindScope {
    /// The plain keys of a partition.
    Plain(PartitionId),
    /// A collection.
    Collection {
        /// Its name.
        name: Key,
        /// The revision to read at; 0 means the latest.
        revision: Index,
    },
}

/// Asks for the first matches in a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindQuery {
    /// The key space.
    pub scope: FindScope,
    /// The keys.
    pub span: KeyRange,
    /// Without a filter, every key matches.
    pub filter: Option<Arc<FilterSource>>,
    /// Whether to return the values.
    pub include_values: bool,
    /// The limits on the matches. A value that alone exceeds the limit on bytes is left out.
    pub budget: PageBudget,
}

impl FindQuery {
    /// The collection, unless it is about plain keys.
    pub fn collection(&self) -> Option<&Key> {
        if let FindScope::Collection { name, .. } = &self.scope { Some(name) } else { None }
    }

    /// The approximate encoded size.
    pub fn size_bytes(&self) -> usize {
        self.collection().map_or(0, |name| name.as_bytes().len())
            + self.span.size_bytes()
            + self.filter.as_deref().map_or(0, FilterSource::size_bytes)
    }
}

/// A key that matches, or may match.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// The key. Of the numbers, a plain key has only `mod_revision`, which is its version.
    pub item: CollectionItem,
    /// The encoded size of its value.
    pub value_bytes: u64,
    /// The remaining TTL of a plain key.
    pub ttl: Option<Duration>,
    /// Whether the caller has to read the key and filter it: it is locked, or too large to filter or to return here.
    pub is_unresolved: bool,
}

impl Found {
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

/// The result of a [`FindQuery`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindPage {
    /// The matches, in order.
    pub found: Vec<Found>,
    /// The key from which the range has not been searched. It is after the start of the range.
    pub next: Option<Key>,
    /// The revision at which a collection was read.
    pub revision: Index,
    /// The number of keys that were read.
    pub keys_read: u64,
    /// The field of the index that supplied them, if any.
    pub index: Option<String>,
}

impl FindPage {
    /// The approximate encoded size.
    pub fn size_bytes(&self) -> usize {
        self.found.iter().map(|found| 16 + found.item.size_bytes()).sum()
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
