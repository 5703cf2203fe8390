//! A leaf of `PackedMap`, an ordered map that is built to take little memory. The map's tree finds the leaf,
//! and the leaf stores a few consecutive entries.
//!
//! A version has fixed-size fields `F`, such as a revision, and a value unless it is a deletion. `Stored` is
//! a borrowed view of an entry, and a `position` is the index of an entry in its leaf.
//!
//! Each key has a *slot*. A small value is *packed* into the leaf's one buffer of bytes, and a large one is
//! *shared*: it keeps its own reference-counted allocation. In this leaf, `b` was written before `a`, and `c`
//! has a large value:
//!
//! ```text
//! slots:   a: Packed { start: 3, len: 2 }   b: Packed { start: 0, len: 3 }   c: Shared(0)
//! packed:  b b b a a
//! shared:  [the value of c]
//! ```
//!
//! Removing `b` closes its gap in `packed`, so the `start` of `a` becomes 0. A second version of `a` would go
//! into a list in `newer`, and leave the first where it is.
//!
//! Invariants:
//! 1. The slots are in key order. Their values are in any order, and without gaps.
//! 2. Each buffer has little unused capacity, also after removals.
//! 3. A slot holds its key's oldest version. So a new version copies no value, and leaves no freed buffer
//!    with the allocator.

use super::{LiveMemory, Stored, Version};
use crate::defragment::{Heap, move_buffer};
use crate::key::Key;
use crate::value::{Value, ValueRef};
use core::ops::Range;

/// A leaf that reaches this size is split.
pub(super) const ENTRIES_MAX: usize = 96;
/// A search advances by this many slots, and then by single ones.
const SEARCH_STEP: usize = 8;
/// A larger value keeps its own allocation, which log entries and responses share.
pub(crate) const PACKED_BYTES_MAX: usize = 512;
/// The memory of a long key beyond its bytes: the unused part of its slot, two reference counts and the
/// allocator's rounding.
const LONG_KEY_BYTES: usize = 40;
/// The most memory that is counted for an entry beyond its slot, key and value. With this cap, no entry
/// counts more than in release 0.4, so data that fitted a node's memory limit then still fits.
const EXTRA_BYTES_MAX: usize = 60;
/// The most that is counted for the allocator's rounding of one block. The pages at the end of a large block
/// are never touched, so they take no memory.
const ROUNDING_BYTES_MAX: usize = 8 << 10;

#[derive(Clone, Copy, Debug)]
enum ValuePlace {
    /// The version is a deletion.
    None,
    /// A range of [`Leaf::packed`].
    Packed { start: u16, len: u16 },
    /// An index into [`Leaf::shared`].
    Shared(u16),
}

#[derive(Clone, Debug)]
struct Slot<F> {
    key: Key,
    fields: F,
    value: ValuePlace,
    /// Its place in [`Leaf::newer`], if it has several versions.
    newer: Option<u8>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Leaf<F> {
    slots: Vec<Slot<F>>,
    packed: Vec<u8>,
    shared: Vec<Value>,
    /// One list for each key with several versions, which has those after the oldest. `Slot::newer` says
    /// which list is whose.
    #[allow(clippy::box_collection, reason = "most leaves have none, and pay only for a pointer")]
    newer: Option<Box<Vec<Vec<Version<F>>>>>,
}

impl<F> Stored<'_, F> {
    /// The approximate memory of its last version, if that has a value.
    #[inline]
    pub(super) fn live_memory(&self) -> LiveMemory {
        let (_, Some(value)) = self.last() else { return LiveMemory::default() };
        LiveMemory::of(size_of::<Slot<F>>(), self.key, value.as_bytes().len())
    }
}

impl LiveMemory {
    /// The memory of one entry, and what the allocator's size classes add to it. For example, a short key
    /// with a value of 120 bytes counts its slot, its own bytes, the 120 and 20 extra. It has no allocation
    /// of its own, and so no rounding.
    fn of(slot_bytes: usize, key: &Key, value_bytes: usize) -> LiveMemory {
        let rounding = |bytes: usize| (block_capacity::<u8>(bytes) - bytes).min(ROUNDING_BYTES_MAX);
        // Unused capacity and the allocator's free blocks add a sixth to a small value.
        let mut extra_bytes = value_bytes / 6;
        let mut rounding_bytes = 0;
        // A short key is stored inside its slot, and a long one has its own allocation.
        if key.heap_bytes() > 0 {
            extra_bytes += LONG_KEY_BYTES;
            rounding_bytes += rounding(key.heap_bytes());
        }
        if value_bytes > PACKED_BYTES_MAX {
            // An `Arc` has two reference counts before its bytes.
            rounding_bytes += rounding(2 * size_of::<usize>() + value_bytes);
        }
        let bytes = slot_bytes + key.as_bytes().len() + value_bytes + extra_bytes.min(EXTRA_BYTES_MAX);
        LiveMemory { bytes, rounding_bytes }
    }
}

