//! Reads the events of a collection's revisions, from which watches are served.
//!
//! Events are not stored. They are built from two fields. `self.changes` has one *change* for each revision
//! and key, ordered within a revision by its sub-revision, and `self.histories` has the versions of each key.
//! Revisions before `compacted` are gone.
//!
//! A big deletion takes effect at once, but stores its keys' tombstones later, in the background
//! (`deletion`). Its events cannot be built while some are unstored. A revision is *large* in that time, or
//! if it has many events. There are three ways to read:
//!
//! - The method `changes` returns whole revisions, and stops before a large one.
//! - `large_revision_after` and repeated calls of `read_events` then collect that one in bounded steps, for a
//!   single reply.
//! - `revision_part` instead returns a revision's keys in several replies, and keeps no state between them.

use super::key_history::JOINT_BIT;
use super::revision_log::ChangedKey;
use super::{Collection, CollectionItem, IMMEDIATE_KEYS_MAX, KeyEvent, RevisionEvents, StoreError};
use crate::key::Key;
use crate::record::Index;

/// A revision with more events is large.
const EVENTS_MAX: usize = 16 * IMMEDIATE_KEYS_MAX;

/// The events of one large revision, as far as they have been read.
#[derive(Debug)]
pub struct LargeRevision {
    /// The first change that has not been read.
    next: ChangedKey,
    /// The revision, with its first events.
    pub read: RevisionEvents,
    /// Their size on the wire.
    pub wire_bytes: usize,
}

/// The place of an event in its revision, which is the same at every replica: its sub-revision and its key.
type EventPlace = (u32, Key);

impl Collection {
    /// One part of the keys that a revision has changed, from a place on, and the place at which the next
    /// part begins, if any.
    ///
    /// A part ends before it exceeds `bytes_max` or `EVENTS_MAX` keys. It is empty while some of the
    /// revision's tombstones are not stored, and the caller has to ask again.
    ///
    /// Returns `None` if the revision is compacted or has changed nothing.
    pub fn revision_part(
        &self,
        revision: Index,
        (sub_revision, key): EventPlace,
        bytes_max: usize,
    ) -> Option<(Vec<CollectionItem>, Option<EventPlace>)> {
        if revision < self.compacted || self.changes.count(revision) == 0 {
            return None;
        }
        if self.histories.unstored_at(revision) > 0 {
            return Some((Vec::new(), Some((sub_revision, key))));
        }
        let mut items = Vec::new();
        let mut bytes = 0;
        let first = ChangedKey { revision, sub_revision, key };
        for change in self.changes.iter_from(&first).take_while(|change| change.revision == revision) {
            let include_previous = false;
            let item = self.event(change, include_previous)?.current;
            bytes += item.wire_bytes();
            // A part has at least one key, however large, so that the reader advances.
            if items.len() == EVENTS_MAX || (bytes > bytes_max && !items.is_empty()) {
                return Some((items, Some((change.sub_revision, change.key.clone()))));
            }
            items.push(item);
        }
        Some((items, None))
    }

    /// The events after revision `after`, up to about `bytes_max`. A revision is never split, and the result
    /// ends before a large one.
    pub fn changes(
        &self,
        after: Index,
        include_previous: bool,
        bytes_max: usize,
    ) -> Result<Vec<RevisionEvents>, StoreError> {
        // The first wanted revision is `after + 1`, and `compacted` itself is still readable.
        if after.saturating_add(1) < self.compacted {
            return Err(StoreError::Compacted(self.compacted));
        }
        let mut changes = self.changes.since(after.saturating_add(1)).peekable();
        let mut revisions = Vec::new();
        let mut bytes = 0;
        while bytes < bytes_max
            && let Some(first) = changes.next()
        {
            let revision = first.revision;
            // This saves the count in `is_large` for the usual revision with one change. During a big
            // deletion it does not apply, because that may have stored only its first tombstone.
            let is_single = !self.is_deleting() && changes.peek().is_none_or(|next| next.revision > revision);
            if !is_single && self.is_large(revision) {
                break;
            }
            let mut events = Vec::from_iter(self.event(first, include_previous));
            while let Some(change) = changes.next_if(|change| change.revision == revision) {
                events.extend(self.event(change, include_previous));
            }
            let complete = RevisionEvents { revision, events };
            bytes += complete.wire_bytes();
            revisions.push(complete);
        }
        Ok(revisions)
    }

