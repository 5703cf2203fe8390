//! Lets a backup read a partition as it was at one log index, through a copy-on-write view that is called a *pin*.
//!
//! The replica calls `pin`, then `pinned_page` for each page, and then `unpin`. A backup pins all partitions at one instant, its
//! *cut*, and tries again in a later *round* if that fails. A *link* is one backup of a chain: a full base, or an incremental
//! *delta* (`backup::delta`). A transaction stores its write in a key's lock before it commits, so a reader *resolves* each
//! pinned lock by saying whether its transaction had committed.
//!
//! A backup's *entries* are the *plain keys*, which are outside collections, and the keys (*items*), leases and quotas of the
//! collections. A *position* names one entry, and pages are in the order of positions.
//!
//! Pinning copies only the locks and quotas. From then on, the first change of a key or a lease saves its former state, so the
//! view can be read in pages while writes continue. Pins are local to a replica, and are not part of its state.
//!
//! For example, the keys `a` and `b` exist at the pin. Then `a` is overwritten and `c` is created, so the pin saves the former `a`
//! and "absent" for `c`. A page takes `a` from the pin, takes `b` from the current state, and leaves `c` out.
//!
//! Invariants:
//! 1. The pages of a pin hold each key and lease of the pinned state exactly once.
//! 2. A locked key has the lock's write and version if the caller names its transaction as committed.
//!
//! Source: `docs/design/cuts.md`, "Backup and restore".

pub(super) mod cut;
mod delta;

use super::Records;
use crate::backup::{BackupEntry, BackupPage, BackupPosition, PinId, PinSummary};
use crate::collection::{Collection, CollectionItem, Lease, LeaseId, VersionRef};
use crate::collections::is_of_clients;
use crate::garbage::Garbage;
use crate::key::Key;
use crate::record::{Index, RecordRef};
use crate::transaction::{Decision, Intent, Lock, TxId};
use core::ops::Bound;
use delta::LinkPin;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Approximate memory of a saved key, apart from its entry.
const SAVED_KEY_BYTES: usize = 100;
/// What a page counts for a key that is absent, which bounds the work for one page.
const ABSENT_KEY_BYTES: usize = 24;
/// The most concurrent backups.
const PINS_MAX: usize = 8;

#[derive(Debug)]
pub(crate) struct Pin {
    id: PinId,
    /// Whether a backup reads this pin. Otherwise a client's snapshot reads it, and it covers only plain keys (`backup::cut`).
    is_of_backup: bool,
    summary: PinSummary,
    /// The locks that held a transaction's write when the pin was made.
    locks: BTreeMap<Key, Lock>,
    /// The pinned state of the quotas, the locked keys, and the keys and leases that have changed. `None` means absent.
    saved: BTreeMap<BackupPosition, Option<BackupEntry>>,
    /// For a saved key and its version, the earlier version that had started its TTL. The backup needs that to find the TTL's
    /// age.
    ttl_starts: BTreeMap<(Key, Index), Index>,
    /// The collections that were replaced as a whole, as they were then.
    kept: BTreeMap<Key, Arc<Collection>>,
    /// Approximate memory of all that the pin has saved or kept.
    saved_bytes: usize,
    /// Set if the backup is a link of a chain.
    link: Option<Box<LinkPin>>,
}

impl Pin {
    /// Whether this is the pin that a reader asks for. That of a link must have its locks resolved first.
    fn is_readable(&self, id: PinId, index: Index) -> bool {
        self.id == id && self.summary.index == index && self.link.as_ref().is_none_or(|link| link.is_resolved)
    }

    /// Saves the pinned state of an entry. Only the first call counts, because later ones see changed states.
    fn save(&mut self, position: BackupPosition, entry: Option<BackupEntry>) {
        // The entry has the size of the key, but a key that was absent has no entry.
        let key_bytes = if let BackupPosition::Key(key) = &position { key.heap_bytes() } else { 0 };
        self.saved.entry(position).or_insert_with(|| {
            self.saved_bytes += SAVED_KEY_BYTES + entry.as_ref().map_or(key_bytes, BackupEntry::size_bytes);
            entry
        });
    }

    /// Records which version had started a key's TTL, if a later write has kept that TTL and the pin can contain that write.
    fn save_ttl_start(&mut self, key: &Key, version: Index, started: Index) {
        if started >= version || version > self.summary.version_max {
            return;
        }
        let is_new = self.ttl_starts.insert((key.clone(), version), started).is_none();
        if is_new {
            self.saved_bytes += SAVED_KEY_BYTES;
        }
    }