impl<F: Copy + Default> Leaf<F> {
    /// Appends the entries of `source` at `positions`. Their oldest versions are copied, and their newer ones
    /// are moved.
    pub(super) fn append(&mut self, source: &mut Leaf<F>, positions: Range<usize>) {
        let value_sizes =
            positions.clone().filter_map(|position| Some(source.entry(position).value?.as_bytes().len()));
        reserve(&mut self.slots, positions.len());
        reserve(&mut self.packed, value_sizes.filter(|bytes| *bytes <= PACKED_BYTES_MAX).sum());
        for position in positions {
            let Stored { key, fields, value, .. } = source.entry(position);
            self.insert(self.len(), key, *fields, value);
            self.set_newer(self.len() - 1, source.take_newer(position));
        }
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Loads the ends of its slots and the start of its values into the CPU's cache, by reading them.
    #[inline]
    pub(super) fn prefetch(&self) {
        let ends = (self.slots.first().map(|slot| slot.value), self.slots.last().map(|slot| slot.value));
        core::hint::black_box((ends, self.packed.first().copied()));
    }

    /// The position of a key, or the one at which it would be inserted.
    ///
    /// Most leaves are not in the CPU's cache. Linear steps let their misses overlap, which those of a binary
    /// search cannot.
    pub(super) fn search(&self, key: &Key) -> Result<usize, usize> {
        let mut position = 0;
        for step in [SEARCH_STEP, 1] {
            while self.slots.get(position + step - 1).is_some_and(|slot| slot.key < *key) {
                position += step;
            }
        }
        if self.slots.get(position).is_some_and(|slot| slot.key == *key) {
            Ok(position)
        } else {
            Err(position)
        }
    }

    /// The first position from `start` on whose key is not before `key`.
    #[inline]
    pub(super) fn first_from(&self, start: usize, key: &Key) -> Option<usize> {
        Some(start + self.slots.get(start..)?.iter().position(|slot| slot.key >= *key)?)
    }

    #[inline]
    pub(super) fn key_at(&self, position: usize) -> Option<&Key> {
        self.slots.get(position).map(|slot| &slot.key)
    }

    #[inline]
    pub(super) fn entry(&self, position: usize) -> Stored<'_, F> {
        let Slot { key, fields, value, newer } = &self.slots[position];
        let value = match *value {
            ValuePlace::None => None,
            ValuePlace::Packed { start, len } => {
                Some(ValueRef::packed(&self.packed[start.into()..][..len.into()]))
            }
            ValuePlace::Shared(number) => Some(ValueRef::from(&self.shared[usize::from(number)])),
        };
        let newer: &[Version<F>] = match (*newer, &self.newer) {
            (Some(number), Some(lists)) => lists[usize::from(number)].as_slice(),
            _ => &[],
        };
        Stored { key, fields, value, newer }
    }

    pub(super) fn insert(&mut self, position: usize, key: &Key, fields: F, value: Option<ValueRef<'_>>) {
        let value = self.add_value(value);
        reserve(&mut self.slots, 1);
        self.slots.insert(position, Slot { key: key.clone(), fields, value, newer: None });
    }

    /// Adds a version to an existing key.
    pub(super) fn push(&mut self, position: usize, version: Version<F>) {
        match self.newer_mut(position) {
            Some(newer) => newer.push(version),
            None => self.set_newer(position, vec![version]),
        }
    }

    /// Keeps only the versions with these numbers, of which there is at least one. Version 0 is in the slot,
    /// and version `n` is `newer[n - 1]`. For example, keeping `2..4` moves version 2 into the slot, and
    /// leaves only version 3 in `newer`.
    pub(super) fn retain_versions(&mut self, position: usize, kept: Range<usize>) {
        let mut newer = self.take_newer(position);
        newer.truncate(kept.end - 1);
        // This takes out the versions from 1 to `kept.start`, if there are any. The last of them is kept, and
        // moves into the slot.
        if let Some(oldest) = newer.drain(..kept.start).next_back() {
            self.set_oldest(position, oldest);
        }
        if newer.capacity() > 2 * newer.len() {
            newer.shrink_to_fit();
        }
        self.set_newer(position, newer);
    }

