//! Which decided entries a replica retains for the members and learners that lag.
//!
//! An entry is *delivered* once the caller has taken it to apply it. No member needs the entries up to
//! `chosen_by_all`, which all of them know to be decided.
//!
//! Invariants:
//! 1. An entry is dropped only after it was delivered.
//! 2. One call drops a bounded number of entries, however long the log is.

use super::Replica;
use crate::entry::{Index, Payload};

/// The most decided entries that are retained, unless the caller has lifted this limit.
const RETAINED_ENTRIES_MAX: u64 = 8192;
/// The most entries, or parts of entries, that one call drops.
const DROPPED_ENTRIES_MAX: usize = 8192;

impl<C: Payload> Replica<C> {
    /// The memory of the retained entries.
    pub fn retained_bytes(&self) -> usize {
        self.log.memory_bytes()
    }

    /// The size of the commands from which every member can catch up. `None` if a member may need a snapshot.
    pub fn catch_up_bytes(&self) -> Option<usize> {
        (self.log.truncated() <= self.chosen_by_all).then(|| self.log.payload_bytes())
    }

    /// Sets whether any number of entries is retained. The caller then limits their memory.
    pub fn set_retains_all(&mut self, retains_all: bool) {
        self.retains_all = retains_all;
    }

    /// Whether further calls of [`Replica::next_decided`] have entries to drop.
    #[inline]
    pub fn has_unneeded_entries(&self) -> bool {
        self.log.truncated() < self.last_unneeded()
    }

    /// Frees memory by truncating the log towards `retained` delivered entries. It also keeps those that a
    /// learner needs, up to `RETAINED_ENTRIES_MAX`. A member that lags further gets a snapshot.
    pub fn truncate_log(&mut self, retained: u64) {
        let for_learners = self.learner_index_min().max(self.delivered.saturating_sub(RETAINED_ENTRIES_MAX));
        self.truncate_towards(self.delivered.saturating_sub(retained).min(for_learners));
    }

    /// Truncates the delivered entries that no member or learner needs, and those beyond the retention limit.
    #[inline]
    pub(super) fn truncate_unneeded(&mut self) {
        let last = self.last_unneeded();
        if self.log.truncated() < last {
            self.truncate_towards(last);
        }
    }

    /// The index up to which all learners have the log. `Index::MAX` if there are none.
    #[inline]
    pub(super) fn learner_index_min(&self) -> Index {
        self.learners.iter().map(|n| n.index).min().unwrap_or(Index::MAX)
    }

    /// The last entry that can be dropped: a delivered one that every member and learner has, or that is
    /// beyond the retention limit.
    #[inline]
    fn last_unneeded(&self) -> Index {
        let too_old = if self.retains_all { 0 } else { self.delivered.saturating_sub(RETAINED_ENTRIES_MAX) };
        self.chosen_by_all.min(self.learner_index_min()).max(too_old).min(self.delivered)
    }

    fn truncate_towards(&mut self, index: Index) {
        self.log.truncate_prefix(index, DROPPED_ENTRIES_MAX);
    }
}
