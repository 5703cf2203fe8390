//! Puts the events of a watch together into whole transactions, and says when a copy is consistent.
//!
//! An [`Assembler`] stands between one watcher and its feed. The *copy* is what the watcher has built from
//! the events. The driver takes batches from the assembler until one is empty, and then sends its next
//! request to the feed and passes it the reply. The assembler has no clock and does no IO.
//!
//! A transaction's *part* in a partition is the entry with its watched events there. For example, T moves an
//! amount from `a` in partition 3 to `b` in partition 9. Its places are entry 35 of partition 3, which
//! concludes it, and entry 92 of partition 9, which locks `b`:
//!
//! | the feed brings | T waits for |
//! |---|---|
//! | partition 3, entry 35: `a` | partition 9 to be delivered up to 91, and its part there |
//! | partition 9, entry 90: `c`, by U | U, which may have written what T has read |
//! | partition 9, entry 95: `b` | nothing, once U is delivered |
//!
//! If `b` were not watched, a watermark of 92 in partition 9 would show that no part follows.
//!
//! Only a transaction with the first undelivered entry of some partition is tried. Whatever it waits for was
//! committed earlier, so one of those transactions waits for nothing but the feed.
//!
//! A *unit* is the entries that are delivered together. Entries can be delivered *ahead* of the position,
//! which then lists them. A position has `progress` in a partition if the feed has stopped inside an entry or
//! a listing.
//!
//! Invariants:
//! 1. Each event is delivered once, and those of one key in order. The position covers exactly those.
//! 2. A transaction with places is delivered after all events before its places, and in one batch unless it
//!    is too large.
//! 3. The copy counts as consistent only when every transaction is delivered whole that had committed before
//!    the last break of invariant 2. The start of a watch counts as such a break.
//! 4. Its memory is bounded. Beyond `event_bytes`, it drops the events of further entries and keeps only
//!    their *names*, a partition and an index. Such an entry is *due* when it could be delivered, and is then
//!    read again. Beyond `entry_bytes`, it passes events on as they come, which breaks invariant 2.
//!
//! Source: `docs/design/watches.md`, "Whole transactions".

mod buffer;
#[cfg(test)]
mod tests;

use buffer::{Buffer, Obstacle};
use messages::key_watch::{
    Assembly, Awaited, Demand, KeyChanges, KeyWatch, WatchEvent, WatchPosition, WatchSource,
};
use paxos::Index;
use ring::PartitionId;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use store::TxId;

/// The most events of one reply of the feed.
const REPLY_EVENTS_MAX: usize = 10_000;
/// A batch ends with the transaction that reaches this size.
const BATCH_BYTES: usize = 1 << 20;
/// The upper limit of [`AssemblyLimits::event_bytes`] and of [`AssemblyLimits::entry_bytes`].
const BUFFER_BYTES_MAX: usize = 16 << 20;
/// Each of the two is also at most the node's memory limit divided by this.
const MEMORY_DIVISOR: usize = 32;
/// As many as one revision of a collection may have in a batch.
const TRANSACTION_EVENTS_MAX: usize = 8192;

/// The bounds of one assembler.
#[derive(Clone, Copy, Debug)]
pub struct AssemblyLimits {
    /// The memory of the events that wait. As much again is allowed for those that are due.
    pub event_bytes: usize,
    /// The memory of the names of their entries, and of their transactions.
    pub entry_bytes: usize,
    /// A transaction with more events spans several batches.
    pub transaction_events: usize,
    /// So does one whose events take more memory.
    pub transaction_bytes: usize,
}

impl AssemblyLimits {
    /// The limits at a node with this limit on memory.
    pub fn of(memory_bytes_max: usize) -> AssemblyLimits {
        let bytes = BUFFER_BYTES_MAX.min(memory_bytes_max / MEMORY_DIVISOR);
        AssemblyLimits {
            event_bytes: bytes,
            entry_bytes: bytes,
            transaction_events: TRANSACTION_EVENTS_MAX,
            transaction_bytes: bytes / 2,
        }
    }
}

/// The events that a watcher gets at once.
#[derive(Debug, Default)]
pub struct Assembled {
    /// The events, each with its partition.
    pub events: Vec<(PartitionId, WatchEvent)>,
    /// Whether they belong to a transaction that continues in the next batch.
    pub is_partial: bool,
}

