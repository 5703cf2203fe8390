//! The operations on a collection that only a standby needs. `records::standby` calls them.
//!
//! A standby keeps no history in a collection: each key has exactly one version, and a removal leaves neither
//! a tombstone nor an event for watchers.

use super::key_history::KeyTotals;
use super::lease::REVIVED;
use super::{Collection, CollectionItem, KEY_BYTES, LeaseId};
use crate::key::Key;

impl Collection {
    /// Removes a key, also from its lease and from the collection's totals, and returns it.
    pub(crate) fn unload_item(&mut self, key: &Key) -> Option<CollectionItem> {
        let version = self.live_version(key)?;
        let (item, totals) = (version.item(key), KeyTotals::of(key, version));
        if let Some(lease) = self.leases.get_mut(&item.lease) {
            lease.attached = lease.attached.without(totals);
            self.attachments.remove(&(item.lease, key.clone()));
        }
        self.stored = self.stored.without(totals);
        self.release_bytes(KEY_BYTES + totals.bytes);
        self.histories.truncate(key, 0);
        Some(item)
    }

    /// Removes a lease, unless a key still has it.
    pub(crate) fn unload_lease(&mut self, id: LeaseId) {
        if self.attached_keys(id, Key::new(b"")).next().is_none() {
            self.leases.remove(&id);
        }
    }

    /// Marks a lease as *revived*: it keeps its keys, but a commit that requires this lease is refused. The
    /// lease may have ended in the source since the backup was taken, so its holder must not rely on it.
    pub(crate) fn mark_revived(&mut self, id: LeaseId) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.granted = REVIVED;
        }
    }

    /// The keys by which clients hold or await locks, oldest first, which is the order in which they get a
    /// lock. As in etcd's recipe, such a key is named `NAME/LEASE` and attached to that lease. A promotion
    /// gives each a new fencing token.
    pub(crate) fn lock_items(&self) -> Vec<CollectionItem> {
        let keys = self.attachments.iter().filter(|(id, key)| id.lock_name(key.as_bytes()).is_some());
        let mut items: Vec<_> = keys.filter_map(|(_, key)| Some(self.live_version(key)?.item(key))).collect();
        items.sort_by_key(|item| item.create_revision);
        items
    }
}
