//! A watch on a key range of a collection.
//!
//! The node's *hub* follows the collection for all its watches, and puts each new revision into their
//! *mailboxes*. A watch whose mailbox is full *falls behind*: the hub drops it, and it reads the collection's
//! history until it has caught up and can subscribe again. Its *cursor* is the revision that it has reached.
//!
//! Invariant: every revision that changes the range is delivered completely, exactly once and in order,
//! across leader changes and however slow the watcher is. Otherwise the watch ends with a compaction error.

use super::changes::WatchBatch;
use super::cursor::WatchCursor;
use super::hub::WatchListener;
use super::{CollectionError, Collections};
use bytes::Bytes;
use core::time::Duration;
use http::Extensions;
use parking_lot::Mutex;
use runtime::budget::{Account, Class, SharedGrant};
use runtime::handle::HandleError;
use std::collections::VecDeque;
use std::sync::Arc;
use store::collection::{KeyEvent, KeyRange, RevisionEvents};
use tokio::sync::Notify;

/// A watcher with this many buffered revisions falls behind.
const BUFFERED_REVISIONS_MAX: usize = 1000;
/// The approximate limit on their size. A single revision may exceed it.
const BUFFERED_BYTES_MAX: usize = 4 << 20;

/// The revisions buffered for a watch.
#[derive(Debug, Default)]
struct WatchBuffer {
    revisions: VecDeque<Arc<RevisionEvents>>,
    /// Empty buffers that carry the grants of the revisions.
    grants: Vec<Bytes>,
    bytes: usize,
    /// Set when the watch has fallen behind: everything up to this revision was consumed or is irrelevant.
    behind: Option<u64>,
}

/// The listener through which the hub delivers to a watch.
#[derive(Debug)]
struct Mailbox {
    buffer: Mutex<WatchBuffer>,
    wake: Notify,
    account: Account,
}

impl WatchListener for Mailbox {
    /// Returns false if the mailbox or the node's memory has no room, which makes the watch fall behind.
    fn on_revision(&self, revision: &Arc<RevisionEvents>, cache: &mut Extensions) -> bool {
        let buffer = &mut *self.buffer.lock();
        let bytes = revision.wire_bytes();
        let is_full = buffer.revisions.len() >= BUFFERED_REVISIONS_MAX
            || !buffer.revisions.is_empty() && buffer.bytes + bytes > BUFFERED_BYTES_MAX;
        let attach =
            || cache.get_or_insert_default::<SharedGrant>().attach(&self.account, &Bytes::new(), bytes);
        let Some(grant) = (!is_full).then(attach).flatten() else { return false };
        buffer.revisions.push_back(Arc::clone(revision));
        buffer.grants.push(grant);
        buffer.bytes += bytes;
        true
    }

    fn fall_behind(&self, up_to: u64) {
        let buffer = &mut *self.buffer.lock();
        // The buffer is dropped. Its revisions and the one that did not fit are read again from history.
        let up_to = buffer.revisions.front().map_or(up_to, |first| first.revision - 1);
        *buffer = WatchBuffer { behind: Some(up_to), ..WatchBuffer::default() };
        self.wake.notify_one();
    }

    fn wake(&self) {
        self.wake.notify_one();
    }
}

/// A watch. Dropping it cancels it.
#[derive(Debug)]
pub struct Watch {
    collections: Collections,
    name: store::Key,
    cursor: WatchCursor,
    span: KeyRange,
    include_previous: bool,
    mailbox: Arc<Mailbox>,
    /// Counts the last batch until the next is asked for, since a slow client keeps it until then.
    batch_grants: Vec<Bytes>,
}

impl Watch {
    pub(super) fn new(
        collections: Collections,
        name: store::Key,
        cursor: WatchCursor,
        span: KeyRange,
        include_previous: bool,
    ) -> Watch {
        let mailbox = Arc::new(Mailbox {
            buffer: Mutex::default(),
            wake: Notify::new(),
            account: collections.account().clone(),
        });
        Watch { collections, name, cursor, span, include_previous, mailbox, batch_grants: Vec::new() }
    }

