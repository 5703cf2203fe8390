//! The names of the keys that a replica has changed lately, by log index.
//!
//! There are two logs. The first has the changed plain keys. Watches of them are served from it. They leave
//! no tombstones, so incremental backups also learn from it which were removed.
//!
//! A collection keeps the history of its own keys. So the second log has only what that history does not
//! show, such as leases.
//!
//! Both logs are trimmed from their start, and the floor of each is the last entry whose changes it may lack.
//! Both are local to the replica: no command depends on them, and no snapshot has them.
//!
//! Invariant: each of the two logs has every change of the entries after its floor, under the index of the
//! entry that applied the change. The key's version would not do: a transaction that locks a key in entry 5
//! and writes it in entry 9 gives it the version of entry 5, and a reader that is at entry 7 would miss the
//! change.

use crate::collection::LeaseId;
use crate::key::Key;
use crate::record::Index;
use std::collections::VecDeque;

/// A change of a client's collection that its history does not show.
#[derive(Debug)]
pub(crate) struct CollectionChange {
    pub(crate) name: Key,
    /// The lease that was granted or has ended. Without one, the collection was replaced or removed, or its
    /// quota was set.
    pub(crate) lease: Option<LeaseId>,
}

/// Changes of one kind, oldest first.
#[derive(Debug)]
pub(crate) struct IndexedLog<T> {
    changes: VecDeque<(Index, T)>,
    floor: Index,
    /// The memory of long keys and names, which lies outside `changes`.
    name_bytes: usize,
}

impl<T> IndexedLog<T> {
    fn starting_at(floor: Index) -> IndexedLog<T> {
        IndexedLog { changes: VecDeque::new(), floor, name_bytes: 0 }
    }

    pub(crate) fn floor(&self) -> Index {
        self.floor
    }

    pub(crate) fn after(&self, index: Index) -> impl Iterator<Item = &(Index, T)> {
        self.changes.range(self.changes.partition_point(|(changed, _)| *changed <= index)..)
    }

    fn bytes(&self) -> usize {
        self.changes.capacity() * size_of::<(Index, T)>() + self.name_bytes
    }

    /// Like `bytes`, without the buffer's unused capacity.
    fn used_bytes(&self) -> usize {
        self.changes.len() * size_of::<(Index, T)>() + self.name_bytes
    }

    fn forget_oldest(&mut self, name_of: impl Fn(&T) -> &Key) {
        if let Some((index, change)) = self.changes.pop_front() {
            self.floor = self.floor.max(index);
            self.name_bytes -= name_of(&change).heap_bytes();
        }
    }
}

/// The names of what has changed, without values.
#[derive(Debug)]
pub struct ChangeLog {
    keys: IndexedLog<Key>,
    collections: IndexedLog<CollectionChange>,
    /// A log index after which no entry has changed a key, a lease or the quota of a client's collection.
    collection_changed: Index,
}

impl Default for ChangeLog {
    fn default() -> ChangeLog {
        ChangeLog::starting_at(0)
    }
}

impl ChangeLog {
    /// The log of a replica whose changes up to this entry are not known.
    pub fn starting_at(floor: Index) -> ChangeLog {
        let (keys, collections) = (IndexedLog::starting_at(floor), IndexedLog::starting_at(floor));
        ChangeLog { keys, collections, collection_changed: floor }
    }

    /// Records that the entry at `index` has changed a plain key.
    pub(crate) fn record(&mut self, index: Index, key: &Key) {
        self.keys.name_bytes += key.heap_bytes();
        self.keys.changes.push_back((index, key.clone()));
    }

    /// Records a [`CollectionChange`], which also counts as a change of clients' data for `last_change`.
    pub(crate) fn record_collection(&mut self, index: Index, name: &Key, lease: Option<LeaseId>) {
        self.record_item(index);
        self.push_collection(index, name, lease);
    }

    /// Records that an empty collection was dropped. Its tombstones are gone with it, so it is logged. But no
    /// data has changed, so `last_change` stays as it is.
    pub(crate) fn record_drop(&mut self, index: Index, name: &Key) {
        self.push_collection(index, name, None);
    }

    fn push_collection(&mut self, index: Index, name: &Key, lease: Option<LeaseId>) {
        self.collections.name_bytes += name.heap_bytes();
        self.collections.changes.push_back((index, CollectionChange { name: name.clone(), lease }));
    }

    /// Records that some key (an *item*) of a collection has changed. That only moves `last_change`, since
    /// the collection's history knows which key it was.
    #[inline]
    pub(crate) fn record_item(&mut self, index: Index) {
        self.collection_changed = self.collection_changed.max(index);
    }

    /// The index of the newest change in the log of plain keys, unless that log is empty.
    #[inline]
    pub(crate) fn latest(&self) -> Option<Index> {
        self.keys.changes.back().map(|(index, _)| *index)
    }

    /// A log index after which no entry has changed clients' data, whether plain keys or collections. It is
    /// at least the floor, because the forgotten changes may reach up to that.
    pub(crate) fn last_change(&self) -> Index {
        self.latest().unwrap_or(0).max(self.keys.floor).max(self.collection_changed)
    }

    pub(crate) fn keys(&self) -> &IndexedLog<Key> {
        &self.keys
    }

    pub(crate) fn collections(&self) -> &IndexedLog<CollectionChange> {
        &self.collections
    }

    /// The last entry whose changes of plain keys may be missing.
    pub fn floor(&self) -> Index {
        self.keys.floor
    }

    /// The plain keys that the entries after `index` have changed.
    pub fn after(&self, index: Index) -> impl Iterator<Item = &(Index, Key)> {
        self.keys.after(index)
    }

    /// Its memory.
    pub fn bytes(&self) -> usize {
        self.keys.bytes() + self.collections.bytes()
    }

    /// If it takes more than `bytes_max`, forgets the oldest changes of its larger log. It trims to half of
    /// `bytes_max`, because a buffer doubles when it grows again.
    pub fn trim(&mut self, bytes_max: usize) {
        if self.bytes() <= bytes_max {
            return;
        }
        let ChangeLog { keys, collections, .. } = self;
        while keys.used_bytes() + collections.used_bytes() > bytes_max / 2 {
            if keys.used_bytes() >= collections.used_bytes() {
                keys.forget_oldest(|key| key);
            } else {
                collections.forget_oldest(|change| &change.name);
            }
        }
        keys.changes.shrink_to_fit();
        collections.changes.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trimming_raises_the_floor_above_every_forgotten_change() {
        let mut log = ChangeLog::starting_at(4);
        for (index, key) in [(5, "a"), (6, "b"), (6, "c"), (7, &"d".repeat(100))] {
            log.record(index, &Key::new(key.as_bytes()));
        }
        assert_eq!((log.floor(), log.after(5).count()), (4, 3));
        log.record(8, &Key::new(b"e"));
        log.trim(log.bytes() - 1);
        assert_eq!((log.floor(), log.after(log.floor()).count()), (6, 2));
        log.trim(0);
        assert_eq!((log.floor(), log.bytes()), (8, 0));
    }

    #[test]
    fn many_leases_do_not_displace_few_keys() {
        let mut log = ChangeLog::default();
        log.record(1, &Key::new(b"k"));
        (2..100).for_each(|index| log.record_collection(index, &Key::new(b"c"), Some(LeaseId(1))));
        log.trim(1000);
        assert!(log.bytes() <= 500 && log.collections().floor() > 80);
        assert_eq!((log.floor(), log.last_change()), (0, 99));
    }
}
