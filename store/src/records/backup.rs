//! Backups: a copy-on-write view of a partition at one log index.
//!
//! Pinning copies only the locks, leases and quotas. From then on, the first write to a key saves its former state, so the
//! view can be read in pages while writes continue. Pins are local to a replica, and are not part of its state.
//!
//! Invariants:
//! 1. The pages of a pin hold each key and lease of the pinned state exactly once.
//! 2. A locked key has the lock's write and version if the caller names its transaction as committed.
//!
//! Source: `docs/design/protocol.md`, "Backup and restore".

pub(super) mod cut;

use super::Records;
use crate::backup::{BackupEntry, BackupPage, BackupPosition, PinId, PinSummary};
use crate::collection::{Collection, CollectionItem};
use crate::collections::is_of_clients;
use crate::key::Key;
use crate::record::{Index, RecordRef};
use crate::transaction::{Decision, Intent, Lock, TxId};
use core::ops::Bound;
use std::collections::{BTreeMap, BTreeSet};

/// Approximate memory of a saved key, apart from its entry.
const SAVED_KEY_BYTES: usize = 100;
/// The most concurrent backups.
const PINS_MAX: usize = 8;

#[derive(Debug)]
pub(crate) struct Pin {
    id: PinId,
    /// Otherwise it belongs to the cut of a snapshot.
    is_of_backup: bool,
    summary: PinSummary,
    locks: BTreeMap<Key, Lock>,
    /// The pinned state of the leases, the locked keys and the keys that have changed. `None` means absent.
    saved: BTreeMap<BackupPosition, Option<BackupEntry>>,
    saved_bytes: usize,
}

impl Pin {
    fn save(&mut self, position: BackupPosition, entry: Option<BackupEntry>) {
        // The entry has the size of the key, but a key that was absent has no entry.
        let key_bytes = if let BackupPosition::Key(key) = &position { key.heap_bytes() } else { 0 };
        self.saved.entry(position).or_insert_with(|| {
            self.saved_bytes += SAVED_KEY_BYTES + entry.as_ref().map_or(key_bytes, BackupEntry::size_bytes);
            entry
        });
    }

    /// The entry of a saved key, with the write of a committed transaction that had locked it.
    fn resolve(&self, position: &BackupPosition, committed: &[TxId]) -> Option<BackupEntry> {
        if let BackupPosition::Key(key) = position
            && let Some(lock) = self.locks.get(key).filter(|lock| committed.contains(&lock.tx))
        {
            let (value, ttl_ms) = (lock.intent.value()?.clone(), lock.intent.ttl_ms());
            return Some(BackupEntry::Key { key: key.clone(), value, version: lock.version, ttl_ms });
        }
        self.saved.get(position)?.clone()
    }
}

impl Records {
    /// Pins the current state, whose last log entry is `index`. A repeated call keeps the first pin. Returns `None`
    /// if the backup has a pin of a later round, or there are too many backups.
    pub fn pin(&mut self, id: PinId, index: Index) -> Option<PinSummary> {
        if let Some(pin) = self.pins.iter().find(|p| p.id.backup == id.backup && p.id.round >= id.round) {
            return (pin.id == id).then(|| pin.summary.clone());
        }
        self.unpin(id.backup);
        if self.pins.iter().filter(|pin| pin.is_of_backup).count() >= PINS_MAX {
            return None;
        }
        let mut pin = Pin { is_of_backup: true, ..self.pin_plain_keys(id, index) };
        let quotas = self.collections.iter().filter(|(_, c)| c.quota_bytes().is_some()).count();
        pin.summary.entries =
            u64::try_from(self.len() + self.collections.lease_count() + quotas).unwrap_or(u64::MAX);
        for (name, collection) in self.collections.of_clients() {
            for (lease, granted) in collection.leases() {
                let entry = BackupEntry::Lease { collection: name.clone(), lease, ttl_s: granted.ttl_s };
                pin.save(BackupPosition::Lease(name.clone(), lease), Some(entry));
            }
            if let Some(quota_bytes) = collection.quota_bytes() {
                let entry = BackupEntry::Quota { collection: name.clone(), quota_bytes };
                pin.save(BackupPosition::Quota(name.clone()), Some(entry));
            }
        }
        let summary = pin.summary.clone();
        self.pins.push(pin);
        Some(summary)
    }

    fn pin_plain_keys(&self, id: PinId, index: Index) -> Pin {
        let writes = self.locks.iter().filter(|(_, lock)| lock.intent != Intent::Keep);
        let locks: BTreeMap<Key, Lock> = writes.map(|(key, lock)| (key.clone(), lock.clone())).collect();
        let commits = self.decisions.iter().filter(|(_, d)| matches!(d, Decision::Committed(_)));
        let summary = PinSummary {
            index,
            version_max: self.version_at(index),
            entries: ring::to_u64(self.records.len()),
            locked_by: locks.values().map(|lock| lock.tx).collect::<BTreeSet<_>>().into_iter().collect(),
            commits: commits.map(|(name, _)| *name).collect(),
        };
        let mut pin = Pin {
            id,
            is_of_backup: false,
            summary,
            locks: BTreeMap::new(),
            saved: BTreeMap::new(),
            saved_bytes: 0,
        };
        for key in locks.keys() {
            pin.save(BackupPosition::Key(key.clone()), self.current_entry(key));
        }
        Pin { locks, ..pin }
    }

