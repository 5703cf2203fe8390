//! Reads one partition's part of an incremental backup: the changes since the previous backup, page by page.
//!
//! The caller freezes the state with [`Records::pin_for_chain_link`], and then calls [`Records::read_delta`]
//! until the cursor is at its end. The pages have the plain keys first. Each collection follows with its
//! quota, its leases and its keys, which are called items. Each such group of entries is a *scope*.
//!
//! A *mark* is the partition's log position at the earlier cut. If the deletions in some scope are not known,
//! the delta *lists* that scope: it names all that exists there, and whatever it does not name counts as
//! deleted.
//!
//! A pin is copy-on-write: it *saves* an entry's state before the entry first changes, and a reader prefers
//! saved entries to current ones. The keys that transactions had locked at the cut are saved from the start.
//! The pin's locks are *resolved* once those keys have the writes of the transactions that had committed.
//!
//! Writes are found by their versions, and a collection's deletions by their tombstones. Deleted plain keys
//! and changed leases leave no trace in the state, so they come from the change log. `plan` reads that log
//! before the first change is returned, and saves those entries in the pin too. Where the change log or a
//! collection's history no longer reaches back to the earlier cut, the delta lists the scope.
//!
//! For example, `a`, `b` and `c` existed at the earlier cut. Since then, `a` was overwritten and `b` was
//! deleted. The delta is `Put(a)`, `Delete(b)`. If the change log no longer reaches back to that cut, it is
//! `List`, `Put(a)`, `Keep(c)`.
//!
//! Invariants:
//! 1. The pages of a delta name each key, lease and quota at most once, with its pinned state.
//! 2. A page depends only on its cursor, so it can be read again.
//! 3. A pin is not read before its locks are resolved.
//!
//! Source: `docs/design/cuts.md`, "Deltas".

mod plan;
#[cfg(test)]
mod tests;

use super::{Pin, Records, lease_entry};
use crate::backup::{BackupEntry, BackupPosition, PinId};
use crate::chain::{DeltaCursor, DeltaPageBuilder, PartitionMark, PartitionProgress};
use crate::collection::{Collection, LeaseId};
use crate::delta::{BackupChange, ListedScope};
use crate::key::Key;
use crate::record::{Index, RecordRef};
use crate::transaction::Intent;
use core::ops::{Bound, ControlFlow};
use plan::DeltaPlan;
use ring::PartitionId;

/// A page is also full after enough work, which is counted in bytes. This is the cost of an entry that yields
/// no change.
const STEP_BYTES: usize = 4;
/// The cost of a search in a tree, in the same unit.
const SEARCH_BYTES: usize = 64;

/// The additional state of a pin whose backup is a link of a chain.
#[derive(Debug)]
pub(super) struct ChainLinkPin {
    /// Whether the keys that were locked at the cut have got the writes of the transactions that had
    /// committed.
    pub(super) is_resolved: bool,
    /// The version of the last removal of a plain key.
    removed: Index,
    /// What the change log says about the time since the earlier cut. The first `read_delta` creates it.
    plan: Option<DeltaPlan>,
}

/// The pinned state of an entry, compared to the earlier cut.
enum EntryState {
    /// It exists, and may have changed.
    Written(Box<BackupEntry>),
    Unchanged,
    /// It does not exist, and may have existed.
    Deleted,
    /// It exists at neither cut.
    Absent,
}

impl EntryState {
    fn of(entry: Option<BackupEntry>) -> EntryState {
        entry.map_or(EntryState::Deleted, |entry| EntryState::Written(Box::new(entry)))
    }

    /// The state of a key that the pin has saved. Every write after the earlier cut has a version above
    /// `since`.
    fn of_saved_key(entry: Option<&BackupEntry>, since: Index) -> EntryState {
        match entry {
            Some(entry) if entry.version() <= since => EntryState::Unchanged,
            Some(_) | None => EntryState::of(entry.cloned()),
        }
    }
}

impl Records {
    /// The mark and the size of the current state, whose last log entry is `index`.
    pub fn progress(&self, index: Index) -> PartitionProgress {
        let version = self.version_at(index);
        let writes = self.locks.values().filter(|lock| lock.intent != Intent::Keep);
        // Every later write of a plain key has a version above the watermark. A transaction's write gets the
        // version of its lock, so the watermark stays below each pending write.
        let watermark = writes.map(|lock| lock.version.saturating_sub(1)).fold(version, Index::min);
        PartitionProgress {
            mark: PartitionMark { index, version, watermark },
            changed: self.change_log.last_change(),
            entries: ring::to_u64(self.len() + self.collections.lease_count()),
            restore: self.restore_state().before_demotion(),
        }
    }

