//! Stores the versions of a collection's keys (MVCC), and finds the one that a read at a given revision sees.
//!
//! [`KeyVersion`] is one version, and [`KeyHistory`] is a view of one key's versions. [`Histories`] has all
//! keys in a `PackedMap`, a tree whose entries (`Stored`) have a key's oldest version and its `newer` ones.
//!
//! For example, a key is put at the revisions 3 and 5, and deleted at 8, which gives it a tombstone. A read
//! at 6 sees the version of 5. A purge at 6 frees the version of 3, which no read from 6 on can see. A purge
//! at 9 frees all of them, and the key.
//!
//! A deferred deletion stores its tombstones later (see `deletion`). Until then, `KeyHistory` shows each of
//! its keys with the unstored tombstone, as if that were the key's last version.
//!
//! Invariant: a stored history has at least one version, and its versions have strictly ascending revisions.

use super::item::{CollectionItem, ITEM_BYTES, KeyRange, LeaseId, RangeEnd};
use crate::defragment::Heap;
use crate::garbage::Garbage;
use crate::key::Key;
use crate::packed_map::{Cursor, Direction, Fields, PackedMap, Passed, Stored};
use crate::record::Index;
use crate::value::{Value, ValueRef};
use core::ops::Bound;
use serde::{Deserialize, Serialize};

/// The memory that is accounted for a version, excluding its value.
pub(super) const VERSION_BYTES: usize = 48;
/// Marks a *joint* revision, whose transaction also wrote keys outside the collection. It is a bit of
/// [`KeyVersion::sub_revision`], so that it takes no memory, and travels in snapshots with the versions.
pub(super) const JOINT_BIT: u32 = 1 << 31;

/// The state of a key as written by one revision. `V` is its value: owned, borrowed (`VersionRef`), or `()`
/// in the map, which stores values apart from these fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyVersion<V = Option<Value>> {
    /// The revision that wrote this version.
    pub(crate) mod_revision: Index,
    /// The revision that created the key.
    pub(crate) create_revision: Index,
    /// The number of writes since the key was created.
    pub(super) version: u32,
    /// The events of a revision are ordered by this, and then by their keys. It may include [`JOINT_BIT`].
    pub(super) sub_revision: u32,
    pub(super) lease: LeaseId,
    /// `None` is a tombstone.
    pub(super) value: V,
}

/// A version whose value is borrowed.
pub type VersionRef<'a> = KeyVersion<Option<ValueRef<'a>>>;

impl<V> KeyVersion<V> {
    /// Its place among the events of its revision.
    #[inline]
    pub(super) fn place(&self) -> u32 {
        self.sub_revision & !JOINT_BIT
    }

    #[inline]
    pub(super) fn with_value<W>(&self, value: W) -> KeyVersion<W> {
        let KeyVersion { mod_revision, create_revision, version, sub_revision, lease, .. } = *self;
        KeyVersion { mod_revision, create_revision, version, sub_revision, lease, value }
    }
}

impl Fields for KeyVersion<()> {
    fn revision(&self) -> Index {
        self.mod_revision
    }
}

impl KeyVersion {
    #[inline]
    pub(super) fn borrowed(&self) -> VersionRef<'_> {
        self.with_value(self.value.as_ref().map(ValueRef::from))
    }
}

