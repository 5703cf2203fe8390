//! A watch of every change of plain keys, or of many collections, that fails over to another node.
//!
//! Invariant: the position covers exactly the events that have been returned, and a new stream starts there.
//!
//! A batch's lag is the lag that the node reports, plus the time for which the response has waited in
//! buffers. The client estimates that time from the intervals at which the node has made its responses.

use crate::find::{Filter, documents, optional_value};
use crate::route::Target;
use crate::stream::Stream;
use crate::{Client, Error, Value};
use prost::Message;
use proto::v1;
pub use proto::v1::change_event::{Action as ChangeAction, Cause as ChangeCause};
use std::time::Duration;
use tokio::time::Instant;

const LIMIT_DEFAULT: usize = 1000;
/// Responses are merged into one batch up to this size.
const MERGED_BYTES_MAX: usize = 1 << 20;
/// A shorter wait in buffers is not added to a batch's lag, so that a consumer which keeps up sees 0.
const COUNTED_WAIT_MIN: Duration = Duration::from_secs(1);

/// One change; see [`Client::watch_changes`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangeEvent {
    /// What a consumer has to do to its copy of the keys.
    pub action: ChangeAction,
    /// Why the event is sent.
    pub cause: ChangeCause,
    /// The collection; empty for a plain key.
    pub collection: String,
    /// The key; empty for [`ChangeAction::Clear`].
    pub key: String,
    /// The value of a [`ChangeAction::Put`].
    pub value: Option<Value>,
    /// The version of a plain key, or the collection's revision.
    pub version: u64,
    /// The TTL that a change of a plain key has set or kept.
    pub ttl: Option<Duration>,
    /// Names the transaction that has written a plain key.
    pub transaction: Option<String>,
    /// Whether further events of the same revision follow in a later batch. Only a very large revision is
    /// split. The same holds for a transaction with [`WatchChanges::whole_transactions`].
    pub is_partial: bool,
}

/// Some changes. [`ChangeWatch::position`] is the position after them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangeBatch {
    /// The changes, in order.
    pub events: Vec<ChangeEvent>,
    /// Whether more of the initial values follow; see `WatchChanges::with_values`.
    pub is_listing: bool,
    /// The number of partitions that the node cannot reach. Their changes follow when it can.
    pub partitions_unreachable: u32,
    /// A lower bound for how far the consumer is behind, or zero if it has caught up. It includes the time
    /// for which the batch has waited for the consumer.
    pub lag: Duration,
    /// Whether a copy with all events so far is the result of some of the committed transactions, run one
    /// after another. Only [`WatchChanges::whole_transactions`] sets it.
    pub is_consistent: bool,
}

/// The options of a watch of every change; see [`Client::watch_changes`].
#[derive(Clone, Debug)]
#[must_use = "the watch begins with `start`"]
pub struct WatchChanges {
    client: Client,
    request: v1::WatchChangesRequest,
    is_resumed: bool,
}

/// A watch of every change. Dropping it ends it.
#[derive(Debug)]
pub struct ChangeWatch {
    client: Client,
    /// The request for a new stream. Once the watch has started, `position` replaces its start.
    request: v1::WatchChangesRequest,
    /// Empty until the first stream has opened.
    position: Vec<u8>,
    /// The latest time, by this client's clock, at which the node can have made the last response.
    made_at: Instant,
    stream: Option<Stream<v1::WatchChangesResponse>>,
}

impl Client {
    /// Watches every change of the plain keys with a prefix, exactly once. The ring must keep a history for
    /// the prefix.
    ///
    /// The changes of one key are in order, and so are those of one collection. Others have no common order.
    ///
    /// ```no_run
    /// # async fn example(kv: client::Client) -> Result<(), client::Error> {
    /// let mut watch = kv.watch_changes("doc/").with_values().start().await?;
    /// loop {
    ///     for event in watch.next().await?.events {
    ///         println!("{:?} {} {:?}", event.action, event.key, event.value);
    ///     }
    ///     // Store `watch.position()` together with the effects of those events.
    /// }
    /// # }
    /// ```
    pub fn watch_changes(&self, prefix: &str) -> WatchChanges {
        let request = v1::WatchChangesRequest { prefix: prefix.to_owned(), ..Default::default() };
        WatchChanges { client: self.clone(), request, is_resumed: false }
    }
}