    /// Whether the pin reads this collection from the current state, and so has to save its keys and leases before they change.
    fn follows(&self, name: &Key) -> bool {
        self.is_of_backup && is_of_clients(name) && !self.kept.contains_key(name)
    }

    /// Saves the state that a key of a collection had before `revision`.
    pub(super) fn save_item(
        &mut self,
        name: &Key,
        key: &Key,
        revision: Index,
        before: Option<VersionRef<'_>>,
    ) {
        // A large deletion stores its tombstones over time. If it took effect before the pin, it is part of the pinned state.
        if self.follows(name) && revision > self.summary.version_max {
            let (position, entry) = item_entry(name, key, before.map(|version| version.item(key)));
            self.save(position, entry);
        }
    }

    pub(super) fn save_lease(&mut self, name: &Key, id: LeaseId, before: Option<&Lease>) {
        if self.follows(name) {
            let (position, entry) = lease_entry(name, id, before);
            self.save(position, entry);
        }
    }

    /// Keeps a collection that is replaced as a whole. The pin reads that copy from then on.
    pub(super) fn keep_collection(&mut self, name: &Key, former: &Arc<Collection>) {
        if self.follows(name) {
            self.saved_bytes += former.memory_bytes() + former.overhead_bytes();
            self.kept.insert(name.clone(), Arc::clone(former));
        }
    }

    /// Keeps a collection that is dropped because it has become empty. Only a link needs it: a delta has to visit even an empty
    /// one.
    pub(super) fn keep_dropped_collection(&mut self, name: &Key, former: &Arc<Collection>) {
        if self.link.is_some() {
            self.keep_collection(name, former);
        }
    }

    pub(super) fn discard(self, garbage: &mut Garbage) {
        garbage.add(self.saved.into_iter());
        garbage.add(self.ttl_starts.into_iter());
        self.kept.into_values().filter_map(Arc::into_inner).for_each(|unused| unused.discard(garbage));
    }

    /// The entry of a saved key, with the write of a committed transaction that had locked it.
    fn resolve(&self, position: &BackupPosition, committed: &[TxId]) -> Option<BackupEntry> {
        if let BackupPosition::Key(key) = position
            && let Some(lock) = self.locks.get(key).filter(|lock| committed.contains(&lock.tx))
        {
            let ttl_ms = match (&lock.intent, self.saved.get(position)) {
                (Intent::PutKeepingTtl(_), Some(Some(BackupEntry::Key { ttl_ms, .. }))) => *ttl_ms,
                (intent, _) => intent.ttl_ms(),
            };
            let value = lock.intent.value()?.clone();
            return Some(BackupEntry::Key { key: key.clone(), value, version: lock.version, ttl_ms });
        }
        self.saved.get(position)?.clone()
    }
}

impl Records {
    /// Pins the current state, whose last log entry is `index`. A repeated call keeps the first pin. Returns `None`
    /// if the backup has a pin of a later round, or there are too many backups.
    pub fn pin(&mut self, id: PinId, index: Index) -> Option<PinSummary> {
        if let Some(pin) = self.pins.iter().find(|pin| pin.id.backup == id.backup && pin.id.round >= id.round)
        {
            // A late request of an earlier round must not replace the pin of a later one.
            return if pin.id == id { Some(pin.summary.clone()) } else { None };
        }
        self.unpin(id.backup);
        if !self.has_room_for_backup() {
            return None;
        }
        let mut pin = Pin { is_of_backup: true, ..self.pin_plain_keys(id, index) };
        let quotas = self.collections.iter().filter(|(_, c)| c.quota().is_set()).count();
        pin.summary.entries =
            u64::try_from(self.len() + self.collections.lease_count() + quotas).unwrap_or(u64::MAX);
        for (name, collection) in self.collections.of_clients() {
            if let Some(entry) = BackupEntry::of_quota(name, collection.quota()) {
                pin.save(BackupPosition::Quota(name.clone()), Some(entry));
            }
        }
        let summary = pin.summary.clone();
        self.pins.push(pin);
        Some(summary)
    }

