//! Measures ranges of keys by the summaries of their tree, so that the work hardly depends on their number.
//!
//! Invariant: a key has the same size here as in the quota of a collection, and that size is the same in all
//! releases.

use crate::key::Key;
use crate::packed_map::{Cursor, Direction, Passed, Summary};
use crate::record::Index;
use ring::to_u64;
use serde::{Deserialize, Serialize};

/// What a key counts besides its name and its value.
pub const KEY_OVERHEAD_BYTES: u64 = 148;

/// The number and the size of some keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Their number.
    pub keys: u64,
    /// Their names and values, and [`KEY_OVERHEAD_BYTES`] for each.
    pub bytes: u64,
}

impl Usage {
    /// The usage of one key whose value has this encoded size.
    pub fn of_key(key: &Key, value_bytes: u64) -> Usage {
        let fixed_bytes = KEY_OVERHEAD_BYTES + to_u64(key.as_bytes().len());
        Usage { keys: 1, bytes: fixed_bytes.saturating_add(value_bytes) }
    }

    /// The usage of the live keys of a subtree.
    #[inline]
    pub(crate) fn of_summary(summary: Summary) -> Usage {
        let keys = to_u64(summary.live);
        Usage { keys, bytes: to_u64(summary.live_bytes) + KEY_OVERHEAD_BYTES * keys }
    }

    /// Adds other keys. Their numbers may come from a peer, so nothing overflows.
    #[inline]
    pub fn add(&mut self, other: Usage) {
        self.keys = self.keys.saturating_add(other.keys);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }

    /// Takes away some of its keys.
    pub fn subtract(&mut self, other: Usage) {
        self.keys = self.keys.saturating_sub(other.keys);
        self.bytes = self.bytes.saturating_sub(other.bytes);
    }
}

/// Passes over a range of keys in ascending order, and measures it in parts.
pub trait Meter<'a> {
    /// The first key that it has not passed. In a collection, that key may be deleted.
    fn next_key(&mut self) -> Option<&'a Key>;

    /// Passes that key.
    fn pass_key(&mut self) -> Usage;

    /// Passes the keys before `end`, or all of them. Each key or subtree takes one of the steps, and it stops
    /// early when those are used up.
    fn pass_before(&mut self, end: Option<&Key>, steps: &mut usize) -> Usage;
}

/// Measures the stored plain keys, whatever their locks will write.
pub(crate) struct PlainMeter<'a>(pub(crate) Cursor<'a, Index>);

impl<'a> Meter<'a> for PlainMeter<'a> {
    #[inline]
    fn next_key(&mut self) -> Option<&'a Key> {
        self.0.first_key()
    }

    #[inline]
    fn pass_key(&mut self) -> Usage {
        self.0.next().map(|stored| Usage::of_summary(Summary::of(stored))).unwrap_or_default()
    }

    fn pass_before(&mut self, end: Option<&Key>, steps: &mut usize) -> Usage {
        // Every subtree can be passed whole, so the steps are few and it need not stop early.
        let (mut part, mut usage) = (self.0.split_to(self.0.len_before(end)), Usage::default());
        while let Some(passed) = part.step(Direction::Ascending, &|_| true) {
            *steps = steps.saturating_sub(1);
            usage.add(Usage::of_summary(match passed {
                Passed::Entry(stored) => Summary::of(stored),
                Passed::Subtree(summary) => summary,
            }));
        }
        usage
    }
}
