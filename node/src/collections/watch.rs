//! A watch on a key range.
//!
//! Invariant: every revision that changes the range is delivered completely, exactly once and in order,
//! across leader changes and however slow the watcher is. Otherwise the watch ends with a compaction error.

use super::hub::{Hub, Listener};
use super::{Collections, Trouble};
use core::time::Duration;
use http::Extensions;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use store::collection::{Event, Revision, Span};
use tokio::sync::Notify;

/// A watcher with this many buffered revisions falls behind.
const WAITING_MAX: usize = 1000;
/// The approximate limit on their size. A single revision may exceed it.
const WAITING_BYTES_MAX: usize = 4 << 20;

/// A batch of changes that a watch delivers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct News {
    /// Revisions in order, each with its events in the watched range.
    pub revisions: Vec<Revision>,
    /// The range has no other changes up to this revision.
    pub up_to: u64,
}

/// The revisions buffered for a watch.
#[derive(Debug, Default)]
struct Waiting {
    revisions: VecDeque<Arc<Revision>>,
    bytes: usize,
    /// Set when the watch has fallen behind: everything up to this revision was consumed or is irrelevant.
    behind: Option<u64>,
}

/// The listener through which the hub delivers to a watch.
#[derive(Debug, Default)]
struct Mailbox {
    waiting: Mutex<Waiting>,
    wake: Notify,
}

impl Listener for Mailbox {
    fn hear(&self, revision: &Arc<Revision>, _: &mut Extensions) -> bool {
        let waiting = &mut *self.waiting.lock();
        let bytes = revision.size_bytes();
        let is_full = waiting.revisions.len() >= WAITING_MAX
            || !waiting.revisions.is_empty() && waiting.bytes + bytes > WAITING_BYTES_MAX;
        if !is_full {
            waiting.revisions.push_back(Arc::clone(revision));
            waiting.bytes += bytes;
        }
        !is_full
    }

    fn fall_behind(&self, up_to: u64) {
        let waiting = &mut *self.waiting.lock();
        // The buffer is dropped. Its revisions and the one that did not fit are read again from history.
        let up_to = waiting.revisions.front().map_or(up_to, |first| first.revision - 1);
        *waiting = Waiting { behind: Some(up_to), ..Waiting::default() };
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
    hub: Arc<Hub>,
    span: Span,
    shows_before: bool,
    /// Changes up to this revision are skipped. It may be a future revision.
    skips_to: u64,
    after: u64,
    /// The ID of the hub subscription, while the watch keeps up.
    live: Option<u64>,
    mailbox: Arc<Mailbox>,
    name: store::Key,
}

impl Watch {
    pub(super) fn begin(
        collections: Collections,
        (name, hub): (store::Key, Arc<Hub>),
        span: Span,
        (now, after): (u64, u64),
        shows_before: bool,
    ) -> Watch {
        let (skips_to, after, mailbox) = (after, after.min(now), Arc::default());
        Watch { collections, hub, span, shows_before, skips_to, after, live: None, mailbox, name }
    }

    /// The revision up to which every change in the range has been delivered.
    pub fn told_up_to(&self) -> u64 {
        let now = self.live.and_then(|_| {
            self.hub.at_rest(|up_to| {
                let waiting = self.mailbox.waiting.lock();
                (waiting.revisions.is_empty() && waiting.behind.is_none()).then_some(up_to)
            })
        });
        now.map_or(self.after, |up_to| up_to.max(self.after))
    }

    /// The time since the collection's leader last responded to this node, with or without changes.
    pub fn silence(&self) -> Duration {
        self.hub.silence()
    }

    /// Waits for changes in the range. Cancel-safe: dropping the future loses no event.
    ///
    /// # Errors
    ///
    /// Undelivered revisions were compacted, or this node is stopping. Either ends the watch.
    pub async fn next(&mut self) -> Result<News, Trouble> {
        loop {
            let news = match self.take() {
                Some(News { revisions, up_to }) if revisions.is_empty() => {
                    self.after = self.after.max(up_to);
                    self.mailbox.wake.notified().await;
                    continue;
                }
                Some(news) => news,
                None => self.read_history().await?,
            };
            self.after = self.after.max(news.up_to);
            if !news.revisions.is_empty() {
                self.collections.check(&self.name)?;
                return Ok(news);
            }
        }
    }

    /// Drains the buffer, subscribing to the hub if necessary. Returns `None` if the watch is behind the hub.
    fn take(&mut self) -> Option<News> {
        let (Waiting { revisions, behind, .. }, up_to) = match self.live {
            Some(_) => self.hub.at_rest(|up_to| (core::mem::take(&mut *self.mailbox.waiting.lock()), up_to)),
            None => {
                self.live = self.hub.join(&self.span, self.after, self.mailbox.clone());
                self.live?;
                return Some(News { revisions: Vec::new(), up_to: self.after });
            }
        };
        if let Some(up_to) = behind {
            (self.live, self.after) = (None, self.after.max(up_to));
            return None;
        }
        Some(News { revisions: revisions.iter().filter_map(|r| self.cut(r)).collect(), up_to })
    }

    async fn read_history(&self) -> Result<News, Trouble> {
        let read = self.collections.history(&self.name, self.after, self.shows_before).await?;
        Ok(News { revisions: read.revisions.iter().filter_map(|r| self.cut(r)).collect(), ..read })
    }

    /// The part of a revision that this watch delivers.
    fn cut(&self, revision: &Revision) -> Option<Revision> {
        if revision.revision <= self.after.max(self.skips_to) {
            return None;
        }
        let event =
            |e: &Event| Event { now: e.now.clone(), before: e.before.clone().filter(|_| self.shows_before) };
        let events: Vec<Event> =
            revision.events.iter().filter(|e| self.span.contains(&e.now.key)).map(event).collect();
        (!events.is_empty()).then_some(Revision { revision: revision.revision, events })
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        if let Some(live) = self.live {
            self.hub.leave(live);
        }
    }
}
