//! The nodes behind the endpoints that a client was given. A name with several addresses is several nodes.
//!
//! Invariants:
//! 1. Every endpoint has at least one node. A failed lookup changes nothing.
//! 2. A node keeps its connections for as long as its name has its addresses.

use crate::Builder;
use crate::authorization::Authorization;
use crate::connector::{SLOW_STEP_TIMEOUT, STEP_TIMEOUT};
use crate::error::Error;
use crate::pool::Node;
use futures_util::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// A name is looked up again at the first call after this time.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(10);
/// Further addresses of a name are ignored.
const NODES_PER_NAME_MAX: usize = 64;

#[derive(Debug)]
pub(crate) struct Endpoints {
    given: Vec<Endpoint>,
    /// The nodes of all endpoints, in their order.
    nodes: Mutex<Arc<[Arc<Node>]>>,
    /// Their number, which every call needs.
    count: AtomicUsize,
    /// The timeout for each step of the first connection, and for lookups.
    patience: Duration,
}

#[derive(Debug)]
struct Endpoint {
    /// The endpoint as a single node, which has no fixed addresses and connects to whichever one answers.
    any: Arc<Node>,
    /// Whether it is a host name whose addresses become separate nodes.
    is_expanded: bool,
    /// Only `any`, until a lookup has succeeded.
    nodes: Mutex<Vec<Arc<Node>>>,
    looked_up_at: Mutex<Option<Instant>>,
}

impl Endpoints {
    pub(crate) fn new(config: &Builder, authorization: Option<&Authorization>) -> Endpoints {
        let endpoint = |text: &String| {
            let any = Arc::new(Node::new(text, config, authorization.cloned()));
            let is_expanded = config.expands_names && any.address.parse::<SocketAddr>().is_err();
            Endpoint {
                nodes: Mutex::new(vec![Arc::clone(&any)]),
                any,
                is_expanded,
                looked_up_at: Mutex::default(),
            }
        };
        let given: Vec<_> = config.endpoints.iter().map(endpoint).collect();
        let nodes = Mutex::new(given.iter().map(|endpoint| Arc::clone(&endpoint.any)).collect());
        let patience =
            config.connect_timeout.unwrap_or(config.deadline.clamp(STEP_TIMEOUT, SLOW_STEP_TIMEOUT));
        Endpoints { count: AtomicUsize::new(given.len()), given, nodes, patience }
    }

    pub(crate) fn nodes(&self) -> Arc<[Arc<Node>]> {
        Arc::clone(&self.nodes.lock())
    }

    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Whether lookups may find more nodes.
    pub(crate) fn has_names(&self) -> bool {
        self.given.iter().any(|endpoint| endpoint.is_expanded)
    }

    /// Connects to the first node that answers, and puts those before it on cooldown, so that calls try them
    /// last. Returns a node of the first endpoint, even if another has answered, for the calls that never
    /// fail over.
    pub(crate) async fn connect(&self) -> Result<Arc<Node>, Error> {
        let attempts = self.given.iter().map(|endpoint| self.connect_to(endpoint)).collect();
        let connected = net::first_success(STEP_TIMEOUT, attempts).await.map_err(merge)?;
        self.nodes()
            .iter()
            .take_while(|node| !Arc::ptr_eq(node, &connected))
            .for_each(|node| node.start_cooldown());
        let other = self.given.first().filter(|first| first.any.address != connected.address);
        Ok(other.map_or(connected, |first| Arc::clone(&first.any)))
    }

    fn connect_to<'a>(&'a self, endpoint: &'a Endpoint) -> BoxFuture<'a, Result<Arc<Node>, Error>> {
        Box::pin(async move {
            if endpoint.claim_lookup() {
                self.look_up(endpoint).await.map_err(|e| endpoint.any.cannot_connect(e.to_string()))?;
            }
            let attempt = |node: Arc<Node>| {
                async move { node.connect(Some(self.patience)).await.map(|_| node) }.boxed()
            };
            let attempts = endpoint.nodes.lock().iter().cloned().map(attempt).collect();
            net::first_success(STEP_TIMEOUT, attempts).await.map_err(merge)
        })
    }

