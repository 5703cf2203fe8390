//! `etcdserverpb.Watch`.
//!
//! A stream has many *watchers*, each of one range. The collection's *hub* is the node's one subscription to
//! its changes. Each stream has one task, which handles its requests and reads history for watchers that are
//! behind. Watchers that keep up need no task: the hub puts their events into the stream's outbox. A slow
//! client fills its own outbox and blocks no other client. Its watchers fall behind and catch up from
//! history.
//!
//! Invariants:
//! 1. A watcher's `created` response precedes its first event, and nothing follows its `canceled` response.
//! 2. All events of a revision are in one message, or in fragments if the client accepts them. A message may
//!    hold several small revisions.
//! 3. A progress notification names a revision up to which every event was sent. None is sent while the node
//!    cannot confirm that its view is current.
//! 4. Live events are encoded once for all watchers of a node that receive the same ones.
//! 5. A watcher without a start revision gets every event after the revision in its `created` response.
//!    Without a leader that is the last revision that the node knows, as at an etcd member that is cut off.

use super::errors::{COMPACTED, TIMED_OUT, over_budget, to_status};
use super::outbox::{Outbox, OutboxBody};
use super::responses::{event, to_i64};
use super::{Etcd, MemberIdentity, request};
use ::auth::{Caller, Permission, Scope};
use bytes::Bytes;
use core::future::poll_fn;
use core::pin::Pin;
use core::task::Poll;
use core::time::Duration;
use http::header::CONTENT_TYPE;
use http::{Extensions, HeaderValue, Request, Response};
use messages::Failure;
use parking_lot::Mutex;
use prost::Message;
use proto::codec::Codec;
use proto::etcd::etcdserverpb::watch_create_request::FilterType;
use proto::etcd::etcdserverpb::watch_request::RequestUnion;
use proto::etcd::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use runtime::budget::{Class, Grant, SharedGrant};
use runtime::task;
use service::collections::{CollectionError, WatchBatch, WatchCursor, WatchHub, WatchListener};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::collection::{KeyEvent, KeyRange, RevisionEvents};
use store::{Key, StoreError};
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep};
use tonic::body::Body;
use tonic::codec::Codec as _;
use tonic::{Code, Status, Streaming};

/// The path of the `Watch` method.
pub(crate) const WATCH_PATH: &str = "/etcdserverpb.Watch/Watch";
/// The pause between attempts to reach the leader for watchers that were created without one.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The leader responds to the hub every three seconds even if nothing changes. After this silence the hub may
/// be stale.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// The approximate size limit of a response. A single revision may exceed it, or a single event if the
/// client accepts fragments.
const MESSAGE_BYTES_MAX: usize = 3 << 19;
/// The approximate memory that a watcher uses, apart from its keys.
const WATCHER_BYTES: usize = 512;
/// The watch ID of a response that is for no watcher, or for all of them.
const NO_WATCHER: i64 = -1;

/// What the watchers of a stream share.
#[derive(Debug)]
struct WatchClient {
    etcd: Etcd,
    outbox: Arc<Outbox>,
    /// Watchers that the hub has just dropped, each with the revision up to which it has everything. The
    /// stream's task moves them to `behind`.
    fallen_behind: Mutex<Vec<(i64, u64)>>,
}

/// A watcher's options, which select and shape its events.
#[derive(Debug)]
struct Watcher {
    client: Arc<WatchClient>,
    id: i64,
    identity: MemberIdentity,
    span: KeyRange,
    include_previous: bool,
    hides_puts: bool,
    hides_deletes: bool,
    accepts_fragments: bool,
    wants_progress: bool,
}

/// The encoded events of one revision, keyed by the positions of the selected events and by whether they
/// include previous values.
#[derive(Clone, Default)]
struct EncodedEvents(BTreeMap<(Vec<usize>, bool), (Bytes, SharedGrant)>);

fn encode_events<'a>(events: impl Iterator<Item = &'a KeyEvent>, include_previous: bool) -> Bytes {
    let events = events.map(|e| event(e, include_previous)).collect();
    WatchResponse { events, ..WatchResponse::default() }.encode_to_vec().into()
}

impl Watcher {
    fn check_permission(&self) -> Result<(), Status> {
        let etcd = &self.client.etcd;
        etcd.collections()
            .check_range_permission(&etcd.collection, &self.span)
            .map_err(|e| to_status(e.into()))
    }