impl WatchChanges {
    /// Follows the collections whose names have the prefix, instead of plain keys.
    pub fn collections(mut self) -> WatchChanges {
        self.request.collections = true;
        self
    }

    /// Reports a write of a value that does not match as a deletion, with [`ChangeCause::Filter`].
    pub fn filter(mut self, filter: Filter) -> WatchChanges {
        self.request.filter = Some(filter.0);
        self
    }

    /// Follows only one of `shares` parts of the partitions. They are numbered from 1.
    pub fn share(mut self, share: u32, shares: u32) -> WatchChanges {
        (self.request.share, self.request.shares) = (share, shares);
        self
    }

    /// Limits the events of a batch. The revision or log entry that reaches the limit stays whole. The
    /// default is 1000.
    pub fn limit(mut self, events: u32) -> WatchChanges {
        self.request.limit = events;
        self
    }

    /// Delivers whole transactions, in an order in which they could have run, and sets
    /// [`ChangeBatch::is_consistent`]. The watch then waits for an unavailable partition that it needs. It
    /// cannot have a share, or follow collections.
    pub fn whole_transactions(mut self) -> WatchChanges {
        self.request.whole_transactions = true;
        self
    }

    /// Delivers the current values first.
    pub fn with_values(mut self) -> WatchChanges {
        self.request.with_values = true;
        self
    }

    /// Resumes at a [`ChangeWatch::position`]. To change the number of consumers, give each the positions of
    /// all former ones. Without any, [`WatchChanges::start`] fails unless the watch starts with the values.
    pub fn resume(mut self, positions: impl IntoIterator<Item = impl AsRef<[u8]>>) -> WatchChanges {
        self.request.positions =
            positions.into_iter().map(|position| position.as_ref().to_vec().into()).collect();
        self.is_resumed = true;
        self
    }

    /// Starts the watch. Unless it resumes, it reports every write that is made after this returns.
    pub async fn start(self) -> Result<ChangeWatch, Error> {
        // A node would start at the present, and skip the changes since the lost position.
        if self.is_resumed && self.request.positions.is_empty() && !self.request.with_values {
            let fix = "pass the last position of each former consumer, or start with the current values";
            return Err(Error::misuse("the watch cannot resume", "no position was given", fix));
        }
        let mut watch = ChangeWatch {
            client: self.client,
            request: self.request,
            position: Vec::new(),
            made_at: Instant::now(),
            stream: None,
        };
        watch.connect().await?;
        Ok(watch)
    }
}

impl ChangeWatch {
    /// The token from which another watch can continue this one, also during the initial values. It moves
    /// with batches without events too, and must be stored outside the watched prefix.
    pub fn position(&self) -> &[u8] {
        &self.position
    }

    /// Opens a stream at the current position. Its first response gives the position at which it starts.
    async fn connect(&mut self) -> Result<(), Error> {
        if !self.position.is_empty() {
            (self.request.positions, self.request.with_values) = (vec![self.position.clone().into()], false);
        }
        let request = &self.request;
        let call = |channel| async move { documents(channel).watch_changes(request.clone()).await };
        let (first, stream) = Stream::open(&self.client, Target::Near, None, call).await?;
        if first.position.is_empty() {
            return Err(Error::malformed_response(stream.endpoint(), "a watch has begun without a position"));
        } else if self.request.whole_transactions && first.is_consistent.is_none() {
            return Err(Error::unknown_option(
                "the node cannot deliver whole transactions",
                stream.endpoint(),
            ));
        }
        (self.position, self.made_at) = (first.position.to_vec(), Instant::now());
        self.stream = Some(stream);
        Ok(())
    }

    /// Waits for changes, and returns those that have arrived, up to the limit. Every few seconds it returns
    /// without any. It is cancel safe: dropping the future loses nothing.
    ///
    /// # Errors
    ///
    /// [`Error::Rejected`] with the code `KV-COL-001` if changes were missed. Discard what you have, and
    /// start again [with the values](WatchChanges::with_values). After [`Error::Unavailable`] and
    /// [`Error::CannotConnect`], the next call resumes the watch.
    pub async fn next(&mut self) -> Result<ChangeBatch, Error> {
        loop {
            if self.stream.is_none() {
                self.connect().await?;
            }
            let Some((message, node)) = Stream::next(&mut self.stream, &self.client).await? else { continue };
            let bytes = message.encoded_len();
            let mut batch = self.accept(message, &node.address)?;
            self.add_arrived(&mut batch, bytes, &node.address);
            let waited = self.made_at.elapsed();
            // An empty batch without lag says that the consumer has caught up, however long it has waited.
            if waited >= COUNTED_WAIT_MIN && !(batch.events.is_empty() && batch.lag.is_zero()) {
                batch.lag += waited;
            }
            return Ok(batch);
        }
    }

