//! Tracks the keys that this node's clients use most, and those on which writes conflict, plain or in a
//! collection.
//!
//! An *interval* is the time between two samples of the node's metrics. The first operations of an interval
//! are all counted. Later ones are sampled and weighted, so the cost on a busy node is negligible. Counts
//! decay exponentially, so keys that are no longer hot disappear.
//!
//! Invariants:
//! 1. At most `KEYS_MAX` keys are tracked, however many are used.
//! 2. An operation that is not sampled takes no lock and allocates nothing.
//!
//! Source: Metwally, Agrawal, El Abbadi: "Efficient Computation of Frequent and Top-k Elements in Data
//! Streams" (2005), the algorithm Space-Saving.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use store::Key;

/// Limit on tracked keys.
const KEYS_MAX: usize = 128;
/// The first this many operations of an interval are all counted.
const UNSAMPLED_OPERATIONS: u64 = 256;
/// After those, one operation in this many is counted, with this weight. It is prime, so that sampling does
/// not alias with a periodic access pattern.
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
    /// The part of `operations` that may belong to other keys. It keeps the key in the table, but is not
    /// reported.
    doubtful_operations: f64,
    conflicts: f64,
}

/// The name of a collection, or `None` for a plain key, and the key.
type QualifiedKey = (Option<Key>, Key);

/// The reported estimates for one key.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct KeyActivity {
    /// `None` for a plain key.
    pub collection: Option<Key>,
    pub key: Key,
    /// Operations per interval.
    pub operations: f64,
    /// Conflicts in the whole decay window.
    pub conflicts: f64,
}

/// Approximate counts for the most used keys.
#[derive(Debug, Default)]
pub struct HotKeys {
    counts: Mutex<BTreeMap<QualifiedKey, Count>>,
    interval_operations: AtomicU64,
}

impl HotKeys {
    /// Records that a client accessed a key. If the access is sampled, returns how many it stands for.
    #[inline]
    pub fn record_access(&self, collection: Option<&Key>, key: &Key) -> Option<u32> {
        let n = self.interval_operations.fetch_add(1, Ordering::Relaxed);
        let weight = match n {
            ..UNSAMPLED_OPERATIONS => 1,
            UNSAMPLED_OPERATIONS..BUSY_OPERATIONS if n.is_multiple_of(SAMPLE_ONE_IN.into()) => SAMPLE_ONE_IN,
            BUSY_OPERATIONS.. if n.is_multiple_of(BUSY_SAMPLE_ONE_IN.into()) => BUSY_SAMPLE_ONE_IN,
            _ => return None,
        };
        self.add(collection, key, Count { operations: f64::from(weight), ..Count::default() });
        Some(weight)
    }

    /// Records conflicts on a key.
    pub fn record_conflicts(&self, collection: Option<&Key>, key: &Key, count: u32) {
        self.add(collection, key, Count { conflicts: f64::from(count), ..Count::default() });
    }

    fn add(&self, collection: Option<&Key>, key: &Key, more: Count) {
        let key = (collection.cloned(), key.clone());
        let mut all = self.counts.lock();
        if let Some(c) = all.get_mut(&key) {
            c.operations += more.operations;
            c.conflicts += more.conflicts;
            return;
        }
        // A sample of weight 17 proves only one operation on a new key, so the other 16 are doubtful.
        // Otherwise a bulk load would show keys that it wrote once as hot.
        let mut count = Count { doubtful_operations: (more.operations - 1.0).max(0.0), ..more };
        if all.len() >= KEYS_MAX {
            let weight = |c: &Count| c.operations + c.conflicts;
            let least = all.iter().min_by(|a, b| weight(a.1).total_cmp(&weight(b.1)));
            let Some((least, c)) = least.map(|(k, c)| (k.clone(), *c)) else { return };
            all.remove(&least);
            // The new key may have been evicted earlier, so it inherits the evicted count (Space-Saving).
            count.operations += c.operations;
            count.doubtful_operations += c.operations;
        }
        all.insert(key, count);
    }

    /// Ends an interval and decays all counts.
    pub fn decay(&self) {
        self.interval_operations.store(0, Ordering::Relaxed);
        self.counts.lock().retain(|_, c| {
            (c.operations, c.conflicts) = (c.operations * DECAY, c.conflicts * DECAY);
            c.doubtful_operations *= DECAY;
            c.operations + c.conflicts > COUNT_MIN
        });
    }

    /// The tracked keys, ordered by the sum of operations and conflicts.
    pub(crate) fn top(&self) -> Vec<KeyActivity> {
        let all = self.counts.lock();
        let hot = |((collection, key), c): (&QualifiedKey, &Count)| KeyActivity {
            collection: collection.clone(),
            key: key.clone(),
            operations: (c.operations - c.doubtful_operations) / WINDOW_INTERVALS,
            conflicts: c.conflicts,
        };
        let mut all: Vec<KeyActivity> = all.iter().map(hot).collect();
        all.sort_by(|a, b| {
            let weight = |h: &KeyActivity| h.operations + h.conflicts;
            weight(b).total_cmp(&weight(a)).then_with(|| a.key.cmp(&b.key))
        });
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
            hot.record_access(None, &key(i));
            // Every fourth operation, in a strictly periodic pattern.
            if i % 3 == 0 {
                hot.record_access(None, &Key::new(b"hot"));
            }
        }
        let top = hot.top();
        assert_eq!(top.first().map(|h| h.key.clone()), Some(Key::new(b"hot")));
        assert_eq!(top.len(), KEYS_MAX);
        // The true count is 13 334. The estimate may be off by the smallest tracked count.
        let in_span = top[0].operations * WINDOW_INTERVALS;
        assert!((9_000.0..18_000.0).contains(&in_span), "{in_span}");
        assert!(top[1].operations * WINDOW_INTERVALS < 1.5, "it was used once: {:?}", top[1]);
    }

    #[test]
    fn unused_keys_decay_away() {
        let hot = HotKeys::default();
        hot.record_access(None, &Key::new(b"a"));
        hot.record_conflicts(Some(&Key::new(b"jobs")), &Key::new(b"a"), 1);
        assert_eq!(hot.top().len(), 2);
        (0..60).for_each(|_| hot.decay());
        assert_eq!(hot.top(), Vec::new());
    }
}
