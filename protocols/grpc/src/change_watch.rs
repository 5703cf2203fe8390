//! `kvnode.v1.Documents/WatchChanges`: the watch of every change, whose events come from a rule's history.
//!
//! The service's `ChangeWatcher` produces batches of events, which this module encodes and streams. Each
//! response has the position after its events, as a *token*. To save bytes, it may instead have *patches*
//! that turn the previous token into the new one.

use crate::documents::{count, malformed};
use crate::encoded_stream::{self, Encoded};
use crate::{GrpcApi, RpcResult};
use core::time::Duration;
use messages::key_watch::{EventKind, Share, WatchEvent};
use proto::client_api::{ValueForm, wire_tree_bytes};
use proto::error::ApiError;
use proto::v1::change_event::{Action, Cause};
use proto::{v1, watch_token};
use runtime::handle::HandleError;
use service::documents::{ChangeBatch, ChangeQuery, ChangeWatcher, DeliveredEvent};
use service::error::closed;
use std::time::{Instant, SystemTime};
use store::Key;
use store::history::{self, Scope};
use tokio::sync::mpsc;
use tokio_stream::Empty;
use tonic::Status;

/// An interval is lengthened by this fraction, which covers a client whose clock runs faster.
const DRIFT_DIVISOR: u32 = 1000;

/// Measures the intervals between the responses of a stream. The client adds them up to learn how long a
/// response has waited in buffers. If their sum fell behind its clock, it would report a lag that it does not
/// have.
struct Intervals(Instant, SystemTime);

impl Intervals {
    #[allow(clippy::disallowed_methods, reason = "a wrong wall clock only makes a lag too low")]
    fn start() -> Intervals {
        Intervals(Instant::now(), SystemTime::now())
    }

    /// An upper bound for the time since the last call.
    fn next_us(&mut self) -> u64 {
        let last = core::mem::replace(self, Intervals::start());
        // Only the time of day includes a pause of the machine.
        let interval = (self.0 - last.0).max(self.1.duration_since(last.1).unwrap_or_default());
        let bound = interval + interval / DRIFT_DIVISOR + Duration::from_micros(1);
        u64::try_from(bound.as_micros()).unwrap_or(u64::MAX)
    }
}

/// A batch, with the patches that turn the previous position token into its own. `None` sends the whole
/// token.
type Patched = (ChangeBatch, Option<Vec<v1::PositionPatch>>);

/// Converts an event. `is_partial` says that its transaction continues in the next batch.
fn event_to_wire(delivered: DeliveredEvent, is_partial: bool, form: ValueForm) -> v1::ChangeEvent {
    let WatchEvent { index, kind, name, item, version, value, ttl_ms, .. } = delivered.event;
    let text = |key: &Key| String::from_utf8_lossy(key.as_bytes()).into_owned();
    // The conversion of a history's events is reused. For a cause that no history has, it gets `Write` as a
    // placeholder, which `other_cause` then replaces.
    let (cause, other_cause) = match kind {
        EventKind::Applied(cause) => (cause, None),
        EventKind::Named | EventKind::Revised { .. } | EventKind::Deleted => (history::Cause::Write, None),
        EventKind::Listed => (history::Cause::Write, Some(Cause::Listing)),
        EventKind::Gap => (history::Cause::Write, Some(Cause::Gap)),
        EventKind::Restored => (history::Cause::Write, Some(Cause::Restore)),
    };
    let event = history::Event { index, key: name, version, value, ttl_ms, cause, placed: None };
    let mut wire = proto::history::event_to_wire(delivered.partition, &event, form);
    if let Some(cause) = delivered.is_unmatched.then_some(Cause::Filter).or(other_cause) {
        wire.set_cause(cause);
    }
    // If `name` is that of a collection, it moves from the field `key` to `collection`. After a gap, a
    // restore or the collection's deletion, the client has to clear its copy of the collection.
    if let Some(item) = item {
        wire.collection = core::mem::replace(&mut wire.key, text(&item));
    } else if matches!(kind, EventKind::Gap | EventKind::Restored | EventKind::Deleted) {
        wire.collection = core::mem::take(&mut wire.key);
        wire.set_action(Action::Clear);
    }
    wire.is_partial = is_partial || kind == EventKind::Revised { is_partial: true };
    wire
}