    /// The collection's revision when the watch was created.
    pub fn created_at(&self) -> u64 {
        self.cursor.created_at()
    }

    /// The revision up to which every change in the range has been delivered.
    pub fn delivered_up_to(&self) -> u64 {
        self.cursor.hub().with_delivery_paused(|up_to| {
            let buffer = self.mailbox.buffer.lock();
            // The hub's revision counts only if the watch is subscribed, and has nothing left to deliver.
            let is_current = self.cursor.is_live() && buffer.revisions.is_empty() && buffer.behind.is_none();
            self.cursor.delivered_up_to().max(if is_current { up_to } else { 0 })
        })
    }

    /// The time since the collection's leader last responded to this node, with or without changes.
    pub fn since_last_response(&self) -> Duration {
        self.cursor.hub().since_last_response()
    }

    /// Checks that the watcher still has permission to read the range.
    pub fn check_permission(&self) -> Result<(), HandleError> {
        self.collections.check_range_permission(&self.name, &self.span)
    }

    /// Waits for changes in the range. Cancel-safe: dropping the future loses no event.
    ///
    /// # Errors
    ///
    /// Undelivered revisions were compacted or do not fit into memory, or this node is stopping. Each ends
    /// the watch.
    pub async fn next(&mut self) -> Result<WatchBatch, CollectionError> {
        self.release_batch();
        loop {
            let batch = match self.drain_buffer() {
                Some(WatchBatch { revisions, up_to }) if revisions.is_empty() => {
                    self.cursor.advance(up_to);
                    self.mailbox.wake.notified().await;
                    continue;
                }
                Some(batch) => batch,
                None => self.read_history().await?,
            };
            self.cursor.advance(batch.up_to);
            if !batch.revisions.is_empty() {
                self.check_permission()?;
                return Ok(batch);
            }
        }
    }

    /// Stops counting the last batch, which the caller has dropped or counts itself.
    pub fn release_batch(&mut self) {
        self.batch_grants = Vec::new();
    }

    /// Drains the buffer, subscribing to the hub if necessary. Returns `None` if the watch is behind the hub.
    fn drain_buffer(&mut self) -> Option<WatchBatch> {
        while self.cursor.try_subscribe(&self.span, self.mailbox.clone()) {
            let take = |up_to| (core::mem::take(&mut *self.mailbox.buffer.lock()), up_to);
            let (WatchBuffer { revisions, grants, behind, .. }, up_to) =
                self.cursor.hub().with_delivery_paused(take);
            let Some(behind) = behind else {
                self.batch_grants = grants;
                let revisions = revisions.iter().filter_map(|r| self.filter_revision(r)).collect();
                return Some(WatchBatch { revisions, up_to });
            };
            self.cursor.fall_behind(behind);
        }
        None
    }

    async fn read_history(&mut self) -> Result<WatchBatch, CollectionError> {
        self.check_permission()?;
        let read = self.collections.history(&self.name, self.cursor.after(), self.include_previous).await?;
        let revisions: Vec<_> = read.revisions.iter().filter_map(|r| self.filter_revision(r)).collect();
        let bytes = revisions.iter().map(RevisionEvents::wire_bytes).sum();
        let account = &self.mailbox.account;
        let grant = account
            .with_room(|| account.reserve(Class::Events, bytes))
            .await
            .map_err(HandleError::over_budget)?;
        self.batch_grants = vec![grant.attach_to(Bytes::new())];
        Ok(WatchBatch { revisions, ..read })
    }

    /// The part of a revision that this watch delivers.
    fn filter_revision(&self, revision: &RevisionEvents) -> Option<RevisionEvents> {
        if revision.revision <= self.cursor.after() {
            return None;
        }
        let event = |e: &KeyEvent| KeyEvent {
            current: e.current.clone(),
            previous: e.previous.clone().filter(|_| self.include_previous),
        };
        let events: Vec<KeyEvent> =
            revision.events.iter().filter(|e| self.span.contains(&e.current.key)).map(event).collect();
        (!events.is_empty()).then_some(RevisionEvents { revision: revision.revision, events })
    }
}
