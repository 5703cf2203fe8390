//! Lets a backup read a partition as it was at one log index, through a pin.
//!
//! The replica calls `pin`, then `pinned_page` for each page, and then `unpin`. A backup pins all partitions
//! at one instant, its cut, and tries again in a later *round* if that fails. A transaction stores its write
//! in a key's lock before it commits, so a reader *resolves* each pinned lock by saying whether its
//! transaction had committed.
//!
//! A backup's entries are the plain keys, and the keys (items), leases and quotas of the collections. Pages
//! are in the order of the entries' positions.
//!
//! Pinning copies only the locks and quotas. From then on, the first change of a key or a lease saves its
//! former state, so the view can be read in pages while writes continue. Pins are local to a replica, and are
//! not part of its state.
//!
//! For example, the keys `a` and `b` exist at the pin. Then `a` is overwritten and `c` is created, so the pin
//! saves the former `a` and "absent" for `c`. A page takes `a` from the pin, takes `b` from the current
//! state, and leaves `c` out.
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
use delta::ChainLinkPin;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Approximate memory of a saved key, apart from its entry.
const SAVED_KEY_BYTES: usize = 100;
/// What a page counts for a key that is absent, which bounds the work for one page.
const ABSENT_KEY_BYTES: usize = 24;
/// The most concurrent backups.
const PINS_MAX: usize = 8;

/// A view of the partition as it was at `summary.index`. It holds what has changed since, and shares the rest
/// with `Records`.
#[derive(Debug)]
pub(crate) struct Pin {
    id: PinId,
    /// Whether a backup reads this pin. Otherwise a client's snapshot reads it, and it covers only plain keys
    /// (`backup::cut`).
    is_of_backup: bool,
    summary: PinSummary,
    /// The locks that held a transaction's write when the pin was made.
    locks: BTreeMap<Key, Lock>,
    /// The pinned state of single entries: the quotas, the locked keys, and the keys and leases that have
    /// changed since the pin. `None` means that the entry did not exist.
    saved: BTreeMap<BackupPosition, Option<BackupEntry>>,
    /// For a saved key and its version, the earlier version that had started its TTL. The backup needs that
    /// to find the TTL's age. For example, if version 10 sets a TTL on `a`, and version 15 overwrites `a` but
    /// keeps the TTL, `(a, 15)` maps to 10.
    ttl_starts: BTreeMap<(Key, Index), Index>,
    /// The saved TTL leases, from which the backup learns their remaining times.
    ttl_leases: BTreeMap<(Key, LeaseId), Lease>,
    /// Whole collections that were replaced or removed since the pin, as they were at that moment. The pin
    /// reads them in place of the current ones, and `saved` still overrides their entries.
    kept: BTreeMap<Key, Arc<Collection>>,
    /// Approximate memory of all that the pin has saved or kept.
    saved_bytes: usize,
    /// Set if the backup is a link of a chain.
    chain_link: Option<Box<ChainLinkPin>>,
}

impl Pin {
    /// Whether this is the pin that a reader asks for, and is ready. A chain link's pin is ready once its
    /// locks are resolved.
    fn is_readable(&self, id: PinId, index: Index) -> bool {
        self.id == id
            && self.summary.index == index
            && self.chain_link.as_ref().is_none_or(|chain_link| chain_link.is_resolved)
    }

    /// Saves the pinned state of an entry. Only the first call counts, because later ones see changed states.
    fn save(&mut self, position: BackupPosition, entry: Option<BackupEntry>) {
        // An entry's size includes its key. An absent key has no entry, so its bytes are counted from the
        // position.
        let key_bytes = if let BackupPosition::Key(key) = &position { key.heap_bytes() } else { 0 };
        self.saved.entry(position).or_insert_with(|| {
            self.saved_bytes += SAVED_KEY_BYTES + entry.as_ref().map_or(key_bytes, BackupEntry::wire_bytes);
            entry
        });
    }

    /// Records that the write of `key` at `version` has kept the TTL of the version `started`, if the backup
    /// needs that.
    fn save_ttl_start(&mut self, key: &Key, version: Index, started: Index) {
        // `pinned_ttl_start` assumes this case if it finds nothing.
        let has_own_ttl = started >= version;
        // The backup does not contain such a write.
        let is_after_pin = version > self.summary.version_max;
        if has_own_ttl || is_after_pin {
            return;
        }
        let is_new = self.ttl_starts.insert((key.clone(), version), started).is_none();
        if is_new {
            self.saved_bytes += SAVED_KEY_BYTES;
        }
    }

    /// Whether the pin reads this collection from the current state, and so has to save its keys and leases
    /// before they change. A pin leaves out the internal collections.
    fn reads_current_state(&self, name: &Key) -> bool {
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
        // A change can arrive here with a revision from before the pin, because a large deletion marks its
        // keys gradually. Such a deletion is part of the pinned state, so the key's former state is not
        // saved.
        if self.reads_current_state(name) && revision > self.summary.version_max {
            let (position, entry) = item_entry(name, key, before.map(|version| version.item(key)));
            self.save(position, entry);
        }
    }

