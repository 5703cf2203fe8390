//! Reading a collection for a backup, and loading one from it.
//!
//! A restore loads the backup's keys and leases into a new collection, which then replaces the former one
//! (`records::admin`).
//!
//! Loaded keys have no events, so they must lie before the first revision that can be watched.
//!
//! A lease is *revived* if it had ended and the restore brings it back. It keeps its keys, but a commit that
//! requires the lease to be held is refused, because its holder had already lost it.

use super::key_history::KeyTotals;
use super::lease::REVIVED;
use super::{Collection, CollectionItem, KEY_BYTES, KeyVersion, Lease, LeaseId, VersionRef};
use crate::key::Key;
use crate::record::Index;
use core::ops::Bound;

/// The TTL of a lease that a loaded key names, unless the backup has the lease itself.
const UNKNOWN_LEASE_TTL_S: u64 = 60;

impl Collection {
    /// For a full backup: the stored keys after `after`, each with its state at `revision`, or `None` if it
    /// did not exist then.
    pub(crate) fn items_after(
        &self,
        after: Option<&Key>,
        revision: Index,
    ) -> impl Iterator<Item = (&Key, Option<CollectionItem>)> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let histories = self.histories.iter_from(from);
        histories.map(move |(key, history)| (key, history.live_at(revision).map(|version| version.item(key))))
    }

    /// For an incremental backup: the keys after `after`, each with its last version or tombstone up to
    /// `revision`. Subtrees without a change since the revision `floor` are skipped, so the caller still gets
    /// some unchanged keys.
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

    /// Makes all loaded keys count as modified at `revision`, so that no condition on a revision from before
    /// the restore holds.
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
            // A watch can start at the current revision, and would miss a key that was modified there or
            // later without an event. So the key's revision is capped just below it.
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
        // `stored` counts the live keys, and `versions_bytes` the memory of all keys and versions.
        self.stored = self.stored.and(totals);
        self.versions_bytes += KEY_BYTES + totals.bytes;
        self.histories.push(&item.key, |_, _| version);
    }

    /// Keeps the clients' locks across a restore. As in etcd, a client holds or awaits a lock by a key
    /// `NAME/LEASE` that is attached to its lease. This copies such keys and their leases from `former`, the
    /// collection that is being replaced. It then marks each lease as revived that `former` lacks, or that is
    /// revived there too.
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
                // `granted` is normally the index of the entry that granted the lease. `REVIVED` is an index
                // that no entry has.
                lease.granted = REVIVED;
            }
        }
    }

    /// Returns a lease, which is created if it is missing, or `None` for `LeaseId::NONE`.
    fn lease_for_loading(&mut self, lease: LeaseId) -> Option<&mut Lease> {
        // `Collection::new` sets `compacted` above `revision`, so that even the current revision counts as
        // compacted. Every loaded key and lease passes here, so this is where that revision becomes readable.
        self.compacted = self.revision;
        if lease == LeaseId::NONE {
            return None;
        }
        Some(self.leases.entry(lease).or_insert_with(|| Lease::new(self.revision, UNKNOWN_LEASE_TTL_S, None)))
    }
}