impl<'a> VersionRef<'a> {
    /// The same version for an item that needs no value, which would have to be copied.
    #[inline]
    pub fn without_value(self) -> VersionRef<'a> {
        self.with_value(None)
    }

    /// The reverse of `item`. An item has no sub-revision, so that is 0.
    #[inline]
    pub(super) fn of(item: &'a CollectionItem) -> VersionRef<'a> {
        let CollectionItem { mod_revision, create_revision, version, lease, .. } = *item;
        let value = item.value.as_ref().map(ValueRef::from);
        KeyVersion { mod_revision, create_revision, version, sub_revision: 0, lease, value }
    }

    /// The value, unless this is a tombstone.
    pub fn value(self) -> Option<ValueRef<'a>> {
        self.value
    }

    /// This version of `key`, as reads return it.
    pub fn item(self, key: &Key) -> CollectionItem {
        CollectionItem {
            key: key.clone(),
            value: self.value.map(ValueRef::to_value),
            create_revision: self.create_revision,
            mod_revision: self.mod_revision,
            version: self.version,
            lease: self.lease,
        }
    }

    /// The [`CollectionItem::wire_bytes`] of this version of `key`.
    #[inline]
    pub(super) fn item_bytes(self, key: &Key) -> usize {
        ITEM_BYTES + key.as_bytes().len() + self.value.map_or(0, |v| v.as_bytes().len())
    }

    pub(super) fn owned(self) -> KeyVersion {
        self.with_value(self.value.map(ValueRef::to_value))
    }

    /// The memory that is accounted for this version, without its key.
    pub(super) fn memory_bytes(self) -> usize {
        VERSION_BYTES + self.value.map_or(0, |v| v.as_bytes().len())
    }
}

/// A count of live keys, and the bytes of those keys and their current versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyTotals {
    pub(super) keys: usize,
    pub(super) bytes: usize,
}

impl KeyTotals {
    #[inline]
    pub(super) fn of(key: &Key, version: VersionRef<'_>) -> KeyTotals {
        KeyTotals { keys: 1, bytes: key.as_bytes().len() + version.memory_bytes() }
    }

    #[inline]
    pub(super) fn and(self, other: KeyTotals) -> KeyTotals {
        KeyTotals { keys: self.keys + other.keys, bytes: self.bytes + other.bytes }
    }

    #[inline]
    pub(super) fn without(self, other: KeyTotals) -> KeyTotals {
        KeyTotals {
            keys: self.keys.saturating_sub(other.keys),
            bytes: self.bytes.saturating_sub(other.bytes),
        }
    }
}

/// The keys that a deferred deletion selects, among those that were live before its revision.
#[derive(Clone, Debug)]
pub(super) enum DeletedKeys {
    Range(KeyRange),
    Lease(LeaseId),
}

/// A deletion whose tombstones are not all stored yet.
#[derive(Clone, Debug)]
pub(super) struct Deletion {
    pub(super) keys: DeletedKeys,
    /// The version that each selected key gets. Its `mod_revision` is the revision of the deletion.
    pub(super) tombstone: KeyVersion<()>,
    /// The keys before this one have their tombstones.
    pub(super) next: Key,
    /// The totals of the keys that still lack their tombstones.
    pub(super) left: KeyTotals,
}

impl Deletion {
    /// Whether it may have deleted keys of this range. The keys of a lease can be anywhere.
    pub(super) fn may_touch(&self, span: &KeyRange) -> bool {
        match &self.keys {
            // Two ranges overlap if one contains the start of the other.
            DeletedKeys::Range(own) => own.contains(&span.from) || span.contains(&own.from),
            DeletedKeys::Lease(_) => true,
        }
    }

    /// Whether it still owes this key a tombstone. A key that was written again after the deletion is spared.
    fn selects(&self, stored: Stored<'_, KeyVersion<()>>) -> bool {
        let (last, value) = stored.last();
        value.is_some()
            && last.mod_revision < self.tombstone.mod_revision
            && match &self.keys {
                DeletedKeys::Range(span) => span.contains(stored.key),
                DeletedKeys::Lease(lease) => last.lease == *lease,
            }
    }
}

/// The retained versions of one key.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyHistory<'a> {
    stored: Stored<'a, KeyVersion<()>>,
    /// The tombstone that a deferred deletion still owes this key. It counts as a version after those in
    /// `stored`.
    unstored: Option<&'a KeyVersion<()>>,
    /// The revision of the collection's last restore from a backup. Older versions are shown with this
    /// revision.
    restored_at: Index,
}

