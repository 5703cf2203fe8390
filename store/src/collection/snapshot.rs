//! Snapshots of a collection. Only key histories and metadata are sent; the receiver derives the rest.

use super::{CHANGE_BYTES, Collection, KEY_BYTES, KeyHistory, KeyVersion, Lease};
use crate::collections::{CollectionMetadata, KeyHistoryChunk};
use crate::key::Key;
use crate::record::Index;
use core::ops::Bound;
use std::collections::{BTreeMap, BTreeSet};

impl Collection {
    /// The full histories of the keys after `after`, or of all keys.
    pub(crate) fn history_chunks<'a>(
        &'a self,
        name: &'a Key,
        after: Option<&Key>,
    ) -> impl Iterator<Item = KeyHistoryChunk> + 'a {
        let from = after.map_or(Bound::Unbounded, |k| Bound::Excluded(k.clone()));
        let to_chunk = |(key, h): (&Key, &KeyHistory)| KeyHistoryChunk {
            collection: name.clone(),
            key: key.clone(),
            since: 0,
            versions: h.since(0),
        };
        self.histories.range((from, Bound::Unbounded)).map(to_chunk)
    }

    /// The versions of a key at or after revision `since`.
    pub(crate) fn history_chunk_since(&self, name: &Key, key: Key, since: Index) -> KeyHistoryChunk {
        let history = self.histories.get(&key);
        let versions = history.map_or_else(Vec::new, |h| h.since(since));
        KeyHistoryChunk {
            collection: name.clone(),
            key,
            since: if history.is_some() { since } else { 0 },
            versions,
        }
    }

    pub(crate) fn install_history(&mut self, key: Key, since: Index, versions: Vec<KeyVersion>) {
        let history = self.histories.entry(key.clone()).or_default();
        history.replace(since, versions);
        if history.is_empty() {
            self.histories.remove(&key);
        }
    }

    pub(crate) fn metadata(&self, name: &Key) -> CollectionMetadata {
        let leases = self.leases.iter().map(|(id, l)| (*id, l.granted, l.ttl_s)).collect();
        CollectionMetadata { name: name.clone(), revision: self.revision, compacted: self.compacted, leases }
    }

    /// Rebuilds the change log, the leases' key sets and the counters once all histories have arrived.
    pub(crate) fn finish_snapshot(&mut self, metadata: &CollectionMetadata) {
        (self.revision, self.compacted) = (metadata.revision, metadata.compacted);
        let lease = |granted, ttl_s| Lease { granted, ttl_s, keys: BTreeSet::new() };
        self.leases = metadata.leases.iter().map(|(id, granted, ttl)| (*id, lease(*granted, *ttl))).collect();
        (self.live, self.live_bytes, self.bytes) = (0, 0, KEY_BYTES * self.leases.len());
        let mut changes: BTreeMap<Index, BTreeMap<u32, Key>> = BTreeMap::new();
        for (key, history) in &mut self.histories {
            // These versions were compacted during the transfer, and no later compaction would visit them.
            history.drop_replaced_before(self.compacted);
            self.bytes += KEY_BYTES + key.as_bytes().len();
            for version in history.iter() {
                self.bytes += version.size_bytes();
                // A key's current version may be older than the compaction revision.
                if version.mod_revision >= self.compacted {
                    self.bytes += CHANGE_BYTES;
                    changes
                        .entry(version.mod_revision)
                        .or_default()
                        .insert(version.sub_revision, key.clone());
                }
            }
            if let Some(live) = history.live() {
                self.live += 1;
                self.live_bytes += key.as_bytes().len() + live.size_bytes();
                if let Some(l) = self.leases.get_mut(&live.lease) {
                    l.keys.insert(key.clone());
                }
            }
        }
        self.changes = changes.into_iter().map(|(r, keys)| (r, keys.into_values().collect())).collect();
    }
}