    fn selects(&self, event: &KeyEvent) -> bool {
        let is_hidden = if event.current.value.is_some() { self.hides_puts } else { self.hides_deletes };
        !is_hidden && self.span.contains(&event.current.key)
    }

    fn response(&self, revision: u64) -> WatchResponse {
        let header = Some(self.identity.header(revision));
        WatchResponse { header, watch_id: self.id, ..WatchResponse::default() }
    }

    /// Sends revisions, batching small ones into one message.
    fn send_revisions<'a>(&self, revisions: impl Iterator<Item = &'a RevisionEvents>) -> Result<(), Status> {
        let (mut events, mut bytes, mut last) = (Vec::new(), 0, 0);
        for revision in revisions {
            let more = revision.wire_bytes();
            if bytes + more > MESSAGE_BYTES_MAX {
                self.send_events(last, &events)?;
                (events, bytes) = (Vec::new(), 0);
            }
            events.extend(revision.events.iter().filter(|e| self.selects(e)));
            bytes += more;
            last = revision.revision;
        }
        self.send_events(last, &events)
    }

    fn send_events(&self, revision: u64, events: &[&KeyEvent]) -> Result<(), Status> {
        let WatchClient { etcd, outbox, .. } = &*self.client;
        let parts = if self.accepts_fragments { fragments(events) } else { vec![events] };
        let last = parts.len().saturating_sub(1);
        for (i, part) in parts.into_iter().enumerate().filter(|(_, p)| !p.is_empty()) {
            let head = WatchResponse { fragment: i < last, ..self.response(revision) };
            let events = encode_events(part.iter().copied(), self.include_previous);
            outbox.push(head, etcd.api.account().attach(events).map_err(over_budget)?);
        }
        Ok(())
    }
}

impl WatchListener for Watcher {
    /// Returns false if the watcher cannot take the revision now, for example for lack of memory or of room
    /// in the outbox. The hub then drops it, and it catches up from history.
    fn on_revision(&self, revision: &Arc<RevisionEvents>, cache: &mut Extensions) -> bool {
        if self.check_permission().is_err() || revision.wire_bytes() > MESSAGE_BYTES_MAX {
            // The stream's task reports the permission error, or fragments the revision.
            return false;
        }
        let events = revision.events.iter().enumerate();
        let selected: Vec<usize> = events.filter(|(_, e)| self.selects(e)).map(|(i, _)| i).collect();
        if selected.is_empty() {
            return true;
        }
        let encode = |(selected, include_previous): &(Vec<usize>, bool)| {
            let events = selected.iter().filter_map(|i| revision.events.get(*i));
            (encode_events(events, *include_previous), SharedGrant::default())
        };
        let cache = cache.get_or_insert_default::<EncodedEvents>();
        let (events, grant) = cache.0.entry((selected, self.include_previous)).or_insert_with_key(encode);
        let Some(events) = grant.attach(self.client.etcd.api.account(), events, events.len()) else {
            return false;
        };
        self.client.outbox.offer(revision.revision, self.response(revision.revision), events)
    }

    fn fall_behind(&self, up_to: u64) {
        self.client.fallen_behind.lock().push((self.id, up_to));
        self.client.outbox.notify_changed();
    }

    fn wake(&self) {
        self.client.outbox.wake();
    }
}

/// A stream's state for one watcher. Dropping it unsubscribes the watcher.
struct WatcherState {
    watcher: Arc<Watcher>,
    cursor: WatchCursor,
    /// Counts the watcher towards the memory budget.
    _memory: Grant,
}

/// A watcher that was created without a leader. It gets its cursor when the leader has told the current
/// revision.
struct WaitingWatcher {
    watcher: Arc<Watcher>,
    /// The first revision that it gets.
    from: u64,
    memory: Grant,
}

/// A collection's hub and its current revision.
type Subscription = (Arc<WatchHub>, u64);
/// The attempts to get a subscription for the waiting watchers.
type Subscribing = Pin<Box<dyn Future<Output = Result<Subscription, Status>> + Send>>;

/// A history read in progress. It yields the revision after which it read, and the result.
type HistoryRead = Pin<Box<dyn Future<Output = (u64, Result<WatchBatch, CollectionError>)> + Send>>;

