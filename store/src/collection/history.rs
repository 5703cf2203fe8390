//! The MVCC history of one key.
//!
//! Invariants:
//! 1. A stored history has at least one version, and its versions have strictly ascending revisions.

use super::item::{CollectionItem, LeaseId};
use crate::key::Key;
use crate::record::Index;
use crate::value::Value;
use serde::{Deserialize, Serialize};

/// Memory overhead of a version, excluding its value.
const VERSION_BYTES: usize = 48;

/// The state of a key as written by one revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyVersion {
    pub(super) mod_revision: Index,
    pub(super) create_revision: Index,
    pub(super) version: u32,
    /// The position of this change within its revision.
    pub(super) sub_revision: u32,
    pub(super) lease: LeaseId,
    /// `None` is a tombstone.
    pub(super) value: Option<Value>,
}

impl KeyVersion {
    /// The value, unless this is a tombstone.
    pub fn value(&self) -> Option<&Value> {
        self.value.as_ref()
    }

    /// This version of `key`, as reads return it.
    pub fn item(&self, key: &Key) -> CollectionItem {
        CollectionItem {
            key: key.clone(),
            value: self.value.clone(),
            create_revision: self.create_revision,
            mod_revision: self.mod_revision,
            version: self.version,
            lease: self.lease,
        }
    }

    pub(crate) fn size_bytes(&self) -> usize {
        VERSION_BYTES + self.value.as_ref().map_or(0, |v| v.as_bytes().len())
    }
}

/// The retained versions of a key. The latest is stored inline, because most keys have only one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyHistory {
    last: Option<KeyVersion>,
    older: Vec<KeyVersion>,
}

impl KeyHistory {
    pub(super) fn last(&self) -> Option<&KeyVersion> {
        self.last.as_ref()
    }

    pub(super) fn last_mut(&mut self) -> Option<&mut KeyVersion> {
        self.last.as_mut()
    }

    /// The current version, unless it is a tombstone.
    pub(super) fn live(&self) -> Option<&KeyVersion> {
        self.last().filter(|v| v.value.is_some())
    }

    /// The version visible at `revision`, unless it is a tombstone.
    pub(super) fn live_at(&self, revision: Index) -> Option<&KeyVersion> {
        self.up_to(revision).filter(|v| v.value.is_some())
    }

    /// The latest version at or before `revision`.
    pub(super) fn up_to(&self, revision: Index) -> Option<&KeyVersion> {
        if self.last().is_some_and(|v| v.mod_revision <= revision) {
            return self.last();
        }
        let after = self.older.partition_point(|v| v.mod_revision <= revision);
        self.older.get(after.checked_sub(1)?)
    }

    /// The version of exactly this revision, and the one before it.
    pub(super) fn at(&self, revision: Index) -> Option<(&KeyVersion, Option<&KeyVersion>)> {
        if let Some(last) = self.last().filter(|v| v.mod_revision == revision) {
            return Some((last, self.older.last()));
        }
        let i = self.older.binary_search_by_key(&revision, |v| v.mod_revision).ok()?;
        Some((self.older.get(i)?, i.checked_sub(1).and_then(|b| self.older.get(b))))
    }

    pub(super) fn push(&mut self, version: KeyVersion) {
        self.older.extend(self.last.replace(version));
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &KeyVersion> {
        self.older.iter().chain(&self.last)
    }

    /// The versions at or after `revision`.
    pub(super) fn since(&self, revision: Index) -> impl Iterator<Item = &KeyVersion> {
        let older = self.older.iter().skip(self.older.partition_point(|v| v.mod_revision < revision));
        older.chain(self.last().filter(|v| v.mod_revision >= revision))
    }

    /// Replaces the versions at or after `since` with those from a snapshot chunk.
    pub(super) fn replace(&mut self, since: Index, versions: Vec<KeyVersion>) {
        self.older.extend(self.last.take());
        self.older.truncate(self.older.partition_point(|v| v.mod_revision < since));
        self.older.extend(versions);
        self.last = self.older.pop();
        self.trim();
    }

    /// Drops the versions that are not visible at `revision` or later. Returns the bytes freed.
    pub(super) fn purge(&mut self, revision: Index) -> usize {
        let is_visible = |v: &KeyVersion| v.value.is_some() || v.mod_revision == revision;
        if self.last().is_some_and(|v| v.mod_revision <= revision) {
            let gone = self.older.drain(..).chain(self.last.take_if(|v| !is_visible(v)));
            let freed = gone.map(|v| v.size_bytes()).sum();
            self.trim();
            return freed;
        }
        let after = self.older.partition_point(|v| v.mod_revision <= revision);
        let is_kept = after.checked_sub(1).and_then(|i| self.older.get(i)).is_some_and(is_visible);
        let gone = if is_kept { after - 1 } else { after };
        let freed = self.older.drain(..gone).map(|v| v.size_bytes()).sum();
        self.trim();
        freed
    }

    /// Drops the versions that were replaced before `revision`, and returns their bytes.
    pub(super) fn drop_replaced_before(&mut self, revision: Index) -> usize {
        let replaced = self.iter().skip(1).take_while(|next| next.mod_revision < revision).count();
        let freed = self.older.drain(..replaced).map(|v| v.size_bytes()).sum();
        self.trim();
        freed
    }

    fn trim(&mut self) {
        if self.older.capacity() > 2 * self.older.len() {
            self.older.shrink_to_fit();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.last.is_none()
    }
}
