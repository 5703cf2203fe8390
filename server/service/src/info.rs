//! The gRPC services of package `kvnode.v1`.
//!
//! A call is converted to a core request and submitted to the event loop, and the reply is converted to a
//! response or a status. If the client disconnects, the future is dropped and the core still completes the
//! operation.

mod cluster;
mod collections;
mod errors;
mod fast_path;
mod kv;
mod large_get;
mod limits;
mod local_keys;
mod transactions;

pub(crate) use collections::collection_error;
pub use errors::{ApiError, closed, failure, refusal, unexpected};
pub(crate) use errors::{CONFLICT_VALUE_BYTES_MAX, phase_text};
pub(crate) use fast_path::{KvMethod, RequestContext, Responder, framed};
pub(crate) use kv::VALUES_BYTES_MAX;
pub(crate) use limits::{admit, check_counts, request_check};
pub(crate) use transactions::{OverConnectionLimit, TRANSACTION_BYTES_MAX, check_log_keys};

use crate::access::{AccessControl, Caller};
use crate::collections::Collections;
use crate::config::EffectiveSetting;
use crate::dashboard::{Journal, MetricsHistory};
use crate::handle::NodeHandle;
use crate::http::Drain;
use crate::logging::LogTail;
use crate::metrics::Traffic;
use crate::peer::Peers;
use crate::secure::NodeTls;
use crate::traces::{TraceParent, parent_from_metadata};
use crate::virtual_nodes::VirtualNodes;
use proto::v1::cluster_server::ClusterServer;
use proto::v1::collections_server::CollectionsServer;
use proto::v1::kv_server::KvServer;
use proto::v1::transactions_server::TransactionsServer;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The settings and shared state of the process that the client protocols need.
#[derive(Clone, Debug)]
pub struct ServerInfo {
    /// The program's version.
    pub version: &'static str,
    /// The address for peer traffic.
    pub overlay_addr: SocketAddr,
    /// The advertised address for clients.
    pub client_addr: SocketAddr,
    /// The address to which the client port is bound.
    pub client_bound: SocketAddr,
    /// When the process started.
    pub started: Instant,
    /// Keys longer than this are refused.
    pub key_bytes_max: usize,
    /// Values longer than this are refused.
    pub value_bytes_max: usize,
    /// The most operations in one batch or transaction call.
    pub batch_operations_max: usize,
    /// The memory limit for data, requests and responses.
    pub memory_bytes_max: usize,
    /// The most open client connections. Calls on further connections get an error.
    pub connections_max: usize,
    /// The largest JSON-RPC request body.
    pub jsonrpc_bytes_max: usize,
    /// The nodes that the process runs besides its first, or `None` if it cannot run any.
    pub virtual_nodes: Option<Arc<VirtualNodes>>,
    /// The interval between the quorum reads of the readiness probe.
    pub probe_interval: Duration,
    /// The counters of the event loop and the transport.
    pub traffic: Arc<Traffic>,
    /// The transport, if there is one.
    pub peers: Option<Arc<Peers>>,
    /// Recent cluster events.
    pub journal: Journal,
    /// Metric samples of the last hour.
    pub history: MetricsHistory,
    /// Whether tracing is enabled, in which case clients' trace contexts are extracted.
    pub is_tracing: bool,
    /// The effective settings, for display.
    pub settings: Vec<EffectiveSetting>,
    /// The most recent log lines.
    pub log: LogTail,
    /// Whether the dashboard may start benchmarks.
    pub allows_bench: bool,
    /// The collection that the etcd API serves.
    pub etcd_collection: String,
    /// Authentication and authorization.
    pub access: Arc<AccessControl>,
    /// Ends watches and other long-lived calls: the process is about to exit, or the node has left its ring.
    pub shutdown: CancellationToken,
    /// Moves clients to other nodes before this one leaves.
    pub drain: Drain,
}

