//! The MVCC histories of a collection's keys.
//!
//! Invariant: a stored history has at least one version, and its versions have strictly ascending revisions.

use super::item::{CollectionItem, LeaseId};
use crate::key::Key;
use crate::packed_map::{PackedMap, Stored};
use crate::record::Index;
use crate::value::{Value, ValueRef};
use core::ops::Bound;
use serde::{Deserialize, Serialize};

/// What a version counts, excluding its value.
const VERSION_BYTES: usize = 48;

/// The state of a key as written by one revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyVersion<V = Option<Value>> {
    pub(super) mod_revision: Index,
    pub(super) create_revision: Index,
    pub(super) version: u32,
    /// The position of this change within its revision.
    pub(super) sub_revision: u32,
    pub(super) lease: LeaseId,
    /// `None` is a tombstone.
    pub(super) value: V,
}

/// A version whose value is borrowed.
pub type VersionRef<'a> = KeyVersion<Option<ValueRef<'a>>>;

impl<V> KeyVersion<V> {
    fn with_value<W>(&self, value: W) -> KeyVersion<W> {
        let KeyVersion { mod_revision, create_revision, version, sub_revision, lease, .. } = *self;
        KeyVersion { mod_revision, create_revision, version, sub_revision, lease, value }
    }
}

impl KeyVersion {
    #[inline]
    pub(super) fn borrowed(&self) -> VersionRef<'_> {
        self.with_value(self.value.as_ref().map(ValueRef::from))
    }
}

impl<'a> VersionRef<'a> {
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

    pub(super) fn owned(self) -> KeyVersion {
        self.with_value(self.value.map(ValueRef::to_value))
    }

    pub(super) fn size_bytes(self) -> usize {
        VERSION_BYTES + self.value.map_or(0, |v| v.as_bytes().len())
    }
}

/// The retained versions of one key.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyHistory<'a>(Stored<'a, KeyVersion<()>>);

impl<'a> KeyHistory<'a> {
    #[inline]
    pub(super) fn last(self) -> VersionRef<'a> {
        self.version(self.len() - 1)
    }

    #[inline]
    fn len(self) -> usize {
        1 + self.0.newer.len()
    }

    #[inline]
    fn version(self, number: usize) -> VersionRef<'a> {
        let (fields, value) = self.0.version(number);
        fields.with_value(value)
    }

    /// The number of versions before `revision`.
    fn count_before(self, revision: Index) -> usize {
        if self.0.fields.mod_revision >= revision {
            return 0;
        }
        1 + self.0.newer.partition_point(|(v, _)| v.mod_revision < revision)
    }

    /// The current version, unless it is a tombstone.
    pub(super) fn live(self) -> Option<VersionRef<'a>> {
        Some(self.last()).filter(|v| v.value.is_some())
    }

    /// The version visible at `revision`, unless it is a tombstone.
    #[inline]
    pub(super) fn live_at(self, revision: Index) -> Option<VersionRef<'a>> {
        self.up_to(revision).filter(|v| v.value.is_some())
    }

    /// The latest version at or before `revision`.
    #[inline]
    pub(super) fn up_to(self, revision: Index) -> Option<VersionRef<'a>> {
        if self.last().mod_revision <= revision {
            return Some(self.last());
        }
        // Each event asks for the version before the last.
        let previous = Some(self.version(self.len().checked_sub(2)?)).filter(|v| v.mod_revision <= revision);
        previous.or_else(|| Some(self.version(self.count_before(revision + 1).checked_sub(1)?)))
    }

    /// The version of exactly this revision, and the one before it.
    pub(super) fn at(self, revision: Index) -> Option<(VersionRef<'a>, Option<VersionRef<'a>>)> {
        let version = self.up_to(revision).filter(|v| v.mod_revision == revision)?;
        Some((version, revision.checked_sub(1).and_then(|before| self.up_to(before))))
    }

    /// The versions at or after `revision`.
    pub(super) fn since(self, revision: Index) -> impl Iterator<Item = VersionRef<'a>> {
        (self.count_before(revision)..self.len()).map(move |number| self.version(number))
    }
}

/// The histories of all keys. Most keys have one version, and pay nothing for the others'.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Histories(PackedMap<KeyVersion<()>>);

impl Histories {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// The approximate memory of the live keys and their current versions.
    pub(super) fn live_bytes(&self) -> usize {
        self.0.live_bytes()
    }

    pub(super) fn get(&self, key: &Key) -> Option<KeyHistory<'_>> {
        self.0.get(key).map(KeyHistory)
    }

    pub(super) fn iter_from(
        &self,
        start: Bound<&Key>,
    ) -> impl Iterator<Item = (&Key, KeyHistory<'_>)> + use<'_> {
        self.0.iter_from(start).map(|stored| (stored.key, KeyHistory(stored)))
    }

    /// The last version of each key, without its value.
    pub(super) fn last_versions_mut(&mut self) -> impl Iterator<Item = &mut KeyVersion<()>> {
        self.0.fields_mut()
    }

    /// Adds the version that `build` makes from the key's last one.
    pub(super) fn push(&mut self, key: &Key, build: impl FnOnce(Option<VersionRef<'_>>) -> KeyVersion) {
        self.0.push(key, |stored| {
            let version = build(stored.map(|stored| KeyHistory(stored).last()));
            (version.with_value(()), version.value)
        });
    }

    /// Replaces a key's versions at or after `since` with those from a snapshot chunk.
    pub(super) fn replace(&mut self, key: &Key, since: Index, versions: Vec<KeyVersion>) {
        if let Some(history) = self.get(key) {
            self.0.retain_versions(key, 0..history.count_before(since));
        }
        versions.into_iter().for_each(|version| self.push(key, |_| version));
    }

    /// Drops a key's versions that are not visible at `revision` or later. Returns their bytes, and whether they were its last.
    pub(super) fn purge(&mut self, key: &Key, revision: Index) -> (usize, bool) {
        let Some(history) = self.get(key) else { return (0, false) };
        // Most calls find the key purged already, so a binary search of a long history would be wasted.
        let reached = history.since(0).take_while(|v| v.mod_revision <= revision);
        let Some((number, current)) = reached.enumerate().last() else { return (0, false) };
        let is_visible = current.value.is_some() || current.mod_revision == revision;
        let count = number + usize::from(!is_visible);
        let is_last = count == history.len();
        (self.drop_oldest(key, count), is_last)
    }

    /// Drops a key's versions that were replaced before `revision`, and returns their bytes.
    pub(super) fn drop_replaced_before(&mut self, key: &Key, revision: Index) -> usize {
        let successors = self.get(key).into_iter().flat_map(|history| history.since(0).skip(1));
        let replaced = successors.take_while(|next| next.mod_revision < revision).count();
        self.drop_oldest(key, replaced)
    }

    /// The keys that have several versions.
    pub(super) fn rewritten_keys(&self) -> Vec<Key> {
        self.0.iter().filter(|stored| !stored.newer.is_empty()).map(|stored| stored.key.clone()).collect()
    }

    fn drop_oldest(&mut self, key: &Key, count: usize) -> usize {
        let Some(history) = (count > 0).then(|| self.get(key)).flatten() else { return 0 };
        let freed = history.since(0).take(count).map(VersionRef::size_bytes).sum();
        self.0.retain_versions(key, count..history.len());
        freed
    }
}
