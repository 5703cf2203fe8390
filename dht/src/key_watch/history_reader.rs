//! Produces the next events of one watch from one partition. `publisher` creates a `HistoryReader` for each such read.
//!
//! A watch covers prefixes of either *plain* keys or the names of *collections*, which are MVCC key spaces as in etcd. The
//! partition's *history* keeps their changes in a `Queue`, in log order. Old changes are *trimmed*, so the queue is complete
//! only after a log index, its *floor*. A *listing* gives the watcher the current values as events: at the start of a watch,
//! and again for a collection whose changes are no longer available.
//!
//! The client keeps the watch's *position*: a log index, and a `Progress` for work that a full reply has interrupted. That is a
//! partly read entry (`passed`), the first name still to be listed (`unlisted_from`), a partly sent collection (`unfinished`),
//! and the collections that were listed again (`relisted`).
//!
//! For example, a first read at index 100 lists `a` and `b`, and stops with `unlisted_from` at `c`. Entry 101 writes `a` and
//! `d`. The next read reports the change of `a`, skips that of `d`, and then lists `c` and the new value of `d`.
//!
//! Invariants:
//! 1. The events, and the position after them, depend only on replicated state. So any replica can continue from that position.
//! 2. A page of a listing is read at the end of the log, after the changes of the names before it. A change is therefore either
//!    in the listing or an event, and never both.
//! 3. A collection is listed at one revision, and the position moves no further until that listing has ended.
//! 4. A read ends within an entry only if the entry fits no message, or if a collection is unfinished.

use core::ops::Bound;
use messages::key_watch::{
    CURSOR_UNLISTED, EventKind, PositionLoss, Progress, Unfinished, WatchEvent, has_prefix,
};
use paxos::Index;
use store::collection::{CollectionItem, KeyRange, PageBudget, RangeQuery};
use store::history::{Cause, Event, Floor, Queue, Scope};
use store::{Key, Records};

/// What a skipped change or a visited collection takes from the budget, so that a read which finds nothing to report still
/// ends.
pub(super) const SKIPPED_BYTES: usize = 4;
/// The most entries of `Progress::relisted`. The client stores them with its position, so a watch with more fails.
const RELISTED_MAX: usize = 4096;

/// What is left of the work and the size of one reply.
#[derive(Debug)]
pub(super) struct Budget {
    pub(super) bytes: usize,
    pub(super) events: usize,
    /// The most bytes of one log entry's events in a reply. Up to this size, an entry is read whole even if that overdraws
    /// `bytes`.
    pub(super) entry_bytes: usize,
}

impl Budget {
    pub(super) fn is_spent(&self) -> bool {
        self.bytes == 0 || self.events == 0
    }

    pub(super) fn spend(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

/// One read of one partition.
pub(super) struct HistoryReader<'a> {
    pub(super) records: &'a Records,
    /// The last entry that the records include.
    pub(super) head: Index,
    pub(super) queue: &'a Queue,
    /// The watched prefixes. They are sorted, and none begins with another.
    pub(super) prefixes: &'a [Key],
    /// The position: the last entry that has been read completely.
    pub(super) index: &'a mut Index,
    pub(super) progress: &'a mut Progress,
    pub(super) budget: &'a mut Budget,
    pub(super) events: &'a mut Vec<WatchEvent>,
}

impl HistoryReader<'_> {
    /// Moves the position on until the budget is spent, or nothing is left to read.
    pub(super) fn read(&mut self) -> Result<(), PositionLoss> {
        if self.budget.is_spent() {
            return Ok(());
        } else if *self.index == CURSOR_UNLISTED {
            // This special index marks a watch that has yet to begin its listing. It needs no earlier changes.
            (*self.index, self.progress.unlisted_from) = (self.head, Some(Key::new(b"")));
        }
        // A client supplies the position, which must not lead to a collection that its watch does not cover.
        let (scope, prefixes) = (self.queue.rule().scope, self.prefixes);
        self.progress.unfinished.take_if(|Unfinished { collection, .. }| {
            let is_internal = collection.is_reserved() || collection.is_ring_collection();
            scope != Scope::Collections || is_internal || !has_prefix(collection, prefixes)
        });
        let has_caught_up = self.read_changes()?;
        let index = *self.index;
        // A repeated listing hides the collection's changes up to `up_to`, so it can be forgotten once the position is past
        // them.
        self.progress.relisted.retain(|_, up_to| *up_to > index);
        if self.progress.relisted.len() > RELISTED_MAX {
            return Err(PositionLoss::TooManyGaps);
        }
        match scope {
            _ if !has_caught_up => {}
            Scope::Keys => self.list_keys(),
            Scope::Collections => self.list_collections(),
        }
        Ok(())
    }

