//! Queries of plain keys and their TTLs in one partition.
//!
//! Listings use the pages here only while a ring is being upgraded from a release without scans. Once it has
//! `Capability::Scan`, they use `crate::scan`.
//!
//! Source: `docs/design/reads.md`, "Scans".

use core::time::Duration;
use paxos::Index;
use ring::PartitionId;
use serde::{Deserialize, Serialize};
use store::collection::PageBudget;
use store::{Key, Value};

/// A query of the plain keys of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyQuery {
    /// One key, with its value.
    One(Key),
    /// The first keys that have a prefix, without their values.
    Page {
        /// The partition.
        partition: PartitionId,
        /// The prefix.
        prefix: Key,
        /// Only keys after this one.
        after: Option<Key>,
        /// The limits of the page. Its last key may exceed the limit on bytes.
        budget: PageBudget,
    },
    /// Like [`KeyQuery::Page`], in descending order.
    ReversePage {
        /// The partition.
        partition: PartitionId,
        /// The prefix.
        prefix: Key,
        /// Only keys that follow this one in descending order.
        after: Option<Key>,
        /// The limits of the page.
        budget: PageBudget,
    },
}

impl KeyQuery {
    /// The prefix of every key that it can return, which determines the permission.
    pub fn prefix(&self) -> &Key {
        let (KeyQuery::One(prefix) | KeyQuery::Page { prefix, .. } | KeyQuery::ReversePage { prefix, .. }) =
            self;
        prefix
    }

    /// The partition of a page, and the key after which it starts.
    pub fn page_start(&self) -> Option<(PartitionId, Option<&Key>)> {
        match self {
            KeyQuery::One(_) => None,
            KeyQuery::Page { partition, after, .. } | KeyQuery::ReversePage { partition, after, .. } => {
                Some((*partition, after.as_ref()))
            }
        }
    }

    /// The approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        let after = self.page_start().and_then(|(_, after)| after);
        self.prefix().as_bytes().len() + after.map_or(0, |key| key.as_bytes().len())
    }
}

/// A plain key in a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyInfo {
    /// The key.
    pub key: Key,
    /// Its version, or 0 if it has only a lock.
    pub version: Index,
    /// The encoded size of its value.
    pub value_bytes: u64,
    /// Its value, in the result of [`KeyQuery::One`].
    pub value: Option<Value>,
    /// Its remaining TTL. A replica that does not lead knows only an upper bound.
    pub ttl: Option<Duration>,
    /// Whether a transaction has locked it for a write. If that has committed, the other fields are outdated.
    pub is_locked: bool,
}

impl KeyInfo {
    /// The approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        40 + self.key.as_bytes().len() + self.value.as_ref().map_or(0, |value| value.as_bytes().len())
    }
}

/// The result of a [`KeyQuery`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPage {
    /// The keys, in order.
    pub keys: Vec<KeyInfo>,
    /// Whether more keys follow. The page is then not empty.
    pub has_more: bool,
}

impl KeyPage {
    /// The approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        self.keys.iter().map(KeyInfo::wire_bytes).sum()
    }
}
