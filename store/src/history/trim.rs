//! Chooses and applies the trims that discard the oldest events of a queue.
//!
//! A rule limits the bytes of its [`Queue`]. `push` trims a queue that exceeds the limit. For other limits, a
//! node chooses a [`Trim`] with `trim_for` and has it logged, and every replica applies it with `trim`.
//!
//! If a few *hot* keys hold most of a queue's bytes, a trim for bytes or memory discards only their events.
//! So a hot key costs its own history, and not that of the other keys in its partition. The events that such
//! a trim passes over move to the list `spared`, and each hot key gets a gap. After a trim of `hot` up to
//! entry 14:
//!
//! ```text
//! before  floor 10                  events: 11 hot, 12 quiet, 13 hot, 14 hot, 15 hot
//! after   floor 10, gap (hot, 14)   spared: 12 quiet                  events: 15 hot
//! ```

use super::event::{Event, Floor, Loss};
use super::queue::{Gap, Queue, gap_name};
use crate::garbage::Garbage;
use crate::key::Key;
use crate::record::Index;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The hot keys are estimated from this many events, at equal distances in bytes.
const SAMPLES: usize = 16;
/// A key with this many of the samples is hot. Together, the hot keys must have half of them.
const HOT_SAMPLES_MIN: usize = 3;
/// A trim of hot keys visits each event, so it ends after about this many. The next trim continues from
/// there.
const VISITED_EVENTS_MAX: u64 = 16 << 10;
/// A node that is short of memory cannot wait for more such trims than this. It trims all keys in one step
/// instead.
const MEMORY_TRIMS_MAX: u64 = 8;
/// The most gaps of a queue.
const GAPS_MAX: usize = 8;
/// A write that exceeds the rule's limit frees at least this fraction of the limit, so that few writes have
/// to choose a trim.
const FREED_DIVISOR: usize = 16;
/// An upper bound of the encoded length of a key.
const KEY_LENGTH_BYTES: usize = 8;

/// Discards the oldest events of one queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trim {
    /// The [`Queue::id`] of the queue to trim.
    pub queue: u64,
    /// The last entry whose events are discarded.
    pub up_to: Index,
    /// The reason, which a watcher that needed them gets to see.
    pub loss: Loss,
    /// If there are any, only these keys lose their events. A long key is cut to a prefix (`gap_name`), and
    /// stands for all keys that share it.
    pub hot_keys: Vec<Key>,
}

impl Trim {
    /// An upper bound of its encoded keys.
    pub fn wire_bytes(&self) -> usize {
        self.hot_keys.iter().map(|key| KEY_LENGTH_BYTES + key.as_bytes().len()).sum()
    }
}

impl Queue {
    /// The next trim towards freeing `bytes`, or `None` if the queue is empty. A trim of hot keys can free
    /// less, so the caller checks again.
    pub fn trim_for(&self, bytes: usize, loss: Loss) -> Option<Trim> {
        if let Some(trim) = self.choose_hot_key_trim(bytes, loss) {
            return Some(trim);
        }
        Some(Trim { queue: self.id, up_to: self.trim_point(bytes)?, loss, hot_keys: Vec::new() })
    }

    /// The last entry whose events have to go so that at least `bytes` are freed, or all that there are.
    pub(crate) fn trim_point(&self, bytes: usize) -> Option<Index> {
        // The spared events are older than all others, so they go first.
        let last = if bytes <= self.spared.bytes() || self.events.oldest().is_none() {
            self.spared.at_bytes(bytes)
        } else {
            self.events.at_bytes(bytes - self.spared.bytes())
        };
        last.map(|event| event.index)
    }

    /// A trim that discards only the events of hot keys. `None` if no key is hot, or if such trims would take
    /// too long.
    fn choose_hot_key_trim(&self, bytes: usize, loss: Loss) -> Option<Trim> {
        let hot_keys = self.hot_keys();
        if hot_keys.is_empty() {
            return None;
        }
        let mut up_to = self.events.at_bytes(bytes)?.index;
        // Events are numbered consecutively, so this is the count of those up to `up_to`.
        let visited = self.events.number_after(up_to) - self.events.first();
        if loss == Loss::Memory && visited > MEMORY_TRIMS_MAX * VISITED_EVENTS_MAX {
            return None;
        }
        if visited > VISITED_EVENTS_MAX {
            up_to = self.events.get(self.events.first() + VISITED_EVENTS_MAX)?.index;
        }
        Some(Trim { queue: self.id, up_to, loss, hot_keys })
    }