    /// Like [`Records::pin`], for a base or a delta, but it replaces any earlier pin of that backup. The pin
    /// can be read after [`Records::resolve_cut`]. Returns `None` if there are too many backups.
    pub fn pin_for_chain_link(&mut self, id: PinId, index: Index) -> Option<PartitionProgress> {
        self.unpin(id.backup);
        let entries = self.pin(id, index)?.entries;
        let chain_link = ChainLinkPin { is_resolved: false, removed: self.removed, plan: None };
        self.pins.last_mut()?.chain_link = Some(Box::new(chain_link));
        Some(PartitionProgress { entries, ..self.progress(index) })
    }

    /// Adds the changes since a mark that follow `cursor` to a page, until that is full. Returns the next
    /// cursor, or `None` if there is no such pin at `index`, or if tombstones that the delta relies on were
    /// compacted between two pages.
    pub fn read_delta(
        &mut self,
        partition: PartitionId,
        (id, index): (PinId, Index),
        since: PartitionMark,
        cursor: &DeltaCursor,
        page: &mut DeltaPageBuilder,
    ) -> Option<DeltaCursor> {
        let pin_position = self.pins.iter().position(|pin| pin.is_readable(id, index))?;
        page.count_work(SEARCH_BYTES);
        // Reading the change log may use up the work of several pages, which then have no changes.
        if self.plan_delta(pin_position, since, page)?.is_break() {
            return Some(DeltaCursor::Start);
        }
        let pin = &self.pins[pin_position];
        let plan = pin.chain_link.as_ref()?.plan.as_ref()?;
        let mut reader = DeltaReader { records: self, pin, plan, since, page };
        // The earlier pages relied on tombstones that may have been compacted since, so deletions could be
        // missed.
        if let DeltaCursor::Item { collection, is_listed: false, .. } = cursor
            && reader.lists_items(collection, self.pinned_collection(pin, collection)?)
        {
            return None;
        }
        Some(reader.read(partition, cursor).break_value().unwrap_or(DeltaCursor::End))
    }

    /// A collection as the pin sees it: the copy that the pin has kept if it was replaced since, or else the
    /// current one.
    fn pinned_collection<'a>(&'a self, pin: &'a Pin, name: &Key) -> Option<&'a Collection> {
        pin.kept.get(name).map(|kept| &**kept).or_else(|| self.collections.all.get(name))
    }
}

/// Fills one page. Each of its steps breaks with the next cursor when the page is full.
struct DeltaReader<'a> {
    records: &'a Records,
    pin: &'a Pin,
    plan: &'a DeltaPlan,
    since: PartitionMark,
    page: &'a mut DeltaPageBuilder,
}

impl<'a> DeltaReader<'a> {
    /// Fills the page from `cursor` on. Returns `Continue` if the delta is complete.
    fn read(&mut self, partition: PartitionId, cursor: &DeltaCursor) -> ControlFlow<DeltaCursor> {
        // This stands in for a collection that was removed since the earlier cut.
        let missing = Collection::default();
        let records = self.records;
        let pin = self.pin;
        let collection = |name: &Key| records.pinned_collection(pin, name).unwrap_or(&missing);
        // First finish the scope in which the last page ended, then read the collections after it.
        let mut last_done = match cursor {
            DeltaCursor::Start => {
                if self.plan.lists_keys() {
                    self.page.push(BackupChange::List(ListedScope::Keys(partition.0)));
                }
                if self.plan.lists_collections() {
                    self.page.push(BackupChange::List(ListedScope::Collections(partition.0)));
                }
                self.read_keys(None)?;
                None
            }
            DeltaCursor::Key(key) => {
                self.read_keys(Some(key))?;
                None
            }
            DeltaCursor::Lease(name, id) => {
                self.read_leases(name, collection(name), Some(*id))?;
                self.begin_items(name, collection(name))?;
                Some(name)
            }
            DeltaCursor::Item { collection: name, key, is_listed } => {
                self.read_items(name, collection(name), Some(key), *is_listed)?;
                Some(name)
            }
            DeltaCursor::Collection(name) => Some(name),
            DeltaCursor::End => return ControlFlow::Continue(()),
        };
        while let Some(name) = self.collection_after(last_done) {
            self.read_collection(name, collection(name))?;
            self.page.count_work(SEARCH_BYTES);
            if self.page.is_full() {
                return ControlFlow::Break(DeltaCursor::Collection(name.clone()));
            }
            last_done = Some(name);
        }
        ControlFlow::Continue(())
    }

