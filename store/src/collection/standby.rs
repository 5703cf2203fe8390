//! Changes of a standby's collection. They have no events, so each key has exactly one version.
//!
//! A *standby* is a ring that stays closed to clients and applies the backups of another ring, its *source*
//! (`records::standby`).

use super::history::KeyTotals;
use super::lease::REVIVED;
use super::{Collection, CollectionItem, KEY_BYTES, LeaseId};
use crate::key::Key;

impl Collection {
    /// Removes a key without a trace, and returns it.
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

    /// Keeps a lease from guarding commits, because it may have ended in the source since it was saved.
    pub(crate) fn mark_revived(&mut self, id: LeaseId) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.granted = REVIVED;
        }
    }

    /// The keys by which clients hold or await locks, in the order of their turns.
    pub(crate) fn lock_items(&self) -> Vec<CollectionItem> {
        let keys = self.attachments.iter().filter(|(id, key)| id.lock_name(key.as_bytes()).is_some());
        let mut items: Vec<_> = keys.filter_map(|(_, key)| Some(self.live_version(key)?.item(key))).collect();
        items.sort_by_key(|item| item.create_revision);
        items
    }
}