    /// Drops the pin of a backup or a cut.
    pub fn unpin(&mut self, backup: u64) {
        self.pins.retain(|pin| pin.id.backup != backup);
        self.pins.shrink_to_fit();
    }

    /// Approximate memory of the states that the pins of backups have saved.
    pub fn pinned_bytes(&self) -> usize {
        self.pins.iter().filter(|pin| pin.is_of_backup).map(|pin| pin.saved_bytes).sum()
    }

    /// About `bytes_max` of the entries after a position, or `None` if there is no such pin at `index`.
    pub fn pinned_page(
        &self,
        (id, index): (PinId, Index),
        after: Option<&BackupPosition>,
        committed: &[TxId],
        bytes_max: usize,
    ) -> Option<BackupPage> {
        let pin = self.pins.iter().find(|pin| pin.id == id && pin.summary.index == index)?;
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut saved = pin.saved.range((from, Bound::Unbounded)).map(|(position, _)| position).peekable();
        let mut current = self.current_entries(after).peekable();
        let (mut entries, mut bytes) = (Vec::new(), 0);
        loop {
            let is_first = |s: &&BackupPosition| current.peek().is_none_or(|(c, _)| *s <= c);
            let (position, entry) = if let Some(position) = saved.next_if(is_first) {
                current.next_if(|(c, _)| c == position);
                (position.clone(), pin.resolve(position, committed))
            } else if let Some(next) = current.next() {
                next
            } else {
                return Some(BackupPage { entries, next: None });
            };
            // Absent keys count too, which bounds the work for one page.
            bytes += entry.as_ref().map_or(24, BackupEntry::size_bytes);
            entries.extend(entry);
            if bytes >= bytes_max {
                return Some(BackupPage { entries, next: Some(position) });
            }
        }
    }

    /// The keys of the current state after a position, in order. Deleted keys that have history are included.
    fn current_entries<'a>(
        &'a self,
        after: Option<&'a BackupPosition>,
    ) -> impl Iterator<Item = (BackupPosition, Option<BackupEntry>)> {
        let (keys_from, items_after) = match after {
            None | Some(BackupPosition::Lease(..)) => (Some(Bound::Unbounded), None),
            Some(BackupPosition::Key(key)) => (Some(Bound::Excluded(key)), None),
            Some(BackupPosition::Item(name, key)) => (None, Some((name, key))),
            Some(BackupPosition::Quota(_)) => (None, None),
        };
        let records = keys_from.into_iter().flat_map(|from| self.records_from(from));
        let keys = records.map(|(key, record)| (BackupPosition::Key(key.clone()), self.entry(key, record)));
        let from = items_after.map_or(Bound::Unbounded, |(name, _)| Bound::Included(name));
        let has_items = !matches!(after, Some(BackupPosition::Quota(_)));
        let collections = self.collections.all.range::<Key, _>((from, Bound::Unbounded));
        let collections = collections.take_while(move |(name, _)| has_items && !name.is_reserved());
        keys.chain(collections.filter(|(name, _)| is_of_clients(name)).flat_map(move |(name, collection)| {
            let after = items_after.filter(|(first, _)| *first == name).map(|(_, key)| key);
            collection.items_after(after).map(|(key, item)| item_entry(name, key, item))
        }))
    }

    fn entry(&self, key: &Key, record: RecordRef<'_>) -> Option<BackupEntry> {
        let ttl_ms = self.expiring.get(key).map(|(_, ttl_ms)| *ttl_ms);
        Some(BackupEntry::Key {
            key: key.clone(),
            value: record.to_value()?,
            version: record.version,
            ttl_ms,
        })
    }

    fn current_entry(&self, key: &Key) -> Option<BackupEntry> {
        self.entry(key, self.record(key)?)
    }

    /// Saves a plain key that is about to change.
    pub(crate) fn save_key(&mut self, key: &Key) {
        let entry = self.current_entry(key);
        for pin in &mut self.pins {
            pin.save(BackupPosition::Key(key.clone()), entry.clone());
        }
    }

    /// Saves the former state of the keys that `revision` has just changed in a collection.
    pub(crate) fn save_items(&mut self, name: &Key, revision: Index) {
        for pin in self.pins.iter_mut().filter(|pin| pin.is_of_backup && is_of_clients(name)) {
            let Some(collection) = self.collections.all.get(name) else { return };
            for (key, item) in collection.replaced_by(revision) {
                let (position, entry) = item_entry(name, key, item);
                pin.save(position, entry);
            }
        }
    }

    /// Saves the keys of a collection that is replaced as a whole, and the absence of those that only the new one has.
    pub(super) fn save_replaced_collection(
        &mut self,
        name: &Key,
        former: Option<&Collection>,
        new: Option<&Collection>,
    ) {
        for pin in self.pins.iter_mut().filter(|pin| pin.is_of_backup) {
            let added = new.into_iter().flat_map(|c| c.history_keys(None)).map(|key| (key, None));
            for (key, item) in former.into_iter().flat_map(|c| c.items_after(None)).chain(added) {
                let (position, entry) = item_entry(name, key, item);
                pin.save(position, entry);
            }
        }
    }
}

fn item_entry(name: &Key, key: &Key, item: Option<CollectionItem>) -> (BackupPosition, Option<BackupEntry>) {
    let entry = item.map(|item| BackupEntry::Item { collection: name.clone(), item });
    (BackupPosition::Item(name.clone(), key.clone()), entry)
}