    /// Saves the state of a lease that is about to change.
    pub(super) fn save_lease(&mut self, name: &Key, id: LeaseId, before: Option<&Lease>) {
        if self.reads_current_state(name) {
            let (position, entry) = lease_entry(name, id, before);
            if let Some(lease) = before
                && id.is_for_ttl()
                && !self.saved.contains_key(&position)
            {
                self.ttl_leases.insert((name.clone(), id), lease.clone());
                self.saved_bytes += SAVED_KEY_BYTES;
            }
            self.save(position, entry);
        }
    }

    /// Keeps a collection that is replaced as a whole. The pin reads that copy from then on.
    pub(super) fn keep_collection(&mut self, name: &Key, former: &Arc<Collection>) {
        if self.reads_current_state(name) {
            self.saved_bytes += former.memory_bytes() + former.overhead_bytes();
            self.kept.insert(name.clone(), Arc::clone(former));
        }
    }

    /// Keeps a collection that is dropped because it has become empty. Its former entries are in `saved`,
    /// which is all that a plain backup needs. A delta finds changes collection by collection, so a chain
    /// link's pin needs even the empty one.
    pub(super) fn keep_dropped_collection(&mut self, name: &Key, former: &Arc<Collection>) {
        if self.chain_link.is_some() {
            self.keep_collection(name, former);
        }
    }

    /// Hands the pin's contents to `garbage`, which frees them gradually.
    pub(super) fn discard(self, garbage: &mut Garbage) {
        garbage.add(self.saved.into_iter());
        garbage.add(self.ttl_starts.into_iter());
        garbage.add(self.ttl_leases.into_iter());
        self.kept.into_values().filter_map(Arc::into_inner).for_each(|unused| unused.discard(garbage));
    }

    /// The entry that a page has for a saved position, or `None` if it is absent. That is the saved state,
    /// unless one of the `committed` transactions had locked the key. Then it is the lock's *intent*, the
    /// write that the transaction makes.
    fn resolve(&self, position: &BackupPosition, committed: &[TxId]) -> Option<BackupEntry> {
        if let BackupPosition::Key(key) = position
            && let Some(lock) = self.locks.get(key).filter(|lock| committed.contains(&lock.tx))
        {
            // A write that keeps the key's TTL takes it from the saved state. Any other write brings its own
            // TTL, or none.
            let ttl_ms = match (&lock.intent, self.saved.get(position)) {
                (Intent::PutKeepingTtl(_), Some(Some(BackupEntry::Key { ttl_ms, .. }))) => *ttl_ms,
                (intent, _) => intent.ttl_ms(),
            };
            // A deletion has no value, and so no entry.
            let value = lock.intent.value()?.clone();
            return Some(BackupEntry::Key { key: key.clone(), value, version: lock.version, ttl_ms });
        }
        self.saved.get(position)?.clone()
    }
}

impl Records {
    /// Pins the current state, whose last log entry is `index`. A repeated call keeps the first pin. Returns
    /// `None` if the backup has a pin of a later round, or there are too many backups.
    pub fn pin(&mut self, id: PinId, index: Index) -> Option<PinSummary> {
        if let Some(pin) = self.pins.iter().find(|pin| pin.id.backup == id.backup && pin.id.round >= id.round)
        {
            // A late request of an earlier round must not replace the pin of a later one.
            return if pin.id == id { Some(pin.summary.clone()) } else { None };
        }
        // This drops the backup's pin of an earlier round, if any.
        self.unpin(id.backup);
        if !self.has_room_for_backup() {
            return None;
        }
        let pin = self.new_backup_pin(id, index);
        let summary = pin.summary.clone();
        self.pins.push(pin);
        Some(summary)
    }

    /// Builds a pin that covers the collections as well as the plain keys. Their quotas are saved at once.
    fn new_backup_pin(&self, id: PinId, index: Index) -> Pin {
        let mut pin = Pin { is_of_backup: true, ..self.pin_plain_keys(id, index) };
        let quotas = self.collections.iter().filter(|(_, c)| c.quota().is_set()).count();
        pin.summary.entries =
            u64::try_from(self.len() + self.collections.lease_count() + quotas).unwrap_or(u64::MAX);
        for (name, collection) in self.collections.of_clients() {
            if let Some(entry) = BackupEntry::of_quota(name, collection.quota()) {
                pin.save(BackupPosition::Quota(name.clone()), Some(entry));
            }
        }
        pin
    }

    /// Whether another backup can pin these records.
    pub fn has_room_for_backup(&self) -> bool {
        self.pins.iter().filter(|pin| pin.is_of_backup).count() < PINS_MAX
    }

