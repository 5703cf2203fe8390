//! The ring's identifier space: R slots, each a copy of the same range of offsets.
//!
//! The space is a circle of nearly 2^128 positions, divided into R slots of STEP offsets each. R is the
//! number of copies with which the ring was created, so that no key moves when that number changes. A key
//! hashes to an offset, which decides its partition. The same offset in each slot gives R evenly spaced
//! positions (symmetric replication).
//!
//! An extent is an inclusive range of offsets, so the full range needs no special case even when STEP is
//! 2^128 (R = 1).
//!
//! Invariants:
//! 1. `position(slot, offset)` increases with the lexicographic order of (slot, offset).
//! 2. `locate` depends only on the key's bytes and R.
//!
//! Source: Ghodsi 2006, symmetric replication; `docs/design/placement.md`.

use core::fmt;
use sha2::{Digest, Sha256};

/// The number of a replica's slot, `0..R`.
pub type Slot = u8;
/// The offset of a key within a slot, `0..STEP`.
pub type Offset = u128;
/// A point on the ring, `0..R*STEP`.
pub type Position = u128;

/// An inclusive, non-empty range of offsets.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Extent {
    /// The first offset.
    pub lo: Offset,
    /// The last offset.
    pub hi: Offset,
}

impl Extent {
    /// The extent `lo..=hi`. Panics if it is empty.
    pub fn new(lo: Offset, hi: Offset) -> Extent {
        assert!(lo <= hi, "an extent is never empty");
        Extent { lo, hi }
    }

    /// The extent of one offset.
    pub fn point(offset: Offset) -> Extent {
        Extent { lo: offset, hi: offset }
    }

    /// Whether `offset` lies inside.
    pub fn contains(&self, offset: Offset) -> bool {
        self.lo <= offset && offset <= self.hi
    }

    /// Whether all of `other` lies inside.
    pub fn covers(&self, other: &Extent) -> bool {
        self.lo <= other.lo && other.hi <= self.hi
    }

    /// Whether `other` begins right after `self` ends.
    pub fn is_followed_by(&self, other: &Extent) -> bool {
        self.hi.checked_add(1) == Some(other.lo)
    }
}

impl fmt::Debug for Extent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{:08x}..{:08x}]", self.lo >> 96, self.hi >> 96)
    }
}

/// The identifier space of a ring with replication factor R.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    r: u8,
    last_offset: u128,
}

impl Space {
    /// The space for replication factor `r`, one of 1, 3, 4, 5, 7.
    pub fn new(r: u8) -> Option<Space> {
        let last_offset = match r {
            1 => u128::MAX,
            3 | 4 | 5 | 7 => {
                let (whole, rest) = (u128::MAX / u128::from(r), u128::MAX % u128::from(r));
                // STEP is floor(2^128 / r), and 2^128 does not fit. STEP is `whole + 1` if r divides 2^128,
                // and `whole` otherwise.
                if rest == u128::from(r) - 1 { whole } else { whole - 1 }
            }
            _ => return None,
        };
        Some(Space { r, last_offset })
    }

    /// The replication factor R with which the ring was created. The number of copies is in its
    /// [`crate::layout::Layout`].
    pub fn factor(&self) -> u8 {
        self.r
    }

    /// The slots, `0..R`.
    pub fn slots(&self) -> core::ops::Range<Slot> {
        0..self.r
    }

    /// A majority of the slots.
    pub fn quorum(&self) -> usize {
        usize::from(self.r / 2) + 1
    }

    /// The extent of all offsets.
    pub fn whole(&self) -> Extent {
        Extent { lo: 0, hi: self.last_offset }
    }

    /// STEP, the length of a slot. `None` if it is 2^128 (R = 1).
    pub fn step(&self) -> Option<u128> {
        self.last_offset.checked_add(1)
    }

    /// R*STEP, the length of the ring. `None` if it is 2^128.
    fn total(&self) -> Option<u128> {
        self.step().and_then(|s| s.checked_mul(u128::from(self.r)))
    }

    /// The slot and offset of a key: the first 128 bits of SHA-256 of its bytes, divided by STEP.
    pub fn locate(&self, key: &[u8]) -> (Slot, Offset) {
        let digest = Sha256::digest(key);
        let mut first = [0u8; 16];
        first.copy_from_slice(&digest[..16]);
        self.locate_hash(u128::from_be_bytes(first))
    }

    /// The slot and offset of a key's hash.
    pub fn locate_hash(&self, hash: u128) -> (Slot, Offset) {
        match self.step() {
            None => (0, hash),
            Some(step) => {
                let slot = u8::try_from((hash / step).min(u128::from(self.r - 1))).unwrap_or(self.r - 1);
                (slot, hash % step)
            }
        }
    }

    /// The position of `offset` in `slot`.
    pub fn position(&self, slot: Slot, offset: Offset) -> Position {
        assert!(slot < self.r && offset <= self.last_offset, "a position inside the space");
        self.step().map_or(offset, |s| u128::from(slot) * s + offset)
    }

    /// The slot and offset of a position. A position beyond the space maps to the last one.
    pub fn split(&self, position: Position) -> (Slot, Offset) {
        match self.step() {
            None => (0, position),
            Some(step) => {
                let slot = position / step;
                if slot >= u128::from(self.r) {
                    return (self.r - 1, self.last_offset);
                }
                (u8::try_from(slot).unwrap_or(0), position % step)
            }
        }
    }

    /// `position + distance` around the ring.
    pub fn add(&self, position: Position, distance: u128) -> Position {
        match self.total() {
            None => position.wrapping_add(distance),
            Some(total) => {
                let (p, d) = (position % total, distance % total);
                if p >= total - d { p - (total - d) } else { p + d }
            }
        }
    }

    /// The distance clockwise from `from` to `to`, zero if they are equal.
    pub fn distance(&self, from: Position, to: Position) -> u128 {
        match self.total() {
            None => to.wrapping_sub(from),
            Some(total) if to >= from => (to - from) % total,
            Some(total) => total - (from - to),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const RS: [u8; 5] = [1, 3, 4, 5, 7];

    #[test]
    fn step_is_the_floor_of_two_to_128_over_r() {
        assert_eq!(Space::new(4).and_then(|s| s.step()), Some(1 << 126));
        assert_eq!(Space::new(3).and_then(|s| s.step()), Some(u128::MAX / 3));
        assert_eq!(Space::new(5).and_then(|s| s.step()), Some(u128::MAX / 5));
        assert_eq!(Space::new(1).and_then(|s| s.step()), None);
        assert!(Space::new(2).is_none() && Space::new(6).is_none() && Space::new(0).is_none());
    }

    #[test]
    fn the_last_hash_belongs_to_the_last_slot() {
        for r in RS {
            let s = Space::new(r).expect("a valid factor");
            assert_eq!(s.locate_hash(u128::MAX).0, r - 1);
        }
    }

    proptest! {
        #[test]
        fn a_position_splits_into_the_slot_and_offset_it_was_made_of(r in 0usize..5, h: u128, i: u8) {
            let s = Space::new(RS[r]).expect("a valid factor");
            let (_, o) = s.locate_hash(h);
            let slot = i % s.factor();
            prop_assert_eq!(s.split(s.position(slot, o)), (slot, o));
        }

        #[test]
        fn distance_undoes_add(r in 0usize..5, a: u128, d: u128) {
            let s = Space::new(RS[r]).expect("a valid factor");
            let (sl, o) = s.split(a);
            let a = s.position(sl, o);
            let b = s.add(a, d);
            prop_assert_eq!(s.add(a, s.distance(a, b)), b);
        }
    }
}