impl ServerInfo {
    /// The program's version and the default limits; started now.
    pub fn new(overlay_addr: SocketAddr, client_addr: SocketAddr) -> ServerInfo {
        let core = dht::Config::default();
        ServerInfo {
            version: env!("CARGO_PKG_VERSION"),
            overlay_addr,
            client_addr,
            client_bound: client_addr,
            started: Instant::now(),
            key_bytes_max: core.key_bytes_max,
            value_bytes_max: core.value_bytes_max,
            batch_operations_max: 1000,
            memory_bytes_max: core.memory_bytes_max,
            connections_max: 10_000,
            jsonrpc_bytes_max: 1 << 20,
            virtual_nodes: None,
            probe_interval: Duration::from_secs(1),
            traffic: Arc::default(),
            peers: None,
            journal: Journal::default(),
            history: MetricsHistory::default(),
            is_tracing: false,
            settings: Vec::new(),
            log: LogTail::default(),
            allows_bench: false,
            etcd_collection: "etcd".to_owned(),
            access: Arc::default(),
            shutdown: CancellationToken::new(),
            drain: Drain::default(),
        }
    }

    /// The number of messages queued for peers.
    pub fn queued_messages(&self) -> usize {
        self.peers.as_ref().map_or(0, |p| p.waiting())
    }

    /// The TLS configuration, if TLS is enabled.
    pub(crate) fn tls(&self) -> Option<&Arc<NodeTls>> {
        self.peers.as_ref().and_then(|p| p.secure())
    }

    /// A client of another node's client port, or of this one's.
    pub(crate) fn client_of(&self, address: String) -> client::Builder {
        let builder = client::Client::builder([address]);
        match self.tls() {
            Some(secure) => secure.configure(builder),
            None => builder,
        }
    }

    /// The largest gRPC request: the largest key and value, plus some overhead.
    pub fn message_bytes_max(&self) -> usize {
        self.key_bytes_max + self.value_bytes_max + (64 << 10)
    }
}

/// Implements all `kvnode.v1` services. Clones share their state.
#[derive(Clone, Debug)]
pub struct Api {
    handle: NodeHandle,
    collections: Collections,
    info: Arc<ServerInfo>,
}

impl Api {
    /// The services of the node behind `handle`.
    pub fn new(handle: NodeHandle, info: Arc<ServerInfo>) -> Api {
        let collections = Collections::with_memory(handle.clone(), Arc::clone(&info.traffic.memory_budget));
        Api { collections, handle, info }
    }

    /// The ring's collections.
    pub fn collections(&self) -> &Collections {
        &self.collections
    }

    /// A handle that acts with the permissions of `caller`.
    pub fn on_behalf_of(&self, caller: Caller) -> Api {
        Api {
            handle: self.handle.on_behalf_of(caller.clone()),
            info: Arc::clone(&self.info),
            collections: self.collections.on_behalf_of(caller),
        }
    }

    /// The handle to the node's event loop.
    pub fn handle(&self) -> &NodeHandle {
        &self.handle
    }

    /// The client's trace span, if the call has one and tracing is enabled.
    fn parent<T>(&self, call: &tonic::Request<T>) -> Option<TraceParent> {
        self.info.is_tracing.then(|| parent_from_metadata(call.metadata())).flatten()
    }

    /// The settings and shared state of the process.
    pub fn info(&self) -> &ServerInfo {
        &self.info
    }

    /// Like `info`, as a shared pointer.
    pub fn info_shared(&self) -> Arc<ServerInfo> {
        Arc::clone(&self.info)
    }

    /// `kvnode.v1.Kv`.
    pub fn kv(&self) -> KvServer<Api> {
        let max = self.info.message_bytes_max();
        KvServer::new(self.clone()).max_decoding_message_size(max).max_encoding_message_size(usize::MAX)
    }

    /// `kvnode.v1.Transactions`.
    pub fn transactions(&self) -> TransactionsServer<Api> {
        TransactionsServer::new(self.clone())
            .max_decoding_message_size(TRANSACTION_BYTES_MAX)
            .max_encoding_message_size(usize::MAX)
    }

    /// `kvnode.v1.Collections`.
    pub fn collections_service(&self) -> CollectionsServer<Api> {
        let max = self.info.message_bytes_max();
        CollectionsServer::new(self.clone())
            .max_decoding_message_size(max)
            .max_encoding_message_size(usize::MAX)
    }

    /// `kvnode.v1.Cluster`.
    pub fn cluster(&self) -> ClusterServer<Api> {
        ClusterServer::new(self.clone())
    }
}
