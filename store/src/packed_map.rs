//! An ordered map from keys to values with a few fixed fields, built to take little memory. A key can have
//! several versions.
//!
//! It stores the keys of a partition and of each collection. A `BTreeMap` leaves a third to a half of its
//! slots empty, and each value would be an allocation with two reference counts. This map is a tree whose
//! [`Leaf`]s are no larger than their entries, and keep their small values in one buffer. Each subtree has a
//! [`Summary`] with its number of entries and its newest revision, so that a scan can count or skip it
//! without a visit.
//!
//! An *entry* is a key with its versions. A version without a value is a deletion, and an entry is *live* if
//! its last version has a value.

mod cursor;
mod leaf;
#[cfg(test)]
mod tests;
mod tree;

pub(crate) use cursor::{Cursor, Direction, Passed};
pub(crate) use leaf::PACKED_BYTES_MAX;
pub(crate) use tree::Summary;

use crate::defragment::Heap;
use crate::garbage::Garbage;
use crate::key::Key;
use crate::value::{Value, ValueRef};
use core::ops::{Bound, Range};
use leaf::Leaf;
use tree::{EntryChange, Node, Tree};

/// The fixed fields of a version.
pub(crate) trait Fields: Copy + Default + Send + Sync + 'static {
    /// The revision that wrote it.
    fn revision(&self) -> u64;
}

impl Fields for u64 {
    fn revision(&self) -> u64 {
        *self
    }
}

/// The fields and the value that one write gave a key.
pub(crate) type Version<F> = (F, Option<Value>);

/// What the map holds for a key: its oldest version, and any newer ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stored<'a, F> {
    pub(crate) key: &'a Key,
    /// The fields of the oldest version.
    pub(crate) fields: &'a F,
    /// The value of the oldest version.
    pub(crate) value: Option<ValueRef<'a>>,
    /// The other versions, oldest first.
    pub(crate) newer: &'a [Version<F>],
}

impl<'a, F> Stored<'a, F> {
    /// Versions are numbered from 0, the oldest.
    #[inline]
    pub(crate) fn version(&self, number: usize) -> (&'a F, Option<ValueRef<'a>>) {
        match self.newer[..number].last() {
            Some((fields, value)) => (fields, value.as_ref().map(ValueRef::from)),
            None => (self.fields, self.value),
        }
    }

    #[inline]
    pub(crate) fn last(&self) -> (&'a F, Option<ValueRef<'a>>) {
        self.version(self.newer.len())
    }
}

/// The approximate memory of the last version of each live entry. It does not depend on the order of past
/// changes.
#[derive(Clone, Copy, Debug, Default)]
struct LiveMemory {
    bytes: usize,
    /// What the allocator adds to `bytes` by rounding blocks up to its size classes.
    rounding_bytes: usize,
}

impl LiveMemory {
    /// Counts an entry, and returns what it adds to the summaries of the tree.
    #[inline]
    fn add<F: Fields>(&mut self, entry: Stored<'_, F>) -> Summary {
        let memory = entry.live_memory();
        self.bytes += memory.bytes;
        self.rounding_bytes += memory.rounding_bytes;
        Summary::of(entry)
    }

    /// The reverse of [`LiveMemory::add`].
    #[inline]
    fn subtract<F: Fields>(&mut self, entry: Stored<'_, F>) -> Summary {
        let memory = entry.live_memory();
        self.bytes -= memory.bytes;
        self.rounding_bytes -= memory.rounding_bytes;
        Summary::of(entry)
    }
}

/// The map, with fields of the type `F`.
#[derive(Clone, Debug, Default)]
pub(crate) struct PackedMap<F> {
    root: Tree<F>,
    memory: LiveMemory,
}

impl<F: Fields> PackedMap<F> {
    pub(crate) fn summary(&self) -> Summary {
        self.root.summary
    }

    pub(crate) fn len(&self) -> usize {
        self.root.summary.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The approximate memory of the last versions that have a value.
    pub(crate) fn live_bytes(&self) -> usize {
        self.memory.bytes
    }

    /// What the allocator adds to that, by rounding up long keys and large values.
    pub(crate) fn rounding_bytes(&self) -> usize {
        self.memory.rounding_bytes
    }

    /// Begins to load the start of any search into the CPU's cache.
    #[inline]
    pub(crate) fn prefetch(&self) {
        match &self.root.node {
            Node::Leaf(leaf) => leaf.prefetch(),
            // Safe Rust has no prefetch instruction. So this reads the bound at which a binary search begins.
            Node::Inner { bounds, .. } => _ = core::hint::black_box(bounds[bounds.len() / 2].heap_bytes()),
        }
    }

    pub(crate) fn get(&self, key: &Key) -> Option<Stored<'_, F>> {
        let leaf = self.root.leaf(key);
        leaf.search(key).ok().map(|position| leaf.entry(position))
    }