    /// Replaces all versions of a key. The slot takes the caller's copy of the key, so that a long key shares
    /// one allocation with the copies in its TTL and its timer.
    pub(super) fn replace(&mut self, position: usize, key: &Key, version: Version<F>) {
        self.slots[position].key = key.clone();
        self.set_oldest(position, version);
        if self.newer.is_some() {
            self.remove_newer(position);
        }
    }

    fn newer_mut(&mut self, position: usize) -> Option<&mut Vec<Version<F>>> {
        let lists = self.newer.as_mut()?;
        let number = self.slots[position].newer?;
        Some(&mut lists[usize::from(number)])
    }

    /// Takes out a key's newer versions. Their list stays, empty, until `set_newer` fills or removes it.
    fn take_newer(&mut self, position: usize) -> Vec<Version<F>> {
        self.newer_mut(position).map(core::mem::take).unwrap_or_default()
    }

    /// Replaces a key's newer versions, and adds or removes their list as needed.
    fn set_newer(&mut self, position: usize, versions: Vec<Version<F>>) {
        if versions.is_empty() {
            self.remove_newer(position);
        } else if let Some(newer) = self.newer_mut(position) {
            *newer = versions;
        } else {
            let lists = self.newer.get_or_insert_default();
            let number = u8::try_from(lists.len()).expect("a leaf has fewer than 256 entries");
            self.slots[position].newer = Some(number);
            reserve(lists, 1);
            lists.push(versions);
        }
    }

    /// Removes a key's list of newer versions, if it has one.
    #[inline]
    fn remove_newer(&mut self, position: usize) {
        let Some(removed) = self.slots[position].newer.take() else { return };
        let Some(lists) = &mut self.newer else { return };
        lists.remove(removed.into());
        shrink(lists);
        if lists.is_empty() {
            self.newer = None;
        }
        // The lists after the removed one have moved down by one place.
        for number in self.slots.iter_mut().filter_map(|slot| slot.newer.as_mut()) {
            *number -= u8::from(*number > removed);
        }
    }

    /// Replaces the version in a slot. A value that fits the place of the former one moves no other value.
    fn set_oldest(&mut self, position: usize, (fields, value): Version<F>) {
        self.slots[position].fields = fields;
        match (self.slots[position].value, value.as_ref().map(ValueRef::from)) {
            (ValuePlace::Packed { start, len }, Some(value))
                if value.as_bytes().len() == usize::from(len) =>
            {
                self.packed[start.into()..][..len.into()].copy_from_slice(value.as_bytes());
            }
            (ValuePlace::Shared(number), Some(value)) if value.as_bytes().len() > PACKED_BYTES_MAX => {
                self.shared[usize::from(number)] = value.to_value();
            }
            (former, value) => {
                self.remove_value(former);
                self.slots[position].value = self.add_value(value);
                self.shrink();
            }
        }
    }

    pub(super) fn remove(&mut self, position: usize) {
        self.remove_newer(position);
        let slot = self.slots.remove(position);
        self.remove_value(slot.value);
        self.shrink();
    }

    /// Lets `heap` move the allocations of the entries from `from` on, to reduce fragmentation. Returns the
    /// key at which to continue if `heap` ends the step early.
    ///
    /// A key may have any number of versions, so only the oldest and the newest are moved. Compaction frees
    /// the others.
    pub(super) fn defragment(&mut self, from: &Key, heap: &mut dyn Heap) -> Option<Key> {
        move_buffer(&mut self.slots, heap);
        move_buffer(&mut self.packed, heap);
        move_buffer(&mut self.shared, heap);
        let (Ok(first) | Err(first)) = self.search(from);
        for position in first..self.len() {
            let slot = &mut self.slots[position];
            if !heap.take_visit() {
                // A clone would share the key's bytes, and shared bytes cannot be moved.
                return Some(Key::new(slot.key.as_bytes()));
            }
            slot.key.defragment(heap);
            if let ValuePlace::Shared(number) = slot.value {
                self.shared[usize::from(number)].defragment(heap);
            }
            if let Some(newer) = self.newer_mut(position) {
                move_buffer(newer, heap);
                if let Some((_, Some(value))) = newer.last_mut() {
                    value.defragment(heap);
                }
            }
        }
        None
    }

