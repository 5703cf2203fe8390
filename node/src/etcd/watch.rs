//! `etcdserverpb.Watch`.
//!
//! Each stream has one task, which handles its requests and reads history for watchers that are behind.
//! Watchers that keep up need no task: the collection's hub puts their events into the stream's outbox. A slow
//! client fills its own outbox and blocks no other client. Its watchers fall behind and catch up from history.
//!
//! Invariants:
//! 1. A watcher's `created` response precedes its first event, and nothing follows its `canceled` response.
//! 2. All events of a revision are in one message, or in fragments if the client accepts them. A message may
//!    hold several small revisions.
//! 3. A progress notification names a revision up to which every event was sent. None is sent while the node
//!    cannot confirm that its view is current.
//! 4. Live events are encoded once for all watchers of a node that receive the same ones.

use super::responses::{event, number};
use super::outbox::{Outbox, Taken};
use super::errors::{COMPACTED, trouble};
use super::{Etcd, Identity, MESSAGE_BYTES_MAX as REQUEST_BYTES_MAX, request};
use crate::collections::{Hub, Listener, News, Trouble, is_from_earlier_ring};
use crate::memory_budget::{Lease, Share};
use crate::task;
use bytes::Bytes;
use core::future::poll_fn;
use core::pin::Pin;
use core::task::Poll;
use core::time::Duration;
use http::header::CONTENT_TYPE;
use http::{Extensions, HeaderValue, Request, Response};
use parking_lot::Mutex;
use prost::Message;
use proto::codec::Codec;
use proto::etcd::etcdserverpb::watch_create_request::FilterType;
use proto::etcd::etcdserverpb::watch_request::RequestUnion;
use proto::etcd::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::collection::{Event, Revision, Span};
use store::{Fault, Key};
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tonic::body::Body;
use tonic::codec::Codec as _;
use tonic::{Code, Status, Streaming};

/// The path of the `Watch` method.
pub(crate) const WATCHES: &str = "/etcdserverpb.Watch/Watch";
/// How often an idle watcher with `progress_notify` gets a progress notification.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The leader responds to the hub every three seconds even if nothing changes. After this silence the hub may be stale.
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
struct Client {
    etcd: Etcd,
    outbox: Arc<Outbox>,
    /// Watchers that have fallen behind, each with the revision up to which it has everything.
    fallen: Mutex<Vec<(i64, u64)>>,
}

/// A watcher's options, which select and shape its events.
#[derive(Debug)]
struct Watcher {
    client: Arc<Client>,
    id: i64,
    identity: Identity,
    span: Span,
    shows_before: bool,
    hides_puts: bool,
    hides_deletes: bool,
    takes_fragments: bool,
    wants_progress: bool,
}

/// The encoded events of one revision, keyed by their indexes and by whether they include previous values.
#[derive(Clone, Default)]
struct Encoded(BTreeMap<(Vec<usize>, bool), Bytes>);

fn encoded<'a>(events: impl Iterator<Item = &'a Event>, shows_before: bool) -> Bytes {
    let events = events.map(|e| event(e, shows_before)).collect();
    WatchResponse { events, ..WatchResponse::default() }.encode_to_vec().into()
}

impl Watcher {
    fn shows(&self, event: &Event) -> bool {
        let is_hidden = if event.now.value.is_some() { self.hides_puts } else { self.hides_deletes };
        !is_hidden && self.span.contains(&event.now.key)
    }

    fn answer(&self, revision: u64) -> WatchResponse {
        let header = Some(self.identity.header(revision));
        WatchResponse { header, watch_id: self.id, ..WatchResponse::default() }
    }

    /// Sends revisions, batching small ones into one message.
    fn tell<'a>(&self, revisions: impl Iterator<Item = &'a Revision>) {
        let (mut events, mut bytes, mut last) = (Vec::new(), 0, 0);
        for revision in revisions {
            let more = revision.size_bytes();
            if bytes + more > MESSAGE_BYTES_MAX {
                self.tell_events(last, &events);
                (events, bytes) = (Vec::new(), 0);
            }
            events.extend(revision.events.iter().filter(|e| self.shows(e)));
            bytes += more;
            last = revision.revision;
        }
        self.tell_events(last, &events);
    }

    fn tell_events(&self, revision: u64, events: &[&Event]) {
        let parts = if self.takes_fragments { fragments(events) } else { vec![events] };
        let last = parts.len().saturating_sub(1);
        for (i, part) in parts.into_iter().enumerate().filter(|(_, p)| !p.is_empty()) {
            let head = WatchResponse { fragment: i < last, ..self.answer(revision) };
            self.client.outbox.push(head, encoded(part.iter().copied(), self.shows_before));
        }
    }
}

