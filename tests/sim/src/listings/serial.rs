//! Checks strict serializability by searching for an order in which a map would have given every result.
//!
//! Two kinds of change have no known time: the expiry of a key with a TTL, and a single write whose outcome
//! is unknown. The search applies those only just before a read that needs them, which loses no order.
//!
//! Source: Wing and Gong 1993, with the cache of Lowe 2017.

use core::fmt;
use std::collections::{BTreeMap, BTreeSet};
use store::Key;
use store::collection::KeyRange;

/// The search gives up after this many configurations.
const VISITS_MAX: usize = 300_000;

/// What a transaction has read, before its own writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seen {
    /// The range had exactly these keys, each from the write with this id.
    Keys(KeyRange, BTreeMap<Key, u64>),
    /// The range had this many keys.
    Count(KeyRange, u64),
}

/// A value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stored {
    /// The id of its write.
    pub id: u64,
    /// Whether it may vanish at any time.
    pub has_ttl: bool,
}

/// A transaction, a single operation, a snapshot or a backup that has taken effect, or may have.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    /// The sequence number of its first request.
    pub invoked: u64,
    /// That of its last reply; `None` if its outcome is unknown.
    pub completed: Option<u64>,
    /// Its reads.
    pub reads: Vec<Seen>,
    /// Its writes. `None` is a deletion.
    pub writes: BTreeMap<Key, Option<Stored>>,
}

impl fmt::Display for Observed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Observed { invoked, completed, reads, writes } = self;
        write!(f, "[{invoked} .. {completed:?}] read {reads:?}, wrote {writes:?}")
    }
}

/// How a search has ended.
#[derive(Debug, PartialEq, Eq)]
pub enum SerialOrder {
    /// There is one.
    Found,
    /// There is none. The text shows where the longest order has ended.
    Impossible(String),
    /// The search has given up.
    Undecided,
}

/// A prefix of an order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Prefix {
    keys: BTreeMap<Key, Stored>,
    is_applied: Vec<bool>,
}

impl Prefix {
    fn keys_in<'a>(&'a self, span: &'a KeyRange) -> impl Iterator<Item = (&'a Key, &'a Stored)> {
        self.keys.iter().filter(move |(key, _)| span.contains(key))
    }

    fn shows(&self, seen: &Seen) -> bool {
        match seen {
            Seen::Keys(span, keys) => self.keys_in(span).map(|(key, stored)| (key, &stored.id)).eq(keys),
            Seen::Count(span, count) => ring::to_u64(self.keys_in(span).count()) == *count,
        }
    }

    fn apply(&mut self, position: usize, observed: &Observed) {
        self.is_applied[position] = true;
        for (key, write) in &observed.writes {
            match write {
                Some(stored) => _ = self.keys.insert(key.clone(), *stored),
                None => _ = self.keys.remove(key),
            }
        }
    }

    /// All ways in which expiries can bring a range down to this many keys.
    fn with_count(&self, span: &KeyRange, count: u64) -> Vec<Prefix> {
        let expiring: Vec<&Key> =
            self.keys_in(span).filter(|(_, stored)| stored.has_ttl).map(|(key, _)| key).collect();
        let excess = ring::to_u64(self.keys_in(span).count()).checked_sub(count);
        let subsets =
            (0..1_u32 << expiring.len()).filter(|bits| Some(u64::from(bits.count_ones())) == excess);
        let without = |bits: u32| {
            let mut prefix = self.clone();
            for (_, key) in expiring.iter().enumerate().filter(|(bit, _)| (bits >> bit) & 1 == 1) {
                prefix.keys.remove(*key);
            }
            prefix
        };
        subsets.map(without).collect()
    }
}

struct Search<'a> {
    history: &'a [Observed],
    /// For each entry, whether it is applied only for a read that needs it.
    is_lazy: Vec<bool>,
}