    /// The *joint* revisions among these: those of transactions that also wrote keys outside the collection.
    pub fn joint_revisions(&self, among: &[Index]) -> Result<Vec<Index>, StoreError> {
        if among.iter().any(|revision| *revision < self.compacted) {
            return Err(StoreError::Compacted(self.compacted));
        }
        Ok(among.iter().copied().filter(|revision| self.is_joint(*revision)).collect())
    }

    /// All versions of a joint revision have `JOINT_BIT` set, so it is enough to look at the first.
    fn is_joint(&self, revision: Index) -> bool {
        let Some(first) = self.changes.since(revision).next() else { return false };
        let Some(history) = self.histories.get(&first.key) else { return false };
        history.at(revision).is_some_and(|(version, _)| version.sub_revision & JOINT_BIT != 0)
    }

    /// Whether its last events are those of this revision.
    pub(crate) fn ends_with(&self, revision: Index) -> bool {
        self.changes.last().is_some_and(|last| last.revision == revision)
    }

    /// Whether a revision has to be read in slices: it has many events, or tombstones that are not stored
    /// yet.
    fn is_large(&self, revision: Index) -> bool {
        self.histories.unstored_at(revision) > 0 || self.changes.count(revision) > EVENTS_MAX
    }

    /// The event of a change. `include_previous` adds the key's version before it, unless that is a
    /// tombstone.
    fn event(&self, change: &ChangedKey, include_previous: bool) -> Option<KeyEvent> {
        let (version, before) = self.histories.get(&change.key)?.at(change.revision)?;
        let previous = before.filter(|v| include_previous && v.value.is_some());
        Some(KeyEvent { current: version.item(&change.key), previous: previous.map(|v| v.item(&change.key)) })
    }

    /// Begins to read the first revision after `after`, if it is too large for [`Collection::changes`].
    pub fn large_revision_after(&self, after: Index) -> Option<LargeRevision> {
        let first = self.changes.since(after.saturating_add(1)).next()?;
        // The method `changes` handles both cases: it reports a compacted start as an error, and reads a
        // small revision.
        if after + 1 < self.compacted || !self.is_large(first.revision) {
            return None;
        }
        Some(LargeRevision {
            next: first.clone(),
            read: RevisionEvents { revision: first.revision, events: Vec::new() },
            wire_bytes: 0,
        })
    }

    /// Reads up to `steps` further events of a large revision, and subtracts their number from `steps`. It
    /// reads none until all its tombstones are stored. Returns whether the revision is complete.
    pub fn read_events(
        &self,
        large: &mut LargeRevision,
        include_previous: bool,
        steps: &mut usize,
    ) -> Result<bool, StoreError> {
        let RevisionEvents { revision, events } = &mut large.read;
        if *revision < self.compacted {
            return Err(StoreError::Compacted(self.compacted));
        }
        if self.histories.unstored_at(*revision) > 0 {
            return Ok(false);
        }
        if events.is_empty() {
            events.reserve_exact(self.changes.count(*revision));
        }
        for change in self.changes.iter_from(&large.next).take_while(|change| change.revision == *revision) {
            if *steps == 0 {
                large.next = change.clone();
                return Ok(false);
            }
            *steps -= 1;
            if let Some(event) = self.event(change, include_previous) {
                large.wire_bytes += event.wire_bytes();
                events.push(event);
            }
        }
        Ok(true)
    }
}
