//! Builds a collection from the chunks of a snapshot, for `snapshot::incoming`.
//!
//! The versions of the keys arrive first, then the leases, and `finish` gets the metadata. The sender keeps
//! taking writes, so a key or a lease that changes meanwhile arrives again, and replaces what was installed.
//!
//! A snapshot lacks the state that can be derived from the keys. That state is built as they arrive, so that
//! the last chunk takes no longer than the others. It is the size counters, the keys of each lease, and the
//! log of revisions (`changes`). Watches read that log from the compaction revision on. Purges use its
//! earlier part to find the replaced versions and tombstones that they have to free.

use super::key_history::KeyTotals;
use super::revision_log::ChangedKey;
use super::write::Unobserved;
use super::{Collection, CollectionMetadata, KEY_BYTES, KeyVersion, Lease, LeaseId, VersionRef};
use crate::garbage::Garbage;
use crate::key::Key;
use crate::record::Index;
use core::ops::Bound;
use std::collections::BTreeMap;

const OUT_OF_ORDER: &str = "a snapshot has a key whose revisions are out of order";

/// A collection whose snapshot is not complete yet.
#[derive(Debug, Default)]
pub(crate) struct IncomingCollection {
    collection: Collection,
    /// The compaction revision, once the sender has announced it. The log of revisions has every version from
    /// there on. Of the other versions, it has only tombstones and those that replace an earlier version.
    logged_from: Option<Index>,
    /// The totals of the keys whose leases have not arrived yet, by lease.
    unclaimed: BTreeMap<LeaseId, KeyTotals>,
}

/// The entry for a version in the log of revisions.
fn change_of(key: &Key, version: VersionRef<'_>) -> ChangedKey {
    ChangedKey { revision: version.mod_revision, sub_revision: version.place(), key: key.clone() }
}

impl IncomingCollection {
    /// Replaces a key's versions at or after `since`. Returns the size of the replaced ones.
    pub(crate) fn install_history(&mut self, key: &Key, since: Index, versions: Vec<KeyVersion>) -> usize {
        // A key can arrive several times. It is taken out of the counters here, and counted again below.
        let has_history = self.uncount_key(key);
        let replaced_bytes = if has_history { self.remove_versions(key, since) } else { 0 };
        for version in versions {
            self.append_version(key, version);
        }
        self.count_key(key);
        replaced_bytes
    }

    /// Removes a key's versions at or after `since`, and returns their size.
    fn remove_versions(&mut self, key: &Key, since: Index) -> usize {
        let collection = &mut self.collection;
        let mut removed_bytes = 0;
        if let Some(history) = collection.histories.get(key) {
            for version in history.since(since) {
                collection.versions_bytes = collection.versions_bytes.saturating_sub(version.memory_bytes());
                collection.changes.remove(&change_of(key, version));
                removed_bytes += version.memory_bytes();
            }
        }
        collection.histories.truncate(key, since);
        removed_bytes
    }

    /// Adds a key's next version, and logs it if a watch or a purge will need it.
    fn append_version(&mut self, key: &Key, version: KeyVersion) {
        let is_event_readable = self.logged_from.is_some_and(|first| version.mod_revision >= first);
        let collection = &mut self.collection;
        collection.histories.push(key, |key, last| {
            if last.is_some_and(|last| last.mod_revision >= version.mod_revision) {
                collection.violation.get_or_insert(OUT_OF_ORDER);
            }
            collection.versions_bytes += version.borrowed().memory_bytes();
            let leaves_something_to_purge = last.is_some() || version.value.is_none();
            if leaves_something_to_purge || is_event_readable {
                collection.changes.insert(change_of(key, version.borrowed()));
            }
            version
        });
    }