    /// If the leaf is full, keeps its lower part, and returns the upper part with its first key.
    ///
    /// The sizes of the parts vary. Equal halves would all grow through the allocator's size classes at the
    /// same time, and leave the pages of each class nearly empty.
    pub(super) fn split_if_full(&mut self) -> Option<(Key, Leaf<F>)> {
        let len = self.len();
        if len < ENTRIES_MAX {
            return None;
        }
        // The lower part gets between a quarter and three quarters. This crate has no random numbers, so a
        // key's hash decides.
        let lower_len = len / 4 + scramble(&self.slots[ENTRIES_MAX - 1].key) % (len / 2);
        let mut whole = core::mem::take(self);
        let mut upper = Leaf::default();
        upper.append(&mut whole, lower_len..len);
        self.append(&mut whole, 0..lower_len);
        Some((upper.slots[0].key.clone(), upper))
    }

    /// Stores a value at the end of `packed` or `shared`, depending on its size, and returns its place.
    fn add_value(&mut self, value: Option<ValueRef<'_>>) -> ValuePlace {
        let Some(value) = value else { return ValuePlace::None };
        let to_u16 =
            |number: usize| u16::try_from(number).expect("even two merged leaves pack less than 64 KiB");
        let bytes = value.as_bytes();
        if bytes.len() > PACKED_BYTES_MAX {
            reserve(&mut self.shared, 1);
            self.shared.push(value.to_value());
            return ValuePlace::Shared(to_u16(self.shared.len() - 1));
        }
        let start = self.packed.len();
        reserve(&mut self.packed, bytes.len());
        self.packed.extend_from_slice(bytes);
        ValuePlace::Packed { start: to_u16(start), len: to_u16(bytes.len()) }
    }

    /// Removes a value, and closes its gap (invariant 1).
    fn remove_value(&mut self, removed: ValuePlace) {
        match removed {
            ValuePlace::None => return,
            ValuePlace::Packed { start, len } => {
                _ = self.packed.drain(usize::from(start)..usize::from(start + len))
            }
            ValuePlace::Shared(number) => _ = self.shared.remove(number.into()),
        }
        // The values behind the gap in the same buffer have moved down, so their slots have to follow.
        for slot in &mut self.slots {
            match (&mut slot.value, removed) {
                (ValuePlace::Packed { start, .. }, ValuePlace::Packed { start: gap, len })
                    if *start > gap =>
                {
                    *start -= len
                }
                (ValuePlace::Shared(number), ValuePlace::Shared(gap)) if *number > gap => *number -= 1,
                _ => {}
            }
        }
    }

    fn shrink(&mut self) {
        shrink(&mut self.slots);
        shrink(&mut self.packed);
        shrink(&mut self.shared);
    }

    /// The capacity of its buffers.
    #[cfg(test)]
    pub(super) fn allocated_bytes(&self) -> usize {
        self.slots.capacity() * size_of::<Slot<F>>()
            + self.packed.capacity()
            + self.shared.capacity() * size_of::<Value>()
            + self.newer.as_ref().map_or(0, |all| 1 + all.capacity()) * size_of::<Vec<Version<F>>>()
    }
}

/// A number that looks random, but depends only on the key. The factor is the usual one of multiplicative
/// hashing.
fn scramble(key: &Key) -> usize {
    let mut hash: usize = 0;
    for byte in key.as_bytes() {
        hash = (hash ^ usize::from(*byte)).wrapping_mul(0x9e37_79b1).rotate_left(13);
    }
    hash
}

/// The number of elements that fit into the block which an allocator takes for `len` of them. Allocators have
/// four sizes for each doubling, such as 160, 192, 224 and 256 bytes. So 17 elements of 8 bytes get a block
/// of 160 bytes, which has room for 20.
fn block_capacity<T>(len: usize) -> usize {
    let bytes = len * size_of::<T>();
    let size_step = (bytes.next_power_of_two() / 8).max(1);
    bytes.next_multiple_of(size_step) / size_of::<T>()
}

/// Like `Vec::reserve`, but grows to the allocator's next block size instead of doubling (invariant 2).
pub(super) fn reserve<T>(buffer: &mut Vec<T>, additional: usize) {
    if buffer.len() + additional > buffer.capacity() {
        buffer.reserve_exact(block_capacity::<T>(buffer.len() + additional) - buffer.len());
    }
}

/// Moves the elements to a smaller block, if one has room for them and a sixteenth more.
///
/// `Vec::shrink_to` would not do, because mimalloc keeps a block that stays half full.
pub(super) fn shrink<T>(buffer: &mut Vec<T>) {
    let capacity = block_capacity::<T>(buffer.len() + buffer.len() / 16);
    if capacity < buffer.capacity() {
        let mut former = core::mem::replace(buffer, Vec::with_capacity(capacity));
        buffer.append(&mut former);
    }
}