    /// Builds a pin of the plain keys only, as a client's snapshot needs it. It copies the locks that hold a
    /// write (`Intent::Keep` holds none), and saves their keys at once, so that `Pin::resolve` sees each of
    /// them.
    fn pin_plain_keys(&self, id: PinId, index: Index) -> Pin {
        let writes = self.locks.iter().filter(|(_, lock)| lock.intent != Intent::Keep);
        let locks: BTreeMap<Key, Lock> = writes.map(|(key, lock)| (key.clone(), lock.clone())).collect();
        // The summary names the transactions that hold these locks, and those whose commit this partition has
        // recorded. From the summaries of all partitions, the backup finds out which lock holders had
        // committed.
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
            ttl_leases: BTreeMap::new(),
            kept: BTreeMap::new(),
            saved_bytes: 0,
            chain_link: None,
        };
        for (key, lock) in &locks {
            pin.save(BackupPosition::Key(key.clone()), self.current_entry(key));
            // `expiring` maps each key with a TTL to the version that started the TTL, and to its length.
            if let (Intent::PutKeepingTtl(_), Some((started, _))) = (&lock.intent, self.expiring.get(key)) {
                pin.save_ttl_start(key, lock.version, *started);
            }
        }
        Pin { locks, ..pin }
    }

    /// Drops the pin with this `PinId::backup`, whether a backup or a client's snapshot reads it.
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

    /// About `bytes_max` of the entries after a position, or `None` if there is no such pin at `index`.
    /// `committed` lists the transactions with pinned locks that had committed (invariant 2).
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
        // Merges two sorted sequences: the saved positions and the current entries. For equal positions, the
        // saved one is taken.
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
            bytes += entry.as_ref().map_or(ABSENT_KEY_BYTES, BackupEntry::wire_bytes);
            entries.extend(entry);
            if bytes >= bytes_max {
                return Some(BackupPage { entries, next: Some(position) });
            }
        }
    }

    /// The current leases and keys after a position, in order. Those that the pin has not saved are unchanged
    /// since it was made. A collection's key that has stored versions, but did not exist at the pin, is
    /// listed without an entry.
    fn current_entries<'a>(
        &'a self,
        pin: &'a Pin,
        after: Option<&'a BackupPosition>,
    ) -> impl Iterator<Item = (BackupPosition, Option<BackupEntry>)> {
        let from_start = Some(Bound::Unbounded);
        // Pages have the leases first, then the plain keys, then the keys of collections, and last the
        // quotas, which are all saved. Each kind gets the collection or key at which it starts, or `None` if
        // earlier pages have completed it.
        let (leases_from, keys_from, items_from) = match after {
            None => (from_start, from_start, from_start),
            Some(BackupPosition::Lease(name, _)) => (Some(Bound::Included(name)), from_start, from_start),
            Some(BackupPosition::Key(key)) => (None, Some(Bound::Excluded(key)), from_start),
            Some(BackupPosition::Item(name, _)) => (None, None, Some(Bound::Included(name))),
            Some(BackupPosition::Quota(_)) => (None, None, None),
        };
        let leases = self.pinned_collections(pin, leases_from).flat_map(move |(name, collection)| {
            let after = last_lease_read(after, name);
            collection.leases_after(after).map(|(id, lease)| lease_entry(name, id, Some(lease)))
        });
        let records = keys_from.into_iter().flat_map(|from| self.records_from(from));
        let keys = records.map(|(key, record)| (BackupPosition::Key(key.clone()), self.entry(key, record)));
        let items = self.pinned_collections(pin, items_from).flat_map(move |(name, collection)| {
            let after = last_item_read(after, name);
            collection
                .items_after(after, pin.summary.version_max)
                .map(|(key, item)| item_entry(name, key, item))
        });
        leases.chain(keys).chain(items)
    }

    /// The collections of clients from `start` on, or none if it is `None`. Those that the pin has kept take
    /// the place of the current ones.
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

    /// The entry of a plain key with this record, and with the key's current TTL.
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

    /// The version that started the TTL of a key which has `version` in a backup's pin. That is `version`
    /// itself, unless the write with that version has kept an earlier TTL.
    pub fn pinned_ttl_start(&self, key: &Key, version: Index) -> Index {
        let is_unchanged = self.record(key).is_some_and(|record| record.version == version);
        let started = if is_unchanged {
            self.expiring.get(key).map(|(started, _)| *started)
        } else {
            self.pins.iter().find_map(|pin| pin.ttl_starts.get(&(key.clone(), version)).copied())
        };
        started.unwrap_or(version)
    }

    /// The states of a TTL lease in the pins of backups, if it has ended or was replaced since they were
    /// made.
    pub fn pinned_ttl_leases(&self, name: &Key, id: LeaseId) -> impl Iterator<Item = &Lease> {
        self.pins.iter().filter_map(move |pin| {
            pin.ttl_leases.get(&(name.clone(), id)).or_else(|| pin.kept.get(name)?.lease(id))
        })
    }
}

/// The last lease of the collection `name` that was read, if the previous page has ended at `after`, among
/// its leases.
fn last_lease_read(after: Option<&BackupPosition>, name: &Key) -> Option<LeaseId> {
    let Some(BackupPosition::Lease(collection, id)) = after else { return None };
    if collection == name { Some(*id) } else { None }
}

/// Like `last_lease_read`, for the collection's keys.
fn last_item_read<'a>(after: Option<&'a BackupPosition>, name: &Key) -> Option<&'a Key> {
    let Some(BackupPosition::Item(collection, key)) = after else { return None };
    if collection == name { Some(key) } else { None }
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