impl Listener for Watcher {
    fn hear(&self, revision: &Arc<Revision>, made: &mut Extensions) -> bool {
        let Client { etcd, outbox, .. } = &*self.client;
        if etcd.collections().check(&etcd.collection).is_err() || revision.size_bytes() > MESSAGE_BYTES_MAX {
            // The stream's task reports the permission error, or fragments the revision.
            return false;
        }
        let events = revision.events.iter().enumerate();
        let shown: Vec<usize> = events.filter(|(_, e)| self.shows(e)).map(|(i, _)| i).collect();
        if shown.is_empty() {
            return true;
        }
        let encode = |(shown, shows_before): &(Vec<usize>, bool)| {
            encoded(shown.iter().filter_map(|i| revision.events.get(*i)), *shows_before)
        };
        let made = made.get_or_insert_default::<Encoded>();
        let events = made.0.entry((shown, self.shows_before)).or_insert_with_key(encode).clone();
        outbox.offer(revision.revision, self.answer(revision.revision), events)
    }

    fn fall_behind(&self, up_to: u64) {
        self.client.fallen.lock().push((self.id, up_to));
        self.client.outbox.note();
    }

    fn wake(&self) {
        self.client.outbox.wake();
    }
}

/// A stream's state for one watcher. Dropping it unsubscribes the watcher.
struct Watched {
    watcher: Arc<Watcher>,
    hub: Arc<Hub>,
    /// The ID of the hub subscription, while the watcher keeps up.
    live: Option<u64>,
    /// The revision in its `created` response.
    began: u64,
    /// Everything up to this revision was sent, not counting what the hub has delivered since.
    told: u64,
    /// Changes up to this revision are skipped.
    skips_to: u64,
    /// Counts the watcher towards the memory budget.
    _memory: Lease,
}

impl Watched {
    /// The last revision that it does not need.
    fn after(&self) -> u64 {
        self.told.max(self.skips_to)
    }

    /// Unsubscribes from the hub. Returns the revision up to which everything was sent.
    fn leave(&mut self) -> u64 {
        let up_to = self.live.take().map_or(0, |live| self.hub.leave(live));
        self.told.max(up_to)
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.leave();
    }
}

/// A history read in progress. It yields the revision after which it read, and the result.
type Reading = Pin<Box<dyn Future<Output = (u64, Result<News, Trouble>)> + Send>>;

/// A client's stream.
struct Stream {
    client: Arc<Client>,
    watchers: BTreeMap<i64, Watched>,
    /// The watchers that must catch up from history.
    behind: BTreeSet<i64>,
    id_next: i64,
    /// The part of the memory budget that the watchers use.
    memory: Share,
    /// Whether any watcher has asked for progress notifications.
    tells_progress: bool,
}

impl Stream {
    async fn run(mut self, requests: Streaming<WatchRequest>) {
        let client = Arc::clone(&self.client);
        let ended = tokio::select! {
            biased;
            status = task::seldom(client.etcd.interrupted()) => Err(status),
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
        let outbox = &client.outbox;
        let mut idle = interval_at(Instant::now() + PROGRESS_INTERVAL, PROGRESS_INTERVAL);
        idle.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut is_asking, mut reading): (_, Option<Reading>) = (true, None);
        while !outbox.is_over() {
            self.keep_up();
            if reading.is_none() {
                reading = self.read_history();
            }
            let read = poll_fn(|context| match &mut reading {
                Some(reading) => reading.as_mut().poll(context),
                None => Poll::Pending,
            });
            let done = tokio::select! {
                biased;
                request = requests.message(), if is_asking && outbox.has_room() => match request {
                    Ok(Some(WatchRequest { request_union })) => self.take(request_union).await,
                    // The client has half-closed the stream and still receives events.
                    Ok(None) => {
                        is_asking = false;
                        Ok(())
                    }
                    Err(status) => Err(status),
                },
                (after, read) = read => {
                    reading = None;
                    self.tell_history(after, read)
                }
                () = outbox.changed() => Ok(()),
                _ = idle.tick(), if self.tells_progress => {
                    self.tell_idle();
                    Ok(())
                }
            };
            done?;
        }
        Ok(())
    }

