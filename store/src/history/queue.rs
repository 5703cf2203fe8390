//! The queue of recorded changes that one rule keeps in one partition, and the reads that watchers make of
//! it.
//!
//! A trim frees memory by discarding the oldest events of all keys, or only those of a few *hot* keys that
//! take most of the bytes. In the second case, the old events of other keys are *spared*: they move to a
//! second list. A *gap* remembers what each hot key has lost. After a trim of `hot` up to entry 14:
//!
//! ```text
//! before  floor 10                  events: 11 hot, 12 quiet, 13 hot, 14 hot, 15 hot
//! after   floor 10, gap (hot, 14)   spared: 12 quiet                  events: 15 hot
//! ```
//!
//! A watcher of `quiet` can still continue after entry 10, and a watcher of `hot` only after entry 14.
//!
//! Invariants:
//! 1. Every spared event is of an earlier entry than every other event.
//! 2. Every gap ends above the floor, and no two gaps have the same key.

use super::event::{Event, Floor, Loss};
use super::rule::Rule;
use super::segments::Events;
use crate::garbage::Garbage;
use crate::key::Key;
use crate::record::Index;
use serde::{Deserialize, Serialize};

/// A gap names its key by at most this many bytes, which keeps the metadata of a snapshot small.
const GAP_KEY_BYTES_MAX: usize = 256;

/// The name of a key in a gap or in a trim. Long keys that begin alike share it.
pub(super) fn gap_name(key: &Key) -> &[u8] {
    let bytes = key.as_bytes();
    &bytes[..bytes.len().min(GAP_KEY_BYTES_MAX)]
}

/// One key may lack its events up to a floor of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Gap {
    /// See [`gap_name`].
    pub(crate) key: Key,
    pub(crate) floor: Floor,
}

impl Gap {
    /// Whether the gap's key may have this prefix. Both are compared only as far as a gap names them.
    fn concerns(&self, prefix: &Key) -> bool {
        self.key.as_bytes().starts_with(gap_name(prefix))
    }
}

/// The history of one rule in one partition.
#[derive(Debug)]
pub struct Queue {
    /// An ID that no other queue of the partition has ever had.
    pub(crate) id: u64,
    pub(crate) rule: Rule,
    /// The floor of all keys without a gap.
    pub(crate) floor: Floor,
    pub(crate) gaps: Vec<Gap>,
    /// The events that a trim of hot keys has passed over.
    pub(crate) spared: Events,
    pub(crate) events: Events,
}

impl Queue {
    /// An empty queue whose rule starts after the entry at `index`.
    pub(crate) fn new(id: u64, rule: Rule, index: Index) -> Queue {
        let floor = Floor { index, loss: Loss::RuleStart };
        Queue { id, rule, floor, gaps: Vec::new(), spared: Events::default(), events: Events::default() }
    }

    /// Identifies it in its partition.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Its rule.
    pub fn rule(&self) -> &Rule {
        &self.rule
    }

    /// The floor after which the events of all keys are complete.
    pub fn floor(&self) -> Floor {
        self.highest_floor(|_| true)
    }

    /// The floor after which the events of this key are complete.
    pub fn floor_of(&self, key: &Key) -> Floor {
        self.highest_floor(|gap| gap.key.as_bytes() == gap_name(key))
    }

    /// The highest floor among the gaps that `counts` selects, or the queue's own floor if there is none
    /// (invariant 2).
    fn highest_floor(&self, counts: impl Fn(&Gap) -> bool) -> Floor {
        let floors = self.gaps.iter().filter(|gap| counts(gap)).map(|gap| gap.floor);
        floors.max_by_key(|floor| floor.index).unwrap_or(self.floor)
    }

    /// The number of its events.
    pub fn len(&self) -> usize {
        self.spared.len() + self.events.len()
    }

    /// Whether it has no event.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The sum of [`Event::memory_bytes`].
    pub fn bytes(&self) -> usize {
        self.spared.bytes() + self.events.bytes()
    }

    /// Its first event.
    pub fn oldest(&self) -> Option<&Event> {
        self.spared.oldest().or(self.events.oldest())
    }

    /// The events of the entries after `index`, in the order in which they were applied. Fails if some may be
    /// missing.
    pub fn after(&self, index: Index) -> Result<impl Iterator<Item = &Event> + use<'_>, Floor> {
        self.after_for(index, &[Key::new(b"")])
    }

    /// Like [`Queue::after`], but it fails only if events of keys with these prefixes may be missing. It does
    /// not filter the events.
    pub fn after_for<'a>(
        &'a self,
        index: Index,
        prefixes: &[Key],
    ) -> Result<impl Iterator<Item = &'a Event> + use<'a>, Floor> {
        let is_missed = |gap: &Gap| index < gap.floor.index && prefixes.iter().any(|p| gap.concerns(p));
        let floor = self.highest_floor(is_missed);
        if index < floor.index {
            return Err(floor);
        }
        Ok(self.spared.after(index).chain(self.events.after(index)))
    }

    /// The kept events of the entries up to `index`, newest first.
    pub fn back_from(&self, index: Index) -> impl Iterator<Item = &Event> + use<'_> {
        self.events.back_from(index).chain(self.spared.back_from(index))
    }

    /// Like [`Queue::back_from`] for a rule of collections, from the last event with at most this revision.
    pub fn back_from_version(&self, version: Index) -> impl Iterator<Item = &Event> + use<'_> {
        let index = self.events.index_at_version(version).or_else(|| self.spared.index_at_version(version));
        // No entry has the index 0, so the result is empty if all events are newer.
        self.back_from(index.unwrap_or(0))
    }

    /// Its first event of an entry after `index`.
    pub fn first_after(&self, index: Index) -> Option<&Event> {
        self.spared.after(index).next().or_else(|| self.events.after(index).next())
    }

    /// The number of its events of the entries after `index`.
    pub fn count_after(&self, index: Index) -> u64 {
        [&self.spared, &self.events].into_iter().map(|list| list.end() - list.number_after(index)).sum()
    }

    /// Its two lists, each with a number that no other list of the partition has had.
    pub(crate) fn lists(&self) -> [(u64, &Events); 2] {
        let [spared, events] = list_ids(self.id);
        [(spared, &self.spared), (events, &self.events)]
    }

    /// Discards all events, and begins again at this floor.
    pub(crate) fn restart(&mut self, floor: Floor, garbage: &mut Garbage) {
        self.clear(garbage);
        self.floor = floor;
    }

    /// Drops the events and the gaps. `garbage` frees the events later, a few at a time.
    pub(crate) fn clear(&mut self, garbage: &mut Garbage) {
        self.spared.clear(garbage);
        self.events.clear(garbage);
        self.gaps.clear();
    }
}

/// The numbers of the lists of the queue with this ID: that of the spared events, and that of the others.
pub(super) fn list_ids(queue: u64) -> [u64; 2] {
    // The ID in a received snapshot can be any number.
    let first = queue.wrapping_mul(2);
    [first, first + 1]
}
