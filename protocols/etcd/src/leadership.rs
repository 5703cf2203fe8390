//! Tracks whether this node can reach a leader of the etcd collection, which is what etcd calls "having a leader".
//!
//! The first etcd request starts a task that makes a linearizable read twice a second. The read is the evidence: it also fails
//! when the node still receives from its peers but cannot reach them.
//!
//! Invariants:
//! 1. Waiting is counted in ticks that pass through the event loop's queue, so a paused or overloaded node does not mistake its
//!    own delay for the loss of the leader.
//! 2. A node that is joining or stopping never reports "no leader", on which clientv3 abandons a watch.
//!
//! Source: `monitorLeader` in etcd's `api/v3rpc/interceptor.go`.

use super::Etcd;
use super::errors::{NO_LEADER, STOPPED, to_status};
use core::future::pending;
use core::pin::pin;
use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use http::HeaderMap;
use messages::api::Phase;
use messages::{Failure, Request};
use runtime::event_loop::PROBE_KEY;
use runtime::handle::NodeHandle;
use runtime::task;
use service::collections::{CollectionError, Collections};
use std::sync::{Arc, Once};
use store::Key;
use store::collection::{KeyRange, Projection, RangeQuery};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::Status;

/// The pause after a successful probe.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
const TICK: Duration = Duration::from_millis(250);
/// Ticks without a response until new requests are refused. An ordinary failover takes less.
const MISSING_TICKS: u32 = 6;
/// Ticks without a response until open streams are canceled, which costs their clients more.
const LOST_TICKS: u32 = 12;
/// How long a request waits for the result of the first probe.
const FIRST_PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// How often an idle stream checks that its user still has access.
const ACCESS_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaderState {
    /// No probe has finished yet, or the node is still joining.
    Unknown,
    Present,
    /// No leader has responded for [`MISSING_TICKS`].
    Missing,
    /// No leader has responded for [`LOST_TICKS`].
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

/// The monitor, shared by all etcd requests of a node.
#[derive(Debug)]
pub(super) struct Leadership {
    node: NodeHandle,
    collection: Key,
    runtime: Handle,
    started: Once,
    state: watch::Sender<LeaderState>,
    /// The revision at the last successful probe.
    revision: AtomicU64,
}

impl Leadership {
    pub(super) fn new(node: NodeHandle, collection: Key) -> Leadership {
        Leadership {
            node,
            collection,
            runtime: Handle::current(),
            started: Once::new(),
            state: watch::Sender::new(LeaderState::Unknown),
            revision: AtomicU64::new(1),
        }
    }

    /// Starts probing. A node without etcd clients never does.
    pub(super) fn start(self: &Arc<Leadership>) {
        self.started.call_once(|| {
            task::spawn_on(&self.runtime, Arc::clone(self).run());
        });
    }

    pub(super) fn is_present(&self) -> bool {
        *self.state.borrow() == LeaderState::Present
    }

    pub(super) fn is_missing(&self) -> bool {
        self.state.borrow().has_no_leader()
    }

    pub(super) fn last_revision(&self) -> u64 {
        self.revision.load(Ordering::Relaxed)
    }

    /// Completes when the node has no leader.
    pub(super) async fn missing(&self) {
        self.wait_for(LeaderState::has_no_leader).await;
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

    async fn run(self: Arc<Leadership>) {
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
                    silent_ticks = 0;
                    self.revision.store(ranged.revision, Ordering::Relaxed);
                    self.set(LeaderState::Present);
                    sleep(PROBE_INTERVAL).await;
                    continue;
                }
                Err(CollectionError::Closed(_)) => return self.set(LeaderState::Stopping),
                Err(CollectionError::Failure(Failure::NotReady { phase: Phase::Left })) => {
                    left_ticks = left_ticks.saturating_add(1);
                    self.set(if left_ticks > LOST_TICKS { LeaderState::Left } else { LeaderState::Stopping });
                }
                Err(CollectionError::Failure(Failure::NotReady { .. })) => self.set(LeaderState::Unknown),
                // A timeout has been counted in ticks, and a full queue says nothing about the leader.
                Err(_) => {}
            }
            sleep(TICK).await;
        }
    }

    async fn tick(&self) {
        sleep(TICK).await;
        // If the node has stopped, the probe says so.
        let _ = self.node.request(Request::Locate { key: self.collection.clone() }).await;
    }
}

impl Etcd {
    /// Refuses a request that requires a leader if the node has none.
    pub(super) async fn check_leader(&self) -> Result<(), Status> {
        if !self.requires_leader {
            return Ok(());
        }
        match timeout(FIRST_PROBE_TIMEOUT, self.leadership.wait_for(|state| state != LeaderState::Unknown))
            .await
        {
            Ok(LeaderState::Left) => Err(Status::unavailable(NO_LEADER)),
            Ok(state) if state.has_no_leader() && !self.shutdown.is_cancelled() => {
                Err(Status::unavailable(NO_LEADER))
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Completes with the status that ends a stream or a waiting call: the node stops, it has lost the leader that the client
    /// requires, or the user has lost access.
    pub(super) async fn interrupted(&self) -> Status {
        let ends = |state| match state {
            LeaderState::Stopping | LeaderState::Left => true,
            LeaderState::Lost => self.requires_leader,
            LeaderState::Unknown | LeaderState::Present | LeaderState::Missing => false,
        };
        tokio::select! {
            biased;
            () = self.shutdown.cancelled() => Status::unavailable(STOPPED),
            state = self.leadership.wait_for(ends) => {
                Status::unavailable(if state == LeaderState::Lost { NO_LEADER } else { STOPPED })
            }
            status = self.access_lost() => status,
        }
    }

    async fn access_lost(&self) -> Status {
        if !self.api.info().access.has_users() {
            return pending().await;
        }
        // A stream whose user never had access stays open, and each request on it is refused, as in etcd.
        let had_access = self.collections().check_any_permission(&self.collection).is_ok();
        loop {
            sleep(ACCESS_INTERVAL).await;
            if let Err(closed) = self.collections().check_any_permission(&self.collection) {
                let status = to_status(closed.into());
                if had_access || status.code() == tonic::Code::Unauthenticated {
                    return status;
                }
            }
        }
    }
}
