//! Tracks whether this node can reach the leader of a key space, which is what etcd calls "having a leader".
//!
//! Each key space in use has a *monitor*, the type `Leadership`. Its *probe* is a linearizable read, so it
//! also fails when the node still receives from its peers but cannot reach them. A key space is probed only
//! when there is doubt: a call needs to know and nothing is known, a member has changed its state, or the
//! leader has not been heard from for a few seconds. Answered requests and the long poll of the node's watch
//! hub count as hearing from the leader.
//!
//! The *hub* is the node's one subscription to a collection's changes, which all its watchers share. It keeps
//! a request open at the leader, the *long poll*.
//!
//! Invariants:
//! 1. Waiting is counted in ticks that pass through the event loop's queue, so a paused or overloaded node
//!    does not mistake its own delay for the loss of the leader.
//! 2. A node that is joining or stopping never reports "no leader", on which clientv3 abandons a watch.
//! 3. A key space has a monitor only while a call is open in it, and for a few seconds after the last.
//!
//! Source: `monitorLeader` in etcd's `api/v3rpc/interceptor.go`.

use super::errors::{NO_LEADER, STOPPED};
use super::{Etcd, membership};
use core::future::pending;
use core::pin::pin;
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use core::time::Duration;
use http::HeaderMap;
use messages::api::Phase;
use messages::{Failure, Reply, Request};
use parking_lot::Mutex;
use runtime::event_loop::PROBE_KEY;
use runtime::handle::NodeHandle;
use runtime::task;
use service::collections::{CollectionError, Collections, WatchHub};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use store::Key;
use store::collection::{KeyRange, Projection, RangeQuery};
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tonic::Status;

/// How often a monitor checks whether the leader has been heard from.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A leader that has been silent for this long is probed. It answers the long poll of a hub every three
/// seconds.
const SILENCE_MAX: Duration = Duration::from_secs(4);
/// A monitor ends when its key space has had no call for this long, or at most twice as long.
const UNUSED_MAX: Duration = Duration::from_secs(10);
const TICK: Duration = Duration::from_millis(250);
/// Ticks without a response until new requests are refused. An ordinary failover takes less.
const MISSING_TICKS: u32 = 6;
/// Ticks without a response until open streams are canceled, which costs their clients more.
const LOST_TICKS: u32 = 12;
/// How long a request waits for the result of the first probe.
const FIRST_PROBE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaderState {
    /// No probe has finished yet, or the node is still joining.
    Unknown,
    Present,
    /// No leader has responded for [`MISSING_TICKS`]. New requests that require one are refused.
    Missing,
    /// No leader has responded for [`LOST_TICKS`]. Open streams that require one end too.
    Lost,
    /// The node has just left the ring, and its process is expected to exit.
    Stopping,
    /// The node left the ring [`LOST_TICKS`] ago and its process still runs.
    Left,
}

impl LeaderState {
    fn has_no_leader(self) -> bool {
        matches!(self, LeaderState::Missing | LeaderState::Lost | LeaderState::Left)
    }
}

/// Whether a request has etcd's `hasleader` metadata, directly or in the JSON gateway's form.
pub(crate) fn requires_leader(headers: &HeaderMap) -> bool {
    ["hasleader", "grpc-metadata-hasleader"]
        .iter()
        .any(|name| headers.get(*name).is_some_and(|v| v == "true"))
}

/// The monitors of the key spaces that are in use at this node.
#[derive(Debug)]
pub(super) struct Monitors {
    node: NodeHandle,
    runtime: Handle,
    in_use: Mutex<InUse>,
}

#[derive(Debug, Default)]
struct InUse {
    by_collection: BTreeMap<Key, Arc<Leadership>>,
    /// Keeps [`membership::report_changes`] running while there is a monitor.
    member_changes: Option<watch::Receiver<()>>,
}

impl Monitors {
    pub(super) fn new(node: NodeHandle) -> Monitors {
        Monitors { node, runtime: Handle::current(), in_use: Mutex::default() }
    }