/// A client's stream.
struct WatchStreamTask {
    client: Arc<WatchClient>,
    watchers: BTreeMap<i64, WatcherState>,
    /// The watchers that must catch up from history.
    behind: BTreeSet<i64>,
    /// The watchers that were created without a leader, and are not in `watchers` yet.
    waiting: BTreeMap<i64, WaitingWatcher>,
    /// The attempts to subscribe for the waiting watchers. They began after the last of those was created, so
    /// the resulting revision is current for all of them.
    subscribing: Option<Subscribing>,
    id_next: i64,
    /// Whether any watcher has asked for progress notifications.
    sends_progress: bool,
}

impl WatchStreamTask {
    async fn run(mut self, requests: Streaming<WatchRequest>) {
        let client = Arc::clone(&self.client);
        let ended = tokio::select! {
            biased;
            status = task::poll_when_woken(client.etcd.interrupted()) => Err(status),
            ended = self.serve(requests) => ended,
        };
        match ended {
            Ok(()) => {}
            // clientv3 resumes a watch after UNAVAILABLE, but not after RESOURCE_EXHAUSTED.
            Err(status) if status.code() == Code::ResourceExhausted => {
                client.outbox.end(Status::unavailable(status.message()));
            }
            Err(status) => client.outbox.end(status),
        }
    }

