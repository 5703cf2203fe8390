//! The work that commands leave for later, and the local state that follows a collection: snapshots, pins, reports and
//! the change log.
//!
//! Here a *snapshot* is a copy of the replica that is being sent to another node, and a *pin* is a copy-on-write view that a
//! backup reads. *Reports* are the replaced values of `records::replaced`, and the *change log* serves watches and incremental
//! backups.
//!
//! A command takes its whole effect when it is applied. If it deletes or frees much, the replica is *unsettled* until
//! [`Records::settle`] has caught up. No result depends on when that happens.

use super::backup::Pin;
use super::{Records, Replaced};
use crate::change_log::ChangeLog;
use crate::collection::{Collection, Lease, LeaseId, Observer, VersionRef};
use crate::collections::{Collections, is_of_clients};
use crate::garbage::Garbage;
use crate::history::Cause;
use crate::key::Key;
use crate::record::Index;
use crate::snapshot_progress::{OutgoingSnapshot, SnapshotCursor};
use crate::value::ValueRef;
use std::sync::Arc;

/// The local state that has to follow the changes of one collection.
struct Dependents<'a> {
    name: &'a Key,
    outgoing: &'a mut [OutgoingSnapshot],
    pins: &'a mut [Pin],
    replaced: Option<&'a mut Vec<Replaced>>,
    /// Only for a collection of clients.
    change_log: Option<&'a mut ChangeLog>,
    applied: Index,
}

impl Dependents<'_> {
    /// Makes the outgoing snapshots send a key's versions from revision `since` on again.
    fn resend(&mut self, key: &Key, since: Index) {
        for snapshot in &mut *self.outgoing {
            snapshot.mark_changed(SnapshotCursor::CollectionKey(self.name.clone(), key.clone()), since);
        }
    }
}

impl Observer for Dependents<'_> {
    fn on_key_written(&mut self, key: &Key, revision: Index, before: Option<VersionRef<'_>>) {
        self.resend(key, revision);
        self.pins.iter_mut().for_each(|pin| pin.save_item(self.name, key, revision, before));
        if let Some(log) = &mut self.change_log {
            log.record_item(self.applied);
        }
        if let Some(replaced) = &mut self.replaced {
            let previous = before.and_then(VersionRef::value).map(ValueRef::to_value);
            replaced.push(Replaced { collection: Some(self.name.clone()), key: key.clone(), previous });
        }
    }

    fn on_key_purged(&mut self, key: &Key) {
        self.resend(key, 0);
    }

    fn on_lease_changed(&mut self, id: LeaseId, before: Option<&Lease>) {
        self.outgoing.iter_mut().for_each(|snapshot| snapshot.mark_lease(self.name, id));
        self.pins.iter_mut().for_each(|pin| pin.save_lease(self.name, id, before));
        if let Some(log) = &mut self.change_log {
            log.record_collection(self.applied, self.name, Some(id));
        }
    }
}

impl Records {
    /// Whether [`Records::settle`] has nothing to do.
    #[inline]
    pub fn is_settled(&self) -> bool {
        self.collections.is_settled() && self.garbage.is_empty()
    }

    /// Stores tombstones and frees memory until the steps are used up. A step takes about as long as writing one key.
    pub fn settle(&mut self, steps: &mut usize) {
        self.garbage.free(steps);
        self.for_each_unsettled(|collection, observer| collection.settle(steps, observer));
    }

    /// Settles in one step, for a caller that serves nothing meanwhile.
    pub fn settle_fully(&mut self) {
        let mut steps = usize::MAX;
        self.settle(&mut steps);
    }

    /// Works on each unsettled collection, with an observer that keeps its dependents in step.
    pub(crate) fn for_each_unsettled(&mut self, mut work: impl FnMut(&mut Collection, &mut dyn Observer)) {
        for name in self.collections.unsettled().cloned().collect::<Vec<_>>() {
            let (collections, mut dependents) = self.with_dependents(&name);
            collections.maintain(&name, |collection| work(collection, &mut dependents));
        }
    }

    /// Borrows the collections together with the local state that follows one of them.
    fn with_dependents<'a>(&'a mut self, name: &'a Key) -> (&'a mut Collections, Dependents<'a>) {
        let dependents = Dependents {
            name,
            outgoing: &mut self.outgoing,
            pins: &mut self.pins,
            replaced: self.replaced.as_mut(),
            change_log: if is_of_clients(name) { Some(&mut self.change_log) } else { None },
            applied: self.applied,
        };
        (&mut self.collections, dependents)
    }

    /// Applies a log entry to a collection, which is created or dropped as needed.
    pub(super) fn change_collection<T>(
        &mut self,
        name: &Key,
        change: impl FnOnce(&mut Collection, &mut dyn Observer) -> T,
    ) -> T {
        let version = self.version_at(self.applied);
        let (collections, mut dependents) = self.with_dependents(name);
        let mut has_events = false;
        let (result, dropped) = collections.change(name, &mut dependents, |collection, observer| {
            let revision_before = collection.revision();
            let result = change(collection, observer);
            // A collection that is only raised to this revision has no events.
            has_events = revision_before < version && collection.ends_with(version);
            result
        });
        if has_events {
            self.record_collection(name, version, Cause::CollectionChanged);
        }
        if let Some(dropped) = dropped {
            self.on_dropped(name, dropped);
        }
        result
    }

    /// Takes a collection that a log entry has left empty, and that was therefore dropped.
    fn on_dropped(&mut self, name: &Key, dropped: Collection) {
        if is_of_clients(name) {
            self.change_log.record_drop(self.applied, name);
        }
        // It may still store deleted keys, which outgoing snapshots may have sent and which are freed in
        // slices.
        if dropped.item_count() > 0 {
            self.retire(name, dropped);
        } else if !self.pins.is_empty() {
            let dropped = Arc::new(dropped);
            self.pins.iter_mut().for_each(|pin| pin.keep_dropped_collection(name, &dropped));
        }
    }

    /// Records that a collection was replaced or removed, or has changed in another way that has no event.
    pub(super) fn log_replacement(&mut self, name: &Key) {
        if is_of_clients(name) {
            self.change_log.record_collection(self.applied, name, None);
        }
    }

    /// Takes a collection that was removed. Pins keep it for as long as they need it.
    pub(super) fn retire(&mut self, name: &Key, former: Collection) {
        self.resend_collection(name, &former);
        let former = Arc::new(former);
        self.pins.iter_mut().for_each(|pin| pin.keep_collection(name, &former));
        // If a pin has kept the collection, the last such pin discards it.
        if let Some(unused) = Arc::into_inner(former) {
            unused.discard(&mut self.garbage);
        }
    }

    /// Makes the outgoing snapshots send a collection again that is added or removed as a whole. If the collection is too large
    /// for that, a snapshot that may have sent some of it is ended.
    pub(super) fn resend_collection(&mut self, name: &Key, collection: &Collection) {
        let must_end = |snapshot: &mut OutgoingSnapshot| !snapshot.mark_collection(name, collection);
        for ended in self.outgoing.extract_if(.., must_end) {
            ended.discard(&mut self.garbage);
        }
    }

    /// Gives up the whole state, to be freed in slices.
    pub fn discard(self, garbage: &mut Garbage) {
        garbage.append(self.garbage);
        garbage.add(self.expiring.into_iter());
        self.records.discard(garbage);
        self.history.discard(garbage);
        self.collections.all.into_values().for_each(|collection| collection.discard(garbage));
        self.pins.into_iter().for_each(|pin| pin.discard(garbage));
        self.outgoing.into_iter().for_each(|snapshot| snapshot.discard(garbage));
    }
}