    /// The few keys that hold most of the bytes, if there are such.
    fn hot_keys(&self) -> Vec<Key> {
        let mut counts = BTreeMap::<&[u8], usize>::new();
        for sample in 0..SAMPLES {
            // Each sample lies in the middle of one of `SAMPLES` equal shares of the bytes.
            let offset = self.bytes() / (2 * SAMPLES) * (2 * sample + 1);
            // A sample among the spared events counts for no key. So once those take half of the bytes, they
            // are trimmed too.
            let Some(offset) = offset.checked_sub(self.spared.bytes()) else { continue };
            let Some(event) = self.events.at_bytes(offset) else { continue };
            *counts.entry(gap_name(&event.key)).or_default() += 1;
        }
        counts.retain(|_, count| *count >= HOT_SAMPLES_MIN);
        if counts.values().sum::<usize>() < SAMPLES / 2 {
            return Vec::new();
        }
        counts.into_keys().map(Key::new).collect()
    }

    /// Appends an event. The rule's limit in bytes holds for all queues of a node together, and logged trims
    /// normally keep it. But if this queue alone exceeds it, its oldest events go at once: each small patch
    /// of a large value adds the whole value as an event, so a burst of them can outrun any logged trim.
    /// `garbage` takes the discarded events, to free them later.
    pub(crate) fn push(&mut self, event: Event, garbage: &mut Garbage) {
        let index = event.index;
        self.events.push(event);
        let bytes_max = usize::try_from(self.rule.bytes_max).unwrap_or(usize::MAX);
        let excess = self.bytes().saturating_sub(bytes_max);
        if excess == 0 {
            return;
        }
        let bytes_to_free = excess.max(bytes_max / FREED_DIVISOR);
        let Some(mut trim) = self.trim_for(bytes_to_free, Loss::Bytes) else { return };
        // The current entry stays, however large it is, so that a consumer that is up to date still gets it.
        trim.up_to = trim.up_to.min(index.saturating_sub(1));
        self.trim(&trim, garbage);
    }

    /// Applies a trim. A floor rises only to the last discarded event and not to `up_to`, so that a watcher
    /// which has read that event can still continue.
    pub(crate) fn trim(&mut self, trim: &Trim, garbage: &mut Garbage) {
        if trim.hot_keys.is_empty() {
            self.trim_all_keys(trim.up_to, trim.loss, garbage);
        } else {
            self.trim_hot_keys(trim, garbage);
        }
    }

    fn trim_all_keys(&mut self, up_to: Index, loss: Loss, garbage: &mut Garbage) {
        let last_spared = self.spared.discard_up_to(up_to, garbage);
        let last_other = self.events.discard_up_to(up_to, garbage);
        if let Some(index) = last_other.or(last_spared) {
            self.raise_floor(Floor { index, loss });
        }
    }

    /// Sets the floor of all keys, and drops the gaps that it covers.
    fn raise_floor(&mut self, floor: Floor) {
        self.floor = floor;
        self.gaps.retain(|gap| gap.floor.index > floor.index);
    }

    fn trim_hot_keys(&mut self, trim: &Trim, garbage: &mut Garbage) {
        for event in self.events.after(0).take_while(|event| event.index <= trim.up_to) {
            let Some(key) = trim.hot_keys.iter().find(|key| key.as_bytes() == gap_name(&event.key)) else {
                self.spared.push(event.clone());
                continue;
            };
            let floor = Floor { index: event.index, loss: trim.loss };
            match self.gaps.iter_mut().find(|gap| gap.key == *key) {
                Some(gap) => gap.floor = floor,
                None => self.gaps.push(Gap { key: key.clone(), floor }),
            }
        }
        self.events.discard_up_to(trim.up_to, garbage);
        // A gap can be forgotten only by making its floor that of all keys. The oldest one costs the fewest
        // events.
        while self.gaps.len() > GAPS_MAX
            && let Some(oldest) = self.gaps.iter().map(|gap| gap.floor).min_by_key(|floor| floor.index)
        {
            self.spared.discard_up_to(oldest.index, garbage);
            self.raise_floor(oldest);
        }
    }
}
