//! A few consecutive entries of a packed map.
//!
//! Each key has a *slot*. A small value is *packed* into the leaf's one buffer of bytes, and a large one is *shared*: it keeps
//! its own reference-counted allocation.
//!
//! Invariants:
//! 1. The slots are in key order. Their values are in any order, and without gaps.
//! 2. Each buffer has little unused capacity, also after removals.
//! 3. A slot holds its key's oldest version. So a new version copies no value, and leaves no freed buffer with the allocator.

use super::{LiveMemory, Stored, Version};
use crate::defragment::{Heap, move_buffer};
use crate::key::Key;
use crate::value::{Value, ValueRef};
use core::ops::Range;

/// A leaf that reaches this size is split.
pub(super) const ENTRIES_MAX: usize = 96;
const SEARCH_STEP: usize = 8;
/// A larger value keeps its own allocation, which log entries and responses share.
pub(crate) const PACKED_BYTES_MAX: usize = 512;
/// The memory of a long key beyond its bytes: the unused part of its slot, two reference counts and the allocator's rounding.
const LONG_KEY_BYTES: usize = 40;
/// The most that an entry counts beyond its slot, key and value. No entry then counts more than in 0.4, so what fitted still fits.
const EXTRA_BYTES_MAX: usize = 60;
/// The pages at the end of a large block are never touched, so they take no memory.
const ROUNDING_BYTES_MAX: usize = 8 << 10;

#[derive(Clone, Copy, Debug)]
enum ValuePlace {
    None,
    Packed { start: u16, len: u16 },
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
    /// For each key with several versions, those after the oldest.
    #[allow(clippy::box_collection, reason = "most leaves have none, and pay only for a pointer")]
    newer: Option<Box<Vec<Vec<Version<F>>>>>,
}

impl<F> Stored<'_, F> {
    /// The approximate memory of its last version, if that has a value.
    #[inline]
    pub(super) fn live_memory(&self) -> LiveMemory {
        let Some(value) = self.last().1 else { return LiveMemory::default() };
        LiveMemory::of(size_of::<Slot<F>>(), self.key, value.as_bytes().len())
    }
}

impl LiveMemory {
    /// The memory of one entry, and what the allocator's size classes add to it. Unused capacity and the allocator's free blocks
    /// add a sixth to a small value.
    fn of(slot_bytes: usize, key: &Key, value_bytes: usize) -> LiveMemory {
        let rounding = |bytes: usize| (block_capacity::<u8>(bytes) - bytes).min(ROUNDING_BYTES_MAX);
        let (mut extra_bytes, mut rounding_bytes) = (value_bytes / 6, 0);
        if key.heap_bytes() > 0 {
            extra_bytes += LONG_KEY_BYTES;
            rounding_bytes += rounding(key.heap_bytes());
        }
        if value_bytes > PACKED_BYTES_MAX {
            rounding_bytes += rounding(2 * size_of::<usize>() + value_bytes);
        }
        let bytes = slot_bytes + key.as_bytes().len() + value_bytes + extra_bytes.min(EXTRA_BYTES_MAX);
        LiveMemory { bytes, rounding_bytes }
    }
}

impl<F: Copy + Default> Leaf<F> {
    /// Appends some entries of `source`, which loses their newer versions.
    pub(super) fn append(&mut self, source: &mut Leaf<F>, positions: Range<usize>) {
        let sizes =
            positions.clone().filter_map(|position| Some(source.entry(position).value?.as_bytes().len()));
        reserve(&mut self.slots, positions.len());
        reserve(&mut self.packed, sizes.filter(|bytes| *bytes <= PACKED_BYTES_MAX).sum());
        for position in positions {
            let Stored { key, fields, value, .. } = source.entry(position);
            self.insert(self.len(), key, *fields, value);
            self.set_newer(self.len() - 1, source.take_newer(position));
        }
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    #[inline]
    pub(super) fn prefetch(&self) {
        let ends = (self.slots.first().map(|slot| slot.value), self.slots.last().map(|slot| slot.value));
        core::hint::black_box((ends, self.packed.first().copied()));
    }

    /// The position of a key, or the one at which it would be inserted.
    ///
    /// Most leaves are not in the CPU's cache. Linear steps let their misses overlap, which those of a binary search cannot.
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
        Stored {
            key,
            fields,
            value,
            newer: newer.zip(self.newer.as_ref()).map_or(&[], |(number, all)| &all[usize::from(number)]),
        }
    }

    pub(super) fn insert(&mut self, position: usize, key: &Key, fields: F, value: Option<ValueRef<'_>>) {
        let value = self.add_value(value);
        reserve(&mut self.slots, 1);
        self.slots.insert(position, Slot { key: key.clone(), fields, value, newer: None });
    }

    pub(super) fn push(&mut self, position: usize, version: Version<F>) {
        match self.newer_mut(position) {
            Some(newer) => newer.push(version),
            None => self.set_newer(position, vec![version]),
        }
    }

