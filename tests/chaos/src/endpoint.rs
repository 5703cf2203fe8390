//! The client endpoints of the nodes under test.

use client::{Client, Error};
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::{Mutex, watch};

/// Longer than one attempt takes, and short enough for many calls per round.
const LOAD_DEADLINE: Duration = Duration::from_secs(2);
/// Short, because retrying a status request is better than waiting for it.
const STATUS_DEADLINE: Duration = Duration::from_millis(700);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);

/// One node as clients see it.
#[derive(Debug)]
pub(crate) struct NodeEndpoint {
    /// The node's client address.
    pub(crate) endpoint: String,
    /// Whether it is expected to serve now.
    is_open: watch::Sender<bool>,
    /// Cached clients, by deadline.
    clients: Mutex<BTreeMap<Duration, Client>>,
}

impl NodeEndpoint {
    pub(crate) fn new(endpoint: String) -> Arc<NodeEndpoint> {
        Arc::new(NodeEndpoint { endpoint, is_open: watch::Sender::new(false), clients: Mutex::default() })
    }

    pub(crate) fn is_open(&self) -> bool {
        *self.is_open.borrow()
    }

    pub(crate) fn set_open(&self, is_open: bool) {
        self.is_open.send_replace(is_open);
    }

    /// Returns when the node is not expected to serve any more.
    pub(crate) async fn closed(&self) {
        // It cannot fail, because `self` holds the sender.
        let _ = self.is_open.subscribe().wait_for(|open| !*open).await;
    }

    /// A client that uses only this node.
    pub(crate) async fn client(&self) -> Result<Client, Error> {
        self.client_with(LOAD_DEADLINE).await
    }

    /// A client for polling this node, with a short deadline.
    pub(crate) async fn status_client(&self) -> Result<Client, Error> {
        self.client_with(STATUS_DEADLINE).await
    }

    /// A client that uses only this node, with the given deadline.
    pub(crate) async fn client_with(&self, deadline: Duration) -> Result<Client, Error> {
        let mut clients = self.clients.lock().await;
        if let Some(client) = clients.get(&deadline) {
            return Ok(client.clone());
        }
        let client = Client::builder([self.endpoint.clone()])
            .deadline(deadline)
            .connect_timeout(CONNECT_TIMEOUT)
            .route_to_leader(false)
            .connect()
            .await?;
        clients.insert(deadline, client.clone());
        Ok(client)
    }
}

/// The endpoints of all nodes, by slot.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeEndpoints(Arc<RwLock<Vec<Arc<NodeEndpoint>>>>);

impl NodeEndpoints {
    pub(crate) fn set(&self, slot: usize, node: Arc<NodeEndpoint>) {
        let mut endpoints = self.0.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(d) = endpoints.get_mut(slot) {
            // Wake the clients that are waiting on the replaced node.
            d.set_open(false);
            *d = node;
        } else {
            endpoints.push(node);
        }
    }

    pub(crate) fn all(&self) -> Vec<Arc<NodeEndpoint>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn open(&self) -> Vec<Arc<NodeEndpoint>> {
        self.all().into_iter().filter(|d| d.is_open()).collect()
    }
}
