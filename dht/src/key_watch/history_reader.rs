//! Produces the next events of one watch from one partition. `publisher` creates a `HistoryReader` for each
//! such read.
//!
//! A watch covers prefixes of either plain keys or the names of collections. The partition's history keeps
//! their changes in a `Queue`, in log order. Old changes are trimmed, so the queue is complete only after its
//! floor. A *listing* gives the watcher the current values as events: at the start of a watch, and again for
//! a collection whose changes are no longer available.
//!
//! Below, a *change* is an item of the queue, and an event is what the watcher gets. The client keeps the
//! watch's position: a log index, and a `Progress` for work that a full reply has interrupted:
//!
//! - `passed`: how many changes of the entry after that index have been read.
//! - `unlisted_from`: the first name that the initial listing has not reached.
//! - `unfinished`: a collection of which one revision's changed keys (with a `sub_revision`) or a listing
//!   (without) is partly sent.
//! - `relisted`: the collections that were listed again, each with the last log index that its listing
//!   includes.
//!
//! For example, a first read at index 100 lists `a` and `b`, and stops with `unlisted_from` at `c`. Entry 101
//! writes `a` and `d`. The next read reports the change of `a`, skips that of `d`, and then lists `c` and the
//! new value of `d`.
//!
//! Invariants:
//! 1. The events, and the position after them, depend only on replicated state. So any replica can continue
//!    from that position.
//! 2. The initial listing continues only when all changes up to the end of the log are read. The changes of
//!    names that it has not reached are skipped, so a change is either included in the listing or reported,
//!    and never both.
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

/// What a skipped change or a visited collection takes from the budget, so that a read which finds nothing to
/// report still ends.
pub(super) const SKIPPED_BYTES: usize = 4;
/// The most entries of `Progress::relisted`. The client stores them with its position, so a watch with more
/// fails.
const RELISTED_MAX: usize = 4096;
/// The fixed part of `WatchEvent::wire_bytes`. The event of a collection's key also counts the collection's
/// name.
const EVENT_BYTES_MIN: usize = 48;
/// The fixed part of `CollectionItem::wire_bytes`. An *item* is a key of a collection with its value.
const ITEM_BYTES_MIN: usize = 40;

