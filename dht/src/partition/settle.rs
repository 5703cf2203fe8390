//! A replica's background work, which grows with the data and so is spread over many slices. Also says which
//! requests have to wait for that work, for the leader's admission control.
//!
//! A slice has a budget of *steps*. A replica is *settled* when none of this work is left:
//!
//! - The records store the tombstones of large deletions. Such a deletion in a collection takes effect at
//!   once, and the collection `is_deleting` until its tombstones are stored.
//! - The secondary indexes read the keys that they lack.
//! - The leader starts and removes the timers of leases and TTLs.
//! - A *large watch* sends a watcher a revision with very many events.

use super::Partition;
use crate::context::Context;
use store::garbage::Garbage;
use store::{Action, Key};

impl Partition {
    /// Whether [`Partition::settle`] has nothing to do. A replica that has stopped after an internal error
    /// does no work.
    #[inline]
    pub(super) fn is_settled(&self) -> bool {
        self.is_stopped
            || self.records.is_settled()
                && self.indexes.is_settled()
                && !self.has_large_watches()
                && self.are_timers_settled()
    }

    /// Does one slice of work, and subtracts it from `steps`. Timers and indexes go first, but get only half
    /// of the steps, so that they cannot starve the rest.
    pub(crate) fn settle(&mut self, ctx: &mut Context, steps: &mut usize) {
        let mut first_half = steps.div_ceil(2);
        *steps -= first_half;
        self.settle_timers(ctx, &mut first_half);
        self.indexes.settle(&self.records, &mut first_half);
        // The steps that they have not used go to the rest.
        *steps += first_half;
        // `limit_history` compacts a history that has grown too large, but skips a collection that has
        // background work. So the collections that have some now are noted, and are checked after this slice,
        // which may finish it.
        let watched = self.pending.large_watches.front().map(|watch| &watch.collection);
        let unsettled: Vec<Key> = self.records.collections().unsettled().chain(watched).cloned().collect();
        self.continue_large_watch(ctx, steps);
        self.records.settle(steps);
        // Updates the indexes for the keys whose tombstones the records have just stored.
        self.indexes.follow(&mut self.records, steps);
        unsettled.iter().for_each(|name| self.limit_history(ctx, name));
    }

    /// Whether the leader should turn an action away for now because of background work. `work_bytes`
    /// estimates the CPU cost of applying it. An edit of a collection waits in three cases:
    ///
    /// - It compacts the history while a watcher is still getting a large revision.
    /// - It would step over many deleted keys at once ([`Partition::scan_awaits_deletions`]).
    /// - It grants a lease whose ID belonged to a lease whose keys are still being deleted.
    pub(crate) fn awaits_deletions(&self, ctx: &Context, action: &Action, work_bytes: usize) -> bool {
        let Some((collection, edit)) = action.edit() else {
            // `ConcludeOnce` is the commit of a transaction. Even without an edit, it may have to read ranges
            // of a collection, to check that they are unchanged.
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

    /// Whether a request that reads ranges of a collection should wait for its deletions. With any deletion
    /// under way, a request waits if its work would fill a slice. Each read of a key checks all unfinished
    /// deletions, so with many of them, a request waits unless its work is negligible, which `work_bytes`
    /// gives as 0.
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