    /// The next collection by name: one that the pin has, or one that was replaced or removed since the
    /// earlier cut.
    fn collection_after(&self, last_done: Option<&Key>) -> Option<&'a Key> {
        let from = last_done.map_or(Bound::Unbounded, Bound::Excluded);
        let pinned = self.records.next_pinned_collection(self.pin, from).map(|(name, _)| name);
        pinned.into_iter().chain(self.plan.next_replaced(from)).min()
    }

    /// Adds the changes of the plain keys after `after`.
    fn read_keys(&mut self, after: Option<&Key>) -> ControlFlow<DeltaCursor> {
        let records = self.records;
        let watermark = self.since.watermark;
        let is_listed = self.plan.lists_keys();
        let start = match after {
            Some(key) => Bound::Excluded(BackupPosition::Key(key.clone())),
            None => Bound::Included(BackupPosition::Key(Key::new(b""))),
        };
        let saved = self.saved_from(start).map_while(|(position, entry)| {
            let BackupPosition::Key(key) = position else { return None };
            Some((key, EntryState::of_saved_key(entry.as_ref(), watermark)))
        });
        // Only keys above the version `floor` have to be visited. A list has to name the unchanged keys too,
        // so it has no floor.
        let floor = if is_listed { None } else { Some(watermark) };
        let current = records.records.iter_newer(after, floor).map(|stored| {
            let (key, record) = (stored.key, RecordRef::of(stored));
            let is_written = record.version > watermark;
            (key, if is_written { EntryState::of(records.entry(key, record)) } else { EntryState::Unchanged })
        });
        self.add_changes(overlay(saved, current), is_listed, |key| BackupPosition::Key(key.clone()))
            .map_break(|key| DeltaCursor::Key(key.clone()))
    }

    /// Adds the changes of one collection from its start: its quota, its leases and its items.
    fn read_collection(&mut self, name: &Key, collection: &Collection) -> ControlFlow<DeltaCursor> {
        if self.plan.lists_collections() {
            self.page.push(BackupChange::KeepCollection(name.clone()));
        }
        // The plan *restates* a collection that may have been replaced, or whose quota may have been set. The
        // delta then repeats the quota and lists the leases.
        if self.plan.restates(name) {
            let position = BackupPosition::Quota(name.clone());
            let quota = self.pin.saved.get(&position).cloned().flatten();
            self.page.push(quota.map_or(BackupChange::Delete(position), BackupChange::Put));
            self.page.push(BackupChange::List(ListedScope::Leases(name.clone())));
        }
        self.read_leases(name, collection, None)?;
        self.begin_items(name, collection)
    }

    fn read_leases(
        &mut self,
        name: &Key,
        collection: &Collection,
        after: Option<LeaseId>,
    ) -> ControlFlow<DeltaCursor> {
        let is_listed = self.plan.restates(name);
        let start = match after {
            Some(id) => Bound::Excluded(BackupPosition::Lease(name.clone(), id)),
            None => Bound::Included(BackupPosition::Lease(name.clone(), LeaseId(i64::MIN))),
        };
        let saved = self.saved_from(start).map_while(|(position, entry)| {
            let BackupPosition::Lease(owner, id) = position else { return None };
            (owner == name).then(|| (*id, EntryState::of(entry.clone())))
        });
        // The pin has saved every lease that has changed, so only a list needs the current ones.
        let current = is_listed.then(|| collection.leases_after(after)).into_iter().flatten();
        let current = current.map(|(id, lease)| {
            let (_, entry) = lease_entry(name, id, Some(lease));
            (id, EntryState::of(entry))
        });
        self.add_changes(overlay(saved, current), is_listed, |id| BackupPosition::Lease(name.clone(), id))
            .map_break(|id| DeltaCursor::Lease(name.clone(), id))
    }

    /// Whether the history of a collection may lack a deletion since the earlier cut.
    fn lists_items(&self, name: &Key, collection: &Collection) -> bool {
        // The delta needs the tombstones from revision `since.version + 1` on, which a later compaction
        // revision may have removed. And an empty collection may be only the stand-in for one that was
        // removed as a whole, which leaves no tombstones.
        collection.compacted() > self.since.version.saturating_add(1)
            || (self.plan.restates(name) && collection.item_count() == 0)
    }

    /// Adds the changes of a collection's items from the first one, unless it has not changed since the
    /// earlier cut.
    fn begin_items(&mut self, name: &Key, collection: &Collection) -> ControlFlow<DeltaCursor> {
        let is_listed = self.lists_items(name, collection);
        if is_listed {
            self.page.push(BackupChange::List(ListedScope::Items(name.clone())));
        } else if collection.revision() <= self.since.version {
            return ControlFlow::Continue(());
        }
        self.read_items(name, collection, None, is_listed)
    }

    /// Adds the changes of a collection's items after `after`.
    fn read_items(
        &mut self,
        name: &Key,
        collection: &Collection,
        after: Option<&Key>,
        is_listed: bool,
    ) -> ControlFlow<DeltaCursor> {
        let since = self.since.version;
        let pinned = self.pin.summary.version_max;
        let start = match after {
            Some(key) => Bound::Excluded(BackupPosition::Item(name.clone(), key.clone())),
            None => Bound::Included(BackupPosition::Item(name.clone(), Key::new(b""))),
        };
        let saved = self.saved_from(start).map_while(|(position, entry)| {
            let BackupPosition::Item(owner, key) = position else { return None };
            (owner == name).then(|| (key, EntryState::of_saved_key(entry.as_ref(), since)))
        });
        let floor = if is_listed { None } else { Some(since) };
        let versions = collection.versions_newer(after, floor, pinned);
        let current = versions.map(|(key, version)| {
            let state = match version {
                Some(version) if version.mod_revision > since => match version.value() {
                    Some(_) => {
                        let entry = BackupEntry::Item { collection: name.clone(), item: version.item(key) };
                        EntryState::Written(Box::new(entry))
                    }
                    None => EntryState::Deleted,
                },
                Some(version) if version.value().is_some() => EntryState::Unchanged,
                Some(_) | None => EntryState::Absent,
            };
            (key, state)
        });
        self.add_changes(overlay(saved, current), is_listed, |key| {
            BackupPosition::Item(name.clone(), key.clone())
        })
        .map_break(|key| DeltaCursor::Item {
            collection: name.clone(),
            key: key.clone(),
            is_listed,
        })
    }

    /// The entries that the pin has saved, in order. An entry of `None` did not exist at the cut.
    fn saved_from(
        &self,
        start: Bound<BackupPosition>,
    ) -> impl Iterator<Item = (&'a BackupPosition, &'a Option<BackupEntry>)> + use<'a> {
        self.pin.saved.range((start, Bound::Unbounded))
    }

    /// Adds the changes of one scope, and breaks with the name at which the page has become full.
    fn add_changes<N: Copy>(
        &mut self,
        states: impl Iterator<Item = (N, EntryState)>,
        is_listed: bool,
        position: impl Fn(N) -> BackupPosition,
    ) -> ControlFlow<N> {
        for (name, state) in states {
            match state {
                EntryState::Written(entry) => self.page.push(BackupChange::Put(*entry)),
                // A list deletes whatever it does not name. So it names what is unchanged, and needs no
                // deletions.
                EntryState::Unchanged if is_listed => self.page.push(BackupChange::Keep(position(name))),
                EntryState::Deleted if !is_listed => self.page.push(BackupChange::Delete(position(name))),
                EntryState::Unchanged | EntryState::Deleted | EntryState::Absent => {
                    self.page.count_work(STEP_BYTES)
                }
            }
            if self.page.is_full() {
                return ControlFlow::Break(name);
            }
        }
        ControlFlow::Continue(())
    }
}

/// Merges two sequences that are sorted by name. If both have a name, the saved state replaces the current
/// one.
fn overlay<N: Ord>(
    saved: impl Iterator<Item = (N, EntryState)>,
    current: impl Iterator<Item = (N, EntryState)>,
) -> impl Iterator<Item = (N, EntryState)> {
    let mut saved = saved.peekable();
    let mut current = current.peekable();
    core::iter::from_fn(move || {
        let next_saved = saved.next_if(|(name, _)| current.peek().is_none_or(|(next, _)| name <= next));
        let Some((saved_name, state)) = next_saved else { return current.next() };
        current.next_if(|(name, _)| *name == saved_name);
        Some((saved_name, state))
    })
}