    /// Adds a key to the counters and to its lease.
    fn count_key(&mut self, key: &Key) {
        let collection = &mut self.collection;
        let Some(history) = collection.histories.get(key) else { return };
        collection.versions_bytes += KEY_BYTES + key.as_bytes().len();
        let Some(live) = history.live() else { return };
        let totals = KeyTotals::of(key, live);
        collection.stored = collection.stored.and(totals);
        let lease = live.lease;
        if lease != LeaseId::NONE {
            let attached = self.attached_totals(lease);
            *attached = attached.and(totals);
            self.collection.attachments.insert((lease, key.clone()));
        }
    }

    /// The reverse of [`IncomingCollection::count_key`]. Returns whether the key has a history.
    fn uncount_key(&mut self, key: &Key) -> bool {
        let collection = &mut self.collection;
        let Some(history) = collection.histories.get(key) else { return false };
        collection.versions_bytes =
            collection.versions_bytes.saturating_sub(KEY_BYTES + key.as_bytes().len());
        let Some(live) = history.live() else { return true };
        let totals = KeyTotals::of(key, live);
        collection.stored = collection.stored.without(totals);
        let lease = live.lease;
        if lease != LeaseId::NONE {
            let attached = self.attached_totals(lease);
            *attached = attached.without(totals);
            self.collection.attachments.remove(&(lease, key.clone()));
            if self.unclaimed.get(&lease).is_some_and(|unclaimed| unclaimed.keys == 0) {
                self.unclaimed.remove(&lease);
            }
        }
        true
    }

    /// The totals of the keys that are attached to a lease.
    fn attached_totals(&mut self, id: LeaseId) -> &mut KeyTotals {
        match self.collection.leases.get_mut(&id) {
            Some(lease) => &mut lease.attached,
            // Leases arrive after the keys, and take these totals over then.
            None => self.unclaimed.entry(id).or_default(),
        }
    }

    /// Adds, replaces or removes a lease.
    pub(crate) fn install_lease(&mut self, id: LeaseId, lease: Option<Lease>) {
        let attached = match self.collection.leases.remove(&id) {
            Some(former) => former.attached,
            None => self.unclaimed.remove(&id).unwrap_or_default(),
        };
        if let Some(lease) = lease {
            self.collection.leases.insert(id, Lease { attached, ..lease });
        } else if attached.keys > 0 {
            // Its keys have yet to arrive again without the lease. `finish` checks that they do.
            self.unclaimed.insert(id, attached);
        }
    }

    /// Completes the log of revisions from the compaction revision on. This visits all keys that have arrived
    /// so far, so senders announce that revision early for a large collection.
    pub(crate) fn set_compacted(&mut self, compacted: Index) {
        if self.logged_from.is_some_and(|first| first <= compacted) {
            return;
        }
        self.logged_from = Some(compacted);
        for (key, history) in self.collection.histories.iter_from(Bound::Unbounded) {
            // Any later version replaces an earlier one, so `append_version` has logged it already.
            if let Some(first) = history.since(compacted).next() {
                self.collection.changes.insert(change_of(key, first));
            }
        }
    }

    /// Completes the collection from its metadata, and checks that its keys fit that.
    pub(crate) fn finish(mut self, metadata: &CollectionMetadata) -> Collection {
        for &(id, granted, ttl_s) in &metadata.leases {
            let remaining_ms = metadata.remaining_ms.get(&id).copied();
            self.install_lease(id, Some(Lease::new(granted, ttl_s, remaining_ms)));
        }
        self.set_compacted(metadata.compacted);
        let CollectionMetadata { revision, compacted, quota, .. } = *metadata;
        let mut collection = Collection { revision, compacted, quota, ..self.collection };
        if collection.histories.newest() > revision {
            collection.violate(OUT_OF_ORDER);
        } else if !self.unclaimed.is_empty() {
            collection.violate("a snapshot has a key whose lease does not exist");
        }
        // The sender may not have freed all compacted versions before it sent them.
        collection.purge_before(compacted, &mut Unobserved);
        collection
    }

    pub(crate) fn discard(self, garbage: &mut Garbage) {
        self.collection.discard(garbage);
        garbage.add(self.unclaimed.into_iter());
    }
}