/// How events reach the watcher.
#[derive(Debug)]
enum Mode {
    /// In whole transactions.
    Whole,
    /// This transaction is too large for one batch, and nothing else is delivered until it has ended.
    Splitting(TxId),
    /// As the feed brings them. This lasts while a listing or an entry is unfinished, and until the position
    /// has reached the given entry, if there is one.
    Passing(Option<(PartitionId, Index)>),
}

/// How far the copy is from being consistent (invariant 3).
#[derive(Debug)]
enum Mark {
    /// The copy may have a part of a transaction. The next step is to read the ends of the logs.
    Cleared,
    /// The ends of the logs are known. Every transaction of which the copy may have only a part had taken its
    /// locks before those ends.
    Approaching {
        /// The ends that the watermarks have yet to reach.
        locked: BTreeMap<PartitionId, Index>,
        /// For each partition whose watermark has reached its end, how far it was read then. The delivery has
        /// to get there.
        undelivered: BTreeMap<PartitionId, Index>,
    },
    /// The copy is consistent between transactions.
    Set,
}

/// The state of one watch of whole transactions.
#[derive(Debug)]
pub struct Assembler {
    limits: AssemblyLimits,
    mode: Mode,
    mark: Mark,
    buffer: Buffer,
    /// The entries that are due, and whose events have to be read again.
    due: BTreeSet<(PartitionId, Index)>,
    /// In [`Mode::Passing`], the reply that is not taken yet.
    passed: Option<(Vec<(PartitionId, WatchEvent)>, WatchPosition)>,
}

impl Assembler {
    /// Continues from a position of all partitions. If that is from another kind of watch, `assembly` is the
    /// default, and the copy does not count as consistent.
    pub fn new(position: WatchPosition, assembly: Assembly, limits: AssemblyLimits) -> Assembler {
        let is_unfinished = has_unfinished_work(&position);
        Assembler {
            limits,
            mode: if is_unfinished { Mode::Passing(None) } else { Mode::Whole },
            mark: if assembly.is_consistent && !is_unfinished { Mark::Set } else { Mark::Cleared },
            buffer: Buffer::new(position, assembly.ahead),
            due: BTreeSet::new(),
            passed: None,
        }
    }

    /// Whether a copy with the events that were taken is consistent.
    pub fn is_consistent(&self) -> bool {
        matches!((&self.mark, &self.mode), (Mark::Set, Mode::Whole))
    }

    /// The position after the events that were taken.
    pub fn position(&self) -> (WatchPosition, Assembly) {
        let (position, ahead) = self.buffer.position();
        (position, Assembly { ahead, is_consistent: self.is_consistent() })
    }

    /// Whether it has read events that are not delivered.
    pub fn has_waiting_events(&self) -> bool {
        self.buffer.heads().next().is_some()
    }

    /// Its approximate memory.
    pub fn memory_bytes(&self) -> usize {
        self.buffer.memory_bytes()
    }

    /// Whether the copy cannot become consistent before [`Assembler::set_ends`] is called.
    pub fn needs_ends(&self) -> bool {
        matches!(self.mark, Mark::Cleared) && !matches!(self.mode, Mode::Passing(_))
    }

    /// Takes the end of each partition's log, from linearizable reads that have begun after the last batch
    /// was taken.
    pub fn set_ends(&mut self, ends: &[Index]) {
        if self.needs_ends() && ends.len() == self.buffer.read.indexes.len() {
            let locked = (0..).map(PartitionId).zip(ends.iter().copied()).collect();
            self.mark = Mark::Approaching { locked, undelivered: BTreeMap::new() };
        }
    }

    /// The next request to the feed. `watch` is that of the same watch without whole transactions.
    pub fn request(&self, watch: &KeyWatch) -> KeyWatch {
        let mut position = self.buffer.read.clone();
        // While events are only passed on, the request is that of an ordinary watch.
        let (Some((_, rule)), Mode::Whole | Mode::Splitting(_)) = (watch.source.rule(), &self.mode) else {
            return KeyWatch { position: Some(position), ..watch.clone() };
        };
        // Due entries are read again. In reverse order, the earliest of each partition sets its index last.
        for (partition, index) in self.due.iter().rev() {
            position.indexes[partition.index()] = index.saturating_sub(1);
        }
        KeyWatch {
            source: WatchSource::Transactions(rule.clone()),
            events_max: REPLY_EVENTS_MAX,
            position: Some(position),
            demand: self.demand(),
            ..watch.clone()
        }
    }