/// What is left of the work and the size of one reply.
#[derive(Debug)]
pub(super) struct Budget {
    pub(super) bytes: usize,
    pub(super) events: usize,
    /// The most bytes of one log entry's events in a reply. Up to this size, an entry is read whole even if
    /// that overdraws `bytes`.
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
    /// Whether the events are to have the places of their transactions.
    pub(super) wants_places: bool,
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
        }
        if *self.index == CURSOR_UNLISTED {
            // This special index marks a watch that has yet to begin its listing. It needs no earlier
            // changes, so it starts at the end of the log, with all names unlisted.
            (*self.index, self.progress.unlisted_from) = (self.head, Some(Key::new(b"")));
        }
        self.drop_unfinished_if_unwatched();
        let has_caught_up = self.read_changes()?;
        self.prune_relisted()?;
        // Invariant 2: the listing goes on only at the end of the log.
        if has_caught_up {
            match self.queue.rule().scope {
                Scope::Keys => self.list_keys(),
                Scope::Collections => self.list_collections(),
            }
        }
        Ok(())
    }

    /// A client supplies the position, so `unfinished` could name any collection. Only one that the watch
    /// covers may be read.
    fn drop_unfinished_if_unwatched(&mut self) {
        let (scope, prefixes) = (self.queue.rule().scope, self.prefixes);
        self.progress.unfinished.take_if(|Unfinished { collection, .. }| {
            let is_internal = collection.is_reserved() || collection.is_ring_collection();
            let is_watched = scope == Scope::Collections && !is_internal && has_prefix(collection, prefixes);
            !is_watched
        });
    }

    /// Forgets the repeated listings that the position has passed, and fails if too many remain. Each one
    /// serves only to hide its collection's changes up to the index `up_to`, which the listing has included.
    fn prune_relisted(&mut self) -> Result<(), PositionLoss> {
        let index = *self.index;
        self.progress.relisted.retain(|_, up_to| *up_to > index);
        if self.progress.relisted.len() > RELISTED_MAX {
            return Err(PositionLoss::TooManyGaps);
        }
        Ok(())
    }

    /// Turns the queue's changes after the position into events. Returns whether it has reached the end of
    /// the log.
    fn read_changes(&mut self) -> Result<bool, PositionLoss> {
        let queue = self.queue;
        let lost = |floor: Floor| PositionLoss::History(floor.loss);
        // `after_for` fails only if changes under the watched prefixes were trimmed. Within an entry, that is
        // not enough: `passed` also counts unwatched changes, and if some of those are gone, skipping that
        // many would pass over unread ones.
        if self.is_within_entry() && *self.index < queue.floor().index {
            return Err(lost(queue.floor()));
        }
        let changes = queue.after_for(*self.index, self.prefixes).map_err(lost)?;
        let mut changes =
            changes.skip(usize::try_from(self.progress.passed).unwrap_or(usize::MAX)).peekable();
        // The size of the current entry's events in this reply.
        let mut reported_bytes = 0;
        // An unfinished collection comes before any further change (invariant 3).
        while self.try_finish_collection() {
            let Some(change) = changes.next() else {
                (*self.index, self.progress.passed) = (self.head, 0);
                return Ok(true);
            };
            // Invariant 4: a spent budget ends the read only between entries. Within one, only the size of a
            // message does.
            if !self.is_within_entry() {
                reported_bytes = 0;
                if self.budget.is_spent() {
                    break;
                }
            } else if reported_bytes > 0 && reported_bytes + change.memory_bytes() > self.budget.entry_bytes {
                // The rest of the entry needs another message. Its first event always passes, so that the
                // watch advances.
                self.budget.bytes = 0;
                break;
            }
            let is_last_of_entry = changes.peek().is_none_or(|next| next.index != change.index);
            self.move_past(change, is_last_of_entry);
            if self.is_wanted(change) {
                reported_bytes += change.memory_bytes();
                self.report_change(change);
            } else {
                self.budget.spend(SKIPPED_BYTES);
            }
        }
        Ok(false)
    }

    /// Whether some, but not all, changes of the entry after `index` have been read.
    fn is_within_entry(&self) -> bool {
        self.progress.passed > 0
    }

    /// Moves the position past one change. If entry 8 has three, `(index, passed)` becomes `(7, 1)`, `(7, 2)`
    /// and `(8, 0)`.
    fn move_past(&mut self, change: &Event, is_last_of_entry: bool) {
        if is_last_of_entry {
            (*self.index, self.progress.passed) = (change.index, 0);
        } else {
            self.progress.passed = self.progress.passed.saturating_add(1);
        }
    }

    /// Whether a change is watched, and no listing includes it (invariant 2).
    fn is_wanted(&self, change: &Event) -> bool {
        let Progress { unlisted_from, relisted, .. } = &*self.progress;
        let will_be_listed = || unlisted_from.as_ref().is_some_and(|from| change.key >= *from);
        let was_relisted = || relisted.get(&change.key).is_some_and(|up_to| change.index <= *up_to);
        has_prefix(&change.key, self.prefixes) && !will_be_listed() && !was_relisted()
    }

    /// Adds the event for a change, or begins the collection whose keys supply the events.
    fn report_change(&mut self, change: &Event) {
        let Event { index, version, ttl_ms, cause, .. } = *change;
        let (key, value) = (change.key.clone(), change.value.clone());
        match cause {
            Cause::Write | Cause::TtlChange | Cause::Expiry | Cause::Transaction(_) => {
                let placed = if self.wants_places { change.placed.clone() } else { None };
                // The events of one entry share their places, and each counts only its part of them. But a
                // reply carries all the places even if it has only one of those events, so the first event
                // pays the rest.
                if let Some(placed) = &placed
                    && self.events.last().is_none_or(|last| last.index != index)
                {
                    self.budget.spend(placed.memory_bytes() - placed.bytes_per_event());
                }
                self.push(WatchEvent {
                    value,
                    ttl_ms,
                    placed,
                    ..WatchEvent::new(index, EventKind::Applied(cause), key, version)
                });
            }
            Cause::CollectionChanged => {
                // The queue has only the collection's name and revision. `try_finish_collection` reads the
                // changed keys from the collection, in the order of their *sub-revisions* (their places
                // within the revision) and names.
                let (sub_revision, from) = (Some(0), Key::new(b""));
                self.progress.unfinished =
                    Some(Unfinished { collection: key, revision: version, sub_revision, from });
            }
            Cause::CollectionDeleted => self.push(WatchEvent::new(index, EventKind::Deleted, key, version)),
            Cause::CollectionRestored => self.relist(key, EventKind::Restored),
        }
    }

    fn push(&mut self, event: WatchEvent) {
        self.budget.spend(event.wire_bytes());
        self.budget.events = self.budget.events.saturating_sub(1);
        self.events.push(event);
    }

    /// Adds an event for each of these keys of a collection.
    fn push_items(&mut self, collection: &Key, kind: EventKind, items: Vec<CollectionItem>) {
        // The events carry the index of the entry that is being read. While more changes of that entry
        // follow, `self.index` is still before it, so the index comes from the queue.
        let mut index = *self.index;
        if self.is_within_entry()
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

    /// Lists a collection again, instead of reporting its changes up to the end of the log. An event of
    /// `kind` tells the watcher why.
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

    /// Makes the listing of a collection at `revision` the unfinished work, which `try_finish_collection`
    /// sends.
    fn begin_listing(&mut self, collection: Key, revision: Index) {
        self.progress.unfinished =
            Some(Unfinished { collection, revision, sub_revision: None, from: Key::new(b"") });
    }

    /// Sends the next part of `progress.unfinished`, if there is one. Returns whether nothing is unfinished
    /// any more.
    fn try_finish_collection(&mut self) -> bool {
        while let Some(Unfinished { collection: name, revision, sub_revision, from }) =
            self.progress.unfinished.take()
        {
            // A compaction, for example, may have discarded the revision since this work began.
            let has_revision = match sub_revision {
                Some(sub_revision) => self.send_revision_part(&name, revision, sub_revision, from),
                None => self.send_listing_page(&name, revision, from),
            };
            if has_revision {
                break;
            }
            // The watcher gets a gap and a new listing instead, which the next iteration begins to send.
            self.relist(name, EventKind::Gap);
        }
        self.progress.unfinished.is_none()
    }

    /// Sends the next part of the keys that one revision has changed, and leaves the rest in
    /// `progress.unfinished`. Returns `false` if the collection no longer has that revision.
    fn send_revision_part(&mut self, name: &Key, revision: Index, sub_revision: u32, from: Key) -> bool {
        let records = self.records;
        let collection = records.collections().get(name);
        let Some((items, next)) =
            collection.revision_part(revision, (sub_revision, from), self.part_bytes_max(name))
        else {
            return false;
        };
        self.push_items(name, EventKind::Revised { is_partial: next.is_some() }, items);
        self.progress.unfinished = next.map(|(sub_revision, from)| Unfinished {
            collection: name.clone(),
            revision,
            sub_revision: Some(sub_revision),
            from,
        });
        true
    }

    /// Sends the next page of a collection's listing if the budget allows, and leaves the rest in
    /// `progress.unfinished`. Returns `false` if it finds that the collection no longer has the listed
    /// revision.
    fn send_listing_page(&mut self, name: &Key, revision: Index, from: Key) -> bool {
        let records = self.records;
        let collection = records.collections().get(name);
        let rest = |from| Unfinished { collection: name.clone(), revision, sub_revision: None, from };
        if self.budget.is_spent() {
            self.progress.unfinished = Some(rest(from));
            return true;
        }
        let range = RangeQuery { revision, ..RangeQuery::of(KeyRange { from, ..KeyRange::all() }) };
        let Ok(page) = collection.page(&range, self.page_budget(name)) else { return false };
        self.push_items(name, EventKind::Listed, page.items);
        self.progress.unfinished = page.next.map(rest);
        true
    }

    /// What is left of the budget, as the limits of a page of the collection `name`.
    fn page_budget(&self, name: &Key) -> PageBudget {
        let smallest_event_bytes = EVENT_BYTES_MIN + name.as_bytes().len();
        // The `1 +` lets the listing advance even if less than one event is left of the bytes.
        let keys_max = self.budget.events.min(1 + self.budget.bytes / smallest_event_bytes);
        PageBudget { keys_max: ring::to_u64(keys_max), bytes_max: ring::to_u64(self.budget.bytes) }
    }

    /// The most bytes of items in one part of a revision, so that their events fit about `entry_bytes`. Each
    /// event adds the collection's name to its item, which matters most for the smallest items. For example,
    /// a name of 80 bytes turns an item of 40 bytes into an event of about 120, so the items get a third of
    /// `entry_bytes`.
    fn part_bytes_max(&self, name: &Key) -> usize {
        let growth_factor = 1 + name.as_bytes().len().div_ceil(ITEM_BYTES_MIN);
        self.budget.entry_bytes / growth_factor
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
                // A key that a transaction has locked is listed with its value from before that transaction,
                // whose write will be an event. If it has no such value, it is left out.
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
                // The collection counts as listed from here on. What does not fit this reply stays in
                // `unfinished`.
                self.progress.unlisted_from = Some(name.successor());
                self.begin_listing(name.clone(), collection.revision());
                if !self.try_finish_collection() {
                    return;
                }
            }
        }
        self.progress.unlisted_from = None;
    }
}
