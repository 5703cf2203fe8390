//! A watch that fails over to another node.
//!
//! Invariants:
//! 1. Each revision is delivered whole, once and in order: every message holds one revision, and a new stream
//!    starts after the last one.
//! 2. A watch never resumes in another history. If the ring's ID has changed or the revision has gone back,
//!    it fails.

use super::range::{Item, Span};
use super::{Collection, CollectionsClient};
use crate::channel::Channel;
use crate::error::Error;
use crate::find::Filter;
use crate::route::Target;
use crate::stream::Stream;
use proto::v1;
use ring::RingId;

/// What one revision has changed in the span of a watch.
#[derive(Clone, Debug, PartialEq)]
pub struct Revision {
    /// The revision.
    pub revision: u64,
    /// The revision's changes, at most one per key.
    pub events: Vec<Event>,
}

/// A change of a key.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// The key after the change. It has no value if it was deleted.
    pub item: Item,
    /// The key before the change, if it existed and its previous state is known.
    pub before: Option<Item>,
}

/// A watch; see [`Collection::watch`]. Dropping it ends it.
#[derive(Debug)]
pub struct Watch {
    collection: Collection,
    span: Span,
    filter: Option<Filter>,
    shows_before: bool,
    /// The first revision that has not been delivered. Before the first stream, 0 stands for the present.
    next: u64,
    /// A revision that the collection is known to have reached, or 0 before the first stream.
    reached: u64,
    /// The ring that these revisions belong to.
    ring: Option<RingId>,
    stream: Option<Stream<v1::WatchResponse>>,
}

impl Watch {
    pub(super) async fn begin(
        collection: Collection,
        span: Span,
        from: Option<u64>,
        filter: Option<Filter>,
    ) -> Result<Watch, Error> {
        let mut watch =
            Watch { filter, shows_before: true, ..Watch::new(collection, span, from.unwrap_or(0)) };
        watch.connect().await?;
        Ok(watch)
    }

    /// A watch without previous values, which connects when it is first read.
    pub(super) fn new(collection: Collection, span: Span, next: u64) -> Watch {
        Watch {
            collection,
            span,
            filter: None,
            shows_before: false,
            next,
            reached: 0,
            ring: None,
            stream: None,
        }
    }

    /// The first revision that has not been delivered yet. A new watch from there continues this one, in the
    /// same ring.
    pub fn position(&self) -> u64 {
        self.next
    }

    /// Opens a stream from `next` on, and checks invariant 2. The stream's first message has no events, but
    /// the ring's ID and the revision after which the events begin.
    async fn connect(&mut self) -> Result<(), Error> {
        let Collection { client, name, hedge_delay } = &self.collection;
        let request = &v1::WatchRequest {
            collection: name.to_string(),
            span: Some(self.span.0.clone()),
            from: self.next,
            shows_before: self.shows_before,
            filter: self.filter.clone().map(|filter| filter.0),
        };
        let call = |channel: Channel| async move {
            CollectionsClient::new(channel).max_decoding_message_size(usize::MAX).watch(request.clone()).await
        };
        let opened = Stream::open(client, Target::Leader(name), *hedge_delay, call).await;
        let (first, stream) = opened.map_err(|e| match e.detail() {
            // The ring has accepted this position before, so its revision has gone back.
            Some(refusal) if refusal.code == errors::REVISION_FUTURE.code && self.reached > 0 => {
                history_gone(
                    &refusal.endpoint,
                    format!("the watch was at revision {}, but {}", self.next - 1, refusal.cause),
                )
            }
            _ => e,
        })?;
        let (revision, ring) = (first.revision, first.ring.parse::<RingId>().ok());
        if let (Some(old), Some(new)) = (self.ring, ring)
            && old != new
        {
            let cause = format!("the watch began in ring {old}, and this is ring {new}");
            return Err(history_gone(stream.endpoint(), cause));
        }
        if revision < self.reached {
            let cause = format!("the collection went back from revision {} to {revision}", self.reached);
            return Err(history_gone(stream.endpoint(), cause));
        }
        (self.ring, self.reached, self.next) = (self.ring.or(ring), revision, self.next.max(revision + 1));
        self.stream = Some(stream);
        Ok(())
    }

    /// Waits for the next revision that changes something. It is cancel safe: dropping the future loses
    /// nothing.
    ///
    /// # Errors
    ///
    /// [`Error::Rejected`] with the code `KV-COL-001` if the watch cannot continue, because revisions that it
    /// has not delivered were compacted or because the ring was recreated. Discard what you have, read the
    /// keys again, and watch from there. After [`Error::Unavailable`], [`Error::Unknown`] and
    /// [`Error::CannotConnect`], the next call resumes the watch.
    pub async fn next(&mut self) -> Result<Revision, Error> {
        loop {
            if let Some(revision) = self.next_up_to(u64::MAX).await? {
                return Ok(revision);
            }
        }
    }

    /// Like [`Watch::next`], but it returns `None` once the watch has passed `last`.
    pub(super) async fn next_up_to(&mut self, last: u64) -> Result<Option<Revision>, Error> {
        while self.next <= last {
            if self.stream.is_none() {
                self.connect().await?;
            }
            // `None` means that the stream has ended, and another is to be opened.
            let Some((message, node)) = Stream::next(&mut self.stream, &self.collection.client).await? else {
                continue;
            };
            let endpoint = &node.address;
            let is_new = message.revision >= self.next;
            let event = |e: v1::Event| {
                let item =
                    e.item.ok_or_else(|| Error::malformed_response(endpoint, "an event without a key"))?;
                let before = e.before.map(|b| Item::of(b, endpoint)).transpose()?;
                Ok(Event { item: Item::of(item, endpoint)?, before })
            };
            let events = message.events.into_iter().map(event).collect::<Result<Vec<_>, Error>>();
            // The stream's next response would skip this revision.
            let events = events.inspect_err(|_| self.stream = None)?;
            self.next = self.next.max(message.revision + 1);
            // A message without events only reports progress.
            if is_new && !events.is_empty() {
                self.reached = message.revision;
                return Ok(
                    (message.revision <= last).then_some(Revision { revision: message.revision, events })
                );
            }
        }
        Ok(None)
    }
}

fn history_gone(endpoint: &str, cause: String) -> Error {
    let fix = "read the keys again, and watch from the revision of that answer";
    crate::stream::cannot_continue(endpoint, "the ring was recreated or has lost data", cause, fix)
}
