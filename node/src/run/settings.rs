//! Everything that a node's process is told.

use crate::access::Access;
use crate::config::SettingShown;
use crate::logging::Tail;
use crate::peer::PeerOptions;
use crate::secure::Security;
use crate::seeds::HostPort;
use crate::traces::TraceSettings;
use core::time::Duration;
use dht::Config;
use std::net::SocketAddr;
use std::sync::Arc;

/// Where a node listens for peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listen {
    /// At this address, which it tells others; port 0 takes any.
    At(SocketAddr),
    /// At the source address towards the first join address.
    Auto {
        /// The port.
        port: u16,
    },
}

/// Everything that a node's process is told.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The overlay address.
    pub listen: Listen,
    /// Join addresses; without any the node creates a ring.
    pub join: Vec<HostPort>,
    /// The client port's address; none takes the overlay address and [`super::CLIENT_PORT`].
    pub http_listen: Option<SocketAddr>,
    /// The addresses that others are told instead of the bound ones; port 0 stands for the bound port.
    pub advertise: Option<SocketAddr>,
    /// The same for clients.
    pub http_advertise: Option<SocketAddr>,
    /// Where services are found by DNS, if anywhere.
    pub dns_listen: Option<SocketAddr>,
    /// Who may ask for what at the client port.
    pub access: Arc<Access>,
    /// A second address for clients: where those of etcd look.
    pub etcd_listen: Option<SocketAddr>,
    /// The collection that they see.
    pub etcd_collection: String,
    /// Creates a ring at once though hosts are named.
    pub create: bool,
    /// The replication factor it insists on, if it was set.
    pub replication_factor: Option<u8>,
    /// The core's bounds and times, the default replication factor among them.
    pub core: Config,
    /// Longer bodies of JSON-RPC are refused.
    pub jsonrpc_bytes_max: usize,
    /// The transport's bounds and times.
    pub peers: PeerOptions,
    /// How TLS is spoken; none speaks none.
    pub security: Option<Security>,
    /// Connections of clients open at once.
    pub connections_max: usize,
    /// How long joining may take; none tries for ever.
    pub join_timeout: Option<Duration>,
    /// How long handing over may take at the end.
    pub leave_timeout: Duration,
    /// Where spans go, if operations are traced.
    pub traces: Option<TraceSettings>,
    /// The settings as they are shown.
    pub shown: Vec<SettingShown>,
    /// The latest lines of the log.
    pub log: Tail,
    /// Whether the dashboard may start benchmarks.
    pub allows_bench: bool,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            listen: Listen::At(SocketAddr::from(([127, 0, 0, 1], crate::seeds::OVERLAY_PORT))),
            join: Vec::new(),
            http_listen: None,
            advertise: None,
            http_advertise: None,
            dns_listen: None,
            access: Arc::default(),
            etcd_listen: None,
            etcd_collection: "etcd".to_owned(),
            create: false,
            replication_factor: None,
            core: Config::default(),
            jsonrpc_bytes_max: 1 << 20,
            peers: PeerOptions::default(),
            security: None,
            connections_max: 10_000,
            join_timeout: Some(Duration::from_secs(60)),
            leave_timeout: Duration::from_secs(9),
            traces: None,
            shown: Vec::new(),
            log: Tail::default(),
            allows_bench: false,
        }
    }
}
