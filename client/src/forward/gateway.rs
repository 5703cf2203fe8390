//! Chooses the node for requests that cannot be hedged: writes, and reads that wait for minutes.
//!
//! `kvnode agent` passes its callers' HTTP requests on to the ring. A *hedged* request goes to a second node
//! if the first is slow. The agent sends all others to one node, the *choice*. A *search* makes the next
//! choice: it checks the health of the current node first, and then that of the others.
//!
//! Invariants:
//! 1. A node that was chosen as ready has passed a health check within the last second. Without requests,
//!    nothing is checked.
//! 2. The choice changes only if its node is silent, or if it is not ready and another is. So a ring without
//!    a quorum still answers.

use crate::link::timeout_moving;
use crate::pool::Node;
use crate::route::Target;
use crate::{Client, Error};
use bytes::Bytes;
use futures_util::FutureExt;
use http::{Request, Response};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::body::Body;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

/// How long a health check counts.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A nearby node that takes longer than this to answer is silent.
const CHECK_TIMEOUT: Duration = Duration::from_millis(1500);
/// In a search, the next node is checked too after this long.
const NEXT_NODE_DELAY: Duration = Duration::from_millis(100);

/// Why a request has no response.
#[derive(Debug)]
pub enum SendError {
    /// The node has certainly not processed the request.
    NotSent(Error),
    /// The node may have processed it.
    Lost(Error),
}

/// A node that has answered its health check.
#[derive(Clone, Debug)]
pub struct Gateway {
    node: Arc<Node>,
    /// Whether it has answered that it serves. A node without a quorum does not.
    is_ready: bool,
}

impl PartialEq for Gateway {
    fn eq(&self, other: &Gateway) -> bool {
        Arc::ptr_eq(&self.node, &other.node)
    }
}

impl Gateway {
    async fn check(node: Arc<Node>) -> Result<Gateway, Error> {
        let (mut health, sent) = (HealthClient::new(node.channel().await?), Instant::now());
        // The deadline grows with the link's round trip, and moves on while the link still carries data.
        let deadline = || node.link().postpone(sent, sent + node.link().allow(CHECK_TIMEOUT));
        match timeout_moving(deadline, health.check(HealthCheckRequest::default())).await {
            Ok(Ok(answer)) => {
                Ok(Gateway { is_ready: answer.get_ref().status() == ServingStatus::Serving, node })
            }
            // A health check is a read, as `true` says, so its error never reports an unknown outcome.
            Ok(Err(status)) => Err(node.failed(&status, true).error.of_read()),
            Err(_) => Err(node.cannot_connect("it does not answer".to_owned())),
        }
    }

    /// Its address.
    pub fn address(&self) -> &str {
        &self.node.address
    }

    /// Sends a request once, without a timeout.
    pub async fn send(&self, request: &Request<Bytes>) -> Result<Response<Body>, SendError> {
        let channel = self.node.channel().await.map_err(SendError::NotSent)?;
        // With `false`, the request counts as a write, which is safe to retry only if it has not run.
        super::send(channel, request).await.map_err(|status| match self.node.failed(&status, false) {
            failed if failed.is_safe_to_retry => SendError::NotSent(failed.error),
            failed => SendError::Lost(failed.error),
        })
    }
}

/// The current choice among a client's nodes.
#[derive(Debug)]
pub struct Gateways {
    client: Client,
    /// The last choice, and until when it counts.
    choice: Mutex<(Result<Gateway, Error>, Instant)>,
    /// Held during a search, which all requests share.
    searching: Arc<tokio::sync::Mutex<()>>,
}

impl Gateways {
    /// Nothing is chosen before the first request.
    pub fn new(client: Client) -> Arc<Gateways> {
        let none = Err(Error::CannotConnect { tried: Vec::new() });
        Arc::new(Gateways { client, choice: Mutex::new((none, Instant::now())), searching: Arc::default() })
    }

    /// The node for the next request.
    pub async fn choose(self: &Arc<Gateways>) -> Result<Gateway, Error> {
        let (choice, valid_until) = self.choice.lock().clone();
        let Some(overdue) = Instant::now().checked_duration_since(valid_until) else { return choice };
        // Without a quorum, each search waits for the nodes that are gone. That must not delay stale reads,
        // so a recent choice that is not ready stays in use during the search.
        if overdue < 2 * CHECK_TIMEOUT && choice.as_ref().is_ok_and(|gateway| !gateway.is_ready) {
            self.start_search();
            return choice;
        }
        self.choose_again().await
    }

    /// Like [`Gateways::choose`], after a failure: the last health check does not count.
    pub async fn choose_again(self: &Arc<Gateways>) -> Result<Gateway, Error> {
        self.start_search();
        // The lock becomes free when the search has stored its choice.
        drop(self.searching.lock().await);
        self.choice.lock().0.clone()
    }

    /// Returns when `gateway` is no longer the choice.
    pub async fn replaced(self: &Arc<Gateways>, gateway: &Gateway) {
        sleep(CHECK_INTERVAL).await;
        while self.choose().await.is_ok_and(|current| current == *gateway) {
            sleep(CHECK_INTERVAL).await;
        }
    }

    fn start_search(self: &Arc<Gateways>) {
        let Ok(searching) = Arc::clone(&self.searching).try_lock_owned() else { return };
        let this = Arc::clone(self);
        tokio::spawn(async move {
            let choice = this.search().await;
            *this.choice.lock() = (choice, Instant::now() + CHECK_INTERVAL);
            drop(searching);
        });
    }

    /// Finds a ready node, or else one that answers. Fails if no node answers.
    async fn search(&self) -> Result<Gateway, Error> {
        self.client.refresh_in_background();
        // A node that is not ready counts as a failure, `Err(Ok(gateway))`, so that the search goes on.
        let ready = |node| {
            Gateway::check(node)
                .map(|checked| match checked {
                    Ok(gateway) if gateway.is_ready => Ok(gateway),
                    other => Err(other),
                })
                .boxed()
        };
        let current = self.choice.lock().0.as_ref().ok().map(|gateway| Arc::clone(&gateway.node));
        let mut others = Vec::from(self.client.candidates(Target::Endpoint));
        others.retain(|node| current.as_ref().is_none_or(|current| !Arc::ptr_eq(node, current)));
        let mut failures = Vec::new();
        for nodes in [Vec::from_iter(current), others] {
            match net::first_success(NEXT_NODE_DELAY, nodes.into_iter().map(ready).collect()).await {
                Ok(gateway) => return Ok(gateway),
                Err(more) => failures.extend(more),
            }
        }
        // No node is ready. The first that has answered is chosen, which keeps the current one (invariant 2).
        let unready = failures.iter().flatten().next().cloned();
        unready.ok_or_else(|| crate::endpoints::merge(failures.into_iter().filter_map(Result::err).collect()))
    }
}