    /// The first key from `start` on or, in reverse, the last one before `end`. The other bound is not
    /// checked. This is faster than a cursor, which has to count the entries before its bounds.
    #[inline]
    pub(crate) fn first_key(&self, start: &Key, end: Option<&Key>, is_reversed: bool) -> Option<&Key> {
        if is_reversed { self.root.last_before(end) } else { self.root.first_from(start) }
    }

    /// The entries from `start` on, in order.
    pub(crate) fn iter_from(&self, start: Bound<&Key>) -> Cursor<'_, F> {
        self.range(start, None)
    }

    /// The entries from `start` on that lie before `end`.
    pub(crate) fn range(&self, start: Bound<&Key>, end: Option<&Key>) -> Cursor<'_, F> {
        let first = self.root.count_before(start);
        let end = match end {
            Some(key) => self.root.count_before(Bound::Included(key)),
            None => self.len(),
        };
        Cursor::new(&self.root, first..end)
    }

    /// The entries after `after`, in order. It skips the subtrees in which no revision is above `floor`, but
    /// may still return older entries from the other subtrees.
    pub(crate) fn iter_newer(
        &self,
        after: Option<&Key>,
        floor: Option<u64>,
    ) -> impl Iterator<Item = Stored<'_, F>> + use<'_, F> {
        let mut cursor = self.iter_from(after.map_or(Bound::Unbounded, Bound::Excluded));
        let skips = move |summary: Summary| floor.is_some_and(|floor| summary.newest <= floor);
        core::iter::from_fn(move || {
            loop {
                if let Passed::Entry(entry) = cursor.step(Direction::Ascending, &skips)? {
                    return Some(entry);
                }
            }
        })
    }

    /// The entry of one key, if there is one.
    pub(crate) fn only(&self, key: &Key) -> Cursor<'_, F> {
        Cursor::of_key(&self.root, key)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Stored<'_, F>> {
        self.iter_from(Bound::Unbounded)
    }

    /// Replaces a key's versions with the one that `build` makes from its present entry.
    pub(crate) fn update(&mut self, key: &Key, build: impl FnOnce(Option<Stored<'_, F>>) -> Version<F>) {
        self.write(key, build, |leaf, position, version| leaf.replace(position, key, version));
    }

    /// Like [`PackedMap::update`], but the present versions stay.
    pub(crate) fn push(&mut self, key: &Key, build: impl FnOnce(Option<Stored<'_, F>>) -> Version<F>) {
        self.write(key, build, Leaf::push);
    }

    /// Inserts the version that `build` makes. If the key exists, `overwrite` stores it instead.
    fn write(
        &mut self,
        key: &Key,
        build: impl FnOnce(Option<Stored<'_, F>>) -> Version<F>,
        overwrite: impl FnOnce(&mut Leaf<F>, usize, Version<F>),
    ) {
        self.root.edit(key, |leaf| {
            let found = leaf.search(key);
            let present = found.ok().map(|position| leaf.entry(position));
            let before = match present {
                Some(entry) => self.memory.subtract(entry),
                None => Summary::default(),
            };
            let (fields, value) = build(present);
            let new = Stored { key, fields: &fields, value: value.as_ref().map(ValueRef::from), newer: &[] };
            let after = self.memory.add(new);
            match found {
                Ok(position) => overwrite(leaf, position, (fields, value)),
                Err(position) => leaf.insert(position, key, fields, new.value),
            }
            // The tree updates the summaries on the path to this leaf by the difference.
            EntryChange { before, after }
        });
    }

    /// Keeps only a key's versions with these numbers. Without any, the key is removed.
    pub(crate) fn retain_versions(&mut self, key: &Key, kept: Range<usize>) {
        self.root.edit(key, |leaf| {
            let Ok(position) = leaf.search(key) else { return EntryChange::default() };
            let before = self.memory.subtract(leaf.entry(position));
            if kept.is_empty() {
                leaf.remove(position);
                return EntryChange { before, after: Summary::default() };
            }
            leaf.retain_versions(position, kept);
            EntryChange { before, after: self.memory.add(leaf.entry(position)) }
        });
    }

    pub(crate) fn remove(&mut self, key: &Key) {
        self.retain_versions(key, 0..0);
    }

    /// Lets `heap` move the allocations of the entries from a key on, to empty sparse pages of memory
    /// (`crate::defragment`). If `heap` runs out of its budget first, returns the key at which to continue.
    pub(crate) fn defragment(&mut self, from: Option<Key>, heap: &mut dyn Heap) -> Option<Key> {
        self.root.defragment(&from.unwrap_or_else(|| Key::new(b"")), heap)
    }

    /// Hands the map to `garbage`, which frees it a few leaves at a time, so that dropping a large map does
    /// not stall the node.
    pub(crate) fn discard(self, garbage: &mut Garbage) {
        garbage.add_pieces(self.len(), self.root.into_leaves().map(|leaf| leaf.len()));
    }
}

impl<F: Fields + PartialEq> PartialEq for PackedMap<F> {
    fn eq(&self, other: &PackedMap<F>) -> bool {
        self.iter().eq(other.iter())
    }
}