    /// How many events to read in each partition, and what to wait for. While entries are due, it reads only
    /// those. When the buffer is half full, it reads only the partitions for which a transaction waits.
    fn demand(&self) -> Demand {
        // A limit of 0 events holds a partition back.
        let all_held = || (0..).map(PartitionId).take(self.buffer.read.indexes.len()).map(|id| (id, 0));
        if !self.due.is_empty() {
            let events_max =
                all_held().chain(self.due.iter().map(|(partition, _)| (*partition, 1))).collect();
            return Demand { events_max, awaited: BTreeMap::new() };
        }
        let is_crowded = self.buffer.event_bytes > self.limits.event_bytes / 2
            || self.buffer.entry_bytes > self.limits.entry_bytes / 2;
        let mut events_max: BTreeMap<PartitionId, u32> =
            if is_crowded { all_held().collect() } else { self.buffer.room().collect() };
        let mut awaited = self.buffer.awaited();
        for partition in awaited.keys() {
            // The awaited part may lie many events ahead, so each read may double the events that the
            // partition has in the buffer.
            let further = if is_crowded { 0 } else { self.buffer.waiting_events(*partition) };
            let room = events_max.entry(*partition).or_default();
            *room = further.max(*room).max(Demand::EVENTS_DEFAULT);
        }
        if let Mark::Approaching { locked, .. } = &self.mark {
            for (partition, end) in locked {
                let merged = awaited.entry(*partition).or_default();
                *merged = merged.or(Awaited { read: None, unlocked: Some(*end) });
            }
        }
        Demand { events_max, awaited }
    }

    /// Takes the reply to the last request.
    pub fn accept(&mut self, changes: KeyChanges) {
        let KeyChanges { events, position, watermarks, .. } = changes;
        // A reply for another number of partitions cannot belong to this watch.
        if position.indexes.len() != self.buffer.read.indexes.len() {
            return;
        } else if matches!(self.mode, Mode::Passing(_)) {
            self.passed = Some((events, position));
            return;
        } else if let Some(partition) = position.progress.keys().next() {
            // The feed has stopped within an entry, which fits no message and so no batch either.
            let before = position.indexes.get(partition.index()).copied();
            return self.begin_passing(before.map(|index| (*partition, index.saturating_add(1))));
        }
        let mut events = events.into_iter().peekable();
        while let Some((partition, first)) = events.next() {
            let (index, mut of_entry) = (first.index, vec![first]);
            while let Some((_, event)) = events.next_if(|(of, next)| (*of, next.index) == (partition, index))
            {
                of_entry.push(event);
            }
            let keeps_events =
                self.due.remove(&(partition, index)) || self.buffer.event_bytes < self.limits.event_bytes;
            self.buffer.add(partition, index, of_entry, keeps_events);
        }
        self.buffer.advance(&position.indexes, &watermarks);
        if self.buffer.entry_bytes > self.limits.entry_bytes {
            self.begin_passing(self.buffer.last_of_longest_lane());
        }
    }

    /// Drops all that waits, and reads it again without putting it together, at least up to the entry
    /// `until`.
    fn begin_passing(&mut self, until: Option<(PartitionId, Index)>) {
        let (position, ahead) = self.buffer.position();
        self.buffer = Buffer::new(position, ahead);
        (self.mode, self.mark) = (Mode::Passing(until), Mark::Cleared);
        self.due.clear();
    }

    /// The next batch, which ends with the transaction that reaches `events_max`. If it is empty, a request
    /// has to follow.
    pub fn take(&mut self, events_max: usize) -> Assembled {
        let mut batch = Batch { events: Vec::new(), bytes: 0, events_max: events_max.max(1) };
        match self.mode {
            Mode::Passing(until) => self.pass(until, &mut batch),
            Mode::Whole => self.take_whole(&mut batch),
            Mode::Splitting(_) => {}
        }
        if let Mode::Splitting(tx) = self.mode {
            self.take_split(tx, &mut batch);
        }
        self.buffer.forget_passed();
        self.approach_mark();
        Assembled { events: batch.events, is_partial: matches!(self.mode, Mode::Splitting(_)) }
    }

    /// Hands on the last reply as it is, without the entries that were delivered ahead.
    fn pass(&mut self, until: Option<(PartitionId, Index)>, batch: &mut Batch) {
        let Some((mut events, position)) = self.passed.take() else { return };
        events.retain(|(partition, event)| !self.buffer.is_ahead(*partition, event.index));
        batch.events = events;
        let has_arrived = until.is_none_or(|(partition, index)| position.indexes[partition.index()] >= index);
        if has_arrived && !has_unfinished_work(&position) {
            self.mode = Mode::Whole;
        }
        self.buffer.read = position;
    }