    async fn take(&mut self, request: Option<RequestUnion>) -> Result<(), Status> {
        match request {
            Some(RequestUnion::CreateRequest(r)) => return self.create(r).await,
            Some(RequestUnion::CancelRequest(r)) => self.cancel(r.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => self.tell_progress(),
            None => {}
        }
        Ok(())
    }

    fn answer(&self, answer: WatchResponse) {
        self.client.outbox.push(answer, Bytes::new());
    }

    async fn refuse(&self, reason: &str) -> Result<(), Status> {
        let header = self.client.etcd.header(0).await?;
        let cancel_reason = reason.to_owned();
        let (created, canceled, watch_id) = (true, true, NO_WATCHER);
        self.answer(WatchResponse {
            header,
            watch_id,
            created,
            canceled,
            cancel_reason,
            ..Default::default()
        });
        Ok(())
    }

    async fn create(&mut self, r: WatchCreateRequest) -> Result<(), Status> {
        let key = Key::new(if r.key.is_empty() { b"\0" } else { &r.key });
        let span = request::span(key, &r.range_end);
        let Ok(from) = u64::try_from(r.start_revision) else { return self.refuse(COMPACTED).await };
        if span.is_empty() {
            return self.refuse("mvcc: watcher range is empty").await;
        } else if r.watch_id != 0 && self.watchers.contains_key(&r.watch_id) {
            return self.refuse("mvcc: duplicate watch ID provided on the WatchStream").await;
        }
        let memory = self.memory.lease();
        // The hub has its own copy of the keys.
        if memory.grow(WATCHER_BYTES + 2 * (r.key.len() + r.range_end.len())).is_err() {
            return self.refuse("etcdserver: too many watchers for this node's memory").await;
        }
        let mut id = r.watch_id;
        if id == 0 {
            while self.watchers.contains_key(&self.id_next) {
                self.id_next += 1;
            }
            id = self.id_next;
            self.id_next += 1;
        }
        let etcd = &self.client.etcd;
        let (hub, began) = match etcd.collections().follow(&etcd.collection).await.map_err(trouble) {
            Err(status) if status.code() == Code::PermissionDenied => {
                return self
                    .refuse(&format!("rpc error: code = PermissionDenied desc = {}", status.message()))
                    .await;
            }
            followed => followed?,
        };
        let hides = |f: FilterType| r.filters.contains(&i32::from(f));
        let watcher = Arc::new(Watcher {
            client: Arc::clone(&self.client),
            id,
            identity: etcd.identity().await?,
            span,
            shows_before: r.prev_kv,
            hides_puts: hides(FilterType::Noput),
            hides_deletes: hides(FilterType::Nodelete),
            takes_fragments: r.fragment,
            wants_progress: r.progress_notify,
        });
        self.tells_progress |= r.progress_notify;
        self.answer(WatchResponse { created: true, ..watcher.answer(began) });
        if is_from_earlier_ring(from, began) {
            // Clients respond to a compaction by listing again.
            self.answer(WatchResponse {
                canceled: true,
                compact_revision: number(began),
                ..watcher.answer(0)
            });
            return Ok(());
        }
        let skips_to = if from > 0 { from - 1 } else { began };
        let told = skips_to.min(began);
        self.watchers
            .insert(id, Watched { watcher, hub, live: None, began, told, skips_to, _memory: memory });
        self.behind.insert(id);
        Ok(())
    }

    fn cancel(&mut self, id: i64) {
        let Some(mut watched) = self.watchers.remove(&id) else { return };
        let told = watched.leave().max(watched.began);
        self.behind.remove(&id);
        self.client.fallen.lock().retain(|(fallen, _)| *fallen != id);
        self.answer(WatchResponse { canceled: true, ..watched.watcher.answer(told) });
    }

    /// Marks the watchers that have fallen behind, and subscribes those that have caught up to the hub.
    fn keep_up(&mut self) {
        for (id, up_to) in core::mem::take(&mut *self.client.fallen.lock()) {
            if let Some(watched) = self.watchers.get_mut(&id) {
                (watched.live, watched.told) = (None, watched.told.max(up_to));
                self.behind.insert(id);
            }
        }
        self.behind.retain(|id| {
            let Some(watched) = self.watchers.get_mut(id) else { return false };
            let watcher = watched.watcher.clone();
            watched.live = watched.hub.join(&watched.watcher.span, watched.after(), watcher);
            watched.live.is_none()
        });
    }

    /// The watchers that are behind.
    fn late(&self) -> impl Iterator<Item = &Watched> {
        self.behind.iter().filter_map(|id| self.watchers.get(id))
    }

    /// Starts a history read for the watcher that is furthest behind. A full outbox applies backpressure.
    fn read_history(&self) -> Option<Reading> {
        let after = self.late().map(Watched::after).min()?;
        if !self.client.outbox.has_room() {
            return None;
        }
        let shows_before = self.late().any(|w| w.watcher.shows_before);
        let client = Arc::clone(&self.client);
        Some(Box::pin(async move {
            let etcd = &client.etcd;
            (after, etcd.collections().history(&etcd.collection, after, shows_before).await)
        }))
    }

    /// Sends history to the watchers that need it, until the outbox is full. The rest get a later read.
    fn tell_history(&mut self, read_after: u64, read: Result<News, Trouble>) -> Result<(), Status> {
        let lacks = |w: &Watched| w.after() >= read_after;
        match read {
            Ok(News { revisions, up_to }) => {
                for id in &self.behind {
                    let Some(watched) = self.watchers.get_mut(id).filter(|w| lacks(w)) else { continue };
                    if !self.client.outbox.has_room() {
                        break;
                    }
                    let after = watched.after();
                    watched.watcher.tell(revisions.iter().filter(|r| r.revision > after));
                    watched.told = watched.told.max(up_to);
                }
                Ok(())
            }
            Err(Trouble::Fault(Fault::Compacted(first))) => {
                let lost: Vec<i64> =
                    self.late().filter(|w| w.after() + 1 < first).map(|w| w.watcher.id).collect();
                for id in lost {
                    let Some(watched) = self.watchers.remove(&id) else { continue };
                    let compact_revision = number(first);
                    self.answer(WatchResponse {
                        canceled: true,
                        compact_revision,
                        ..watched.watcher.answer(0)
                    });
                }
                Ok(())
            }
            // Clients reopen the stream, here or on another node, and resume where they were.
            Err(why) => Err(trouble(why)),
        }
    }

    /// Calls `notify`, with delivery paused, with each watcher and the revision up to which it has everything.
    /// Does nothing while a watcher is behind or this node's view may be stale.
    fn at_rest(&self, tell: impl FnOnce(&mut dyn Iterator<Item = (&Watched, u64)>)) {
        let Some(any) = self.watchers.values().next().filter(|_| self.behind.is_empty()) else { return };
        if self.client.etcd.leadership.is_missing() || any.hub.silence() > SILENCE_MAX {
            return;
        }
        any.hub.at_rest(|up_to| {
            let mut told = self.watchers.values().map(|w| (w, w.told.max(up_to)));
            let has_caught_up = |(w, told): (&Watched, u64)| told >= w.began;
            if self.client.fallen.lock().is_empty() && told.clone().all(has_caught_up) {
                tell(&mut told);
            }
        });
    }

    /// Answers a progress request with the revision up to which all watchers of the stream have everything.
    fn tell_progress(&self) {
        self.at_rest(|all| {
            // A client resumes after the reported revision, so that must not be before a watcher's start.
            let all: Vec<_> = all.collect();
            if let Some(&(watched, told)) = all.iter().min_by_key(|(_, told)| *told)
                && all.iter().all(|(w, _)| told >= w.skips_to)
            {
                self.answer(WatchResponse { watch_id: NO_WATCHER, ..watched.watcher.answer(told) });
            }
        });
    }

    /// Sends the periodic progress notifications. They are unnecessary while the outbox has messages.
    fn tell_idle(&self) {
        if self.client.outbox.is_empty() {
            self.at_rest(|all| {
                all.filter(|(w, told)| w.watcher.wants_progress && *told >= w.skips_to)
                    .for_each(|(w, told)| self.answer(w.watcher.answer(told)));
            });
        }
    }
}

/// Splits events into fragments of bounded size, with at least one event each.
fn fragments<'a, 'e>(mut events: &'a [&'e Event]) -> Vec<&'a [&'e Event]> {
    let mut parts = Vec::new();
    while !events.is_empty() {
        let mut bytes = 0;
        let fits = |e: &&&Event| {
            bytes += e.size_bytes();
            bytes <= MESSAGE_BYTES_MAX
        };
        let (part, rest) = events.split_at(events.iter().take_while(fits).count().max(1));
        parts.push(part);
        events = rest;
    }
    parts
}

impl Etcd {
    /// Opens a watch stream.
    pub(super) fn watch(&self, request: Request<Body>) -> Response<Body> {
        let decoder = Codec::<WatchResponse, WatchRequest>::default().decoder();
        let requests = Streaming::new_request(decoder, request.into_body(), None, Some(REQUEST_BYTES_MAX));
        let outbox = Arc::new(Outbox::new(&self.untaken_bytes));
        let client =
            Arc::new(Client { etcd: self.clone(), outbox: Arc::clone(&outbox), fallen: Mutex::default() });
        let (watchers, behind) = Default::default();
        let memory = Share::new(&self.api.info().traffic.room);
        let stream = Stream { client, watchers, behind, id_next: 0, memory, tells_progress: false };
        task::spawn(stream.run(requests));
        let mut response = Response::new(Body::new(Taken(outbox)));
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        response
    }
}