    /// Starts the lookups that are due.
    pub(crate) fn refresh_in_background(self: &Arc<Endpoints>) {
        for index in (0..self.given.len()).filter(|index| self.given[*index].claim_lookup()) {
            let this = Arc::clone(self);
            tokio::spawn(async move { this.look_up(&this.given[index]).await });
        }
    }

    async fn look_up(&self, endpoint: &Endpoint) -> io::Result<()> {
        self.update(endpoint, &endpoint.any.resolve(self.patience).await?);
        Ok(())
    }

    fn update(&self, endpoint: &Endpoint, addresses: &[SocketAddr]) {
        let mut all = self.nodes.lock();
        endpoint.update(addresses);
        *all = self.given.iter().flat_map(|endpoint| endpoint.nodes.lock().clone()).collect();
        self.count.store(all.len(), Ordering::Relaxed);
    }
}

impl Endpoint {
    /// Whether a lookup is due, which the caller then has to make.
    fn claim_lookup(&self) -> bool {
        if !self.is_expanded {
            return false;
        }
        let mut at = self.looked_up_at.lock();
        let is_due = at.is_none_or(|at| at.elapsed() >= LOOKUP_INTERVAL);
        if is_due {
            *at = Some(Instant::now());
        }
        is_due
    }

    /// Drops the nodes that have lost an address, and adds nodes for the new addresses. A node gets one
    /// address of each family: a dual-stack host is one node, and this machine may reach only one family.
    fn update(&self, addresses: &[SocketAddr]) {
        // An empty result must not leave the endpoint without a node (invariant 1).
        let Some(first) = addresses.first() else { return };
        let mut nodes = self.nodes.lock();
        // This also drops `any`, which has no addresses.
        nodes.retain(|node| {
            !node.addresses().is_empty() && node.addresses().iter().all(|a| addresses.contains(a))
        });
        let mut taken: BTreeSet<SocketAddr> =
            nodes.iter().flat_map(|node| node.addresses()).copied().collect();
        let new = addresses.iter().copied().filter(|address| taken.insert(*address));
        let (preferred, others): (Vec<_>, Vec<_>) =
            new.partition(|address| address.is_ipv4() == first.is_ipv4());
        for index in 0..preferred.len().max(others.len()).min(NODES_PER_NAME_MAX - nodes.len()) {
            let pair = preferred.get(index).into_iter().chain(others.get(index));
            nodes.push(Arc::new(self.any.at(pair.copied().collect())));
        }
    }
}

/// The error of several failed connections. A refused certificate says more than an unreachable node.
pub(crate) fn merge(errors: Vec<Error>) -> Error {
    let mut tried = Vec::new();
    for error in errors {
        let Error::CannotConnect { tried: more } = error else { return error };
        tried.extend(more);
    }
    tried.dedup();
    Error::CannotConnect { tried }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Client;

    fn nodes_after(endpoints: &Endpoints, addresses: &[&str]) -> Arc<[Arc<Node>]> {
        let addresses: Vec<_> = addresses.iter().map(|address| address.parse().unwrap()).collect();
        endpoints.update(&endpoints.given[0], &addresses);
        endpoints.nodes()
    }

    #[test]
    fn the_nodes_of_a_name_follow_its_addresses_and_keep_the_name_for_tls() {
        let endpoints = Endpoints::new(&Client::builder(["ring:1", "10.0.0.9:1"]), None);
        let before = nodes_after(&endpoints, &["10.0.0.1:1", "10.0.0.2:1", "10.0.0.1:1"]);
        assert_eq!(
            before.iter().map(|node| &node.address).collect::<Vec<_>>(),
            ["ring:1", "ring:1", "10.0.0.9:1"]
        );
        let after = nodes_after(&endpoints, &["10.0.0.3:1", "10.0.0.4:1", "10.0.0.2:1"]);
        assert!(after.len() == 4 && Arc::ptr_eq(&after[0], &before[1]));
        assert_eq!(nodes_after(&endpoints, &[]).len(), 4);
    }

    #[test]
    fn a_dual_stack_host_is_one_node() {
        let endpoints = Endpoints::new(&Client::builder(["localhost:1"]), None);
        let nodes = nodes_after(&endpoints, &["[::1]:1", "127.0.0.1:1"]);
        assert_eq!((nodes.len(), nodes[0].addresses().len()), (1, 2));
    }
}
