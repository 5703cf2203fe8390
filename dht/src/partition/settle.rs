//! The work that a replica does in slices between its inputs, because it grows with the data.
//!
//! A *slice* is a budget of steps, which keeps the event loop responsive. A replica is *settled* when no such work is left. For
//! example, a large deletion in a collection takes effect at once, but its tombstones are stored in later slices. Until then,
//! the collection `is_deleting`.

use super::Partition;
use crate::context::Context;
use store::garbage::Garbage;
use store::{Action, Key};

impl Partition {
    /// Whether [`Partition::settle`] has nothing to do.
    #[inline]
    pub(super) fn is_settled(&self) -> bool {
        self.is_stopped
            || self.records.is_settled()
                && self.indexes.is_settled()
                && !self.has_large_watches()
                && self.are_timers_settled()
    }

    /// Works until the steps are used up. Timers and indexes leave some of them to the records.
    pub(crate) fn settle(&mut self, ctx: &mut Context, steps: &mut usize) {
        let mut share = steps.div_ceil(2);
        *steps -= share;
        self.settle_timers(ctx, &mut share);
        self.indexes.settle(&self.records, &mut share);
        *steps += share;
        let watched = self.pending.large_watches.front().map(|watch| &watch.collection);
        let unsettled: Vec<Key> = self.records.collections().unsettled().chain(watched).cloned().collect();
        self.continue_large_watch(ctx, steps);
        self.records.settle(steps);
        self.indexes.follow(&mut self.records, steps);
        unsettled.iter().for_each(|name| self.limit_history(ctx, name));
    }

    /// Whether an action should wait for large deletions, because it would visit their keys in one step, or compact their events
    /// before a watcher has them.
    pub(crate) fn awaits_deletions(&self, ctx: &Context, action: &Action, work_bytes: usize) -> bool {
        let Some((collection, edit)) = action.edit() else {
            // A commit without an edit may still check ranges.
            let Action::ConcludeOnce(conclusion) = action else { return false };
            let part = conclusion.collection.as_ref();
            return part.is_some_and(|part| self.scan_awaits_deletions(ctx, &part.name, work_bytes));
        };
        if edit.compacts() {
            return self.delays_compaction(collection);
        } else if self.records.is_settled() {
            return false;
        }
        self.scan_awaits_deletions(ctx, collection, work_bytes)
            || edit
                .granted_leases()
                .any(|(lease, _)| self.records.collections().get(collection).is_deleting_keys_of(lease))
    }

    /// Whether a transaction with this much work should wait for its collection's deletions: if the work would fill a slice
    /// while any deletion is under way, or if it has any work while many are.
    pub(crate) fn scan_awaits_deletions(&self, ctx: &Context, collection: &Key, work_bytes: usize) -> bool {
        let collection = self.records.collections().get(collection);
        collection.is_deleting() && work_bytes >= ctx.config.slice_work_bytes
            || collection.has_many_deletions() && work_bytes > 0
    }

    /// Gives up the records and the indexes, to be freed in slices.
    pub(crate) fn discard_records(&mut self, garbage: &mut Garbage) {
        core::mem::take(&mut self.records).discard(garbage);
        core::mem::take(&mut self.indexes).discard(garbage);
    }
}
