//! Changes a replica's collections on behalf of `Records`, and finishes the work that this defers.
//!
//! Every change of a collection has to reach four *dependents*, which are local to the replica.
//! [`Records::change_collection`] sees to that while a command is applied:
//!
//! - An outgoing snapshot has to send the key again.
//! - A pin has to save the key's former state.
//! - The list of *replaced* values tells the indexes which keys to update (`records::replaced`).
//! - The change log records recent changes for watches and incremental backups.
//!
//! A command takes its whole effect when it is applied. If it deletes or frees much, the replica is unsettled
//! until [`Records::settle`] has caught up. For example, the keys of a large deleted range are gone for
//! readers at once, but later calls of `settle` store their tombstones. No result depends on when that
//! happens.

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
    /// `None` unless the replaced values are being collected.
    replaced: Option<&'a mut Vec<Replaced>>,
    /// `None` for an internal collection, whose changes are not recorded there.
    change_log: Option<&'a mut ChangeLog>,
    /// The index of the last applied log entry.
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
        // Its old versions were freed. Revision 0 makes the snapshots send all that is left of the key.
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

    /// Stores tombstones and frees memory until the steps are used up. A step takes about as long as writing
    /// one key.
    pub fn settle(&mut self, steps: &mut usize) {
        self.garbage.free(steps);
        self.for_each_unsettled(|collection, observer| collection.settle(steps, observer));
    }

    /// Settles completely in one call, for a caller that serves nothing meanwhile.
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
            // This entry has changed keys if it has raised the revision, and the collection's latest events
            // have that revision. The first test alone is not enough, because an entry can raise the revision
            // without changing a key.
            has_events = revision_before < version && collection.ends_with(version);
            result
        });
        if has_events {
            // This is not the change log, but the history for watchers, which is kept if a configured rule
            // covers the name.
            self.record_collection(name, version, Cause::CollectionChanged);
        }
        if let Some(dropped) = dropped {
            self.on_dropped(name, dropped);
        }
        result
    }

    /// Disposes of a collection that a log entry has left empty, and that was therefore dropped.
    fn on_dropped(&mut self, name: &Key, dropped: Collection) {
        if is_of_clients(name) {
            self.change_log.record_drop(self.applied, name);
        }
        if dropped.item_count() > 0 {
            // It still stores deleted keys, which outgoing snapshots may have sent and which may be too many
            // to free at once.
            self.retire(name, dropped);
        } else if !self.pins.is_empty() {
            // There is nothing to send again or to free, but the pin of an incremental backup needs even an
            // empty collection.
            let dropped = Arc::new(dropped);
            self.pins.iter_mut().for_each(|pin| pin.keep_dropped_collection(name, &dropped));
        }
    }

    /// Notes in the change log that a collection was replaced or removed, or has changed in another way that
    /// has no event.
    pub(super) fn log_replacement(&mut self, name: &Key) {
        if is_of_clients(name) {
            let changed_lease = None;
            self.change_log.record_collection(self.applied, name, changed_lease);
        }
    }

    /// Notes that a TTL lease has a new time of expiry, which the next incremental backup has to store.
    pub(super) fn log_renewal(&mut self, name: &Key, lease: LeaseId) {
        if is_of_clients(name) {
            self.change_log.record_collection(self.applied, name, Some(lease));
        }
    }

    /// Disposes of a collection that was removed or replaced as a whole. Pins keep it for as long as they
    /// need it.
    pub(super) fn retire(&mut self, name: &Key, former: Collection) {
        self.resend_collection(name, &former);
        let former = Arc::new(former);
        self.pins.iter_mut().for_each(|pin| pin.keep_collection(name, &former));
        // If a pin has kept the collection, the last such pin discards it.
        if let Some(unused) = Arc::into_inner(former) {
            unused.discard(&mut self.garbage);
        }
    }

    /// Makes the outgoing snapshots send a collection again that is added or removed as a whole. If the
    /// collection is too large for that, a snapshot that may have sent some of it is ended.
    pub(super) fn resend_collection(&mut self, name: &Key, collection: &Collection) {
        // `mark_collection` schedules all its keys and leases for sending, and returns false if the snapshot
        // cannot continue.
        let must_end = |snapshot: &mut OutgoingSnapshot| !snapshot.mark_collection(name, collection);
        for ended in self.outgoing.extract_if(.., must_end) {
            ended.discard(&mut self.garbage);
        }
    }

    /// Moves the whole state to `garbage`, which frees it a little at a time.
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