impl<'a> Search<'a> {
    fn new(history: &'a [Observed]) -> Search<'a> {
        let reads = || history.iter().flat_map(|observed| &observed.reads);
        let is_counted =
            |key: &Key| reads().any(|seen| matches!(seen, Seen::Count(span, _) if span.contains(key)));
        let is_lazy = |observed: &Observed| {
            observed.completed.is_none()
                && observed.reads.is_empty()
                && observed.writes.len() == 1
                && observed
                    .writes
                    .iter()
                    .all(|(key, write)| !write.is_some_and(|w| w.has_ttl) && !is_counted(key))
        };
        Search { history, is_lazy: history.iter().map(is_lazy).collect() }
    }

    /// The entries that may come next, because nothing that is left had ended before they began. `None` if
    /// all that have completed are applied.
    fn candidates(&self, prefix: &Prefix) -> Option<Vec<usize>> {
        let left = || (0..self.history.len()).filter(|position| !prefix.is_applied[*position]);
        let first_end = left().filter_map(|position| self.history[position].completed).min()?;
        Some(left().filter(|position| self.history[*position].invoked < first_end).collect())
    }

    /// Applies the expiries and the lazy writes that a listing needs, as far as there are any.
    fn adapt(&self, prefix: &mut Prefix, candidates: &[usize], span: &KeyRange, seen: &BTreeMap<Key, u64>) {
        let keys: BTreeSet<Key> =
            prefix.keys_in(span).map(|(key, _)| key).chain(seen.keys()).cloned().collect();
        for key in keys {
            let (stored, wanted) = (prefix.keys.get(&key).copied(), seen.get(&key).copied());
            let is_fit = |position: &usize| {
                let write = self.history[*position].writes.get(&key);
                self.is_lazy[*position]
                    && !prefix.is_applied[*position]
                    && write.is_some_and(|write| write.map(|stored| stored.id) == wanted)
            };
            if stored.map(|stored| stored.id) == wanted {
                continue;
            } else if wanted.is_none() && stored.is_some_and(|stored| stored.has_ttl) {
                prefix.keys.remove(&key);
            } else if let Some(position) = candidates.iter().copied().find(is_fit) {
                prefix.apply(position, &self.history[position]);
            }
        }
    }

    /// The prefixes that end with this entry.
    fn extend(&self, prefix: &Prefix, candidates: &[usize], position: usize) -> Vec<Prefix> {
        let (observed, mut adapted) = (&self.history[position], prefix.clone());
        for seen in &observed.reads {
            if let Seen::Keys(span, keys) = seen {
                self.adapt(&mut adapted, candidates, span, keys);
            }
        }
        let mut longer = vec![adapted];
        for seen in &observed.reads {
            if let Seen::Count(span, count) = seen {
                longer = longer.iter().flat_map(|prefix| prefix.with_count(span, *count)).collect();
            }
        }
        // All reads have to hold together.
        longer.retain(|prefix| observed.reads.iter().all(|seen| prefix.shows(seen)));
        longer.iter_mut().for_each(|prefix| prefix.apply(position, observed));
        longer
    }

    fn describe(&self, prefix: &Prefix) -> String {
        let next = self.candidates(prefix).unwrap_or_default();
        let lines: Vec<String> = next.iter().map(|position| self.history[*position].to_string()).collect();
        format!("no serial order goes on from {:?} with any of\n{}", prefix.keys, lines.join("\n"))
    }
}

/// Searches for a serial order that respects real time. It starts without any key.
pub fn search(history: &[Observed]) -> SerialOrder {
    let search = Search::new(history);
    let start = Prefix { keys: BTreeMap::new(), is_applied: vec![false; history.len()] };
    let (mut stack, mut visited, mut longest) = (vec![start.clone()], BTreeSet::new(), (0, start));
    while let Some(prefix) = stack.pop() {
        let Some(mut candidates) = search.candidates(&prefix) else { return SerialOrder::Found };
        if !visited.insert(prefix.clone()) {
            continue;
        } else if visited.len() > VISITS_MAX {
            return SerialOrder::Undecided;
        }
        // An entry that only reads, and fits as the keys are, can as well come now as later.
        let is_free = |position: &usize| {
            let Observed { reads, writes, .. } = &history[*position];
            writes.is_empty() && reads.iter().all(|seen| prefix.shows(seen))
        };
        if let Some(free) = candidates.iter().copied().find(is_free) {
            candidates = vec![free];
        }
        // The one that has ended first is pushed last, and so tried first.
        candidates
            .sort_by_key(|position| core::cmp::Reverse(history[*position].completed.unwrap_or(u64::MAX)));
        for position in candidates.iter().filter(|position| !search.is_lazy[**position]) {
            stack.extend(search.extend(&prefix, &candidates, *position));
        }
        let applied =
            prefix.is_applied.iter().zip(history).filter(|(is, entry)| **is && entry.completed.is_some());
        let length = applied.count();
        if length > longest.0 {
            longest = (length, prefix);
        }
    }
    SerialOrder::Impossible(search.describe(&longest.1))
}