    /// Merges the responses that have already arrived into `batch`, while they fit. `bytes` is the size of
    /// the response that began the batch.
    fn add_arrived(&mut self, batch: &mut ChangeBatch, mut bytes: usize, endpoint: &str) {
        let limit = usize::try_from(self.request.limit).ok().filter(|n| *n > 0).unwrap_or(LIMIT_DEFAULT);
        let has_partial = |batch: &ChangeBatch| batch.events.iter().any(|event| event.is_partial);
        // The rest of a partial revision is promised for a later batch.
        let mut is_sealed = has_partial(batch);
        while !is_sealed && let Some(stream) = &mut self.stream {
            let fits = |next: &v1::WatchChangesResponse| {
                bytes += next.encoded_len();
                let has_room = batch.events.len() + next.events.len() <= limit && bytes <= MERGED_BYTES_MAX;
                // A merged batch takes the flags of its last response, so merging would lose `is_consistent`.
                let hides_mark = batch.is_consistent && !next.is_consistent();
                // The limits only apply between two responses that both have events.
                !hides_mark && (has_room || batch.events.is_empty() || next.events.is_empty())
            };
            let Some(message) = stream.next_if(fits) else { return };
            // The next call meets the error again, on a new stream.
            let Ok(mut next) = self.accept(message, endpoint) else { return };
            is_sealed = has_partial(&next);
            batch.events.append(&mut next.events);
            *batch = ChangeBatch { events: core::mem::take(&mut batch.events), ..next };
        }
    }

    /// Moves the position past a response.
    fn accept(&mut self, message: v1::WatchChangesResponse, endpoint: &str) -> Result<ChangeBatch, Error> {
        let interval = Duration::from_micros(message.interval_microseconds);
        // After an error, later responses would continue from a position that this one has not reached.
        let batch = self.convert(message, endpoint).inspect_err(|_| self.stream = None)?;
        // The response was made at most `interval` after the last one, and no later than now.
        let has_waited = !interval.is_zero() && interval < self.made_at.elapsed();
        self.made_at = if has_waited { self.made_at + interval } else { Instant::now() };
        Ok(batch)
    }

    fn convert(&mut self, message: v1::WatchChangesResponse, endpoint: &str) -> Result<ChangeBatch, Error> {
        let malformed = |problem| Error::malformed_response(endpoint, problem);
        let event = |event: v1::ChangeEvent| {
            Ok(ChangeEvent {
                action: ChangeAction::try_from(event.action)
                    .map_err(|_| malformed("an event has an unknown action"))?,
                cause: event.cause(),
                value: optional_value(event.value, endpoint)?,
                collection: event.collection,
                key: event.key,
                version: event.version,
                ttl: event.ttl_milliseconds.map(Duration::from_millis),
                transaction: Some(event.transaction).filter(|id| !id.is_empty()),
                is_partial: event.is_partial,
            })
        };
        let events: Vec<ChangeEvent> = message.events.into_iter().map(event).collect::<Result<_, Error>>()?;
        // A position takes kilobytes, so a response may carry only the bytes of it that have changed.
        let mut position =
            if message.position.is_empty() { self.position.clone() } else { message.position.to_vec() };
        for patch in &message.position_patches {
            let rest = usize::try_from(patch.offset).ok().and_then(|offset| position.get_mut(offset..));
            let patched = rest.and_then(|rest| rest.get_mut(..patch.data.len()));
            patched
                .ok_or_else(|| malformed("a patch lies outside the position"))?
                .copy_from_slice(&patch.data);
        }
        self.position = position;
        Ok(ChangeBatch {
            events,
            is_listing: message.is_listing,
            partitions_unreachable: message.partitions_unreachable,
            lag: Duration::from_millis(message.lag_milliseconds),
            is_consistent: message.is_consistent.unwrap_or(false),
        })
    }
}
