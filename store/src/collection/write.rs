//! Adds versions to the keys of a collection, and keeps its counters, its leases and its log of revisions in
//! step.
//!
//! Every put and deletion of a collection ends here. An edit creates a `PendingRevision`, calls `write` or
//! `delete` for each key, and then `commit_revision`.

use super::key_history::{JOINT_BIT, KeyTotals};
use super::revision_log::ChangedKey;
use super::{Collection, KEY_BYTES, KeyVersion, Lease, LeaseId, VersionRef};
use crate::key::Key;
use crate::record::Index;
use std::collections::BTreeSet;

/// Learns of each change of what a collection stores.
pub(crate) trait Observer {
    /// A version of a key is stored. For a deferred deletion, that happens after its revision.
    fn on_key_written(&mut self, key: &Key, revision: Index, before: Option<VersionRef<'_>>);
    /// A key has lost its last version.
    fn on_key_purged(&mut self, key: &Key);
    /// A lease was granted, or has ended.
    fn on_lease_changed(&mut self, id: LeaseId, before: Option<&Lease>);
}

/// An observer that ignores all changes.
pub(crate) struct Unobserved;

impl Observer for Unobserved {
    fn on_key_written(&mut self, _: &Key, _: Index, _: Option<VersionRef<'_>>) {}
    fn on_key_purged(&mut self, _: &Key) {}
    fn on_lease_changed(&mut self, _: LeaseId, _: Option<&Lease>) {}
}

/// A revision under construction.
pub(super) struct PendingRevision<'a> {
    /// The index of the log entry, which becomes the revision.
    pub(super) index: Index,
    /// The number of changes so far, which is the sub-revision of the next one.
    pub(super) changes: u32,
    /// Whether its commit also writes keys outside the collection. `JOINT_BIT` in the sub-revisions records
    /// that.
    pub(super) is_joint: bool,
    /// New leases, with their TTLs in seconds. Each is granted by the first put that names it.
    pub(super) new_leases: &'a [(LeaseId, u64)],
    pub(super) observer: &'a mut dyn Observer,
    /// The leases that this revision has taken a key from, if they are of the kind that ends when its last
    /// key is gone.
    pub(super) left_leases: BTreeSet<LeaseId>,
}

impl PendingRevision<'_> {
    pub(super) fn new(index: Index, observer: &mut dyn Observer) -> PendingRevision<'_> {
        PendingRevision {
            index,
            changes: 0,
            is_joint: false,
            new_leases: &[],
            observer,
            left_leases: BTreeSet::new(),
        }
    }

    /// Counts another change, and returns a tombstone with its revision and sub-revision.
    pub(super) fn next_tombstone(&mut self) -> KeyVersion<()> {
        let sub_revision = if self.is_joint { self.changes | JOINT_BIT } else { self.changes };
        self.changes = self.changes.saturating_add(1);
        KeyVersion { mod_revision: self.index, sub_revision, ..KeyVersion::default() }
    }
}

impl Collection {
    /// Makes the revision the latest, if it changed any key.
    pub(super) fn commit_revision(&mut self, pending: &PendingRevision<'_>) {
        if pending.changes > 0 {
            if pending.index <= self.revision {
                self.violate("a revision is not above the one before it");
            }
            self.revision = pending.index;
        }
    }

    /// Adds a version to a key's history. `build` gets a tombstone, which already has the right revision and
    /// sub-revision, and the key's live version. A deletion returns that tombstone, and a put fills it in.
    pub(super) fn write(
        &mut self,
        pending: &mut PendingRevision<'_>,
        key: &Key,
        build: impl FnOnce(KeyVersion, Option<VersionRef<'_>>) -> KeyVersion,
    ) {
        // A deferred deletion may owe this key a tombstone, which must come before the new version.
        if self.is_deleting() {
            self.store_tombstone(key, pending.observer);
        }
        let tombstone = pending.next_tombstone().with_value(None);
        // The lease that this write takes the key away from.
        let mut left_lease = LeaseId::NONE;
        self.store(key, pending.observer, |live| {
            let version = build(tombstone, live);
            if let Some(live) = live
                && live.lease != version.lease
            {
                left_lease = live.lease;
            }
            version
        });
        // A later operation of this revision may attach another key, so the lease is not ended yet.
        if left_lease != LeaseId::NONE
            && self.leases.get(&left_lease).is_some_and(|lease| lease.ends_with_keys)
        {
            pending.left_leases.insert(left_lease);
        }
    }

    /// Deletes a key that exists.
    pub(super) fn delete(&mut self, pending: &mut PendingRevision<'_>, key: &Key) {
        let mut existed = false;
        self.write(pending, key, |tombstone, live| {
            existed = live.is_some();
            tombstone
        });
        if !existed {
            self.violate("a key that does not exist was deleted");
        }
    }

    /// Stores the tombstone that a deferred deletion owes a key, if any does.
    pub(super) fn store_tombstone(&mut self, key: &Key, observer: &mut dyn Observer) {
        if let Some(tombstone) = self.histories.take_tombstone(key) {
            self.store(key, observer, |_| tombstone.with_value(None));
        }
    }

    /// Appends the version that `build` makes from the key's live one, and updates all that is derived from
    /// it.
    fn store(
        &mut self,
        key: &Key,
        observer: &mut dyn Observer,
        build: impl FnOnce(Option<VersionRef<'_>>) -> KeyVersion,
    ) {
        self.histories.push(key, |key, last| {
            let live = last.filter(|last| last.value.is_some());
            let version = build(live);
            let KeyVersion { mod_revision: revision, lease, .. } = version;
            if last.is_some_and(|last| last.mod_revision >= revision) {
                self.violation.get_or_insert("a key changed twice in one revision");
            }
            observer.on_key_written(key, revision, live);
            self.changes.insert(ChangedKey { revision, sub_revision: version.place(), key: key.clone() });
            self.versions_bytes += version.borrowed().memory_bytes();
            if last.is_none() {
                self.versions_bytes += KEY_BYTES + key.as_bytes().len();
            }

            // Subtract the replaced version from the key count and size of the collection, and from those of
            // its lease.
            if let Some(before) = live {
                let totals = KeyTotals::of(key, before);
                self.stored = self.stored.without(totals);
                // A deferred tombstone can be older than the lease that now has this ID. That lease never
                // counted this key.
                if before.lease != LeaseId::NONE
                    && let Some(former) = self.leases.get_mut(&before.lease)
                    && former.granted <= revision
                {
                    former.attached = former.attached.without(totals);
                }
                if before.lease != lease {
                    self.attachments.remove(&(before.lease, key.clone()));
                }
            }

            // Add the new version to both, unless it is a tombstone.
            if version.value.is_some() {
                let totals = KeyTotals::of(key, version.borrowed());
                self.stored = self.stored.and(totals);
                if lease != LeaseId::NONE {
                    if let Some(new) = self.leases.get_mut(&lease) {
                        new.attached = new.attached.and(totals);
                        self.attachments.insert((lease, key.clone()));
                    } else {
                        self.violation.get_or_insert("a key was attached to a lease that does not exist");
                    }
                }
            }
            version
        });
    }
}
