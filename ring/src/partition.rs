//! The partitions of the key space: P equal ranges of offsets, fixed when the ring is created.
//!
//! A key hashes to an offset (see `space`), and the offset falls into one partition. A partition's range of
//! offsets is its *extent*.
//!
//! Invariants:
//! 1. The partitions' extents tile the offsets: every offset is in exactly one.
//! 2. All extents have the same length, except that the last may be shorter by fewer than P offsets.
//!
//! Source: Ghodsi 2006, symmetric replication; Glendenning et al. 2011, Scatter (groups on a ring).

use crate::space::{Extent, Offset, Position, Slot, Space};
use core::fmt;
use serde::{Deserialize, Serialize};

/// The bit that marks the id of a shared log.
const SHARED_LOG_BIT: u32 = 1 << 31;

/// The number of a partition, `0..P`. Where it names a log, it can also be the id of a shared log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PartitionId(pub u32);

impl PartitionId {
    /// The id of the shared log whose members have this hash. It is never `u32::MAX`, which frames reserve.
    pub fn of_shared_log(hash: u64) -> PartitionId {
        let [a, b, c, d, ..] = hash.to_le_bytes();
        PartitionId((u32::from_le_bytes([a, b, c, d]) | SHARED_LOG_BIT).min(u32::MAX - 1))
    }

    /// Whether it names a shared log instead of a partition.
    #[inline]
    pub fn is_shared_log(self) -> bool {
        self.0 & SHARED_LOG_BIT != 0
    }

    /// The partition's place in a list of all partitions.
    #[inline]
    pub fn index(self) -> usize {
        usize::try_from(self.0).expect("no supported platform has fewer than 32 bits")
    }
}

impl fmt::Display for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_shared_log() { write!(f, "log-{:08x}", self.0) } else { write!(f, "p{}", self.0) }
    }
}

/// The partitioning of the key space, identical on every node of a ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Partitions {
    space: Space,
    count: u32,
}

impl Partitions {
    /// The default P.
    pub const COUNT_DEFAULT: u32 = 1024;
    /// The largest P.
    pub const COUNT_MAX: u32 = 65_536;

    /// Splits `space` into `count` partitions. `count` must be a power of two, at most [`Self::COUNT_MAX`].
    pub fn new(space: Space, count: u32) -> Option<Partitions> {
        (count.is_power_of_two() && count <= Self::COUNT_MAX).then_some(Partitions { space, count })
    }

    /// The identifier space that is partitioned.
    pub fn space(&self) -> &Space {
        &self.space
    }

    /// P, the number of partitions.
    pub fn count(&self) -> u32 {
        self.count
    }

    /// All partitions, in order.
    pub fn all(&self) -> impl ExactSizeIterator<Item = PartitionId> + use<> {
        (0..self.count).map(PartitionId)
    }

    /// Whether `partition` exists. Use this to validate ids from peers and clients.
    pub fn contains(&self, partition: PartitionId) -> bool {
        partition.0 < self.count
    }

    /// The partition, slot and offset of a key, with one hash.
    pub fn locate(&self, key: &[u8]) -> (PartitionId, Slot, Offset) {
        let (slot, offset) = self.space.locate(key);
        (self.of(offset), slot, offset)
    }

    /// The partition of an offset. An offset beyond the space maps to the last partition.
    pub fn of(&self, offset: Offset) -> PartitionId {
        // The length overflows to 2^128 only if there is a single partition.
        let number = self.length_less_one().checked_add(1).map_or(0, |length| offset / length);
        PartitionId(u32::try_from(number).unwrap_or(u32::MAX).min(self.count - 1))
    }

    /// The offsets of a partition. Panics if there is no such partition.
    pub fn extent(&self, partition: PartitionId) -> Extent {
        let lo = self.first_offset(partition);
        Extent::new(lo, lo.saturating_add(self.length_less_one()).min(self.space.whole().hi))
    }

    /// The position of the partition's first offset in `slot`, from which `compute_placement` finds a
    /// replica.
    pub fn position(&self, partition: PartitionId, slot: Slot) -> Position {
        self.space.position(slot, self.first_offset(partition))
    }

    /// The partition's own position on the Chord ring: partition p of P is at p/P of the circle.
    pub fn chord_position(&self, partition: PartitionId) -> Position {
        u128::from(partition.0).unbounded_shl(128 - self.count.trailing_zeros())
    }

    fn first_offset(&self, partition: PartitionId) -> Offset {
        assert!(self.contains(partition), "{partition} is one of {} partitions", self.count);
        let number = u128::from(partition.0);
        number * self.length_less_one() + number
    }

    /// The length of an extent minus one. The length itself may be 2^128, which does not fit.
    fn length_less_one(&self) -> u128 {
        self.space.whole().hi >> self.count.trailing_zeros()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const RS: [u8; 5] = [1, 3, 4, 5, 7];

    fn partitions() -> impl Strategy<Value = Partitions> {
        (0usize..5, 0u32..=16).prop_map(|(r, log)| {
            Partitions::new(Space::new(RS[r]).expect("a valid factor"), 1 << log).expect("a valid count")
        })
    }

    #[test]
    fn extents_tile_all_offsets() {
        for r in RS {
            let space = Space::new(r).expect("a valid factor");
            for log in 0..=16 {
                let partitions = Partitions::new(space, 1 << log).expect("a valid count");
                let mut all = partitions.all().map(|p| partitions.extent(p));
                let first = all.next().expect("at least one");
                assert_eq!(first.lo, 0);
                let last = all.fold(first, |before, next| {
                    assert!(before.is_followed_by(&next), "{before:?} {next:?}");
                    assert!(next.hi - next.lo <= before.hi - before.lo);
                    next
                });
                assert_eq!(last.hi, space.whole().hi);
                assert!((first.hi - first.lo) - (last.hi - last.lo) < u128::from(partitions.count()));
            }
        }
    }

    #[test]
    fn the_count_must_be_a_power_of_two_within_the_limit() {
        let space = Space::new(3).expect("a valid factor");
        for bad in [0, 3, 1000, 131_072, u32::MAX] {
            assert!(Partitions::new(space, bad).is_none(), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn an_offset_is_in_the_extent_of_its_partition(p in partitions(), hash: u128) {
            let (_, offset) = p.space().locate_hash(hash);
            let partition = p.of(offset);
            prop_assert!(p.contains(partition) && p.extent(partition).contains(offset));
        }

        #[test]
        fn a_key_is_located_as_the_space_does(p in partitions(), key: Vec<u8>) {
            let (partition, slot, offset) = p.locate(&key);
            prop_assert_eq!((slot, offset), p.space().locate(&key));
            prop_assert_eq!(partition, p.of(offset));
        }

        #[test]
        fn replicas_are_a_step_apart(p in partitions(), number: u32) {
            let partition = PartitionId(number % p.count());
            for slot in p.space().slots() {
                prop_assert_eq!(p.space().split(p.position(partition, slot)), (slot, p.extent(partition).lo));
            }
            let (slot, offset) = p.space().split(p.chord_position(partition));
            prop_assert_eq!(p.space().position(slot, offset), p.chord_position(partition));
        }
    }
}
