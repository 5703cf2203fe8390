//! Snapshots of a collection. Only key histories and metadata are sent; the receiver derives the rest.

use super::{CHANGE_BYTES, Collection, History, KEY_BYTES, Lease, Version};
use crate::collections::{Frame, Patch};
use crate::key::Key;
use crate::record::Index;
use core::ops::Bound;
use std::collections::{BTreeMap, BTreeSet};

impl Collection {
    /// The full histories of the keys after `after`, or of all keys.
    pub(crate) fn patches<'a>(
        &'a self,
        name: &'a Key,
        after: Option<&Key>,
    ) -> impl Iterator<Item = Patch> + 'a {
        let from = after.map_or(Bound::Unbounded, |k| Bound::Excluded(k.clone()));
        let patch = |(key, h): (&Key, &History)| Patch {
            collection: name.clone(),
            key: key.clone(),
            since: 0,
            versions: h.since(0),
        };
        self.histories.range((from, Bound::Unbounded)).map(patch)
    }

    /// The versions of a key at or after revision `since`.
    pub(crate) fn changed_key(&self, name: &Key, key: Key, since: Index) -> Patch {
        let history = self.histories.get(&key);
        let versions = history.map_or_else(Vec::new, |h| h.since(since));
        Patch { collection: name.clone(), key, since: if history.is_some() { since } else { 0 }, versions }
    }

    pub(crate) fn patch(&mut self, key: Key, since: Index, versions: Vec<Version>) {
        let history = self.histories.entry(key.clone()).or_default();
        history.replace(since, versions);
        if history.is_empty() {
            self.histories.remove(&key);
        }
    }

    pub(crate) fn frame(&self, name: &Key) -> Frame {
        let leases = self.leases.iter().map(|(id, l)| (*id, l.granted, l.ttl_s)).collect();
        Frame { name: name.clone(), revision: self.revision, compacted: self.compacted, leases }
    }

    /// Rebuilds the change log, the leases' key sets and the counters once all histories have arrived.
    pub(crate) fn complete(&mut self, frame: &Frame) {
        (self.revision, self.compacted) = (frame.revision, frame.compacted);
        let lease = |granted, ttl_s| Lease { granted, ttl_s, keys: BTreeSet::new() };
        self.leases = frame.leases.iter().map(|(id, granted, ttl)| (*id, lease(*granted, *ttl))).collect();
        (self.live, self.live_bytes, self.bytes) = (0, 0, KEY_BYTES * self.leases.len());
        let mut changes: BTreeMap<Index, BTreeMap<u32, Key>> = BTreeMap::new();
        for (key, history) in &mut self.histories {
            // These versions were compacted during the transfer, and no later compaction would visit them.
            history.drop_replaced_before(self.compacted);
            self.bytes += KEY_BYTES + key.as_bytes().len();
            for version in history.iter() {
                self.bytes += version.size_bytes();
                // A key's current version may be older than the compaction revision.
                if version.changed >= self.compacted {
                    self.bytes += CHANGE_BYTES;
                    changes.entry(version.changed).or_default().insert(version.turn, key.clone());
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
