//! The entries and pages of a backup. `records::backup` produces them.
//!
//! A backup first pins each partition. The pinned state is read in pages of *backup entries*, which are keys,
//! leases and quotas, and are unrelated to log entries.

use crate::collection::{CollectionItem, CollectionQuota, LeaseId};
use crate::key::Key;
use crate::record::Index;
use crate::transaction::TxId;
use crate::value::Value;
use serde::{Deserialize, Serialize};

/// The most bytes that the tags, lengths and numbers of an entry encode to.
const FIELDS_BYTES: usize = 32;

/// A key, a lease or a quota in a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupEntry {
    /// A lease.
    Lease {
        /// Its collection.
        collection: Key,
        /// Its ID.
        lease: LeaseId,
        /// The TTL that it was granted with.
        ttl_s: u64,
    },
    /// A plain key.
    Key {
        /// The key.
        key: Key,
        /// Its value.
        value: Value,
        /// Its version.
        version: Index,
        /// The TTL that it was written with, if any.
        ttl_ms: Option<u64>,
    },
    /// A key of a collection.
    Item {
        /// The collection.
        collection: Key,
        /// The key, which has a value.
        item: CollectionItem,
    },
    /// The quota of a collection.
    Quota {
        /// The collection.
        collection: Key,
        /// The limit on its keys and leases.
        quota_bytes: u64,
    },
    /// Takes the place of `Quota` for a collection that has a quota in keys. Only releases with feature level
    /// 7 can read it.
    KeyQuota {
        /// The collection.
        collection: Key,
        /// The limit on the number of its keys.
        quota_keys: u64,
        /// Its quota in bytes, if it has one too.
        quota_bytes: Option<u64>,
    },
}

/// The place of an entry in the order of a partition's pages.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BackupPosition {
    /// A collection and one of its leases.
    Lease(Key, LeaseId),
    /// A plain key.
    Key(Key),
    /// A collection and one of its keys.
    Item(Key, Key),
    /// The quota of a collection.
    Quota(Key),
}

impl BackupPosition {
    /// The key that determines the entry's partition.
    pub fn routing_key(&self) -> &Key {
        match self {
            BackupPosition::Key(name)
            | BackupPosition::Lease(name, _)
            | BackupPosition::Item(name, _)
            | BackupPosition::Quota(name) => name,
        }
    }
}

impl BackupEntry {
    /// The entry for the quotas of a collection, if it has any.
    pub fn of_quota(collection: &Key, quota: CollectionQuota) -> Option<BackupEntry> {
        if let Some(quota_keys) = quota.keys {
            let quota_bytes = quota.bytes;
            return Some(BackupEntry::KeyQuota { collection: collection.clone(), quota_keys, quota_bytes });
        }
        // Earlier releases can read only this form, so it is used wherever it suffices.
        let quota_bytes = quota.bytes?;
        Some(BackupEntry::Quota { collection: collection.clone(), quota_bytes })
    }

    /// The quotas that it holds, unless it is a key or a lease.
    pub fn quota(&self) -> Option<CollectionQuota> {
        match *self {
            BackupEntry::Quota { quota_bytes, .. } => {
                Some(CollectionQuota { bytes: Some(quota_bytes), keys: None })
            }
            BackupEntry::KeyQuota { quota_keys, quota_bytes, .. } => {
                Some(CollectionQuota { bytes: quota_bytes, keys: Some(quota_keys) })
            }
            BackupEntry::Lease { .. } | BackupEntry::Key { .. } | BackupEntry::Item { .. } => None,
        }
    }

    /// Its place in the order of a partition's pages.
    pub fn position(&self) -> BackupPosition {
        match self {
            BackupEntry::Lease { collection, lease, .. } => BackupPosition::Lease(collection.clone(), *lease),
            BackupEntry::Key { key, .. } => BackupPosition::Key(key.clone()),
            BackupEntry::Item { collection, item } => {
                BackupPosition::Item(collection.clone(), item.key.clone())
            }
            BackupEntry::Quota { collection, .. } | BackupEntry::KeyQuota { collection, .. } => {
                BackupPosition::Quota(collection.clone())
            }
        }
    }

    /// The key that determines the entry's partition.
    pub fn routing_key(&self) -> &Key {
        match self {
            BackupEntry::Key { key, .. } => key,
            BackupEntry::Lease { collection, .. }
            | BackupEntry::Item { collection, .. }
            | BackupEntry::Quota { collection, .. }
            | BackupEntry::KeyQuota { collection, .. } => collection,
        }
    }

    /// An upper bound of its encoded size.
    pub fn wire_bytes(&self) -> usize {
        let content_bytes = match self {
            BackupEntry::Lease { .. } | BackupEntry::Quota { .. } | BackupEntry::KeyQuota { .. } => {
                FIELDS_BYTES
            }
            BackupEntry::Key { value, .. } => FIELDS_BYTES + value.as_bytes().len(),
            // An item's size includes most of its numbers.
            BackupEntry::Item { item, .. } => FIELDS_BYTES / 2 + item.wire_bytes(),
        };
        self.routing_key().as_bytes().len() + content_bytes
    }

    /// The name, the version and the TTL of a plain key that has a TTL.
    pub fn expiring(&self) -> Option<(&Key, Index, u64)> {
        let BackupEntry::Key { key, version, ttl_ms, .. } = self else { return None };
        Some((key, *version, (*ttl_ms)?))
    }

    /// The collection, the ID and the TTL in seconds of a TTL lease.
    pub fn ttl_lease(&self) -> Option<(&Key, LeaseId, u64)> {
        let BackupEntry::Lease { collection, lease, ttl_s } = self else { return None };
        lease.is_for_ttl().then_some((collection, *lease, *ttl_s))
    }

    /// The highest version or revision in it, or 0 if it has none.
    pub fn version(&self) -> Index {
        match self {
            BackupEntry::Lease { .. } | BackupEntry::Quota { .. } | BackupEntry::KeyQuota { .. } => 0,
            BackupEntry::Key { version, .. } => *version,
            BackupEntry::Item { item, .. } => item.mod_revision.max(item.create_revision),
        }
    }
}

/// Identifies a pin. A backup may need several rounds of pins to get a consistent state of all partitions,
/// and a later round replaces the pins of an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinId {
    /// The backup.
    pub backup: u64,
    /// The round.
    pub round: u32,
}

/// What the node that runs a backup needs to know of a pinned state. A transaction may have committed in one
/// partition while its writes are still locks in another, and `locked_by` and `commits` reveal that.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinSummary {
    /// The last applied log entry.
    pub index: Index,
    /// No version or revision of the state is higher.
    pub version_max: Index,
    /// The number of keys, leases and quotas, without the keys that a lock would create.
    pub entries: u64,
    /// The transactions that have locked a key in order to write it.
    pub locked_by: Vec<TxId>,
    /// The commit decisions that are recorded here, by session and sequence number.
    pub commits: Vec<(Index, u64)>,
}

/// One page of a pinned state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPage {
    /// The entries.
    pub entries: Vec<BackupEntry>,
    /// The position after which the next page starts, unless this is the last.
    pub next: Option<BackupPosition>,
}