    /// Fills the batch with the units that wait for nothing. It stops at one that is too large, and makes
    /// those due whose events were dropped.
    fn take_whole(&mut self, batch: &mut Batch) {
        // The bytes that may still become due. Further entries become due only when the earlier ones have
        // arrived, which bounds their memory.
        let mut due_room = if self.due.is_empty() { self.limits.event_bytes.max(1) } else { 0 };
        let mut untried: VecDeque<PartitionId> = self.buffer.heads().collect();
        // `(a, index, b)` says that the first entry of partition `b` waits until `a` is delivered up to
        // `index`. With a hot key nearly all wait for one partition, so each delivery must wake only the next
        // of them.
        let mut followers = BTreeSet::<(PartitionId, Index, PartitionId)>::new();
        while !batch.is_full()
            && let Some(partition) = untried.pop_front()
        {
            let unit = match self.buffer.first_unit(partition) {
                Ok(unit) => unit,
                // Only a further reply of the feed can help.
                Err(Obstacle::Feed) => continue,
                Err(Obstacle::Earlier(other, index)) => {
                    followers.insert((other, index, partition));
                    continue;
                }
            };
            let is_too_large =
                unit.events > self.limits.transaction_events || unit.bytes > self.limits.transaction_bytes;
            if let Some(tx) = unit.whole
                && is_too_large
                && unit.entries.len() > 1
            {
                // A batch that has events is returned first, so that it can still count as consistent.
                if batch.events.is_empty() {
                    self.mode = Mode::Splitting(tx);
                }
                return;
            } else if unit.is_dropped {
                if due_room > 0 {
                    due_room = due_room.saturating_sub(unit.bytes);
                    self.due.extend(unit.entries.iter().filter(|entry| self.buffer.is_dropped(**entry)));
                }
                continue;
            }
            // The other parts of this transaction are unknown, so the copy may get only some of them.
            if unit.lacks_places {
                self.mark = Mark::Cleared;
            }
            for (of, index) in unit.entries {
                batch.add(of, self.buffer.remove(of, index));
                untried.push_back(of);
                let met = (of, 0, PartitionId(0))..=(of, self.buffer.delivered(of), PartitionId(u32::MAX));
                untried.extend(followers.extract_if(met, |_| true).map(|(_, _, follower)| follower));
            }
        }
    }

    /// Delivers the next entries of a transaction that is too large.
    fn take_split(&mut self, tx: TxId, batch: &mut Batch) {
        let mut due_room = if self.due.is_empty() { self.limits.event_bytes.max(1) } else { 0 };
        let mut is_complete = true;
        for (partition, index) in self.buffer.entries_of(tx) {
            if self.buffer.is_dropped((partition, index)) {
                is_complete = false;
                if due_room > 0 {
                    due_room = due_room.saturating_sub(self.buffer.bytes_of((partition, index)));
                    self.due.insert((partition, index));
                }
            } else if batch.is_full() {
                is_complete = false;
            } else {
                batch.add(partition, self.buffer.remove(partition, index));
            }
        }
        if is_complete {
            self.mode = Mode::Whole;
        }
    }

    /// Sets the mark once the watermarks have reached the ends of the logs, and all that was read by then is
    /// delivered.
    fn approach_mark(&mut self) {
        let Mark::Approaching { locked, undelivered } = &mut self.mark else { return };
        let buffer = &self.buffer;
        let unlocked = locked.extract_if(.., |partition, end| buffer.watermark(*partition) >= *end);
        undelivered
            .extend(unlocked.map(|(partition, _)| (partition, buffer.read.indexes[partition.index()])));
        undelivered.retain(|partition, index| buffer.delivered(*partition) < *index);
        if locked.is_empty() && undelivered.is_empty() {
            self.mark = Mark::Set;
        }
    }
}

fn has_unfinished_work(position: &WatchPosition) -> bool {
    position.is_listing() || !position.progress.is_empty()
}

/// A batch that is being filled.
struct Batch {
    events: Vec<(PartitionId, WatchEvent)>,
    bytes: usize,
    events_max: usize,
}

impl Batch {
    fn is_full(&self) -> bool {
        self.events.len() >= self.events_max || self.bytes >= BATCH_BYTES
    }

    fn add(&mut self, partition: PartitionId, events: Vec<WatchEvent>) {
        self.bytes += events.iter().map(WatchEvent::wire_bytes).sum::<usize>();
        self.events.extend(events.into_iter().map(|event| (partition, event)));
    }
}
