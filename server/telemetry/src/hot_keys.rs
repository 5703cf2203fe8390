//! Tracks the keys that this node's clients use most, and those on which transactions conflict.
//!
//! The first operations of an interval are all counted. Later ones are sampled and weighted, so the cost on a
//! busy node is negligible. Counts decay exponentially, so keys that are no longer hot disappear.
//!
//! Invariants:
//! 1. At most `KEYS_MAX` keys are tracked, however many are used.
//!
//! Source: Metwally, Agrawal, El Abbadi: "Efficient Computation of Frequent and Top-k Elements in Data Streams"
//! (2005), the algorithm Space-Saving.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use store::Key;

/// Limit on tracked keys.
const KEYS_MAX: usize = 128;
/// Limit on reported keys.
const KEYS_REPORTED: usize = 20;
/// The first this many operations of an interval are all counted.
const UNSAMPLED_OPERATIONS: u64 = 256;
/// After those, one operation in this many is counted, with this weight. It is prime, so that sampling does not
/// alias with a periodic access pattern.
const SAMPLE_ONE_IN: u32 = 17;
/// After this many operations in an interval, sampling becomes sparser.
const BUSY_OPERATIONS: u64 = 2048;
const BUSY_SAMPLE_ONE_IN: u32 = 101;
/// The factor by which counts shrink in each interval.
const DECAY: f64 = 0.9;
/// The number of intervals that a count represents: the sum of the powers of [`DECAY`].
const WINDOW_INTERVALS: f64 = 10.0;
/// A key with a lower count is dropped.
const COUNT_MIN: f64 = 0.05;

#[derive(Clone, Copy, Debug, Default)]
struct Count {
    operations: f64,
    conflicts: f64,
}

/// The reported estimates for one key.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct KeyActivity {
    pub key: Key,
    /// Operations per interval.
    pub operations: f64,
    /// Conflicts in the whole decay window.
    pub conflicts: f64,
}

/// Approximate counts for the most used keys.
#[derive(Debug, Default)]
pub struct HotKeys {
    counts: Mutex<BTreeMap<Key, Count>>,
    interval_operations: AtomicU64,
}

impl HotKeys {
    /// Records that a client accessed a key.
    pub fn record_access(&self, key: &Key) {
        let n = self.interval_operations.fetch_add(1, Ordering::Relaxed);
        let one_of = match n {
            ..UNSAMPLED_OPERATIONS => 1,
            UNSAMPLED_OPERATIONS..BUSY_OPERATIONS => SAMPLE_ONE_IN,
            BUSY_OPERATIONS.. => BUSY_SAMPLE_ONE_IN,
        };
        if n.is_multiple_of(u64::from(one_of)) {
            self.add(key, Count { operations: f64::from(one_of), conflicts: 0.0 });
        }
    }

    /// Records a transaction conflict on a key.
    pub(crate) fn record_conflict(&self, key: &Key) {
        self.add(key, Count { operations: 0.0, conflicts: 1.0 });
    }

    fn add(&self, key: &Key, more: Count) {
        let mut all = self.counts.lock();
        let mut count = more;
        if let Some(c) = all.get(key) {
            count =
                Count { operations: c.operations + more.operations, conflicts: c.conflicts + more.conflicts };
        } else if all.len() >= KEYS_MAX {
            let weight = |c: &Count| c.operations + c.conflicts;
            let least = all.iter().min_by(|a, b| weight(a.1).total_cmp(&weight(b.1)));
            let Some((least, c)) = least.map(|(k, c)| (k.clone(), *c)) else { return };
            all.remove(&least);
            // The new key may have been evicted earlier, so it inherits the evicted count (Space-Saving).
            count.operations += c.operations;
        }
        all.insert(key.clone(), count);
    }

    /// Ends an interval and decays all counts.
    pub fn decay(&self) {
        self.interval_operations.store(0, Ordering::Relaxed);
        self.counts.lock().retain(|_, c| {
            (c.operations, c.conflicts) = (c.operations * DECAY, c.conflicts * DECAY);
            c.operations + c.conflicts > COUNT_MIN
        });
    }

    /// The hottest keys, ordered by the sum of operations and conflicts.
    pub(crate) fn top(&self) -> Vec<KeyActivity> {
        let all = self.counts.lock();
        let hot = |(key, c): (&Key, &Count)| KeyActivity {
            key: key.clone(),
            operations: c.operations / WINDOW_INTERVALS,
            conflicts: c.conflicts,
        };
        let mut all: Vec<KeyActivity> = all.iter().map(hot).collect();
        all.sort_by(|a, b| {
            let weight = |h: &KeyActivity| h.operations + h.conflicts;
            weight(b).total_cmp(&weight(a)).then_with(|| a.key.cmp(&b.key))
        });
        all.truncate(KEYS_REPORTED);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hot_key_is_found_among_many_and_the_memory_is_bounded() {
        let hot = HotKeys::default();
        let key = |i: u32| Key::new(format!("cold {i}").as_bytes());
        for i in 0..40_000u32 {
            hot.record_access(&key(i));
            // Every fourth operation, in a strictly periodic pattern.
            if i % 3 == 0 {
                hot.record_access(&Key::new(b"hot"));
            }
        }
        let top = hot.top();
        assert_eq!(top.first().map(|h| h.key.clone()), Some(Key::new(b"hot")));
        assert!(top.len() == KEYS_REPORTED && hot.counts.lock().len() == KEYS_MAX);
        // The true count is 13 334. The estimate may be off by the smallest tracked count.
        let in_span = top[0].operations * WINDOW_INTERVALS;
        assert!((9_000.0..18_000.0).contains(&in_span), "{in_span}");
    }

    #[test]
    fn unused_keys_decay_away() {
        let hot = HotKeys::default();
        hot.record_access(&Key::new(b"a"));
        hot.record_conflict(&Key::new(b"b"));
        assert_eq!(hot.top().len(), 2);
        (0..60).for_each(|_| hot.decay());
        assert_eq!(hot.top(), Vec::new());
    }
}
