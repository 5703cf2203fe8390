//! The settings of a node process.

use crate::seeds::HostPort;
use auth::AccessControl;
use config::EffectiveSetting;
use config::discovery::DiscoverySettings;
use config::erlang::{Cookie, ErlangSettings};
use config::etcd::{EtcdLimits, EtcdListen};
use config::security::TlsSettings;
use core::time::Duration;
use dht::Config;
use runtime::peer::PeerOptions;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use telemetry::logging::LogTail;
use telemetry::traces::TraceSettings;

/// Where a node listens for peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listen {
    /// At this address, which is also advertised. Port 0 picks a free port.
    At(SocketAddr),
    /// At the local address of the route to the first join address.
    Auto {
        /// The port.
        port: u16,
    },
}

/// The settings of a node process.
#[derive(Clone, Debug)]
pub struct RunSettings {
    /// The overlay address.
    pub listen: Listen,
    /// Join addresses; without any the node creates a ring.
    pub join: Vec<HostPort>,
    /// The data directory; without one the node is memory-only.
    pub data_dir: Option<PathBuf>,
    /// The client port's address; none takes the overlay address and [`config::CLIENT_PORT`].
    pub http_listen: Option<SocketAddr>,
    /// The overlay address to advertise instead of the bound one; port 0 stands for the bound port.
    pub advertise: Option<SocketAddr>,
    /// The same for clients.
    pub http_advertise: Option<SocketAddr>,
    /// The address of the DNS server for service discovery, if enabled.
    pub dns_listen: Option<SocketAddr>,
    /// How services are published.
    pub discovery: DiscoverySettings,
    /// Authentication and authorization for the client port.
    pub access: Arc<AccessControl>,
    /// Additional client addresses, for etcd clients.
    pub etcd_listen: Vec<EtcdListen>,
    /// The limits of the etcd API.
    pub etcd_limits: EtcdLimits,
    /// The etcd API's default key space.
    pub etcd_collection: String,
    /// The collection of Consul's keys and sessions.
    pub consul_collection: String,
    /// The Erlang interface and its cookie, if enabled.
    pub erlang: Option<(ErlangSettings, Cookie)>,
    /// Allows creating a ring even though join addresses are given.
    pub create: bool,
    /// The replication factor that the ring must have, if it was set explicitly.
    pub replication_factor: Option<u8>,
    /// The core's limits and timeouts, including the default replication factor.
    pub core: Config,
    /// The size limit of a JSON-RPC request body.
    pub jsonrpc_bytes_max: usize,
    /// The peer transport's limits and timeouts.
    pub peers: PeerOptions,
    /// The TLS settings; `None` for plaintext.
    pub security: Option<TlsSettings>,
    /// The maximum number of client connections.
    pub connections_max: usize,
    /// The number of threads that serve client connections. With 0, the event loop's thread serves them.
    pub io_threads: usize,
    /// How long joining may take; `None` retries forever.
    pub join_timeout: Option<Duration>,
    /// How long the handover may take at shutdown.
    pub leave_timeout: Duration,
    /// Where spans go, if operations are traced.
    pub traces: Option<TraceSettings>,
    /// The settings as displayed to users.
    pub effective: Vec<EffectiveSetting>,
    /// The latest lines of the log.
    pub log: LogTail,
    /// Whether the dashboard may start benchmarks.
    pub allows_bench: bool,
}

impl Default for RunSettings {
    fn default() -> RunSettings {
        RunSettings {
            listen: Listen::At(SocketAddr::from(([127, 0, 0, 1], crate::seeds::OVERLAY_PORT))),
            join: Vec::new(),
            data_dir: None,
            http_listen: None,
            advertise: None,
            http_advertise: None,
            dns_listen: None,
            discovery: DiscoverySettings::default(),
            access: Arc::default(),
            etcd_listen: Vec::new(),
            etcd_limits: EtcdLimits::default(),
            etcd_collection: "etcd".to_owned(),
            consul_collection: "consul".to_owned(),
            erlang: None,
            create: false,
            replication_factor: None,
            core: Config::default(),
            jsonrpc_bytes_max: 1 << 20,
            peers: PeerOptions::default(),
            security: None,
            connections_max: 10_000,
            io_threads: 0,
            join_timeout: Some(Duration::from_secs(60)),
            leave_timeout: Duration::from_secs(9),
            traces: None,
            effective: Vec::new(),
            log: LogTail::default(),
            allows_bench: false,
        }
    }
}
