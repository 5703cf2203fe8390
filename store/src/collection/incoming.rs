//! A collection that arrives in a snapshot. What is derived from its keys is built as they arrive, so the last chunk takes no longer
//! than the others.
//!
//! The derived state is the size counters, the keys of each lease, and the *log of revisions* (`changes`). That log lists the
//! keys that each revision has changed, for watches and for *purges*, which free compacted versions.

use super::history::KeyTotals;
use super::revision_log::ChangedKey;
use super::write::Unobserved;
use super::{Collection, CollectionMetadata, KEY_BYTES, KeyVersion, Lease, LeaseId, VersionRef};
use crate::garbage::Garbage;
use crate::key::Key;
use crate::record::Index;
use core::ops::Bound;
use std::collections::BTreeMap;

const OUT_OF_ORDER: &str = "a snapshot has a key whose revisions are out of order";

#[derive(Debug, Default)]
pub(crate) struct IncomingCollection {
    collection: Collection,
    /// The log of revisions is complete from this one on. Of earlier versions, it has those that leave something to purge.
    logged_from: Option<Index>,
    /// The totals of the keys whose leases have not arrived yet, by lease.
    unclaimed: BTreeMap<LeaseId, KeyTotals>,
}

fn change_of(key: &Key, version: VersionRef<'_>) -> ChangedKey {
    ChangedKey { revision: version.mod_revision, sub_revision: version.place(), key: key.clone() }
}

impl IncomingCollection {
    /// Replaces a key's versions at or after `since`. Returns the size of the replaced ones.
    pub(crate) fn install_history(&mut self, key: &Key, since: Index, versions: Vec<KeyVersion>) -> usize {
        let mut replaced_bytes = 0;
        // A key can arrive several times. It is taken out of the counters here, and counted again below.
        if self.count_key(key, false) {
            let c = &mut self.collection;
            for version in c.histories.get(key).into_iter().flat_map(|history| history.since(since)) {
                c.versions_bytes = c.versions_bytes.saturating_sub(version.size_bytes());
                c.changes.remove(&change_of(key, version));
                replaced_bytes += version.size_bytes();
            }
            c.histories.truncate(key, since);
        }
        let c = &mut self.collection;
        for version in versions {
            c.histories.push(key, |key, last| {
                if last.is_some_and(|last| last.mod_revision >= version.mod_revision) {
                    c.violation.get_or_insert(OUT_OF_ORDER);
                }
                c.versions_bytes += version.borrowed().size_bytes();
                // A later version or a tombstone leaves something to purge. A first value is logged only if its
                // event can still be read.
                if last.is_some()
                    || version.value.is_none()
                    || self.logged_from.is_some_and(|first| version.mod_revision >= first)
                {
                    c.changes.insert(change_of(key, version.borrowed()));
                }
                version
            });
        }
        self.count_key(key, true);
        replaced_bytes
    }

    /// Adds a key to the counters and to its lease, or removes it from them. Returns whether it has a history.
    fn count_key(&mut self, key: &Key, is_added: bool) -> bool {
        let c = &mut self.collection;
        let Some(history) = c.histories.get(key) else { return false };
        let key_bytes = KEY_BYTES + key.as_bytes().len();
        c.versions_bytes =
            if is_added { c.versions_bytes + key_bytes } else { c.versions_bytes.saturating_sub(key_bytes) };
        let Some(live) = history.live() else { return true };
        let own = KeyTotals::of(key, live);
        let count =
            |totals: &mut KeyTotals| *totals = if is_added { totals.and(own) } else { totals.without(own) };
        count(&mut c.stored);
        if live.lease != LeaseId::NONE {
            count(match c.leases.get_mut(&live.lease) {
                Some(lease) => &mut lease.attached,
                // Leases arrive after the keys, and take these totals over then.
                None => self.unclaimed.entry(live.lease).or_default(),
            });
            if is_added {
                c.attachments.insert((live.lease, key.clone()));
            } else {
                c.attachments.remove(&(live.lease, key.clone()));
                self.unclaimed
                    .extract_if(live.lease..=live.lease, |_, totals| totals.keys == 0)
                    .for_each(drop);
            }
        }
        true
    }

    /// Adds, replaces or removes a lease.
    pub(crate) fn install_lease(&mut self, id: LeaseId, lease: Option<Lease>) {
        let former = self.collection.leases.remove(&id).map(|former| former.attached);
        let attached = former.or_else(|| self.unclaimed.remove(&id)).unwrap_or_default();
        if let Some(lease) = lease {
            self.collection.leases.insert(id, Lease { attached, ..lease });
        } else if attached.keys > 0 {
            // Its keys have yet to arrive again without the lease. `finish` checks that they do.
            self.unclaimed.insert(id, attached);
        }
    }

    /// Completes the log of revisions from the compaction revision on. This visits all keys that have arrived so far, so
    /// senders announce that revision early for a large collection.
    pub(crate) fn set_compacted(&mut self, compacted: Index) {
        if self.logged_from.is_some_and(|first| first <= compacted) {
            return;
        }
        self.logged_from = Some(compacted);
        for (key, history) in self.collection.histories.iter_from(Bound::Unbounded) {
            if let Some(first) = history.since(compacted).next() {
                self.collection.changes.insert(change_of(key, first));
            }
        }
    }

    /// Completes the collection from its metadata, and checks that its keys fit that.
    pub(crate) fn finish(mut self, metadata: &CollectionMetadata) -> Collection {
        for &(id, granted, ttl_s) in &metadata.leases {
            self.install_lease(id, Some(Lease::new(granted, ttl_s, metadata.remaining_ms.get(&id).copied())));
        }
        self.set_compacted(metadata.compacted);
        let CollectionMetadata { revision, compacted, quota, .. } = *metadata;
        let mut collection = Collection { revision, compacted, quota, ..self.collection };
        if collection.histories.newest() > revision {
            collection.violate(OUT_OF_ORDER);
        } else if !self.unclaimed.is_empty() {
            collection.violate("a snapshot has a key whose lease does not exist");
        }
        collection.purge_before(compacted, &mut Unobserved);
        collection
    }

    pub(crate) fn discard(self, garbage: &mut Garbage) {
        self.collection.discard(garbage);
        garbage.add(self.unclaimed.into_iter());
    }
}
