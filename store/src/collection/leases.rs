//! The leases of a collection, and the keys that are attached to them.
//!
//! The leader keeps the leases' timers, and the functions here apply its log entries. `index` is always the
//! entry that is being applied, and `granted` the one that created a lease, which tells it from a later lease
//! with the same ID. An `Observer` gets the former state of each key and lease that changes, for example so
//! that a running backup can keep it.
//!
//! A deletion of more than `IMMEDIATE_KEYS_MAX` keys would take too long for one entry, so it is deferred
//! (see `deletion`). Until their tombstones are stored, the collection `is_deleting`, and those keys stay in
//! `attachments`, the set of all pairs of a lease and its key.

use super::key_history::DeletedKeys;
use super::write::{Observer, PendingRevision};
use super::{Collection, IMMEDIATE_KEYS_MAX, Lease, LeaseId};
use crate::key::Key;
use crate::record::Index;
use core::ops::Bound;

impl Collection {
    /// Looks up a lease.
    pub fn lease(&self, lease: LeaseId) -> Option<&Lease> {
        self.leases.get(&lease)
    }

    /// Whether a key exists, and is attached to a lease.
    pub fn has_lease(&self, key: &Key) -> bool {
        self.live_version(key).is_some_and(|version| version.lease != LeaseId::NONE)
    }

    /// All leases.
    pub fn leases(&self) -> impl Iterator<Item = (LeaseId, &Lease)> {
        self.leases_after(None)
    }

    /// The leases with a higher ID than this.
    pub fn leases_after(&self, after: Option<LeaseId>) -> impl Iterator<Item = (LeaseId, &Lease)> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.leases.range((start, Bound::Unbounded)).map(|(id, lease)| (*id, lease))
    }

    /// The number of leases.
    pub fn lease_count(&self) -> usize {
        self.leases.len()
    }

    /// The keys of a lease from `first` on, in order.
    pub fn lease_keys(&self, lease: LeaseId, first: Key) -> impl Iterator<Item = &Key> {
        self.attached_keys(lease, first).filter(|key| !self.is_deleting() || self.value(key).is_some())
    }

    /// Like [`Collection::lease_keys`], with the deleted keys whose tombstones are not stored yet.
    pub(super) fn attached_keys(&self, lease: LeaseId, first: Key) -> impl Iterator<Item = &Key> {
        self.attachments.range((lease, first)..).take_while(move |(id, _)| *id == lease).map(|(_, key)| key)
    }

    /// Expires the lease that the entry at `granted` created. A later lease with the same ID is unaffected.
    pub(crate) fn expire(
        &mut self,
        index: Index,
        lease: LeaseId,
        granted: Index,
        observer: &mut dyn Observer,
    ) {
        if self.leases.get(&lease).is_some_and(|found| found.granted == granted) {
            self.revoke_lease(index, lease, observer);
        }
    }

    /// Records the time that a lease has left, if it still exists, so that a new leader need not start its
    /// whole TTL again.
    pub(crate) fn checkpoint_lease(&mut self, id: LeaseId, granted: Index, remaining_ms: Option<u64>) {
        if let Some(lease) = self.leases.get_mut(&id)
            && lease.granted == granted
        {
            lease.remaining_ms = remaining_ms;
        }
    }

    /// A lease can be granted so that it ends with its last key. This ends those that have lost their last
    /// key in the revision being written. `left_leases` lists the ones that have lost any.
    pub(super) fn end_abandoned_leases(&mut self, pending: &mut PendingRevision<'_>) {
        for id in core::mem::take(&mut pending.left_leases) {
            if self.lease_keys(id, Key::new(b"")).next().is_none() {
                self.remove_lease(pending.index, id, pending.observer);
            }
        }
    }

    /// Ends a lease without touching its keys.
    fn remove_lease(&mut self, index: Index, id: LeaseId, observer: &mut dyn Observer) -> Option<Lease> {
        let lease = self.leases.remove(&id)?;
        observer.on_lease_changed(id, Some(&lease));
        self.record_ended_lease(id, lease.granted, index);
        Some(lease)
    }

    /// Ends a lease, and deletes its keys in one revision. Returns whether the lease existed.
    pub(super) fn revoke_lease(&mut self, index: Index, id: LeaseId, observer: &mut dyn Observer) -> bool {
        let Some(lease) = self.remove_lease(index, id, observer) else { return false };
        let mut pending = PendingRevision::new(index, observer);
        if lease.attached.keys <= IMMEDIATE_KEYS_MAX {
            let keys: Vec<Key> = self.lease_keys(id, Key::new(b"")).cloned().collect();
            for key in keys {
                self.delete(&mut pending, &key);
            }
        } else {
            let first = self.lease_keys(id, Key::new(b"")).next().cloned();
            if let Some(first) = first {
                // `totals` counts what this deletion removes. Keys that an earlier deferred deletion of a
                // range has removed still count as attached, and must not be counted twice.
                let totals = lease.attached.without(self.histories.in_deleted_ranges(id, lease.granted));
                self.defer_deletion(&mut pending, DeletedKeys::Lease(id), first, totals);
            }
        }
        self.commit_revision(&pending);
        true
    }
}
