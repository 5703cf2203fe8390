//! Snapshots of a collection. Only key histories and metadata are sent; the receiver derives the rest.
//!
//! A snapshot copies a replica to another node. The encoding of `CollectionMetadata` is frozen, so its newer fields are skipped
//! here, and travel as separate items, in *parts* (`snapshot_metadata`).

use super::{Collection, CollectionQuota, KeyHistory, KeyVersion, LeaseId, VersionRef};
use crate::key::Key;
use crate::record::Index;
use core::ops::Bound;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The history of one key of a collection, as sent in a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyHistoryChunk {
    pub(crate) collection: Key,
    pub(crate) key: Key,
    /// `versions` replaces the receiver's versions at or after this revision.
    pub(crate) since: Index,
    /// If this is empty and the receiver has no version before `since`, it removes the key.
    pub(crate) versions: Vec<KeyVersion>,
}

impl KeyHistoryChunk {
    /// An upper bound of its encoded size.
    pub(crate) fn size_bytes(&self) -> usize {
        const LENGTHS_AND_REVISION_BYTES: usize = 24;
        let versions: usize = self.versions.iter().map(|version| version.borrowed().size_bytes()).sum();
        LENGTHS_AND_REVISION_BYTES + self.collection.as_bytes().len() + self.key.as_bytes().len() + versions
    }
}

/// The state of a collection other than its keys, as sent in a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CollectionMetadata {
    pub(crate) name: Key,
    pub(crate) revision: Index,
    pub(crate) compacted: Index,
    /// For each lease: its ID, the index of the entry that granted it, and its TTL in seconds.
    pub(crate) leases: Vec<(LeaseId, Index, u64)>,
    /// The logged remaining times of leases, which only metadata in parts can carry.
    #[serde(skip)]
    pub(crate) remaining_ms: BTreeMap<LeaseId, u64>,
    /// The leases that end with their last key. Only metadata in parts can carry them.
    #[serde(skip)]
    pub(crate) ending_with_keys: BTreeSet<LeaseId>,
    /// The quota, which only metadata in parts can carry.
    #[serde(skip)]
    pub(crate) quota: CollectionQuota,
}

impl Collection {
    /// The keys after `after` that have a history, or all of them.
    pub(crate) fn history_keys(&self, after: Option<&Key>) -> impl Iterator<Item = &Key> + use<'_> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.histories.iter_from(from).map(|(key, _)| key)
    }

    /// The versions of a key from revision `since` on, until they reach `bytes_max`. If some are left, also returns the
    /// revision of the first of them.
    pub(crate) fn history_chunk(
        &self,
        name: &Key,
        key: &Key,
        since: Index,
        bytes_max: usize,
    ) -> (KeyHistoryChunk, Option<Index>) {
        let history = self.histories.get(key);
        // Once the earlier versions are purged here, the receiver must drop them too: a tombstone may have followed.
        let oldest = history.and_then(|history| history.since(0).next());
        let has_earlier = oldest.is_some_and(|oldest| oldest.mod_revision < since);
        let since = if has_earlier { since } else { 0 };
        let mut chunk =
            KeyHistoryChunk { collection: name.clone(), key: key.clone(), since, versions: Vec::new() };
        let mut bytes = 0;
        for version in history.into_iter().flat_map(|history| history.since(since)) {
            // A chunk has at least one version, however large, so that the snapshot advances.
            if bytes >= bytes_max && !chunk.versions.is_empty() {
                return (chunk, Some(version.mod_revision));
            }
            bytes += version.size_bytes();
            chunk.versions.push(version.owned());
        }
        (chunk, None)
    }

    /// The size of a key with its versions from revision `since` on.
    pub(crate) fn history_wire_bytes(&self, key: &Key, since: Index) -> usize {
        self.histories.get(key).map_or(0, |history| wire_bytes(key, history, since))
    }

    /// The size of each key from `start` on, with all its versions.
    pub(crate) fn histories_wire_bytes(&self, start: Bound<&Key>) -> impl Iterator<Item = usize> + use<'_> {
        self.histories.iter_from(start).map(|(key, history)| wire_bytes(key, history, 0))
    }

    /// Without `with_leases`, the caller sends the leases like keys, because there are many.
    pub(crate) fn metadata(&self, name: &Key, with_leases: bool) -> CollectionMetadata {
        let listed_max = if with_leases { usize::MAX } else { 0 };
        let listed = || self.leases().take(listed_max);
        CollectionMetadata {
            name: name.clone(),
            revision: self.revision,
            compacted: self.compacted,
            leases: listed().map(|(id, lease)| (id, lease.granted, lease.ttl_s)).collect(),
            remaining_ms: listed().filter_map(|(id, lease)| Some((id, lease.remaining_ms?))).collect(),
            ending_with_keys: listed().filter(|(_, lease)| lease.ends_with_keys).map(|(id, _)| id).collect(),
            quota: self.quota,
        }
    }
}

fn wire_bytes(key: &Key, history: KeyHistory<'_>, since: Index) -> usize {
    key.as_bytes().len() + history.since(since).map(VersionRef::size_bytes).sum::<usize>()
}
