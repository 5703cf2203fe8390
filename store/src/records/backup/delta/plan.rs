//! The first phase of a delta, which finds the removals and the changes of leases in the replica's change
//! log. That log is not sorted by name, so it is read completely, in pages, before the delta yields its first
//! change.
//!
//! The change log is bounded, so it can lack some changes. The delta then *lists* all that exists instead of
//! naming what was deleted (`backup::delta`).
//!
//! The change log consists of two logs: one for plain keys, and one for collections and their leases. A pin
//! is copy-on-write: before an entry changes, the pin *saves* its old state in a sorted map. The delta's
//! second phase reads that map along with the live data. This phase adds each removed key, as absent, and
//! each changed lease to the map, so that the second phase meets them in the order of their names.
//!
//! For example, `a` was deleted between the earlier backup and the pin. The live data has no trace of it, but
//! the change log names it. This phase saves `a` as absent, and the second phase reports its deletion.

use super::super::{Records, SAVED_KEY_BYTES, lease_entry};
use super::SEARCH_BYTES;
use crate::backup::BackupPosition;
use crate::chain::{DeltaPageBuilder, PartitionMark};
use crate::change_log::{CollectionChange, IndexedLog};
use crate::key::Key;
use crate::record::Index;
use core::ops::{Bound, ControlFlow};
use std::collections::BTreeSet;

/// How far one log has been read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LogProgress {
    After(Index),
    Complete,
    /// It has lost some of the changes.
    Gap,
}

impl LogProgress {
    /// Passes the further changes up to the entry `end` to `take`. Breaks if the work for that fills `page`,
    /// the reply that is being built. Continues once this log is finished, either completely or with a gap.
    fn advance<T>(
        &mut self,
        log: &IndexedLog<T>,
        end: Index,
        page: &mut DeltaPageBuilder,
        mut take: impl FnMut(&T),
    ) -> ControlFlow<()> {
        let LogProgress::After(start) = *self else { return ControlFlow::Continue(()) };
        // The log has forgotten some of the entries that are still to be read.
        if start < end && start < log.floor() {
            *self = LogProgress::Gap;
            return ControlFlow::Continue(());
        }
        let mut reached = start;
        for (index, change) in log.after(start).take_while(|(index, _)| *index <= end) {
            // Progress is kept as a log index, so a page can end only between two entries. It takes at least
            // one entry, so that the delta advances.
            let is_between_entries = start < reached && reached < *index;
            if page.is_full() && is_between_entries {
                *self = LogProgress::After(reached);
                return ControlFlow::Break(());
            }
            take(change);
            page.count_work(SEARCH_BYTES);
            reached = *index;
        }
        *self = LogProgress::Complete;
        ControlFlow::Continue(())
    }
}

/// The progress and the findings of the first phase.
#[derive(Debug)]
pub(super) struct DeltaPlan {
    /// The partition's *mark*: its log index and version at the earlier backup.
    since: PartitionMark,
    /// The progress in the log of plain keys, and in that of collections.
    keys: LogProgress,
    collections: LogProgress,
    /// The collections that were replaced or removed, or whose quota was set.
    replaced: BTreeSet<Key>,
}

impl DeltaPlan {
    /// Whether the delta lists all plain keys, because a gap hides which ones were deleted.
    pub(super) fn lists_keys(&self) -> bool {
        self.keys == LogProgress::Gap
    }

    /// Whether the delta lists all collections, because a gap hides which ones were removed.
    pub(super) fn lists_collections(&self) -> bool {
        self.collections == LogProgress::Gap
    }

    /// Whether the delta has to include a collection's quota and all its leases, instead of only the leases
    /// that have changed.
    pub(super) fn restates(&self, name: &Key) -> bool {
        self.lists_collections() || self.replaced.contains(name)
    }

    pub(super) fn next_replaced(&self, from: Bound<&Key>) -> Option<&Key> {
        self.replaced.range::<Key, _>((from, Bound::Unbounded)).next()
    }
}

impl Records {
    /// Continues to read the change log for the pin at `pin_position` in `pins`. It adds no changes to
    /// `page`, but counts its work there, and breaks if that fills the page. Returns `None` if the pin was
    /// not made for a chain of incremental backups, or if it already serves a delta from another mark.
    pub(super) fn plan_delta(
        &mut self,
        pin_position: usize,
        since: PartitionMark,
        page: &mut DeltaPageBuilder,
    ) -> Option<ControlFlow<()>> {
        let Records { pins, change_log, records, collections, .. } = self;
        let pin = &mut pins[pin_position];
        // `chain_link` is the extra state of a pin that was made for a chain. It keeps the plan from one call
        // to the next.
        let chain_link = pin.chain_link.as_mut()?;
        let start = LogProgress::After(since.index);
        let end = pin.summary.index;
        if chain_link.plan.as_ref().is_some_and(|plan| plan.since != since) {
            return None;
        }
        // The log of plain keys is needed only for removals, since writes are found by their versions.
        // `chain_link.removed` is the version of the last removal.
        let keys = if chain_link.removed > since.version { start } else { LogProgress::Complete };
        let mut plan = chain_link.plan.take().unwrap_or(DeltaPlan {
            since,
            keys,
            collections: start,
            replaced: BTreeSet::new(),
        });
        // The closures below read the live state, although they need the pinned one. That is safe: if an
        // entry has changed since the pin, it is saved already, and `save` then does nothing.
        let mut flow = plan.keys.advance(change_log.keys(), end, page, |key| {
            if records.get(key).is_none() {
                pin.save(BackupPosition::Key(key.clone()), None);
            }
        });
        if flow.is_continue() {
            flow = plan.collections.advance(change_log.collections(), end, page, |change| match change {
                CollectionChange { name, lease: Some(id) } => {
                    // If the collection was replaced as a whole since the pin, `kept` has the pinned one.
                    let collection = pin.kept.get(name).map(|kept| &**kept).or(collections.all.get(name));
                    let (position, entry) = lease_entry(name, *id, collection.and_then(|c| c.lease(*id)));
                    pin.save(position, entry);
                }
                CollectionChange { name, lease: None } => {
                    if plan.replaced.insert(name.clone()) {
                        // The name counts towards the pin's memory.
                        pin.saved_bytes += SAVED_KEY_BYTES + name.heap_bytes();
                    }
                }
            });
        }
        pin.chain_link.as_mut()?.plan = Some(plan);
        Some(flow)
    }
}