    /// The monitor of a key space. It runs at least until the returned pointer is dropped.
    pub(super) fn of(self: &Arc<Monitors>, collection: &Key) -> Arc<Leadership> {
        let in_use = &mut *self.in_use.lock();
        if let Some(leadership) = in_use.by_collection.get(collection) {
            leadership.was_used.store(true, Ordering::Relaxed);
            return Arc::clone(leadership);
        }
        let member_changes = in_use.member_changes.get_or_insert_with(|| {
            let (sender, receiver) = watch::channel(());
            task::spawn_on(&self.runtime, membership::report_changes(self.node.clone(), sender));
            receiver
        });
        let mut member_changes = member_changes.clone();
        member_changes.mark_unchanged();
        let leadership = Arc::new(Leadership::new(self.node.clone(), collection.clone()));
        in_use.by_collection.insert(collection.clone(), Arc::clone(&leadership));
        let (monitors, monitored) = (Arc::clone(self), Arc::clone(&leadership));
        task::spawn_on(&self.runtime, async move {
            tokio::select! {
                () = monitored.run(member_changes) => {}
                () = monitors.remove_when_unused(&monitored) => {}
            }
        });
        leadership
    }

    async fn remove_when_unused(&self, leadership: &Arc<Leadership>) {
        loop {
            sleep(UNUSED_MAX).await;
            let in_use = &mut *self.in_use.lock();
            // The map and the monitor's task have a pointer each. Only the holder of the lock can get a
            // third.
            if !leadership.was_used.swap(false, Ordering::Relaxed) && Arc::strong_count(leadership) == 2 {
                in_use.by_collection.remove(&leadership.collection);
                in_use.member_changes.take_if(|_| in_use.by_collection.is_empty());
                return;
            }
        }
    }
}

/// The monitor of one key space, shared by its requests at this node.
#[derive(Debug)]
pub(super) struct Leadership {
    node: NodeHandle,
    collection: Key,
    state: watch::Sender<LeaderState>,
    /// The highest revision that the leader has reported, or 0.
    revision: AtomicU64,
    /// The leader has answered a request since the last check.
    was_heard: AtomicBool,
    /// A call has asked for this monitor since the last test for its removal.
    was_used: AtomicBool,
    hub: Mutex<Weak<WatchHub>>,
    probe_wanted: Notify,
}

impl Leadership {
    fn new(node: NodeHandle, collection: Key) -> Leadership {
        Leadership {
            node,
            collection,
            state: watch::Sender::new(LeaderState::Unknown),
            revision: AtomicU64::new(0),
            was_heard: AtomicBool::new(false),
            was_used: AtomicBool::new(false),
            hub: Mutex::default(),
            probe_wanted: Notify::new(),
        }
    }

    /// Records that the leader has answered a write or a linearizable read at this revision.
    pub(super) fn heard(&self, revision: u64) {
        self.was_heard.store(true, Ordering::Relaxed);
        self.revision.fetch_max(revision, Ordering::Relaxed);
    }

    /// Takes the responses to a hub's long poll as evidence for as long as the hub has watchers.
    pub(super) fn listen_to(&self, hub: &Arc<WatchHub>) {
        *self.hub.lock() = Arc::downgrade(hub);
    }

    pub(super) fn is_present(&self) -> bool {
        *self.state.borrow() == LeaderState::Present
    }

    /// Whether the node is known to have no leader.
    pub(super) fn is_missing(&self) -> bool {
        self.state.borrow().has_no_leader()
    }

    /// Like [`Leadership::is_missing`], after a probe if nothing is known.
    pub(super) async fn proves_missing(&self) -> bool {
        self.known_state().await.has_no_leader()
    }

    async fn known_state(&self) -> LeaderState {
        if *self.state.borrow() == LeaderState::Unknown {
            self.probe_wanted.notify_one();
        }
        let known = self.wait_for(|state| state != LeaderState::Unknown);
        timeout(FIRST_PROBE_TIMEOUT, known).await.unwrap_or(LeaderState::Unknown)
    }

    /// The highest revision that this node has seen while the monitor ran.
    pub(super) fn last_revision(&self) -> Option<u64> {
        let hub = self.hub.lock().upgrade();
        // `up_to` is the revision up to which the hub has delivered all changes.
        let watched = hub.map_or(0, |hub| hub.with_delivery_paused(|up_to| up_to));
        Some(watched.max(self.revision.load(Ordering::Relaxed))).filter(|revision| *revision > 0)
    }

    /// Completes when the node has no leader. It runs beside a request, and causes a probe if that is slow.
    pub(super) async fn missing(&self) {
        let doubt = async {
            sleep(TICK).await;
            self.probe_wanted.notify_one();
            pending().await
        };
        tokio::select! {
            biased;
            _ = self.wait_for(LeaderState::has_no_leader) => {}
            () = doubt => {}
        }
    }

