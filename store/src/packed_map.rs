//! An ordered map from keys to values with a few fixed fields, built to take little memory. A key can have several versions.
//!
//! A `BTreeMap` leaves a third to a half of its slots empty, and each value would be an allocation with two reference counts.
//! Here that tree only finds a [`Leaf`], which is no larger than its entries and has their small values in one buffer.
//!
//! Invariants:
//! 1. A leaf has the keys from its bound up to the bound of the next one. The first leaf has no bound.
//! 2. A leaf has at most `ENTRIES_MAX` entries, and each but the first has at least `ENTRIES_MIN`.

mod leaf;
#[cfg(test)]
mod tests;

pub(crate) use leaf::PACKED_BYTES_MAX;

use crate::key::Key;
use crate::value::{Value, ValueRef};
use core::ops::{Bound, Range};
use leaf::{ENTRIES_MAX, Leaf};
use std::collections::BTreeMap;

const ENTRIES_MIN: usize = ENTRIES_MAX / 8;

/// The fields and the value that one write gave a key.
pub(crate) type Version<F> = (F, Option<Value>);

/// What the map holds for a key: its oldest version, and any newer ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stored<'a, F> {
    pub(crate) key: &'a Key,
    pub(crate) fields: &'a F,
    pub(crate) value: Option<ValueRef<'a>>,
    pub(crate) newer: &'a [Version<F>],
}

impl<'a, F> Stored<'a, F> {
    /// Versions are numbered from 0, the oldest.
    #[inline]
    pub(crate) fn version(&self, number: usize) -> (&'a F, Option<ValueRef<'a>>) {
        let newer = self.newer[..number].last();
        newer
            .map_or((self.fields, self.value), |(fields, value)| (fields, value.as_ref().map(ValueRef::from)))
    }

    #[inline]
    pub(crate) fn last(&self) -> (&'a F, Option<ValueRef<'a>>) {
        self.version(self.newer.len())
    }
}

/// The map, with fields of the type `F`.
#[derive(Clone, Debug, Default)]
pub(crate) struct PackedMap<F> {
    first: Leaf<F>,
    others: BTreeMap<Key, Leaf<F>>,
    len: usize,
    live_bytes: usize,
}

impl<F: Copy + Default> PackedMap<F> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The approximate memory of the last versions that have a value. It does not depend on the order of past changes.
    pub(crate) fn live_bytes(&self) -> usize {
        self.live_bytes
    }

    /// Begins to load the start of any search into the CPU's cache.
    #[inline]
    pub(crate) fn prefetch(&self) {
        if self.others.is_empty() {
            self.first.prefetch();
        } else {
            core::hint::black_box(self.others.first_key_value());
        }
    }

    fn leaf(&self, key: &Key) -> &Leaf<F> {
        self.others.range(..=key).next_back().map_or(&self.first, |(_, leaf)| leaf)
    }

    /// The leaf for a key, with its bound.
    fn leaf_mut(&mut self, key: &Key) -> (Option<&Key>, &mut Leaf<F>) {
        let other = self.others.range_mut(..=key).next_back();
        other.map_or((None, &mut self.first), |(bound, leaf)| (Some(bound), leaf))
    }

    pub(crate) fn get(&self, key: &Key) -> Option<Stored<'_, F>> {
        let leaf = self.leaf(key);
        leaf.search(key).ok().map(|position| leaf.entry(position))
    }

    /// The entries from `start` on, in order.
    pub(crate) fn iter_from(&self, start: Bound<&Key>) -> impl Iterator<Item = Stored<'_, F>> + use<'_, F> {
        let (mut leaf, mut position, mut later) = match start {
            Bound::Unbounded => (&self.first, 0, self.others.range::<Key, _>(..)),
            Bound::Included(key) | Bound::Excluded(key) => {
                let (leaf, skipped) = (self.leaf(key), usize::from(matches!(start, Bound::Excluded(_))));
                let position = leaf.search(key).map_or_else(|next| next, |found| found + skipped);
                (leaf, position, self.others.range::<Key, _>((Bound::Excluded(key), Bound::Unbounded)))
            }
        };
        core::iter::from_fn(move || {
            if position == leaf.len() {
                (leaf, position) = (later.next()?.1, 0);
            }
            position += 1;
            Some(leaf.entry(position - 1))
        })
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Stored<'_, F>> {
        self.iter_from(Bound::Unbounded)
    }

    /// The fields of each key's last version.
    pub(crate) fn fields_mut(&mut self) -> impl Iterator<Item = &mut F> {
        core::iter::once(&mut self.first).chain(self.others.values_mut()).flat_map(Leaf::fields_mut)
    }

    /// Replaces a key's versions with the one that `build` makes from its present entry.
    pub(crate) fn update(&mut self, key: &Key, build: impl FnOnce(Option<Stored<'_, F>>) -> Version<F>) {
        self.write(key, build, Leaf::replace);
    }

    /// Like [`PackedMap::update`], but the present versions stay.
    pub(crate) fn push(&mut self, key: &Key, build: impl FnOnce(Option<Stored<'_, F>>) -> Version<F>) {
        self.write(key, build, Leaf::push);
    }

    fn write(
        &mut self,
        key: &Key,
        build: impl FnOnce(Option<Stored<'_, F>>) -> Version<F>,
        overwrite: impl FnOnce(&mut Leaf<F>, usize, Version<F>),
    ) {
        let (_, leaf) = self.leaf_mut(key);
        let found = leaf.search(key);
        let before = found.ok().map(|position| leaf.entry(position));
        let freed = before.map_or(0, |before| before.live_bytes());
        let (fields, value) = build(before);
        let new = Stored { key, fields: &fields, value: value.as_ref().map(ValueRef::from), newer: &[] };
        let added = new.live_bytes();
        match found {
            Ok(position) => overwrite(leaf, position, (fields, value)),
            Err(position) => leaf.insert(position, key, fields, new.value),
        }
        if let Some((bound, upper)) = leaf.split_if_full() {
            self.others.insert(bound, upper);
        }
        self.len += usize::from(found.is_err());
        self.live_bytes = self.live_bytes + added - freed;
    }

    /// Keeps only a key's versions with these numbers. Without any, the key is removed.
    pub(crate) fn retain_versions(&mut self, key: &Key, kept: Range<usize>) {
        if kept.is_empty() {
            return self.remove(key);
        }
        let (_, leaf) = self.leaf_mut(key);
        let Ok(position) = leaf.search(key) else { return };
        let freed = leaf.entry(position).live_bytes();
        leaf.retain_versions(position, kept);
        self.live_bytes = leaf.entry(position).live_bytes() + self.live_bytes - freed;
    }

    pub(crate) fn remove(&mut self, key: &Key) {
        let (bound, leaf) = self.leaf_mut(key);
        let Ok(position) = leaf.search(key) else { return };
        let freed = leaf.entry(position).live_bytes();
        leaf.remove(position);
        if let Some(bound) = bound.filter(|_| leaf.len() < ENTRIES_MIN).cloned()
            && let Some(mut small) = self.others.remove(&bound)
        {
            let (_, previous) = self.leaf_mut(&bound);
            let positions = 0..small.len();
            previous.append(&mut small, positions);
            let upper = previous.split_if_full();
            self.others.extend(upper);
        }
        self.len -= 1;
        self.live_bytes -= freed;
    }
}

impl<F: Copy + Default + PartialEq> PartialEq for PackedMap<F> {
    fn eq(&self, other: &PackedMap<F>) -> bool {
        self.iter().eq(other.iter())
    }
}