impl<'a> KeyHistory<'a> {
    #[inline]
    pub(super) fn last(self) -> VersionRef<'a> {
        self.version(self.len() - 1)
    }

    #[inline]
    fn len(self) -> usize {
        // The 1 is the oldest version, which is stored apart from the newer ones.
        1 + self.stored.newer.len() + usize::from(self.unstored.is_some())
    }

    /// The version at this position, where 0 is the oldest, as reads see it.
    #[inline]
    fn version(self, number: usize) -> VersionRef<'a> {
        if let Some(tombstone) = self.unstored
            && number > self.stored.newer.len()
        {
            return tombstone.with_value(None);
        }
        let (fields, value) = self.stored.version(number);
        let mut version = fields.with_value(value);
        // A restore gives all its keys one revision, without rewriting each of them.
        if version.mod_revision < self.restored_at {
            version.mod_revision = self.restored_at;
            version.create_revision = version.create_revision.min(self.restored_at);
        }
        version
    }

    /// The number of versions before `revision`.
    fn count_before(self, revision: Index) -> usize {
        if self.version(0).mod_revision >= revision {
            return 0;
        }
        // `revision` is above `restored_at` here, so a restore does not affect the comparison of the stored
        // revisions with it.
        let stored = 1 + self.stored.newer.partition_point(|(fields, _)| fields.mod_revision < revision);
        let is_tombstone_before = self.unstored.is_some_and(|tombstone| tombstone.mod_revision < revision);
        stored + usize::from(is_tombstone_before)
    }

    /// The current version, unless it is a tombstone.
    pub(super) fn live(self) -> Option<VersionRef<'a>> {
        let last = self.last();
        if last.value.is_some() { Some(last) } else { None }
    }

    /// The version visible at `revision`, unless it is a tombstone.
    #[inline]
    pub(super) fn live_at(self, revision: Index) -> Option<VersionRef<'a>> {
        self.up_to(revision).filter(|v| v.value.is_some())
    }

    /// The latest version at or before `revision`.
    #[inline]
    pub(super) fn up_to(self, revision: Index) -> Option<VersionRef<'a>> {
        let last = self.last();
        if last.mod_revision <= revision {
            return Some(last);
        }
        // Each watch event asks for the version before the last, so that one is tried before the binary
        // search.
        let previous = self.version(self.len().checked_sub(2)?);
        if previous.mod_revision <= revision {
            return Some(previous);
        }
        let number = self.count_before(revision + 1).checked_sub(1)?;
        Some(self.version(number))
    }

    /// The version of exactly this revision, and the one before it if that is retained.
    pub(super) fn at(self, revision: Index) -> Option<(VersionRef<'a>, Option<VersionRef<'a>>)> {
        let version = self.up_to(revision).filter(|v| v.mod_revision == revision)?;
        let previous = if revision == 0 { None } else { self.up_to(revision - 1) };
        Some((version, previous))
    }

    /// The versions at or after `revision`.
    pub(super) fn since(self, revision: Index) -> impl Iterator<Item = VersionRef<'a>> {
        (self.count_before(revision)..self.len()).map(move |number| self.version(number))
    }
}

/// What a purge has dropped of one key.
#[derive(Default)]
pub(super) struct PurgedVersions {
    /// The bytes that the versions counted.
    pub(super) bytes: usize,
    /// Whether the key has no version left.
    pub(super) is_key_gone: bool,
}

/// The histories of all keys.
#[derive(Clone, Debug, Default)]
pub(super) struct Histories {
    map: PackedMap<KeyVersion<()>>,
    /// The deletions whose tombstones are not all stored yet, oldest first. If several cover a key, the
    /// oldest gives it its tombstone, because the key was already gone for the later ones.
    pub(super) deletions: Vec<Deletion>,
    /// The versions from before this revision were restored, and count as written by it.
    pub(super) restored_at: Index,
}

/// Compares the versions as reads see them, so it does not matter which tombstones are stored yet.
impl PartialEq for Histories {
    fn eq(&self, other: &Histories) -> bool {
        let mut pairs = self.iter_from(Bound::Unbounded).zip(other.iter_from(Bound::Unbounded));
        self.len() == other.len()
            && pairs.all(|((key, history), (other_key, other_history))| {
                key == other_key && history.since(0).eq(other_history.since(0))
            })
    }
}

impl Histories {
    /// The number of keys that have a version, live or not.
    pub(super) fn len(&self) -> usize {
        self.map.len()
    }