    /// Completes with the status that ends a stream: the node has left, or has lost the leader that the
    /// client requires.
    pub(super) async fn ends_streams(&self, requires_leader: bool) -> Status {
        let ends = |state| match state {
            LeaderState::Stopping | LeaderState::Left => true,
            LeaderState::Lost => requires_leader,
            LeaderState::Unknown | LeaderState::Present | LeaderState::Missing => false,
        };
        Status::unavailable(if self.wait_for(ends).await == LeaderState::Lost { NO_LEADER } else { STOPPED })
    }

    async fn wait_for(&self, predicate: impl Fn(LeaderState) -> bool) -> LeaderState {
        // The sender is a part of `self`, so the channel stays open.
        self.state
            .subscribe()
            .wait_for(|state| predicate(*state))
            .await
            .map_or(LeaderState::Stopping, |state| *state)
    }

    fn set(&self, state: LeaderState) {
        self.state.send_if_modified(|current| core::mem::replace(current, state) != state);
    }

    /// Probes whenever there is doubt, for as long as the monitor exists.
    async fn run(&self, mut member_changes: watch::Receiver<()>) {
        loop {
            tokio::select! {
                () = self.probe_wanted.notified() => {}
                Ok(()) = member_changes.changed() => {}
                () = self.silence() => {}
            }
            self.probe_until_answered().await;
            // This bounds the rate of probes, however many calls ask for one.
            sleep(TICK).await;
        }
    }

    /// Completes when the leader has not been heard from for [`SILENCE_MAX`].
    async fn silence(&self) {
        let mut silence = Duration::ZERO;
        while silence < SILENCE_MAX {
            sleep(CHECK_INTERVAL).await;
            let was_heard = self.was_heard.swap(false, Ordering::Relaxed);
            silence = if was_heard { Duration::ZERO } else { silence + CHECK_INTERVAL };
            let hub = self.hub.lock().upgrade();
            silence = hub.map_or(silence, |hub| silence.min(hub.since_last_response()));
        }
    }

    /// Repeats the probe until the leader answers, and meanwhile sets the state by the ticks that have
    /// passed.
    async fn probe_until_answered(&self) {
        let collections = Collections::new(self.node.clone());
        let range = RangeQuery {
            projection: Projection::Count,
            ..RangeQuery::of(KeyRange::one(Key::new(PROBE_KEY)))
        };
        let (mut silent_ticks, mut left_ticks) = (0_u32, 0_u32);
        loop {
            let mut probe = pin!(collections.range(&self.collection, &range));
            let result = loop {
                tokio::select! {
                    biased;
                    result = &mut probe => break result,
                    () = self.tick() => silent_ticks = silent_ticks.saturating_add(1),
                }
                match silent_ticks {
                    LOST_TICKS.. => self.set(LeaderState::Lost),
                    MISSING_TICKS.. => self.set(LeaderState::Missing),
                    _ => {}
                }
            };
            match result {
                Ok(ranged) => {
                    self.revision.fetch_max(ranged.revision, Ordering::Relaxed);
                    return self.set(LeaderState::Present);
                }
                Err(CollectionError::Closed(_)) => self.set(LeaderState::Stopping),
                Err(CollectionError::Failure(Failure::NotReady { phase: Phase::Left })) => {
                    left_ticks = left_ticks.saturating_add(1);
                    self.set(if left_ticks > LOST_TICKS { LeaderState::Left } else { LeaderState::Stopping });
                }
                Err(CollectionError::Failure(
                    Failure::NotReady { .. }
                    | Failure::AwaitingRestore
                    | Failure::AwaitingPromotion
                    | Failure::Closed(_),
                )) => self.set(LeaderState::Unknown),
                // A timeout has been counted in ticks, and a full queue says nothing about the leader.
                Err(_) => {}
            }
            sleep(TICK).await;
        }
    }

    /// Waits for [`TICK`] and one round trip to the replicas, since a failover and the read after it take
    /// several round trips.
    async fn tick(&self) {
        sleep(TICK).await;
        // If the node has stopped, the probe says so.
        let located = self.node.request(Request::Locate { key: self.collection.clone() }).await;
        if let Ok(Reply::Located(location)) = located {
            sleep(location.round_trip).await;
        }
    }
}

impl Etcd {
    /// Refuses a request that requires a leader if the node has none.
    pub(super) async fn check_leader(&self) -> Result<(), Status> {
        if !self.requires_leader {
            return Ok(());
        }
        let state = self.leadership.known_state().await;
        // A node that is shutting down does not report the loss of its leader (invariant 2). One that has
        // left the ring but keeps running does.
        if state == LeaderState::Left || state.has_no_leader() && !self.shutdown.is_cancelled() {
            return Err(Status::unavailable(NO_LEADER));
        }
        Ok(())
    }
}