    /// Whether another backup can pin these records.
    pub fn has_room_for_backup(&self) -> bool {
        self.pins.iter().filter(|pin| pin.is_of_backup).count() < PINS_MAX
    }

    /// Builds a pin with the locks that have a write intent, and the current state of their keys.
    fn pin_plain_keys(&self, id: PinId, index: Index) -> Pin {
        let writes = self.locks.iter().filter(|(_, lock)| lock.intent != Intent::Keep);
        let locks: BTreeMap<Key, Lock> = writes.map(|(key, lock)| (key.clone(), lock.clone())).collect();
        let commits =
            self.decisions.iter().filter(|(_, decision)| matches!(decision, Decision::Committed(_)));
        let writers: BTreeSet<TxId> = locks.values().map(|lock| lock.tx).collect();
        let summary = PinSummary {
            index,
            version_max: self.version_at(index),
            entries: ring::to_u64(self.records.len()),
            locked_by: writers.into_iter().collect(),
            commits: commits.map(|(name, _)| *name).collect(),
        };
        let mut pin = Pin {
            id,
            is_of_backup: false,
            summary,
            locks: BTreeMap::new(),
            saved: BTreeMap::new(),
            ttl_starts: BTreeMap::new(),
            kept: BTreeMap::new(),
            saved_bytes: 0,
            link: None,
        };
        for (key, lock) in &locks {
            pin.save(BackupPosition::Key(key.clone()), self.current_entry(key));
            if let (Intent::PutKeepingTtl(_), Some((started, _))) = (&lock.intent, self.expiring.get(key)) {
                pin.save_ttl_start(key, lock.version, *started);
            }
        }
        Pin { locks, ..pin }
    }

    /// Drops the pin of a backup or a cut.
    pub fn unpin(&mut self, backup: u64) {
        self.pins
            .extract_if(.., |pin| pin.id.backup == backup)
            .for_each(|pin| pin.discard(&mut self.garbage));
        self.pins.shrink_to_fit();
    }

    /// Whether a backup has pinned these records.
    pub fn has_backup_pins(&self) -> bool {
        self.pins.iter().any(|pin| pin.is_of_backup)
    }

    /// Approximate memory of the states that the pins of backups have saved.
    #[inline]
    pub fn pinned_bytes(&self) -> usize {
        self.pins.iter().filter(|pin| pin.is_of_backup).map(|pin| pin.saved_bytes).sum()
    }

    /// The backups that have a pin here, each with its part of [`Records::pinned_bytes`].
    pub fn backup_pins(&self) -> impl Iterator<Item = (u64, usize)> {
        self.pins.iter().filter(|pin| pin.is_of_backup).map(|pin| (pin.id.backup, pin.saved_bytes))
    }

    /// About `bytes_max` of the entries after a position, or `None` if there is no such pin at `index`. `committed` lists the
    /// transactions with pinned locks that had committed (invariant 2).
    pub fn pinned_page(
        &self,
        (id, index): (PinId, Index),
        after: Option<&BackupPosition>,
        committed: &[TxId],
        bytes_max: usize,
    ) -> Option<BackupPage> {
        let pin = self.pins.iter().find(|pin| pin.is_readable(id, index))?;
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut saved = pin.saved.range((from, Bound::Unbounded)).map(|(position, _)| position).peekable();
        let mut current = self.current_entries(pin, after).peekable();
        let mut entries = Vec::new();
        let mut bytes = 0;
        loop {
            let comes_first =
                |position: &&BackupPosition| current.peek().is_none_or(|(next, _)| *position <= next);
            let (position, entry) = if let Some(position) = saved.next_if(comes_first) {
                // The saved state takes the place of the current one (invariant 1).
                current.next_if(|(next, _)| next == position);
                (position.clone(), pin.resolve(position, committed))
            } else if let Some(next) = current.next() {
                next
            } else {
                return Some(BackupPage { entries, next: None });
            };
            bytes += entry.as_ref().map_or(ABSENT_KEY_BYTES, BackupEntry::size_bytes);
            entries.extend(entry);
            if bytes >= bytes_max {
                return Some(BackupPage { entries, next: Some(position) });
            }
        }
    }