    /// Turns the queue's changes after the position into events. Returns whether it has reached the end of the log.
    fn read_changes(&mut self) -> Result<bool, PositionLoss> {
        let queue = self.queue;
        let lost = |floor: Floor| PositionLoss::History(floor.loss);
        // `passed` counts an entry's changes of all keys, watched or not. If a trim may have discarded any of them, skipping
        // that many would lose events.
        if self.progress.passed > 0 && *self.index < queue.floor().index {
            return Err(lost(queue.floor()));
        }
        let changes = queue.after_for(*self.index, self.prefixes).map_err(lost)?;
        let mut changes =
            changes.skip(usize::try_from(self.progress.passed).unwrap_or(usize::MAX)).peekable();
        // The size of the current entry's events.
        let mut entry_bytes = 0;
        while self.finish_collection() {
            let Some(change) = changes.next() else {
                (*self.index, self.progress.passed) = (self.head, 0);
                return Ok(true);
            };
            if self.progress.passed == 0 {
                entry_bytes = 0;
                if self.budget.is_spent() {
                    break;
                }
            } else if entry_bytes > 0 && entry_bytes + change.size_bytes() > self.budget.entry_bytes {
                // Invariant 4: the rest of this entry does not fit the message.
                self.budget.bytes = 0;
                break;
            }
            // `passed` counts the events that were read of an entry. The index moves only with the entry's last event.
            if changes.peek().is_some_and(|next| next.index == change.index) {
                self.progress.passed = self.progress.passed.saturating_add(1);
            } else {
                (*self.index, self.progress.passed) = (change.index, 0);
            }
            if self.is_wanted(change) {
                entry_bytes += change.size_bytes();
                self.report_change(change);
            } else {
                self.budget.spend(SKIPPED_BYTES);
            }
        }
        Ok(false)
    }

    /// Whether a change is watched and is in no listing: neither in one that is still to come, nor in a repeated one (invariant
    /// 2).
    fn is_wanted(&self, change: &Event) -> bool {
        let Progress { unlisted_from, relisted, .. } = &*self.progress;
        has_prefix(&change.key, self.prefixes)
            && unlisted_from.as_ref().is_none_or(|from| change.key < *from)
            && relisted.get(&change.key).is_none_or(|up_to| change.index > *up_to)
    }

    /// Adds the event for a change, or begins the collection whose keys supply the events.
    fn report_change(&mut self, change: &Event) {
        let Event { index, key, version, value, ttl_ms, cause } = change.clone();
        match cause {
            Cause::Write | Cause::TtlChange | Cause::Expiry | Cause::Transaction(_) => {
                self.push(WatchEvent {
                    value,
                    ttl_ms,
                    ..WatchEvent::new(index, EventKind::Applied(cause), key, version)
                });
            }
            Cause::CollectionChanged => {
                // The queue has only the collection's name and revision. `finish_collection` reads the changed keys from the
                // collection.
                let (sub_revision, from) = (Some(0), Key::new(b""));
                self.progress.unfinished =
                    Some(Unfinished { collection: key, revision: version, sub_revision, from });
            }
            Cause::CollectionDeleted => self.push(WatchEvent::new(index, EventKind::Deleted, key, version)),
            Cause::CollectionRestored => self.relist(key, EventKind::Restored),
        }
    }

    fn push(&mut self, event: WatchEvent) {
        self.budget.spend(event.size_bytes());
        self.budget.events = self.budget.events.saturating_sub(1);
        self.events.push(event);
    }

    /// Adds an event for each of these keys of a collection.
    fn push_items(&mut self, collection: &Key, kind: EventKind, items: Vec<CollectionItem>) {
        // The events carry the index of the entry that is being read. While more changes of that entry follow, `self.index` is
        // still before it, so the index comes from the queue.
        let mut index = *self.index;
        if self.progress.passed > 0
            && let Ok(mut changes) = self.queue.after_for(index, self.prefixes)
            && let Some(next) = changes.next()
        {
            index = next.index;
        }
        for CollectionItem { key, value, mod_revision, .. } in items {
            let event = WatchEvent::new(index, kind, collection.clone(), mod_revision);
            self.push(WatchEvent { item: Some(key), value, ..event });
        }
    }

