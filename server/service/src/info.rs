//! The settings and shared state of the process, as the client protocols see them.

use crate::drain::Drain;
use crate::error::phase_text;
use crate::virtual_nodes::VirtualNodes;
use crate::watch_stats::ChangeWatchStats;
use crate::watcher_count::WatcherCount;
use auth::AccessControl;
use config::Settings;
use messages::api::{NodeStatus, Phase};
use runtime::budget::Budget;
use runtime::node_tls::NodeTls;
use runtime::peer::Peers;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use telemetry::disk::DiskStats;
use telemetry::event_feed::EventFeed;
use telemetry::logging::LogTail;
use telemetry::metrics::Traffic;
use telemetry::recent::RecentActivity;
use telemetry::samples::MetricsHistory;
use tokio::sync::watch;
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
    /// The settings with which the node has started.
    pub settings: Settings,
    /// The most operations in one batch or transaction call.
    pub batch_operations_max: usize,
    /// The nodes that the process runs besides its first, or `None` if it cannot run any.
    pub virtual_nodes: Option<Arc<VirtualNodes>>,
    /// The interval between the quorum reads of the readiness probe.
    pub probe_interval: Duration,
    /// The counters of the event loop and the transport.
    pub traffic: Arc<Traffic>,
    /// The budget for the memory and the work that clients cause.
    pub budget: Arc<Budget>,
    /// Recent transactions and hot keys.
    pub recent: Arc<RecentActivity>,
    /// The open watches of plain keys.
    pub plain_watchers: Arc<WatcherCount>,
    /// Statistics of the watches that deliver every change, which `plain_watchers` does not count.
    pub change_watches: Arc<ChangeWatchStats>,
    /// The transport, if there is one.
    pub peers: Option<Arc<Peers>>,
    /// The state of the data directory, if the node has one.
    pub disk: Option<Arc<DiskStats>>,
    /// Set if the node's data directory is damaged or outdated. The text says why the node has not replaced
    /// it yet.
    pub repair: Option<watch::Receiver<String>>,
    /// What keeps the node from joining or creating a ring, and what to do about it.
    pub join_obstacle: watch::Sender<Option<String>>,
    /// Recent cluster events.
    pub feed: EventFeed,
    /// Metric samples of the last hour.
    pub history: MetricsHistory,
    /// What `status` reports about unsafe settings.
    pub setting_findings: Vec<String>,
    /// The most recent log lines.
    pub log: LogTail,
    /// Authentication and authorization.
    pub access: Arc<AccessControl>,
    /// Ends watches and other long-lived calls: the process is about to exit, or the node has left its ring.
    pub shutdown: CancellationToken,
    /// Moves clients to other nodes before this one leaves.
    pub drain: Drain,
}

impl ServerInfo {
    /// The program's version and the default settings; started now.
    pub fn new(overlay_addr: SocketAddr, client_addr: SocketAddr) -> ServerInfo {
        ServerInfo {
            version: env!("CARGO_PKG_VERSION"),
            overlay_addr,
            client_addr,
            client_bound: client_addr,
            started: Instant::now(),
            settings: Settings::default(),
            batch_operations_max: 1000,
            virtual_nodes: None,
            probe_interval: Duration::from_secs(1),
            traffic: Arc::default(),
            budget: Arc::default(),
            recent: Arc::default(),
            plain_watchers: Arc::default(),
            change_watches: Arc::default(),
            peers: None,
            disk: None,
            repair: None,
            join_obstacle: watch::Sender::default(),
            feed: EventFeed::default(),
            history: MetricsHistory::default(),
            setting_findings: Vec::new(),
            log: LogTail::default(),
            access: Arc::default(),
            shutdown: CancellationToken::new(),
            drain: Drain::default(),
        }
    }

    /// Describes a phase in a sentence. For a node that is in no ring yet, it says what the node waits for.
    pub(crate) fn phase_sentence(&self, phase: Phase) -> String {
        match (phase, &*self.join_obstacle.borrow()) {
            (Phase::Joining | Phase::Probation, Some(obstacle)) => {
                format!("the node is in no ring yet: {obstacle}")
            }
            (Phase::LevelWait, Some(obstacle)) => format!("the node is {}: {obstacle}", phase_text(phase)),
            _ => format!("the node is {}", phase_text(phase)),
        }
    }

    /// Why the node is *locked out*: it is alone because its release or its security settings make all
    /// handshakes fail. A durable node that serves is never locked out, because it has not forgotten its
    /// ring.
    pub(crate) fn lockout(&self, status: &NodeStatus) -> Option<String> {
        let is_alone = status.members_alive <= 1 && (self.disk.is_none() || !status.is_serving());
        let cause = self.peers.as_ref().filter(|_| is_alone)?.lockout()?;
        Some(format!("the node cannot reach the other nodes: {cause}"))
    }

    /// Whether tracing is enabled, in which case clients' trace contexts are extracted.
    pub fn is_tracing(&self) -> bool {
        self.settings.otlp_endpoint.is_some()
    }

    /// The ring that the node is in.
    pub fn ring(&self) -> Option<ring::RingId> {
        self.peers.as_ref()?.ring()
    }

    /// The number of messages queued for peers.
    pub fn queued_messages(&self) -> usize {
        self.peers.as_ref().map_or(0, |p| p.waiting())
    }

    /// The TLS configuration, if TLS is enabled.
    pub fn tls(&self) -> Option<&Arc<NodeTls>> {
        self.peers.as_ref().and_then(|p| p.secure())
    }

    /// The private keys that decrypt backups, as identities of the encryption format `age`. The first also
    /// encrypts. A node without a secret has none.
    pub fn backup_keys(&self) -> Vec<String> {
        self.access.secrets().map(|secrets| secrets.current().backup_keys()).unwrap_or_default()
    }

    /// A client of another node's client port, or of this one's.
    pub fn client_of(&self, address: String) -> client::Builder {
        let builder = client::Client::builder([address]);
        match self.tls() {
            Some(secure) => secure.configure(builder),
            None => builder,
        }
    }

    /// The largest gRPC request: the largest key and value, plus some overhead.
    pub fn message_bytes_max(&self) -> usize {
        self.settings.core.key_bytes_max + self.settings.core.value_bytes_max + (64 << 10)
    }
}
