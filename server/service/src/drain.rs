//! Moves clients to other nodes before this one leaves its ring.
//!
//! The core serves requests until it has handed its replicas over, and refuses them from then on. Draining
//! starts before the handover: the node reports itself as not ready, HTTP/2 connections get GOAWAY, and
//! HTTP/1 responses say `Connection: close`.
//!
//! Invariants:
//! 1. The listener stays open until the process exits, for health checks, `kvnode status` and clients that
//!    have no other endpoint.
//! 2. A node that has started draining also starts leaving, even if the client that asked for it disconnects.
//! 3. Draining ends only if the core has given up leaving, and the process is not about to exit.

use auth::Caller;
use core::time::Duration;
use messages::api::Phase;
use messages::{Reply, Request};
use runtime::handle::{HandleError, NodeHandle};
use std::sync::Arc;
use tokio::sync::{RwLock, watch};
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_util::sync::CancellationToken;

/// How long the handover waits for clients to close their HTTP/2 connections.
const GRACE: Duration = Duration::from_millis(500);
/// How long a connection that opens during draining may be used. Its client has no other endpoint, or came
/// through a load balancer that will soon pick another node.
const CONNECTION_AGE_MAX: Duration = Duration::from_millis(500);

/// The draining state of the client ports. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Drain(Arc<State>);

#[derive(Debug, Default)]
struct State {
    started_at: watch::Sender<Option<Instant>>,
    /// Read-locked by each request to leave. The core is still a member until it gets the request, which
    /// `end_if_staying` must not mistake for having given up.
    requests: RwLock<()>,
    exiting: CancellationToken,
    /// Has one receiver per [`DrainGuard`].
    connections: watch::Sender<()>,
}

/// Held by a connection that the handover waits for.
#[derive(Debug)]
pub struct DrainGuard {
    _receiver: watch::Receiver<()>,
}

impl Drain {
    /// Drains, then asks the core to leave the ring. The process keeps running.
    pub async fn leave(&self, node: &NodeHandle) -> Result<Reply, HandleError> {
        node.caller()
            .authorize_request(&Request::Leave)
            .map_err(|report| HandleError::Refused(Box::new(report)))?;
        // The caller is authorized, so the rest runs with the node's own permissions, in a task (invariant
        // 2).
        let (drain, node) = (self.clone(), node.on_behalf_of(Caller::default()));
        let leaving = tokio::spawn(async move {
            let _request = drain.0.requests.read().await;
            drain.run().await;
            node.request(Request::Leave).await
        });
        leaving.await.unwrap_or(Err(HandleError::NotAnswered))
    }

    /// Drains a process that is about to exit. This also ends watches and other long-lived streams, and keeps
    /// gRPC load balancers from picking the node again.
    pub async fn before_exit(&self) {
        self.0.exiting.cancel();
        self.run().await;
    }

    /// Starts draining unless it has started, and waits up to `GRACE` from that start for the guarded
    /// connections.
    async fn run(&self) {
        let mut started_at = Instant::now();
        self.0.started_at.send_modify(|at| started_at = *at.get_or_insert(started_at));
        // A connection that outlasts the grace period has had its GOAWAY.
        let _ = timeout_at(started_at + GRACE, self.0.connections.closed()).await;
    }

    /// Ends the draining if the core has given up leaving. It does nothing while a request to leave is on its
    /// way, and holds the lock so that none begins meanwhile.
    pub(crate) async fn end_if_staying(&self, node: &NodeHandle) {
        let Ok(_no_request) = self.0.requests.try_write() else { return };
        if matches!(node.request(Request::Status).await, Ok(Reply::Status(s)) if s.phase == Phase::Member) {
            self.0.started_at.send_if_modified(|at| at.take_if(|_| !self.is_exiting()).is_some());
        }
    }

    /// Whether the node is moving its clients away.
    pub fn has_started(&self) -> bool {
        self.0.started_at.borrow().is_some()
    }

    /// Completes when draining has started.
    pub async fn started(&self) {
        // It cannot fail: `self` holds the sender.
        let _ = self.0.started_at.subscribe().wait_for(Option::is_some).await;
    }

    /// Whether the process is about to exit.
    pub fn is_exiting(&self) -> bool {
        self.0.exiting.is_cancelled()
    }

    /// Completes when the process is about to exit.
    pub async fn exiting(&self) {
        self.0.exiting.cancelled().await;
    }

    /// Makes the handover wait for a connection, until the guard is dropped.
    pub fn guard(&self) -> DrainGuard {
        DrainGuard { _receiver: self.0.connections.subscribe() }
    }

    /// When the client of a connection is asked to reconnect; none before draining has started.
    fn expiry(&self, opened_at: Instant) -> Option<Instant> {
        let started_at = (*self.0.started_at.borrow())?;
        Some(if opened_at <= started_at { started_at } else { opened_at + CONNECTION_AGE_MAX })
    }

    /// Whether the client of a connection should be asked to reconnect.
    #[inline]
    pub fn has_expired(&self, opened_at: Instant) -> bool {
        self.expiry(opened_at).is_some_and(|at| at <= Instant::now())
    }

    /// Completes when [`Drain::has_expired`] becomes true.
    pub async fn expired(&self, opened_at: Instant) {
        self.started().await;
        if let Some(at) = self.expiry(opened_at).filter(|at| *at > Instant::now()) {
            sleep_until(at).await;
        }
    }
}