    /// Lists a collection again, instead of reporting its changes up to the end of the log. An event of `kind` tells the
    /// watcher why.
    fn relist(&mut self, name: Key, kind: EventKind) {
        let collections = self.records.collections();
        let (revision, is_missing) =
            (collections.get(&name).revision(), collections.revision_if_missing(&name).is_some());
        self.push(WatchEvent::new(self.head, kind, name.clone(), revision));
        self.progress.relisted.insert(name.clone(), self.head);
        if is_missing {
            self.push(WatchEvent::new(self.head, EventKind::Deleted, name, revision));
        } else {
            self.begin_listing(name, revision);
        }
    }

    fn begin_listing(&mut self, collection: Key, revision: Index) {
        self.progress.unfinished =
            Some(Unfinished { collection, revision, sub_revision: None, from: Key::new(b"") });
    }

    /// Sends the next part of `progress.unfinished`, if there is one. Returns whether nothing is unfinished any more.
    fn finish_collection(&mut self) -> bool {
        let records = self.records;
        while let Some(Unfinished { collection: name, revision, sub_revision, from }) =
            self.progress.unfinished.take()
        {
            let collection = records.collections().get(&name);
            let rest =
                |sub_revision, from| Unfinished { collection: name.clone(), revision, sub_revision, from };
            // With a `sub_revision`, the changes of one revision are read, and otherwise a page of a listing. If the collection
            // no longer has that revision, the watcher gets a gap and a new listing.
            if let Some(sub_revision) = sub_revision {
                let Some((items, next)) =
                    collection.revision_part(revision, (sub_revision, from), self.part_bytes_max(&name))
                else {
                    self.relist(name, EventKind::Gap);
                    continue;
                };
                self.push_items(&name, EventKind::Revised { is_partial: next.is_some() }, items);
                self.progress.unfinished = next.map(|(sub_revision, from)| rest(Some(sub_revision), from));
            } else if self.budget.is_spent() {
                self.progress.unfinished = Some(rest(None, from));
            } else {
                let range = RangeQuery { revision, ..RangeQuery::of(KeyRange { from, ..KeyRange::all() }) };
                // An event takes at least 48 bytes and the collection's name (`WatchEvent::size_bytes`). The `1 +` ensures
                // progress.
                let keys_max = self.budget.events.min(1 + self.budget.bytes / (48 + name.as_bytes().len()));
                let budget = PageBudget {
                    keys_max: ring::to_u64(keys_max),
                    bytes_max: ring::to_u64(self.budget.bytes),
                };
                let Ok(page) = collection.page(&range, budget) else {
                    self.relist(name, EventKind::Gap);
                    continue;
                };
                self.push_items(&name, EventKind::Listed, page.items);
                self.progress.unfinished = page.next.map(|from| rest(None, from));
            }
            break;
        }
        self.progress.unfinished.is_none()
    }

    /// The most bytes of items in one part of a revision. An item counts at least 40 bytes, and its event adds the collection's
    /// name, so the limit is divided by about the factor by which the events can be larger.
    fn part_bytes_max(&self, name: &Key) -> usize {
        self.budget.entry_bytes / (1 + name.as_bytes().len().div_ceil(40))
    }

    /// Continues the first listing of plain keys, if it is not complete.
    fn list_keys(&mut self) {
        let Some(from) = self.progress.unlisted_from.take() else { return };
        let records = self.records;
        for prefix in self.prefixes {
            let keys = records.keys_from(Bound::Included(prefix.max(&from)));
            for (key, view) in keys.take_while(|(key, _)| key.as_bytes().starts_with(prefix.as_bytes())) {
                if self.budget.is_spent() {
                    self.progress.unlisted_from = Some(key.clone());
                    return;
                }
                // A key that a transaction has locked is listed with its value from before that transaction, whose write will
                // be an event. If it has no such value, it is left out.
                let Some(record) = view.record else { continue };
                let event = WatchEvent::new(self.head, EventKind::Listed, key.clone(), record.version);
                self.push(WatchEvent { value: record.to_value(), ..event });
            }
        }
    }

    /// Continues the first listing of collections, if it is not complete.
    fn list_collections(&mut self) {
        let Some(from) = self.progress.unlisted_from.clone() else { return };
        let records = self.records;
        for prefix in self.prefixes {
            let collections = records.collections().of_clients_from(prefix.max(&from));
            for (name, collection) in
                collections.take_while(|(name, _)| name.as_bytes().starts_with(prefix.as_bytes()))
            {
                if self.budget.is_spent() {
                    return;
                }
                self.budget.spend(SKIPPED_BYTES);
                self.progress.unlisted_from = Some(name.successor());
                self.begin_listing(name.clone(), collection.revision());
                if !self.finish_collection() {
                    return;
                }
            }
        }
        self.progress.unlisted_from = None;
    }
}