    /// `kept` is not empty.
    pub(super) fn retain_versions(&mut self, position: usize, kept: Range<usize>) {
        let mut newer = self.take_newer(position);
        newer.truncate(kept.end - 1);
        if let Some(oldest) = newer.drain(..kept.start).next_back() {
            self.set_oldest(position, oldest);
        }
        if newer.capacity() > 2 * newer.len() {
            newer.shrink_to_fit();
        }
        self.set_newer(position, newer);
    }

    /// The slot takes the writer's copy of the key, whose bytes a TTL and its timer share.
    pub(super) fn replace(&mut self, position: usize, key: &Key, version: Version<F>) {
        self.slots[position].key = key.clone();
        self.set_oldest(position, version);
        if self.newer.is_some() {
            self.remove_newer(position);
        }
    }

    fn newer_mut(&mut self, position: usize) -> Option<&mut Vec<Version<F>>> {
        Some(&mut self.newer.as_mut()?[usize::from(self.slots[position].newer?)])
    }

    fn take_newer(&mut self, position: usize) -> Vec<Version<F>> {
        self.newer_mut(position).map(core::mem::take).unwrap_or_default()
    }

    fn set_newer(&mut self, position: usize, versions: Vec<Version<F>>) {
        if versions.is_empty() {
            self.remove_newer(position);
        } else if let Some(newer) = self.newer_mut(position) {
            *newer = versions;
        } else {
            let all = self.newer.get_or_insert_default();
            self.slots[position].newer =
                Some(u8::try_from(all.len()).expect("a leaf has fewer than 256 entries"));
            reserve(all, 1);
            all.push(versions);
        }
    }

    #[inline]
    fn remove_newer(&mut self, position: usize) {
        let (Some(gap), Some(all)) = (self.slots[position].newer.take(), &mut self.newer) else { return };
        all.remove(gap.into());
        shrink(all);
        self.newer.take_if(|all| all.is_empty());
        // The lists after the removed one have moved down by one place.
        for number in self.slots.iter_mut().filter_map(|slot| slot.newer.as_mut()) {
            *number -= u8::from(*number > gap);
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

    /// A key may have any number of versions, so only the oldest and the newest are moved. Compaction frees the others.
    pub(super) fn defragment(&mut self, from: &Key, heap: &mut dyn Heap) -> Option<Key> {
        move_buffer(&mut self.slots, heap);
        move_buffer(&mut self.packed, heap);
        move_buffer(&mut self.shared, heap);
        for position in self.search(from).unwrap_or_else(|next| next)..self.len() {
            let slot = &mut self.slots[position];
            if !heap.take_visit() {
                // A clone would keep the key in place.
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

    /// Returns the upper part with its first key.
    ///
    /// The sizes of the parts vary. Equal halves would all grow through the allocator's size classes at the same time, and leave
    /// the pages of each class nearly empty.
    pub(super) fn split_if_full(&mut self) -> Option<(Key, Leaf<F>)> {
        let key = self.slots.get(ENTRIES_MAX - 1)?.key.as_bytes();
        let hash = key.iter().fold(0, |hash: usize, byte| {
            (hash ^ usize::from(*byte)).wrapping_mul(0x9e37_79b1).rotate_left(13)
        });
        let lower_len = self.len() / 4 + hash % (self.len() / 2);
        let (len, mut whole, mut upper) = (self.len(), core::mem::take(self), Leaf::default());
        upper.append(&mut whole, lower_len..len);
        self.append(&mut whole, 0..lower_len);
        Some((upper.slots[0].key.clone(), upper))
    }

    fn add_value(&mut self, value: Option<ValueRef<'_>>) -> ValuePlace {
        let Some(value) = value else { return ValuePlace::None };
        let narrow =
            |number: usize| u16::try_from(number).expect("even two merged leaves pack less than 64 KiB");
        let (start, bytes) = (self.packed.len(), value.as_bytes());
        if bytes.len() > PACKED_BYTES_MAX {
            reserve(&mut self.shared, 1);
            self.shared.push(value.to_value());
            return ValuePlace::Shared(narrow(self.shared.len() - 1));
        }
        reserve(&mut self.packed, bytes.len());
        self.packed.extend_from_slice(bytes);
        ValuePlace::Packed { start: narrow(start), len: narrow(bytes.len()) }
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

/// The elements that fit into the block which an allocator takes for `len` of them. Allocators have four sizes for each doubling.
fn block_capacity<T>(len: usize) -> usize {
    let bytes = len * size_of::<T>();
    bytes.next_multiple_of((bytes.next_power_of_two() / 8).max(1)) / size_of::<T>()
}

pub(super) fn reserve<T>(buffer: &mut Vec<T>, additional: usize) {
    if buffer.len() + additional > buffer.capacity() {
        buffer.reserve_exact(block_capacity::<T>(buffer.len() + additional) - buffer.len());
    }
}

/// `Vec::shrink_to` would not do, because mimalloc keeps a block that stays half full.
pub(super) fn shrink<T>(buffer: &mut Vec<T>) {
    let capacity = block_capacity::<T>(buffer.len() + buffer.len() / 16);
    if capacity < buffer.capacity() {
        let mut former = core::mem::replace(buffer, Vec::with_capacity(capacity));
        buffer.append(&mut former);
    }
}