fn batch_to_wire((batch, patches): Patched, interval_us: u64, form: ValueForm) -> v1::WatchChangesResponse {
    v1::WatchChangesResponse {
        events: batch.events.into_iter().map(|event| event_to_wire(event, batch.is_partial, form)).collect(),
        position: (if patches.is_some() { Vec::new() } else { batch.position }).into(),
        position_patches: patches.unwrap_or_default(),
        is_listing: batch.is_listing,
        partitions_unreachable: u32::try_from(batch.unreachable).unwrap_or(u32::MAX),
        lag_milliseconds: u64::try_from(batch.lag.as_millis()).unwrap_or(u64::MAX),
        interval_microseconds: interval_us,
        is_consistent: batch.is_consistent,
    }
}

impl GrpcApi {
    pub(crate) async fn open_change_watch(
        &self,
        r: v1::WatchChangesRequest,
    ) -> RpcResult<Empty<Result<v1::WatchChangesResponse, Status>>> {
        if r.with_values && !r.positions.is_empty() {
            let (message, cause) = ("the watch has two starts", "both 'positions' and 'with_values' are set");
            return Err(malformed(message, cause, "set only one of them").into());
        }
        self.account().charge_to_plain_keys();
        let waiter = self.account().reserve_waiter(r.prefix.len()).map_err(ApiError::from)?;
        let query = ChangeQuery {
            scope: if r.collections { Scope::Collections } else { Scope::Keys },
            prefix: &r.prefix,
            filter: r.filter.map(|filter| self.compile_filter(None, filter)).transpose()?,
            // A request that sets neither field follows all partitions.
            share: if (r.share, r.shares) == (0, 0) {
                Share::ALL
            } else {
                Share { part: r.share, parts: r.shares }
            },
            limit: count(r.limit),
            positions: r.positions.iter().map(|token| &token[..]).collect(),
            with_values: r.with_values,
            whole_transactions: r.whole_transactions,
        };
        let watcher = self.0.watch_changes(query).await?;
        Ok(encoded_stream::spawn(self, waiter, |api, responses| async move {
            let Err(end) = api.stream_changes(watcher, &responses).await;
            end
        }))
    }

    /// Sends the batches of a watch until it fails.
    async fn stream_changes(
        &self,
        mut watcher: ChangeWatcher,
        responses: &mpsc::Sender<Result<Encoded, Status>>,
    ) -> Result<!, ApiError> {
        let (mut batch, mut sent_position) = (watcher.first(), Vec::new());
        let (mut intervals, mut interval_us) = (Intervals::start(), 0);
        loop {
            let place = responses.reserve().await.map_err(|_| closed(HandleError::NotSubmitted))?;
            let patches = watch_token::patches(&sent_position, &batch.position);
            sent_position.clone_from(&batch.position);
            let bytes = batch
                .events
                .iter()
                .map(|delivered| size_of::<v1::ChangeEvent>() + delivered.event.wire_bytes())
                .sum();
            let grant = encoded_stream::wait_for_memory(self.account(), bytes).await;
            let tree_bytes = |(batch, _): &Patched| {
                batch.events.iter().flat_map(|delivered| &delivered.event.value).map(wire_tree_bytes).sum()
            };
            let form = self.value_form();
            let to_wire = move |patched| batch_to_wire(patched, interval_us, form);
            let encoded =
                encoded_stream::encode(self.account(), grant, bytes, (batch, patches), tree_bytes, to_wire);
            place.send(Ok(encoded.await?));
            batch = watcher.next().await?;
            interval_us = intervals.next_us();
        }
    }
}
