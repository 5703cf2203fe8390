//! The MVCC histories of a collection's keys.
//!
//! Invariants:
//! 1. A stored history has at least one version, and its versions have strictly ascending revisions.
//! 2. Only a key with several versions has an entry among the older ones.

use super::item::{CollectionItem, LeaseId};
use crate::key::Key;
use crate::packed_map::{PackedMap, Stored};
use crate::record::Index;
use crate::value::{Value, ValueRef};
use core::ops::Bound;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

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
pub(super) struct KeyHistory<'a> {
    latest: Stored<'a, KeyVersion<()>>,
    all: &'a Histories,
}

impl<'a> KeyHistory<'a> {
    #[inline]
    pub(super) fn last(self) -> VersionRef<'a> {
        self.latest.fields.with_value(self.latest.value)
    }

    fn older(self) -> &'a [KeyVersion] {
        self.all.older.get(self.latest.key).map_or(&[], Vec::as_slice)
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
        let older = self.older();
        let search = || older[..older.partition_point(|v| v.mod_revision <= revision)].last();
        // Each event asks for the version before the last.
        older.last().filter(|v| v.mod_revision <= revision).or_else(search).map(KeyVersion::borrowed)
    }

    /// The version of exactly this revision, and the one before it.
    pub(super) fn at(self, revision: Index) -> Option<(VersionRef<'a>, Option<VersionRef<'a>>)> {
        let version = self.up_to(revision).filter(|v| v.mod_revision == revision)?;
        Some((version, revision.checked_sub(1).and_then(|before| self.up_to(before))))
    }

    /// The versions at or after `revision`.
    pub(super) fn since(self, revision: Index) -> impl Iterator<Item = VersionRef<'a>> {
        let older = self.older();
        let older = older[older.partition_point(|v| v.mod_revision < revision)..].iter();
        older.map(KeyVersion::borrowed).chain(Some(self.last()).filter(|v| v.mod_revision >= revision))
    }
}

/// The histories of all keys. Most keys have one version, and pay nothing for the others'.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Histories {
    latest: PackedMap<KeyVersion<()>>,
    older: BTreeMap<Key, Vec<KeyVersion>>,
}

impl Histories {
    pub(super) fn len(&self) -> usize {
        self.latest.len()
    }

    /// The approximate memory of the live keys and their current versions.
    pub(super) fn live_bytes(&self) -> usize {
        self.latest.live_bytes()
    }

    pub(super) fn get(&self, key: &Key) -> Option<KeyHistory<'_>> {
        self.latest.get(key).map(|latest| KeyHistory { latest, all: self })
    }

    pub(super) fn iter_from(
        &self,
        start: Bound<&Key>,
    ) -> impl Iterator<Item = (&Key, KeyHistory<'_>)> + use<'_> {
        self.latest.iter_from(start).map(|latest| (latest.key, KeyHistory { latest, all: self }))
    }

    /// The last version of each key, without its value.
    pub(super) fn last_versions_mut(&mut self) -> impl Iterator<Item = &mut KeyVersion<()>> {
        self.latest.fields_mut()
    }

    /// Adds the version that `build` makes from the key's last one.
    pub(super) fn push(&mut self, key: &Key, build: impl FnOnce(Option<VersionRef<'_>>) -> KeyVersion) {
        self.latest.update(key, |stored| {
            let last = stored.map(|stored| stored.fields.with_value(stored.value));
            if let Some((stored, last)) = stored.zip(last) {
                self.older
                    .entry(stored.key.clone())
                    .or_insert_with(|| Vec::with_capacity(1))
                    .push(last.owned());
            }
            let version = build(last);
            (version.with_value(()), version.value)
        });
    }

    /// Replaces a key's versions at or after `since` with those from a snapshot chunk.
    pub(super) fn replace(&mut self, key: &Key, since: Index, versions: Vec<KeyVersion>) {
        let mut all = self.older.remove(key).unwrap_or_default();
        all.extend(self.get(key).map(|history| history.last().owned()));
        all.truncate(all.partition_point(|v| v.mod_revision < since));
        all.extend(versions);
        match all.pop() {
            Some(last) => self.latest.update(key, |_| (last.with_value(()), last.value)),
            None => self.latest.remove(key),
        }
        if !all.is_empty() {
            trim(&mut all);
            self.older.insert(key.clone(), all);
        }
    }

    /// Drops a key's versions that are not visible at `revision` or later. Returns their bytes, and whether they were its last.
    pub(super) fn purge(&mut self, key: &Key, revision: Index) -> (usize, bool) {
        // Most calls find the key purged already, so a binary search of a long history would be wasted.
        let older = self.older.get(key).map_or(&[][..], Vec::as_slice);
        let reached = older.iter().take_while(|v| v.mod_revision <= revision).count();
        let history = if reached == older.len() { self.get(key) } else { None };
        let last = history.map(KeyHistory::last).filter(|last| last.mod_revision <= revision);
        let Some(current) = last.or(older[..reached].last().map(KeyVersion::borrowed)) else {
            return (0, false);
        };
        let is_visible = current.value.is_some() || current.mod_revision == revision;
        let last_bytes = last.filter(|_| !is_visible).map(VersionRef::size_bytes);
        let freed = self.drop_oldest(key, reached - usize::from(is_visible && last.is_none()));
        if last_bytes.is_some() {
            self.latest.remove(key);
        }
        (freed + last_bytes.unwrap_or(0), last_bytes.is_some())
    }

    /// Drops a key's versions that were replaced before `revision`, and returns their bytes.
    pub(super) fn drop_replaced_before(&mut self, key: &Key, revision: Index) -> usize {
        let successors = self.get(key).into_iter().flat_map(|history| history.since(0).skip(1));
        let replaced = successors.take_while(|next| next.mod_revision < revision).count();
        self.drop_oldest(key, replaced)
    }

    /// The keys that have several versions.
    pub(super) fn rewritten_keys(&self) -> Vec<Key> {
        self.older.keys().cloned().collect()
    }

    fn drop_oldest(&mut self, key: &Key, count: usize) -> usize {
        let Some(older) = (count > 0).then(|| self.older.get_mut(key)).flatten() else { return 0 };
        let freed = older.drain(..count).map(|v| v.borrowed().size_bytes()).sum();
        trim(older);
        if older.is_empty() {
            self.older.remove(key);
        }
        freed
    }
}

fn trim(versions: &mut Vec<KeyVersion>) {
    if versions.capacity() > 2 * versions.len() {
        versions.shrink_to_fit();
    }
}
