//! What the sender of a snapshot reads from a collection.
//!
//! Only the keys' histories and the metadata are sent, and the receiver derives the rest. A history can take
//! several chunks: the first may have revisions 3 and 5, and the next, with `since: 8`, the rest.
//!
//! Nodes of other releases decode `CollectionMetadata`, so its encoding cannot change. Its newer fields are
//! skipped here, and arrive only if the metadata is sent in *parts*, as separate items (`snapshot_metadata`).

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
    pub(crate) fn wire_bytes(&self) -> usize {
        const LENGTHS_AND_REVISION_BYTES: usize = 24;
        let versions: usize = self.versions.iter().map(|version| version.borrowed().memory_bytes()).sum();
        LENGTHS_AND_REVISION_BYTES + self.collection.as_bytes().len() + self.key.as_bytes().len() + versions
    }
}

/// The state of a collection other than its keys, as sent in a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CollectionMetadata {
    pub(crate) name: Key,
    pub(crate) revision: Index,
    /// The compaction revision.
    pub(crate) compacted: Index,
    /// For each lease: its ID, the index of the entry that granted it, and its TTL in seconds.
    pub(crate) leases: Vec<(LeaseId, Index, u64)>,
    /// The time that each lease had left when a leader last wrote that to the log. Sent only in parts.
    #[serde(skip)]
    pub(crate) remaining_ms: BTreeMap<LeaseId, u64>,
    /// The leases that end when their last key is removed. Sent only in parts.
    #[serde(skip)]
    pub(crate) ending_with_keys: BTreeSet<LeaseId>,
    /// The limits on the collection's size. Sent only in parts.
    #[serde(skip)]
    pub(crate) quota: CollectionQuota,
}

impl Collection {
    /// The keys after `after` that have a history, or all of them.
    pub(crate) fn history_keys(&self, after: Option<&Key>) -> impl Iterator<Item = &Key> + use<'_> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.histories.iter_from(from).map(|(key, _)| key)
    }

    /// The versions of a key from revision `since` on, until they reach `bytes_max`. If some are left, also
    /// returns the revision of the first of them.
    pub(crate) fn history_chunk(
        &self,
        name: &Key,
        key: &Key,
        since: Index,
        bytes_max: usize,
    ) -> (KeyHistoryChunk, Option<Index>) {
        let history = self.histories.get(key);
        // If compaction has removed all versions before `since` here, the chunk replaces the whole history.
        // One of the removed versions may have been a tombstone that the receiver lacks, so it must not keep
        // its own earlier versions.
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
            bytes += version.memory_bytes();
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

    /// The collection's metadata. If there are many leases, the caller passes false for `with_leases`, and
    /// sends them separately, a few at a time.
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
    key.as_bytes().len() + history.since(since).map(VersionRef::memory_bytes).sum::<usize>()
}