    /// The current leases and keys after a position, in order. They are a pin's state wherever it has saved none. A deleted key
    /// that still has a history is listed without an entry.
    fn current_entries<'a>(
        &'a self,
        pin: &'a Pin,
        after: Option<&'a BackupPosition>,
    ) -> impl Iterator<Item = (BackupPosition, Option<BackupEntry>)> {
        let all = Some(Bound::Unbounded);
        // Pages have the leases first, then the plain keys, then the keys of collections. `None` skips a kind that is done.
        let (leases_from, keys_from, items_from) = match after {
            None => (all, all, all),
            Some(BackupPosition::Lease(name, _)) => (Some(Bound::Included(name)), all, all),
            Some(BackupPosition::Key(key)) => (None, Some(Bound::Excluded(key)), all),
            Some(BackupPosition::Item(name, _)) => (None, None, Some(Bound::Included(name))),
            Some(BackupPosition::Quota(_)) => (None, None, None),
        };
        let leases = self.pinned_collections(pin, leases_from).flat_map(move |(name, collection)| {
            // Only the collection in which the last page ended is read from its middle.
            let after = if let Some(BackupPosition::Lease(first, id)) = after
                && first == name
            {
                Some(*id)
            } else {
                None
            };
            collection.leases_after(after).map(|(id, lease)| lease_entry(name, id, Some(lease)))
        });
        let records = keys_from.into_iter().flat_map(|from| self.records_from(from));
        let keys = records.map(|(key, record)| (BackupPosition::Key(key.clone()), self.entry(key, record)));
        let items = self.pinned_collections(pin, items_from).flat_map(move |(name, collection)| {
            let after = if let Some(BackupPosition::Item(first, key)) = after
                && first == name
            {
                Some(key)
            } else {
                None
            };
            collection
                .items_after(after, pin.summary.version_max)
                .map(|(key, item)| item_entry(name, key, item))
        });
        leases.chain(keys).chain(items)
    }

    /// The collections of clients from a name on. Those that a pin has kept take the place of the current ones.
    fn pinned_collections<'a>(
        &'a self,
        pin: &'a Pin,
        mut start: Option<Bound<&'a Key>>,
    ) -> impl Iterator<Item = (&'a Key, &'a Collection)> {
        core::iter::from_fn(move || {
            let (name, collection) = self.next_pinned_collection(pin, start?)?;
            start = Some(Bound::Excluded(name));
            Some((name, collection))
        })
    }

    fn next_pinned_collection<'a>(
        &'a self,
        pin: &'a Pin,
        from: Bound<&Key>,
    ) -> Option<(&'a Key, &'a Collection)> {
        let names = (from, Bound::Unbounded);
        let kept = pin.kept.range::<Key, _>(names).next().map(|(name, kept)| (name, &**kept));
        let current = self.collections.all.range::<Key, _>(names).find(|(name, _)| is_of_clients(name));
        // For equal names, `min_by_key` returns the first, which is the kept collection.
        kept.into_iter().chain(current).min_by_key(|(name, _)| *name)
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
        let started = self.expiring.get(key).map(|(started, _)| *started);
        for pin in &mut self.pins {
            pin.save(BackupPosition::Key(key.clone()), entry.clone());
            if pin.is_of_backup
                && let Some(entry) = &entry
                && let Some(started) = started
            {
                pin.save_ttl_start(key, entry.version(), started);
            }
        }
    }

    /// The version that started the TTL of a key which has `version` in a backup's pin. That is `version` itself, unless the
    /// write with that version has kept an earlier TTL.
    pub fn pinned_ttl_start(&self, key: &Key, version: Index) -> Index {
        let is_unchanged = self.record(key).is_some_and(|record| record.version == version);
        let started = if is_unchanged {
            self.expiring.get(key).map(|(started, _)| *started)
        } else {
            self.pins.iter().find_map(|pin| pin.ttl_starts.get(&(key.clone(), version)).copied())
        };
        started.unwrap_or(version)
    }
}

fn item_entry(name: &Key, key: &Key, item: Option<CollectionItem>) -> (BackupPosition, Option<BackupEntry>) {
    let entry = item.map(|item| BackupEntry::Item { collection: name.clone(), item });
    (BackupPosition::Item(name.clone(), key.clone()), entry)
}

fn lease_entry(name: &Key, id: LeaseId, lease: Option<&Lease>) -> (BackupPosition, Option<BackupEntry>) {
    let entry =
        lease.map(|lease| BackupEntry::Lease { collection: name.clone(), lease: id, ttl_s: lease.ttl_s });
    (BackupPosition::Lease(name.clone(), id), entry)
}
