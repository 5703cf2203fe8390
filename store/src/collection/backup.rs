//! Reading a collection for a backup, and loading one from it.
//!
//! A *collection* is an MVCC key space with leases, as in etcd. A restore loads the backup's keys and leases into a new
//! collection, which then replaces the former one (`records::admin`).
//!
//! A lease is *revived* if it had ended and the restore brings it back. It keeps its keys, but a commit that requires the lease
//! to be held is refused, because its holder had already lost it.

use super::history::KeyTotals;
use super::lease::REVIVED;
use super::{Collection, CollectionItem, KEY_BYTES, KeyVersion, Lease, LeaseId, VersionRef};
use crate::key::Key;
use crate::record::Index;
use core::ops::Bound;

/// The TTL of a lease that a loaded key names, unless the backup has the lease itself.
const UNKNOWN_LEASE_TTL_S: u64 = 60;

impl Collection {
    /// For a full backup: the stored keys after `after`, each with its state at `revision`, or `None` if it did not exist then.
    pub(crate) fn items_after(
        &self,
        after: Option<&Key>,
        revision: Index,
    ) -> impl Iterator<Item = (&Key, Option<CollectionItem>)> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let histories = self.histories.iter_from(from);
        histories.map(move |(key, history)| (key, history.live_at(revision).map(|version| version.item(key))))
    }

    /// For an incremental backup: the keys after `after`, each with its last version or tombstone up to `revision`. Subtrees
    /// without a change since the revision `floor` are skipped, so the caller still gets some unchanged keys.
    pub(crate) fn versions_newer(
        &self,
        after: Option<&Key>,
        floor: Option<Index>,
        revision: Index,
    ) -> impl Iterator<Item = (&Key, Option<VersionRef<'_>>)> + use<'_> {
        self.histories.iter_newer(after, floor).map(move |(key, history)| (key, history.up_to(revision)))
    }

    /// Moves to a later revision without an event, and compacts the history before it.
    pub(crate) fn restart_at(&mut self, revision: Index) {
        self.revision = revision;
        self.compacted = revision;
    }

    /// Makes all loaded keys count as modified at `revision`, so that no condition on a revision from before the restore holds.
    pub(crate) fn set_mod_revisions(&mut self, revision: Index) {
        self.histories.restored_at = revision;
    }

    /// Adds a lease, or sets the TTL of one that a loaded key has already named.
    pub(crate) fn load_lease(&mut self, lease: LeaseId, ttl_s: u64) {
        if let Some(lease) = self.lease_for_loading(lease) {
            lease.ttl_s = ttl_s;
        }
    }

    /// Adds a key with its revisions and without an event, unless it exists.
    pub(crate) fn load_item(&mut self, item: &CollectionItem) {
        if item.value.is_none() || self.histories.get(&item.key).is_some() {
            return;
        }
        let version = KeyVersion {
            // A key's version at the collection's current revision, or a later one, would need an event, and a loaded key has
            // none.
            mod_revision: item.mod_revision.min(self.revision.saturating_sub(1)),
            create_revision: item.create_revision,
            version: item.version,
            sub_revision: 0,
            lease: item.lease,
            value: item.value.clone(),
        };
        let totals = KeyTotals::of(&item.key, version.borrowed());
        if let Some(lease) = self.lease_for_loading(item.lease) {
            lease.attached = lease.attached.and(totals);
            self.attachments.insert((item.lease, item.key.clone()));
        }
        self.stored = self.stored.and(totals);
        self.versions_bytes += KEY_BYTES + totals.bytes;
        self.histories.push(&item.key, |_, _| version);
    }

    /// Keeps the clients' locks across a restore. It copies the keys by which clients hold or await a lock in `former`, the
    /// collection that is being replaced. It then marks each lease as revived that `former` lacks, or that is revived there
    /// too.
    pub(crate) fn take_over_locks(&mut self, former: &Collection) {
        for (id, key) in &former.attachments {
            if id.lock_name(key.as_bytes()).is_some()
                && let Some(version) = former.live_version(key)
                && let Some(lease) = former.lease(*id)
            {
                self.load_lease(*id, lease.ttl_s);
                self.load_item(&version.item(key));
            }
        }
        for (id, lease) in &mut self.leases {
            if former.lease(*id).is_none_or(Lease::is_revived) {
                lease.granted = REVIVED;
            }
        }
    }

    /// Returns a lease, which is created if it is missing. Every loaded key and lease passes here, so this also makes the
    /// collection's revision readable, which `Collection::new` counts as compacted.
    fn lease_for_loading(&mut self, lease: LeaseId) -> Option<&mut Lease> {
        self.compacted = self.revision;
        if lease == LeaseId::NONE {
            return None;
        }
        Some(self.leases.entry(lease).or_insert_with(|| Lease::new(self.revision, UNKNOWN_LEASE_TTL_S, None)))
    }
}