    /// Lets `heap` move the allocations of the keys from `from` on, to empty sparse pages of memory. Returns
    /// the key at which to continue, if `heap` has run out of its budget.
    pub(super) fn defragment(&mut self, from: Option<Key>, heap: &mut dyn Heap) -> Option<Key> {
        self.map.defragment(from, heap)
    }

    /// The approximate memory of the live keys and their current versions.
    pub(super) fn live_bytes(&self) -> usize {
        self.map.live_bytes()
    }

    /// What the allocator adds to `live_bytes` by rounding up.
    pub(super) fn rounding_bytes(&self) -> usize {
        self.map.rounding_bytes()
    }

    /// An upper bound of the revisions of all stored versions.
    pub(super) fn newest(&self) -> Index {
        self.map.summary().newest
    }

    /// The view of a map entry that takes deferred deletions and a restore into account.
    #[inline]
    pub(super) fn history<'a>(&'a self, stored: Stored<'a, KeyVersion<()>>) -> KeyHistory<'a> {
        let unstored = self.deletions.iter().find(|d| d.selects(stored)).map(|d| &d.tombstone);
        KeyHistory { stored, unstored, restored_at: self.restored_at }
    }

    pub(super) fn get(&self, key: &Key) -> Option<KeyHistory<'_>> {
        self.map.get(key).map(|stored| self.history(stored))
    }

    /// A scan of the map's entries in a range. They are as stored, so `history` has to be applied to get what
    /// reads see.
    pub(super) fn cursor(&self, span: &KeyRange) -> Cursor<'_, KeyVersion<()>> {
        match &span.until {
            RangeEnd::SingleKey => self.map.only(&span.from),
            RangeEnd::Before(end) => self.map.range(Bound::Included(&span.from), Some(end)),
            RangeEnd::Unbounded => self.map.iter_from(Bound::Included(&span.from)),
        }
    }

    pub(super) fn iter_from(
        &self,
        start: Bound<&Key>,
    ) -> impl Iterator<Item = (&Key, KeyHistory<'_>)> + use<'_> {
        self.map.iter_from(start).map(|stored| (stored.key, self.history(stored)))
    }

    /// The keys after `after` that have changed since the revision `floor`, or all of them without a `floor`.
    /// It may return unchanged keys too.
    pub(super) fn iter_newer(
        &self,
        after: Option<&Key>,
        floor: Option<Index>,
    ) -> impl Iterator<Item = (&Key, KeyHistory<'_>)> + use<'_> {
        // The map skips subtrees by their newest stored revision. That would miss the keys that a restore or
        // a deferred deletion has changed after `floor`, so then nothing is skipped.
        let can_skip = floor.is_some_and(|floor| {
            self.restored_at <= floor
                && self.deletions.iter().all(|deletion| deletion.tombstone.mod_revision <= floor)
        });
        let newer = self.map.iter_newer(after, if can_skip { floor } else { None });
        newer.map(|stored| (stored.key, self.history(stored)))
    }

    /// The totals of the deleted keys whose tombstones are not stored yet.
    #[inline]
    pub(super) fn unstored(&self) -> KeyTotals {
        self.deletions.iter().fold(KeyTotals::default(), |sum, deletion| sum.and(deletion.left))
    }

    /// The number of keys that one revision has deleted, and whose tombstones are not stored yet.
    pub(super) fn unstored_at(&self, revision: Index) -> usize {
        self.deletions.iter().filter(|d| d.tombstone.mod_revision == revision).map(|d| d.left.keys).sum()
    }

    /// The totals of a lease's keys that deferred deletions of ranges have deleted. The lease itself still
    /// counts them, until their tombstones are stored. It was granted at the index `granted`.
    pub(super) fn in_deleted_ranges(&self, lease: LeaseId, granted: Index) -> KeyTotals {
        let mut totals = KeyTotals::default();
        // A deletion from before the grant cannot have taken any of its keys.
        for deletion in self.deletions.iter().filter(|d| d.tombstone.mod_revision > granted) {
            let DeletedKeys::Range(span) = &deletion.keys else { continue };
            let mut cursor = self.cursor(span);
            // A key that lacks its tombstone is still live in the map, so subtrees without live keys are
            // skipped.
            while let Some(passed) = cursor.step(Direction::Ascending, &|summary| summary.live == 0) {
                let Passed::Entry(stored) = passed else { continue };
                let (last, value) = stored.last();
                // A key that several deletions cover counts only for the one that owes it its tombstone.
                if last.lease == lease && self.history(stored).unstored == Some(&deletion.tombstone) {
                    totals = totals.and(KeyTotals::of(stored.key, last.with_value(value)));
                }
            }
        }
        totals
    }

    /// Returns the tombstone that a deferred deletion owes this key, if any, which the caller must then
    /// store. The deletion no longer counts the key, and ends with its last one.
    pub(super) fn take_tombstone(&mut self, key: &Key) -> Option<KeyVersion<()>> {
        let stored = self.map.get(key)?;
        let position = self.deletions.iter().position(|deletion| deletion.selects(stored))?;
        let deletion = &mut self.deletions[position];
        let (last, value) = stored.last();
        deletion.left = deletion.left.without(KeyTotals::of(key, last.with_value(value)));
        let tombstone = deletion.tombstone;
        if deletion.left.keys == 0 {
            self.deletions.remove(position);
        }
        Some(tombstone)
    }

    /// Appends the version that `build` returns. `build` gets the key and its last stored version, if any.
    /// For a known key, it gets the map's own copy, so that clones of the key share those bytes.
    pub(super) fn push(&mut self, key: &Key, build: impl FnOnce(&Key, Option<VersionRef<'_>>) -> KeyVersion) {
        self.map.push(key, |stored| {
            let last = stored
                .map(|stored| KeyHistory { stored, unstored: None, restored_at: self.restored_at }.last());
            let version = build(stored.map_or(key, |stored| stored.key), last);
            (version.with_value(()), version.value)
        });
    }

    /// Drops a key's versions at or after `since`.
    pub(super) fn truncate(&mut self, key: &Key, since: Index) {
        let kept = self.get(key).map_or(0, |history| history.count_before(since));
        self.map.retain_versions(key, 0..kept);
    }

    /// Drops a key's versions that are not visible at `revision` or later.
    pub(super) fn purge(&mut self, key: &Key, revision: Index) -> PurgedVersions {
        let Some(history) = self.get(key) else { return PurgedVersions::default() };
        // Most calls find the key purged already, so a scan from the oldest version ends sooner than a binary
        // search would.
        let up_to_revision = history.since(0).take_while(|v| v.mod_revision <= revision);
        // `seen` is the version that a read at `revision` sees. All older ones are dropped.
        let Some((older_count, seen)) = up_to_revision.enumerate().last() else {
            return PurgedVersions::default();
        };
        // A tombstone is dropped too, unless it is of exactly this revision, whose event can still be read.
        let keeps_seen = seen.value.is_some() || seen.mod_revision == revision;
        let count = if keeps_seen { older_count } else { older_count + 1 };
        let is_key_gone = count == history.len();
        PurgedVersions { bytes: self.drop_oldest(key, count), is_key_gone }
    }

    /// Drops a key's versions that were replaced before `revision`, and returns their bytes. Unlike `purge`,
    /// it always keeps the last version, even a tombstone.
    pub(super) fn drop_replaced_before(&mut self, key: &Key, revision: Index) -> usize {
        let successors = self.get(key).into_iter().flat_map(|history| history.since(0).skip(1));
        let replaced = successors.take_while(|next| next.mod_revision < revision).count();
        self.drop_oldest(key, replaced)
    }

    /// Hands the map to `garbage`, which frees it a little at a time, so that the node does not stall.
    pub(super) fn discard(self, garbage: &mut Garbage) {
        self.map.discard(garbage);
    }

    /// Drops this many of a key's oldest versions, and returns the bytes that they counted.
    fn drop_oldest(&mut self, key: &Key, count: usize) -> usize {
        if count == 0 {
            return 0;
        }
        let Some(history) = self.get(key) else { return 0 };
        let freed = history.since(0).take(count).map(VersionRef::memory_bytes).sum();
        self.map.retain_versions(key, count..history.len());
        freed
    }
}
