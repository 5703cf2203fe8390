//! Decides which entries of a chain exist after its last link, while the links are read from the newest to
//! the oldest. A ring does not always know which keys were deleted. Its delta then *lists* a scope, such as
//! the keys of a partition: it puts or *keeps* every name that exists there, and all other older entries of
//! that scope are gone.
//!
//! For example, the base has the keys `a`, `b` and `c`. Delta 1 puts `b`. Delta 2 lists their partition, and
//! keeps `a` and `b`. Delta 2 is read first, so `a` and `b` become *wanted*, and all other older keys of that
//! partition are removed. Delta 1 supplies `b`, which is then *settled*. Of the base, `a` is still wanted,
//! `b` is settled, and `c` is removed.
//!
//! Invariants:
//! 1. A list removes only entries of older links, so it takes effect at the end of its delta.
//! 2. Only the newest list of a scope of keys or leases counts. What it keeps has not changed since it was
//!    last put, so every older list since then has it too.
//! 3. Every list of collections counts, because a collection that was deleted and created again is kept
//!    without its former entries.
//! 4. A name that a list has removed takes no memory, and neither does one that only the base has.

use super::name_table::NameTable;
use ring::Partitions;
use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use store::backup::{BackupEntry, BackupPosition};
use store::delta::{BackupChange, ListedScope};
use store::{Key, LeaseId};

/// A newer link has put or deleted the name. Any other value in the table is the number of the delta whose
/// list wants the name.
const SETTLED: u16 = 0;

