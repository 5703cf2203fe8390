//! The suffix of the log that a replica retains in memory.
//!
//! Invariants:
//! 1. Entries are contiguous from `truncated() + 1` to `last()`.
//! 2. An entry is replaced only by one accepted under a higher ballot.

use crate::entry::{Ballot, Entry, Index, Payload};
use std::collections::VecDeque;
use std::sync::Arc;

/// An entry and the ballot under which this replica accepted it.
#[derive(Debug)]
pub(crate) struct AcceptedEntry<C> {
    pub(crate) ballot: Ballot,
    pub(crate) entry: Arc<Entry<C>>,
    /// The size of the entry plus the bytes that applying it processes, as far as this replica knows them.
    pub(crate) cost: usize,
}

impl<C> Clone for AcceptedEntry<C> {
    fn clone(&self) -> AcceptedEntry<C> {
        AcceptedEntry { ballot: self.ballot, entry: Arc::clone(&self.entry), cost: self.cost }
    }
}

/// An empty log keeps an allocation of up to this many entries, so that not every write allocates.
const IDLE_CAPACITY_MAX: usize = 8;
/// A log that is never empty gives up a larger allocation once most of it is unused.
const BUSY_CAPACITY_MAX: usize = 4096;

/// The retained suffix of a log.
#[derive(Clone, Debug)]
pub(crate) struct Log<C> {
    truncated: Index,
    entries: VecDeque<AcceptedEntry<C>>,
    /// The memory that the commands of the entries own.
    payload_bytes: usize,
    /// The lowest index that has changed since [`Log::mark_written`], or `Index::MAX` if none has. `None` if
    /// the log is never written, as on a memory-only node.
    changed_from: Option<Index>,
}

impl<C: Payload> Log<C> {
    /// An empty log whose first entry will have index `truncated + 1`.
    pub(crate) fn new(truncated: Index) -> Log<C> {
        Log { truncated, entries: VecDeque::new(), payload_bytes: 0, changed_from: None }
    }

    /// The lowest index that has changed since the log was last written.
    pub(crate) fn changed_from(&self) -> Option<Index> {
        self.changed_from.filter(|index| *index != Index::MAX)
    }

    /// Records that the whole log is written, and tracks changes from now on.
    pub(crate) fn mark_written(&mut self) {
        self.changed_from = Some(Index::MAX);
    }

    fn mark_changed(&mut self, index: Index) {
        self.changed_from = self.changed_from.map(|from| from.min(index));
    }

    /// The last index of the truncated prefix.
    pub(crate) fn truncated(&self) -> Index {
        self.truncated
    }

    /// The index of the last entry, or of the truncation point if the log is empty.
    pub(crate) fn last(&self) -> Index {
        self.truncated + len(&self.entries)
    }

    pub(crate) fn payload_bytes(&self) -> usize {
        self.payload_bytes
    }

    /// The memory of the entries. Each has two reference counts, and a slot in a queue that may be half
    /// empty.
    pub(crate) fn memory_bytes(&self) -> usize {
        let entry_bytes = size_of::<Entry<C>>() + 2 * size_of::<usize>() + 2 * size_of::<AcceptedEntry<C>>();
        self.payload_bytes + self.entries.len() * entry_bytes
    }

    fn offset_of(&self, index: Index) -> Option<usize> {
        index.checked_sub(self.truncated + 1).and_then(|i| usize::try_from(i).ok())
    }

    /// The entry at `index`, if it is retained.
    pub(crate) fn get(&self, index: Index) -> Option<&AcceptedEntry<C>> {
        self.offset_of(index).and_then(|i| self.entries.get(i))
    }

    /// The retained entries from `index` on.
    pub(crate) fn iter_from(&self, index: Index) -> impl ExactSizeIterator<Item = &AcceptedEntry<C>> {
        self.entries.range(self.offset_of(index).unwrap_or(0).min(self.entries.len())..)
    }

    /// The retained entries from `index` on, until their cost reaches `cost_max`. Only a single entry exceeds
    /// it.
    pub(crate) fn batch_from(
        &self,
        index: Index,
        cost_max: usize,
    ) -> impl Iterator<Item = &AcceptedEntry<C>> {
        let mut total = 0;
        self.iter_from(index).take_while(move |a| {
            let is_first = total == 0;
            total += a.cost;
            is_first || total <= cost_max
        })
    }

    /// The cost of the retained entries after `after`, up to `up_to`.
    pub(crate) fn cost_between(&self, after: Index, up_to: Index) -> usize {
        let after = after.max(self.truncated);
        (after..up_to).zip(self.iter_from(after + 1)).map(|(_, a)| a.cost).sum()
    }

    /// Records the bytes that applying the entry at `index` processes.
    pub(crate) fn set_work(&mut self, index: Index, work_bytes: usize) {
        if let Some(a) = self.offset_of(index).and_then(|i| self.entries.get_mut(i)) {
            a.cost = a.entry.wire_bytes() + work_bytes;
        }
    }

    /// Overwrites the entry at `index`, or appends if `index` is `last() + 1`. Ignores a truncated index.
    pub(crate) fn put(&mut self, index: Index, ballot: Ballot, entry: Arc<Entry<C>>) {
        let Some(i) = self.offset_of(index) else { return };
        self.mark_changed(index);
        self.payload_bytes += entry.heap_bytes();
        let new = AcceptedEntry { ballot, cost: entry.wire_bytes(), entry };
        match self.entries.get_mut(i) {
            Some(old) => self.payload_bytes -= std::mem::replace(old, new).entry.heap_bytes(),
            None => {
                assert!(i == self.entries.len(), "a log has no gaps");
                self.entries.push_back(new);
            }
        }
    }

    /// Drops all entries after `index`.
    pub(crate) fn truncate_suffix(&mut self, index: Index) {
        if index < self.last() {
            self.mark_changed(index.max(self.truncated) + 1);
        }
        while self.last() > index
            && let Some(dropped) = self.entries.pop_back()
        {
            self.payload_bytes -= dropped.entry.heap_bytes();
        }
    }

    /// Drops the entries up to and including `index`, except those that are still to be written. It stops
    /// after `commands_max` commands, of which an entry of a shared log has one for each part.
    pub(crate) fn truncate_prefix(&mut self, index: Index, mut commands_max: usize) {
        let index = self.changed_from.map_or(index, |from| index.min(from - 1));
        while self.truncated < index
            && commands_max > 0
            && let Some(dropped) = self.entries.pop_front()
        {
            commands_max = commands_max.saturating_sub(dropped.entry.parts().len().max(1));
            self.payload_bytes -= dropped.entry.heap_bytes();
            self.truncated += 1;
        }
        if self.entries.is_empty() && self.entries.capacity() > IDLE_CAPACITY_MAX {
            self.entries = VecDeque::new();
        } else if self.entries.capacity() > BUSY_CAPACITY_MAX.max(4 * self.entries.len()) {
            self.entries.shrink_to(2 * self.entries.len());
        }
    }
}

fn len<T>(entries: &VecDeque<T>) -> u64 {
    u64::try_from(entries.len()).unwrap_or(u64::MAX)
}