    /// Serves the stream until the client disconnects.
    async fn serve(&mut self, mut requests: Streaming<WatchRequest>) -> Result<(), Status> {
        let client = Arc::clone(&self.client);
        let (outbox, _waiter) =
            (&client.outbox, client.etcd.api.account().reserve_waiter(0).map_err(over_budget)?);
        let info = client.etcd.api.info();
        let (mut reloads, interval) = (info.access.reloads(), info.settings.etcd_limits.progress_interval);
        let mut idle = interval_at(Instant::now() + interval, interval);
        idle.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut is_receiving, mut reading): (_, Option<HistoryRead>) = (true, None);
        while !outbox.is_closed() {
            self.resubscribe();
            if reading.is_none() {
                reading = self.read_history();
            }
            let read = poll_fn(|context| match &mut reading {
                Some(reading) => reading.as_mut().poll(context),
                None => Poll::Pending,
            });
            let subscribed = poll_fn(|context| match &mut self.subscribing {
                Some(subscribing) => subscribing.as_mut().poll(context),
                None => Poll::Pending,
            });
            let done = tokio::select! {
                biased;
                request = requests.message(), if is_receiving && outbox.has_space() => match request {
                    Ok(Some(WatchRequest { request_union })) => self.handle_request(request_union).await,
                    // The client has half-closed the stream and still receives events.
                    Ok(None) => {
                        is_receiving = false;
                        Ok(())
                    }
                    Err(status) => Err(status),
                },
                (after, read) = read => {
                    reading = None;
                    self.send_history(after, read)
                }
                subscribed = subscribed => subscribed.map(|subscription| self.start_waiting(&subscription)),
                Ok(()) = reloads.changed() => self.check_permissions(),
                () = outbox.changed() => Ok(()),
                _ = idle.tick(), if self.sends_progress => {
                    self.check_permissions().map(|()| self.send_periodic_progress())
                }
            };
            done?;
        }
        Ok(())
    }

    /// Fails if the user has lost the permission for the range of any watcher.
    fn check_permissions(&self) -> Result<(), Status> {
        let etcd = &self.client.etcd;
        if etcd.api.handle().caller().may(Permission::ReadIn(&etcd.collection, Scope::All)) {
            return Ok(());
        }
        self.waiting.values().try_for_each(|waiting| waiting.watcher.check_permission())?;
        self.watchers.values().try_for_each(|watched| watched.watcher.check_permission())
    }

    async fn handle_request(&mut self, request: Option<RequestUnion>) -> Result<(), Status> {
        match request {
            Some(RequestUnion::CreateRequest(r)) => return self.create(r).await,
            Some(RequestUnion::CancelRequest(r)) => self.cancel(r.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => self.send_progress(),
            None => {}
        }
        Ok(())
    }

    fn send(&self, answer: WatchResponse) {
        self.client.outbox.push(answer, Bytes::new());
    }

    fn has_watcher(&self, id: i64) -> bool {
        self.watchers.contains_key(&id) || self.waiting.contains_key(&id)
    }

    async fn refuse(&mut self, reason: &str) -> Result<(), Status> {
        let header = self.client.etcd.header(0).await?;
        let cancel_reason = reason.to_owned();
        let (created, canceled, watch_id) = (true, true, NO_WATCHER);
        self.send(WatchResponse { header, watch_id, created, canceled, cancel_reason, ..Default::default() });
        Ok(())
    }

    /// Creates a watcher, or refuses it. In the request, a `watch_id` of 0 lets the node choose the ID, and a
    /// `start_revision` of 0 means from now on. An empty key stands for the lowest key, as in etcd.
    async fn create(&mut self, r: WatchCreateRequest) -> Result<(), Status> {
        let key = Key::new(if r.key.is_empty() { b"\0" } else { &r.key });
        let span = request::key_range(key, &r.range_end);
        let Ok(from) = u64::try_from(r.start_revision) else { return self.refuse(COMPACTED).await };
        if span.is_empty() {
            return self.refuse("mvcc: watcher range is empty").await;
        } else if r.watch_id != 0 && self.has_watcher(r.watch_id) {
            return self.refuse("mvcc: duplicate watch ID provided on the WatchStream").await;
        }
        // The hub has its own copy of the keys.
        let bytes = WATCHER_BYTES + 2 * (r.key.len() + r.range_end.len());
        let Ok(memory) = self.client.etcd.api.account().reserve(Class::Waiters, bytes) else {
            return self.refuse("etcdserver: too many watchers for this node's memory").await;
        };
        let mut id = r.watch_id;
        if id == 0 {
            while self.has_watcher(self.id_next) {
                self.id_next += 1;
            }
            id = self.id_next;
            self.id_next += 1;
        }
        let client = Arc::clone(&self.client);
        let etcd = &client.etcd;
        let subscription = match etcd.subscribe_if_led(&span).await {
            Err(status) if status.code() == Code::PermissionDenied => {
                return self
                    .refuse(&format!("rpc error: code = PermissionDenied desc = {}", status.message()))
                    .await;
            }
            subscription => subscription?,
        };
        let hides = |f: FilterType| r.filters.contains(&i32::from(f));
        let watcher = Arc::new(Watcher {
            client: Arc::clone(&self.client),
            id,
            identity: etcd.identity().await?,
            span,
            include_previous: r.prev_kv,
            hides_puts: hides(FilterType::Noput),
            hides_deletes: hides(FilterType::Nodelete),
            accepts_fragments: r.fragment,
            wants_progress: r.progress_notify,
        });
        self.sends_progress |= r.progress_notify;
        if let Some(subscription) = subscription {
            self.send(WatchResponse { created: true, ..watcher.response(subscription.1) });
            self.start(watcher, (from > 0).then_some(from), memory, &subscription);
            return Ok(());
        }
        // The node has no leader, so the watcher waits for one. Without any revision to start from it could
        // miss events, so its client then has to try another endpoint. A watcher with a start revision misses
        // none, and is told the lowest revision, 1, if the node knows no other.
        let known = etcd.revision_without_leader().await.or((from > 0).then_some(1));
        let known = known.ok_or_else(|| Status::unavailable(TIMED_OUT))?;
        self.send(WatchResponse { created: true, ..watcher.response(known) });
        let from = if from > 0 { from } else { known + 1 };
        self.waiting.insert(id, WaitingWatcher { watcher, from, memory });
        self.subscribing = Some(Box::pin(etcd.clone().subscribe_when_led()));
        Ok(())
    }

    /// Gives its cursor to a watcher whose `created` response has been sent. It starts at `from`, or with
    /// `None` after the subscription's revision.
    fn start(&mut self, watcher: Arc<Watcher>, from: Option<u64>, memory: Grant, (hub, now): &Subscription) {
        self.client.etcd.leadership.listen_to(hub);
        let Some(cursor) = WatchCursor::new(Arc::clone(hub), *now, from) else {
            // The start is so far ahead that it is from an earlier ring. Clients respond to a compaction by
            // listing again.
            let compact_revision = to_i64(*now);
            return self.send(WatchResponse { canceled: true, compact_revision, ..watcher.response(0) });
        };
        self.behind.insert(watcher.id);
        self.watchers.insert(watcher.id, WatcherState { watcher, cursor, _memory: memory });
    }

    fn start_waiting(&mut self, subscription: &Subscription) {
        self.subscribing = None;
        for WaitingWatcher { watcher, from, memory } in core::mem::take(&mut self.waiting).into_values() {
            self.start(watcher, Some(from), memory, subscription);
        }
    }

    fn cancel(&mut self, id: i64) {
        if let Some(waiting) = self.waiting.remove(&id) {
            let revision = self.client.etcd.leadership.last_revision().unwrap_or(1);
            return self.send(WatchResponse { canceled: true, ..waiting.watcher.response(revision) });
        }
        let Some(mut watched) = self.watchers.remove(&id) else { return };
        watched.cursor.unsubscribe();
        let sent_up_to = watched.cursor.delivered_up_to().max(watched.cursor.created_at());
        self.behind.remove(&id);
        self.client.fallen_behind.lock().retain(|(fallen, _)| *fallen != id);
        self.send(WatchResponse { canceled: true, ..watched.watcher.response(sent_up_to) });
    }

    /// Marks the watchers that have fallen behind, and subscribes those that have caught up to the hub.
    fn resubscribe(&mut self) {
        for (id, up_to) in core::mem::take(&mut *self.client.fallen_behind.lock()) {
            if let Some(watched) = self.watchers.get_mut(&id) {
                watched.cursor.fall_behind(up_to);
                self.behind.insert(id);
            }
        }
        self.behind.retain(|id| {
            let Some(watched) = self.watchers.get_mut(id) else { return false };
            !watched.cursor.try_subscribe(&watched.watcher.span, watched.watcher.clone())
        });
    }

    /// The watchers that are behind.
    fn lagging(&self) -> impl Iterator<Item = &WatcherState> {
        self.behind.iter().filter_map(|id| self.watchers.get(id))
    }

    /// Starts a history read for the watcher that is furthest behind. A full outbox applies backpressure.
    fn read_history(&self) -> Option<HistoryRead> {
        let after = self.lagging().map(|w| w.cursor.after()).min()?;
        if !self.client.outbox.has_space() {
            return None;
        }
        let include_previous = self.lagging().any(|w| w.watcher.include_previous);
        let client = Arc::clone(&self.client);
        Some(Box::pin(async move {
            // The history has the changes of all keys. Each watcher is checked before it gets those in its
            // range.
            (after, client.etcd.collections().history(&client.etcd.collection, after, include_previous).await)
        }))
    }

    /// Sends history to the watchers that need it, until the outbox is full. The rest get a later read.
    fn send_history(
        &mut self,
        read_after: u64,
        read: Result<WatchBatch, CollectionError>,
    ) -> Result<(), Status> {
        self.lagging().try_for_each(|watched| watched.watcher.check_permission())?;
        // A watcher that is further behind than the read would miss the revisions in between.
        // So `lacks` selects the others, which the read can serve.
        let lacks = |w: &WatcherState| w.cursor.after() >= read_after;
        match read {
            Ok(WatchBatch { revisions, up_to }) => {
                for id in &self.behind {
                    let Some(watched) = self.watchers.get_mut(id).filter(|w| lacks(w)) else { continue };
                    if !self.client.outbox.has_space() {
                        break;
                    }
                    let after = watched.cursor.after();
                    watched.watcher.send_revisions(revisions.iter().filter(|r| r.revision > after))?;
                    watched.cursor.advance(up_to);
                }
                Ok(())
            }
            Err(CollectionError::Store(StoreError::Compacted(first))) => {
                let lost: Vec<i64> =
                    self.lagging().filter(|w| w.cursor.after() + 1 < first).map(|w| w.watcher.id).collect();
                for id in lost {
                    let Some(watched) = self.watchers.remove(&id) else { continue };
                    let compact_revision = to_i64(first);
                    self.send(WatchResponse {
                        canceled: true,
                        compact_revision,
                        ..watched.watcher.response(0)
                    });
                }
                Ok(())
            }
            // Clients reopen the stream, here or on another node, and resume where they were.
            Err(why) => Err(to_status(why)),
        }
    }

    /// Calls `notify`, with delivery paused, with each watcher and the revision up to which it has
    /// everything. Does nothing while a watcher is behind or has not reached the revision of its creation, or
    /// while this node's view may be stale.
    fn when_synced(&self, notify: impl FnOnce(&mut dyn Iterator<Item = (&WatcherState, u64)>)) {
        let is_synced = self.behind.is_empty() && self.waiting.is_empty();
        let Some(any) = self.watchers.values().next().filter(|_| is_synced) else { return };
        if self.client.etcd.leadership.is_missing() || any.cursor.hub().since_last_response() > SILENCE_MAX {
            return;
        }
        any.cursor.hub().with_delivery_paused(|up_to| {
            let mut sent_up_to = self.watchers.values().map(|w| (w, w.cursor.delivered_up_to().max(up_to)));
            let has_caught_up = |(w, sent_up_to): (&WatcherState, u64)| sent_up_to >= w.cursor.created_at();
            if self.client.fallen_behind.lock().is_empty() && sent_up_to.clone().all(has_caught_up) {
                notify(&mut sent_up_to);
            }
        });
    }

    /// Answers a progress request with the revision up to which all watchers of the stream have everything.
    fn send_progress(&self) {
        self.when_synced(|all| {
            // A client resumes after the reported revision, so that must not be before `skips_to`, the
            // revision that precedes a watcher's start.
            let all: Vec<_> = all.collect();
            if let Some(&(watched, sent_up_to)) = all.iter().min_by_key(|(_, sent_up_to)| *sent_up_to)
                && all.iter().all(|(w, _)| sent_up_to >= w.cursor.skips_to())
            {
                self.send(WatchResponse { watch_id: NO_WATCHER, ..watched.watcher.response(sent_up_to) });
            }
        });
    }

    /// Sends the periodic progress notifications. They are unnecessary while the outbox has messages.
    fn send_periodic_progress(&self) {
        if self.sends_progress && self.client.outbox.is_empty() {
            self.when_synced(|all| {
                all.filter(|(w, sent_up_to)| w.watcher.wants_progress && *sent_up_to >= w.cursor.skips_to())
                    .for_each(|(w, sent_up_to)| self.send(w.watcher.response(sent_up_to)));
            });
        }
    }
}