/// A [`BackupPosition`] that borrows its keys.
#[derive(Clone, Copy)]
enum EntryName<'a> {
    Key(&'a Key),
    Item(&'a Key, &'a Key),
    Lease(&'a Key, LeaseId),
    Quota(&'a Key),
}

impl<'a> EntryName<'a> {
    fn of(entry: &'a BackupEntry) -> EntryName<'a> {
        match entry {
            BackupEntry::Key { key, .. } => EntryName::Key(key),
            BackupEntry::Item { collection, item } => EntryName::Item(collection, &item.key),
            BackupEntry::Lease { collection, lease, .. } => EntryName::Lease(collection, *lease),
            BackupEntry::Quota { collection, .. } | BackupEntry::KeyQuota { collection, .. } => {
                EntryName::Quota(collection)
            }
        }
    }

    fn at(position: &'a BackupPosition) -> EntryName<'a> {
        match position {
            BackupPosition::Key(key) => EntryName::Key(key),
            BackupPosition::Item(collection, key) => EntryName::Item(collection, key),
            BackupPosition::Lease(collection, lease) => EntryName::Lease(collection, *lease),
            BackupPosition::Quota(collection) => EntryName::Quota(collection),
        }
    }
}

impl core::hash::Hash for EntryName<'_> {
    fn hash<H: core::hash::Hasher>(&self, state: &mut H) {
        match self {
            EntryName::Key(key) => (0u8, key.as_bytes()).hash(state),
            EntryName::Item(collection, key) => (1u8, collection.as_bytes(), key.as_bytes()).hash(state),
            EntryName::Lease(collection, lease) => (2u8, collection.as_bytes(), lease.0).hash(state),
            EntryName::Quota(collection) => (3u8, collection.as_bytes()).hash(state),
        }
    }
}

/// The lists of one delta, or of all that were read before it.
#[derive(Default)]
struct Lists {
    /// The partitions whose plain keys are listed.
    keys: BTreeSet<u32>,
    /// The collections whose keys are listed.
    items: BTreeSet<Key>,
    /// The collections whose leases are listed.
    leases: BTreeSet<Key>,
    /// The partitions whose collections are listed.
    collections: BTreeSet<u32>,
    /// The collections that every list of their partition has kept.
    kept: BTreeMap<u32, BTreeSet<Key>>,
}

impl Lists {
    /// Whether an older entry of this name is gone, unless a list keeps it.
    fn cover(&self, name: EntryName<'_>, partitions: Partitions) -> bool {
        let partition_of = |key: &Key| partitions.locate(key.as_bytes()).0.0;
        let collection = match name {
            EntryName::Key(key) => return !self.keys.is_empty() && self.keys.contains(&partition_of(key)),
            EntryName::Item(collection, _) if self.items.contains(collection) => return true,
            EntryName::Lease(collection, _) if self.leases.contains(collection) => return true,
            _ if self.collections.is_empty() => return false,
            EntryName::Item(collection, _)
            | EntryName::Lease(collection, _)
            | EntryName::Quota(collection) => collection,
        };
        let partition = partition_of(collection);
        self.collections.contains(&partition)
            && !self.kept.get(&partition).is_some_and(|kept| kept.contains(collection))
    }

    fn add_older(&mut self, mut older: Lists) {
        self.keys.extend(older.keys);
        self.items.extend(older.items);
        self.leases.extend(older.leases);
        for partition in older.collections {
            let listed = older.kept.remove(&partition).unwrap_or_default();
            let kept = self.kept.entry(partition).or_default();
            if self.collections.insert(partition) {
                *kept = listed;
            } else {
                kept.retain(|collection| listed.contains(collection));
            }
        }
    }
}

pub(super) struct Survivors {
    partitions: Partitions,
    names: NameTable,
    /// The lists of the deltas that have ended.
    newer: Lists,
    /// The lists of the delta that is being read.
    current: Lists,
    /// The oldest delta that has kept a name which an older one deletes. The chain then lacks a write.
    contradicted: Option<u16>,
}

impl Survivors {
    pub(super) fn new(partitions: Partitions) -> Survivors {
        let (newer, current) = Default::default();
        Survivors { partitions, names: NameTable::new(), newer, current, contradicted: None }
    }

    pub(super) fn partition_count(&self) -> u32 {
        self.partitions.count()
    }

    /// Takes note of a change of the delta with this number. Returns the entry that it puts, if that
    /// survives.
    pub(super) fn apply(&mut self, change: BackupChange, number: u32) -> Option<BackupEntry> {
        match change {
            BackupChange::Put(entry) => {
                return self.settle(EntryName::of(&entry)).is_some().then_some(entry);
            }
            BackupChange::Delete(position) => {
                let wanted_by = self.settle(EntryName::at(&position)).flatten();
                self.contradicted = self.contradicted.into_iter().chain(wanted_by).min();
            }
            BackupChange::Keep(position) => {
                let name = EntryName::at(&position);
                if let Entry::Vacant(place) = self.names.entry(&name)
                    && !self.newer.cover(name, self.partitions)
                {
                    place.insert(u16::try_from(number).expect("a chain's length is limited"));
                }
            }
            BackupChange::KeepCollection(name) => {
                let partition = self.partitions.locate(name.as_bytes()).0.0;
                self.current.kept.entry(partition).or_default().insert(name);
            }
            BackupChange::List(ListedScope::Keys(partition)) => _ = self.current.keys.insert(partition),
            BackupChange::List(ListedScope::Items(name)) => _ = self.current.items.insert(name),
            BackupChange::List(ListedScope::Leases(name)) => _ = self.current.leases.insert(name),
            BackupChange::List(ListedScope::Collections(partition)) => {
                self.current.collections.insert(partition);
            }
        }
        None
    }

    /// Marks a name as put or deleted. Returns `None` if newer links have already decided on it. Otherwise
    /// the change counts, and the inner value is the delta whose list wants the name, if any.
    fn settle(&mut self, name: EntryName<'_>) -> Option<Option<u16>> {
        match self.names.entry(&name) {
            Entry::Occupied(mut known) => match known.insert(SETTLED) {
                SETTLED => None,
                wanted_by => Some(Some(wanted_by)),
            },
            Entry::Vacant(_) if self.newer.cover(name, self.partitions) => None,
            Entry::Vacant(place) => {
                place.insert(SETTLED);
                Some(None)
            }
        }
    }

    pub(super) fn end_delta(&mut self) {
        self.newer.add_older(core::mem::take(&mut self.current));
    }

    /// Whether an entry of the base survives.
    pub(super) fn admit_from_base(&mut self, entry: &BackupEntry) -> bool {
        let name = EntryName::of(entry);
        match self.names.get_mut(&name) {
            Some(state) => core::mem::replace(state, SETTLED) != SETTLED,
            None => !self.newer.cover(name, self.partitions),
        }
    }

    /// After the base, the first delta that keeps a name for which no entry was found. The chain then lacks a
    /// write.
    pub(super) fn first_unmatched_list(&self) -> Option<u32> {
        self.names.values().filter(|state| *state != SETTLED).chain(self.contradicted).min().map(u32::from)
    }
}