/// Splits events into fragments of bounded size, with at least one event each.
fn fragments<'a, 'e>(mut events: &'a [&'e KeyEvent]) -> Vec<&'a [&'e KeyEvent]> {
    let mut parts = Vec::new();
    while !events.is_empty() {
        let mut bytes = 0;
        let fits = |e: &&&KeyEvent| {
            bytes += e.wire_bytes();
            bytes <= MESSAGE_BYTES_MAX
        };
        let (part, rest) = events.split_at(events.iter().take_while(fits).count().max(1));
        parts.push(part);
        events = rest;
    }
    parts
}

impl Etcd {
    /// Subscribes to the hub for a watcher of `span`. Returns `None` if the node has no leader.
    async fn subscribe_if_led(&self, span: &KeyRange) -> Result<Option<Subscription>, Status> {
        self.collections().check_range_permission(&self.collection, span).map_err(|e| to_status(e.into()))?;
        tokio::select! {
            biased;
            () = self.leadership.missing() => Ok(None),
            subscribed = self.collections().subscribe_to(&self.collection, span) => match subscribed {
                Err(CollectionError::Failure(Failure::Unavailable { .. })) => Ok(None),
                subscribed => subscribed.map(Some).map_err(to_status),
            },
        }
    }

    /// Subscribes to the hub as soon as a leader responds. The watchers' permissions are checked before they
    /// get events.
    async fn subscribe_when_led(self) -> Result<Subscription, Status> {
        let collections = self.collections().on_behalf_of(Caller::default());
        loop {
            match collections.subscribe(&self.collection).await {
                Err(CollectionError::Failure(Failure::Unavailable { .. } | Failure::Busy)) => {
                    sleep(RETRY_INTERVAL).await;
                }
                subscribed => return subscribed.map_err(to_status),
            }
        }
    }

    /// Opens a watch stream.
    pub(super) fn watch(&self, request: Request<Body>) -> Response<Body> {
        let decoder = Codec::<WatchResponse, WatchRequest>::default().decoder();
        let requests =
            Streaming::new_request(decoder, request.into_body(), None, Some(self.message_bytes_max()));
        self.api.account().begin_watch();
        let outbox = Arc::new(Outbox::new(self.api.account().clone()));
        let client = Arc::new(WatchClient {
            etcd: self.clone(),
            outbox: Arc::clone(&outbox),
            fallen_behind: Mutex::default(),
        });
        let (watchers, behind, waiting, subscribing) = Default::default();
        let stream = WatchStreamTask {
            client,
            watchers,
            behind,
            waiting,
            subscribing,
            id_next: 0,
            sends_progress: false,
        };
        task::spawn(stream.run(requests));
        let mut response = Response::new(Body::new(OutboxBody(outbox)));
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        response
    }
}
