//! The lifecycle of a node process: start-up, supervision and shutdown.
//!
//! Invariants:
//! 1. The node does not contact a ring before both ports are bound.
//! 2. The first signal hands over all replicas and exits with 0 within ten seconds. The second exits at once.
//! 3. A node with join addresses never creates a ring merely because none of them resolved.

mod gate;

use crate::listen::Sockets;
use crate::run_error::RunError;
use crate::seeds::{HostPort, StartRequest, start_and_resolve};
use crate::settings::RunSettings;
use crate::{PROTOCOLS, notify, welcome};
use config::log_filter::STARTUP_TARGET;
use config::reachable;
use core::time::Duration;
use dht::DhtNode;
use futures_util::FutureExt;
use http_server::ClientServer;
use messages::api::Degradation;
use messages::message::JoinRefusal;
use messages::{Event, Reply, Request};
use parking_lot::Mutex;
use ring::{NodeId, NodeRef};
use runtime::event_loop::{self, Clock, LoopSetup, LoopThread};
use runtime::handle::NodeHandle;
use runtime::node_tls::NodeTls;
use runtime::peer::{PACKETS_FIX, Peers};
use runtime::signals::{StopSignal, StopSignals};
use service::collections::Collections;
use service::drain::Drain;
use service::info::ServerInfo;
use service::virtual_nodes::{VirtualNodeSpec, VirtualNodes};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use telemetry::journal::Journal;
use telemetry::logging::SERVING_TARGET;
use telemetry::traces::{TraceSettings, Tracer};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

/// Capacity of the request queue to the event loop.
const CALLS_WAITING_MAX: usize = 4096;
/// Events that wait to be logged.
const EVENTS_WAITING_MAX: usize = 4096;
/// Timeout for the status request that precedes leaving.
const STATUS_TIMEOUT: Duration = Duration::from_millis(200);
/// How long a node that has left still answers messages in flight; longer than peers need to learn of it.
const LINGER: Duration = Duration::from_millis(250);
/// How long the last messages to peers may take.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(300);
/// Within this after the first signal the process ends.
const STOP_TIMEOUT: Duration = Duration::from_millis(9600);
/// Client calls in flight get at least this long, even after [`STOP_TIMEOUT`].
const DRAIN_MIN: Duration = Duration::from_millis(100);

/// How long client calls in flight may take when the ring is dissolved.
const DRAIN_BEFORE_RESTART: Duration = Duration::from_millis(500);

/// How a node ended.
#[derive(Debug)]
pub enum RunOutcome {
    /// Exit with this code immediately, without waiting for remaining tasks.
    Exit(u8),
    /// The node's ring was dissolved in favour of another. Stop all tasks and restart with these settings.
    Restart(Box<RunSettings>),
}

/// Runs a node until a signal stops it or its ring is dissolved.
pub async fn run(settings: RunSettings) -> Result<RunOutcome, RunError> {
    let mut signals = StopSignals::new().map_err(|e| RunError::Internal { cause: e.to_string() })?;
    let prepared = tokio::select! {
        prepared = NodeProcess::start(settings) => prepared?,
        signal = signals.next() => return Ok(RunOutcome::Exit(signal.exit_code())),
    };
    prepared.supervise(signals).await
}

/// A started node, with its tasks and event stream.
struct NodeProcess {
    settings: RunSettings,
    node: NodeRef,
    client_addr: SocketAddr,
    /// Where clients on this machine reach it.
    client_addr_here: SocketAddr,
    handle: NodeHandle,
    peers: Arc<Peers>,
    events: mpsc::Receiver<Event>,
    journal: Journal,
    shutdown: CancellationToken,
    drain: Drain,
    joined: watch::Sender<bool>,
    dns_failures: Arc<Mutex<Vec<String>>>,
    denied: Option<String>,
    /// A member of the ring to join after a restart, once this node has abandoned its own.
    rejoin_at: Option<SocketAddr>,
    virtual_nodes: Arc<VirtualNodes>,
    /// The event loop's thread.
    running: LoopThread,
    /// Background tasks. Dropping the set aborts them.
    tasks: JoinSet<Result<(), RunError>>,
    clients: JoinSet<()>,
}

/// Logs the banner, and a warning if a client port is exposed without authentication.
fn announce(
    settings: &RunSettings,
    node: NodeRef,
    client_addr: SocketAddr,
    clients_bound: SocketAddr,
    etcd: Option<&tokio::net::TcpListener>,
) {
    let clients = settings.access.exposure(clients_bound);
    banner(settings, node, client_addr, &clients.sentence);
    let etcd = etcd.and_then(|listener| listener.local_addr().ok()).map(|at| settings.access.exposure(at));
    if let Some(exposed) = [Some(clients), etcd].into_iter().flatten().find(|e| e.is_warning) {
        warn!("{}", exposed.sentence);
    }
}

impl NodeProcess {
    async fn start(mut settings: RunSettings) -> Result<NodeProcess, RunError> {
        settings.peers.secure = settings.security.clone().map(NodeTls::load).transpose()?;
        settings.peers = settings.peers.clone().for_memory_limit(settings.core.memory_bytes_max);
        let Sockets { overlay, bound, addr, clients: client_listener, clients_bound, client_addr, etcd, dns } =
            Sockets::open(&settings).await?;
        let node = NodeRef { id: random_node_id()?, addr };
        announce(&settings, node, client_addr, clients_bound, etcd.as_ref());

        let (handle, calls) = NodeHandle::channel(CALLS_WAITING_MAX);
        let (events_in, events) = mpsc::channel(EVENTS_WAITING_MAX);
        let peers = Peers::new(node, settings.peers.clone());
        let clock = Clock::start();
        let tracer = settings.traces.as_ref().map(|t| tracer(t, node, clock, &peers)).transpose()?;
        let core = DhtNode::new(settings.core.clone(), node, Some(client_addr), random()?, clock.now());

        let shutdown = CancellationToken::new();
        let (joined, joined_seen) = watch::channel(false);
        let dns_failures = Arc::new(Mutex::new(Vec::new()));
        let start = StartRequest {
            hosts: settings.join.clone(),
            may_create: settings.create || settings.join.is_empty(),
            replication_factor: settings.replication_factor,
            own: (bound, addr),
        };
        // The client side: gRPC, HTTP and the dashboard begin here.
        let journal = Journal::default();
        let virtual_nodes = VirtualNodes::new(VirtualNodeSpec {
            overlay: addr,
            client: client_addr,
            core: settings.core.clone(),
            peers: settings.peers.clone(),
        });
        let info = ServerInfo {
            virtual_nodes: Some(Arc::clone(&virtual_nodes)),
            jsonrpc_bytes_max: settings.jsonrpc_bytes_max,
            key_bytes_max: settings.core.key_bytes_max,
            value_bytes_max: settings.core.value_bytes_max,
            traffic: Arc::clone(peers.traffic()),
            memory_budget: Arc::clone(peers.memory_budget()),
            peers: Some(Arc::clone(&peers)),
            journal: journal.clone(),
            is_tracing: settings.traces.is_some(),
            settings: settings.shown.clone(),
            log: settings.log.clone(),
            allows_bench: settings.allows_bench,
            connections_max: settings.connections_max,
            memory_bytes_max: settings.core.memory_bytes_max,
            access: Arc::clone(&settings.access),
            client_bound: clients_bound,
            etcd_collection: settings.etcd_collection.clone(),
            ..ServerInfo::new(addr, client_addr)
        };
        let (drain, recent) = (info.drain.clone(), Arc::clone(&info.recent));
        let internal = |e: std::io::Error| RunError::Internal { cause: e.to_string() };
        let server =
            ClientServer::new(handle.clone(), info, PROTOCOLS, shutdown.clone()).map_err(internal)?;
        let opened = gate::opens(start.may_create, server.first_read(), &shutdown);
        let server = server.with_second_listener(etcd).map_err(internal)?.accepting_after(opened.clone());
        let mut clients = JoinSet::new();
        clients.spawn(server.ended());
        let running = event_loop::start(LoopSetup {
            core: Box::new(core),
            clock,
            peers: Arc::clone(&peers),
            calls,
            events: events_in,
            tracer,
            recent,
            overlay: Some(overlay),
            clients: Some(server.listen_on(client_listener).map_err(internal)?),
        })
        .map_err(internal)?;
        let mut tasks = JoinSet::new();
        if let Some(dns) = dns {
            let collections = Collections::new(handle.clone());
            tasks.spawn(async move {
                opened.cancelled().await;
                dns.run(collections).await;
                Ok(())
            });
        }
        let resolving = start_and_resolve(start, handle.clone(), joined_seen, Arc::clone(&dns_failures));
        tasks.spawn(resolving.map(Ok));
        Ok(NodeProcess {
            settings,
            node,
            client_addr,
            client_addr_here: reachable(clients_bound),
            handle,
            peers,
            events,
            journal,
            shutdown,
            drain,
            joined,
            dns_failures,
            denied: None,
            rejoin_at: None,
            virtual_nodes,
            running,
            tasks,
            clients,
        })
    }

    async fn supervise(mut self, mut signals: StopSignals) -> Result<RunOutcome, RunError> {
        let virtual_nodes = Arc::clone(&self.virtual_nodes);
        let join_timeout = self.settings.join_timeout;
        let mut join_deadline = Instant::now() + join_timeout.unwrap_or_default();
        loop {
            if let Some(at) = self.rejoin_at {
                return Ok(self.restart(at).await);
            }
            let is_joined = *self.joined.borrow();
            tokio::select! {
                signal = signals.next() => return Ok(RunOutcome::Exit(self.leave(signal, signals).await)),
                () = virtual_nodes.asked_to_stop() => {
                    info!("a client requested shutdown with shutdown_vm");
                    return Ok(RunOutcome::Exit(self.leave(StopSignal::Terminate, signals).await));
                }
                event = self.events.recv() => match event {
                    Some(event) => {
                        self.on_event(event)?;
                        if is_joined && !*self.joined.borrow() {
                            join_deadline = Instant::now() + join_timeout.unwrap_or_default();
                        }
                    }
                    None => return Err(RunError::Internal { cause: "the event loop ended".to_owned() }),
                },
                () = sleep_until(join_deadline), if !is_joined && join_timeout.is_some() => {
                    return Err(self.join_timeout(join_timeout.unwrap_or_default()));
                },
                cause = self.running.ended() => return Err(RunError::Internal { cause }),
                Some(ended) = self.tasks.join_next() => ended.unwrap_or_else(task_failed)?,
                Some(_) = self.clients.join_next() => {
                    return Err(RunError::Internal { cause: "the client listener stopped".to_owned() });
                }
            }
        }
    }

    fn join_timeout(&self, waited: Duration) -> RunError {
        let mut reasons: Vec<String> = self.dns_failures.lock().clone();
        if !reasons.is_empty() && reasons.len() >= self.settings.join.len() {
            return RunError::Unresolved { waited, reasons };
        }
        let problems = self.peers.problems();
        reasons.extend(problems.iter().map(|p| format!("{p} ({})", p.fix())));
        reasons.extend(self.denied.clone());
        if reasons.is_empty() {
            reasons.push("no node responded".to_owned());
        }
        let hosts = self.settings.join.iter().map(HostPort::to_string).collect();
        RunError::JoinTimeout { waited, hosts, reasons }
    }

    fn on_event(&mut self, event: Event) -> Result<(), RunError> {
        self.journal.record(&event);
        match event {
            Event::Joined { ring, is_founder: is_creator } => {
                self.joined.send_replace(true);
                let (hosts, leave_timeout) = (self.settings.join.len(), self.settings.leave_timeout);
                tracing::debug!(hosts, ?leave_timeout, "number of join hosts and leave timeout");
                notify::send_state(&notify::ready(self.client_addr_here));
                let role = if is_creator { "creator" } else { "member" };
                let client = self.client_addr;
                let next = format!("kvnode --endpoint {client} status");
                info!(target: SERVING_TARGET, ring = %ring, role, clients = %client, next, "joined the ring and serving");
                welcome::serving(&welcome::WelcomeInfo {
                    overlay: self.node.addr,
                    clients: client,
                    replication_factor: self.settings.core.replication_factor,
                    joined: (!is_creator).then(|| host_names(&self.settings.join)),
                    ca_file: self.settings.security.as_ref().and_then(|s| s.files.ca.clone()),
                });
            }
            Event::Rebootstrapped { ring, nodes } => {
                let members = nodes.len() + 1;
                info!(ring = %ring, members, "no node had any of the ring's data: bootstrapped it again with the nodes present");
            }
            Event::RestartRequired { at } => {
                info!(at = %at, "restarting as a new node to rejoin a ring that it left while that ring was empty");
                self.rejoin_at = Some(at);
            }
            Event::EmptyRingAbandoned { ring } => {
                self.joined.send_replace(false);
                info!(ring = %ring, "abandoned an empty ring to join another");
            }
            Event::RingDissolved { ring, other, at } => {
                warn!(ring = %ring, other = %other, at = %at, "ring dissolved by command: discarding its data to join another ring");
                self.rejoin_at = Some(at);
            }
            Event::JoinDenied { by, refusal } => self.on_denied(by, refusal)?,
            Event::ForeignRing { by, ring } => {
                let fix = "decide which ring's data to keep, and see `kvnode dissolve --help`";
                warn!(by = %by, ring = %ring, fix, "split brain: another ring with data responds at a known address");
            }
            Event::MemberUp(node) => info!(member = %node, "member is up"),
            Event::MemberSuspected(node) => warn!(member = %node, "member is not responding"),
            Event::MemberDegraded(node, Degradation::Slow) => {
                warn!(member = %node, "member is much slower than the others and leads no partitions; give it more CPU")
            }
            Event::MemberDegraded(node, Degradation::SmallPackets(size)) => {
                warn!(member = %node, fix = PACKETS_FIX, "only packets up to {size} bytes pass to this member; it leads no partitions")
            }
            Event::MemberDead(node) => warn!(member = %node, "member is considered dead"),
            Event::MemberLeft(node) => info!(member = %node, "member left"),
            Event::ProvedDead(node) => {
                info!(member = %node, "member is permanently gone: another process now has its address")
            }
            Event::Replaced { by } => return Err(RunError::Replaced { by }),
            event @ (Event::Retired
            | Event::MemberRetired(_)
            | Event::Outdated { .. }
            | Event::FeatureLevelUnsupported { .. }
            | Event::FeatureLevelRaised { .. }
            | Event::OldNodeRefused(_)
            | Event::ReplicaDamaged(_)
            | Event::AwaitingSeeds(_)
            | Event::DiskStalled(_)) => warn!(?event, "durability"),
            Event::PartitionRecovered { partition, recovery_epoch: lineage, keys } => {
                warn!(partition = %partition, lineage, keys, "forced recovery of a partition without a quorum from its remaining data");
            }
        }
        Ok(())
    }

    fn on_denied(&mut self, by: NodeRef, refusal: JoinRefusal) -> Result<(), RunError> {
        match refusal {
            _ if *self.joined.borrow() => {
                warn!(by = %by, ?refusal, "ignored a join rejection: this node is already in a ring");
                Ok(())
            }
            JoinRefusal::NotReady | JoinRefusal::FormerRing => {
                let why = if refusal == JoinRefusal::NotReady {
                    "it is not in a ring itself yet"
                } else {
                    "its ring is shutting down or may come back"
                };
                let text = format!("{by} answered that {why}");
                if self.denied.as_ref() != Some(&text) {
                    info!(by = %by, "join deferred: {why}; retrying");
                    self.denied = Some(text);
                }
                Ok(())
            }
            JoinRefusal::UpgradeNotFinished => {
                warn!(by = %by, "join deferred: run `kvnode upgrade finish` before adding a durable node");
                Ok(())
            }
            JoinRefusal::IdTaken => Err(RunError::IdTaken { by, id: self.node.id }),
            JoinRefusal::ReplicationFactor { ring } => Err(RunError::ReplicationFactor {
                by,
                ring,
                ours: self.settings.replication_factor.unwrap_or(self.settings.core.replication_factor),
            }),
        }
    }

    /// Stops a node that has abandoned its ring, and returns the settings for joining the other one. The old
    /// join addresses may belong to the abandoned ring, so they are replaced.
    async fn restart(mut self, at: SocketAddr) -> RunOutcome {
        if !self.peers.flushed(FLUSH_TIMEOUT).await {
            warn!(
                messages = self.peers.waiting(),
                "not all members were notified; they may keep the old ring"
            );
        }
        self.shutdown.cancel();
        let drained = async { while self.clients.join_next().await.is_some() {} };
        if timeout(DRAIN_BEFORE_RESTART, drained).await.is_err() {
            info!("aborted client calls in flight");
        }
        // The restarted node needs the ports.
        self.running.stop().await;
        let join = vec![HostPort { host: at.ip().to_string(), port: at.port() }];
        RunOutcome::Restart(Box::new(RunSettings { join, create: false, ..self.settings }))
    }

    /// Whether this node is the ring's last member, as far as it knows.
    async fn is_last(&self) -> bool {
        let status = timeout(STATUS_TIMEOUT, self.handle.request(Request::Status)).await;
        matches!(status, Ok(Ok(Reply::Status(s))) if s.members_alive <= 1 && s.members_lost == 0)
    }

    /// Hands over the replicas and returns the exit code. A second signal exits immediately.
    async fn leave(mut self, signal: StopSignal, mut signals: StopSignals) -> u8 {
        notify::send_state(notify::STOPPING);
        let began = Instant::now();
        let handle = self.handle.clone();
        let virtual_nodes = Arc::clone(&self.virtual_nodes);
        let leave_timeout = self.settings.leave_timeout;
        let was_joined = *self.joined.borrow();
        let is_last = self.is_last().await;
        let what = if is_last { "shutting down" } else { "leaving the ring: handing over replicas" };
        info!(?signal, "{what}; a second signal exits immediately");
        let clients = self.drain.clone();
        // The core replies periodically while the handover continues.
        let hand_over = async {
            clients.before_exit().await;
            loop {
                match handle.request(Request::Leave).await {
                    Ok(Reply::Left { is_clean: false }) => {}
                    end => break end,
                }
            }
        };
        let leaving = async {
            let first = timeout(leave_timeout, hand_over);
            // The timeout also covers a virtual node that a client has just added and that is slow to join.
            let others = timeout(leave_timeout, virtual_nodes.leave_all());
            tokio::join!(first, others).0
        };
        tokio::pin!(leaving);
        let left = loop {
            tokio::select! {
                left = &mut leaving => break left,
                second = signals.next() => return second.exit_code(),
                Some(event) = self.events.recv() => {
                    if let Err(e) = self.on_event(event) {
                        warn!("{e}");
                    }
                }
            }
        };
        match left {
            _ if !was_joined => info!("stopped before joining a ring"),
            Ok(Ok(_)) if is_last => info!("the last node of its ring has ended; the ring's data is gone"),
            Ok(Ok(Reply::Left { is_clean: true })) => info!("left the ring"),
            Ok(Ok(reply)) => warn!(?reply, "left the ring with an unexpected reply"),
            Ok(Err(e)) => warn!("left without handing over: {e}"),
            Err(_) => {
                let waited_s = self.settings.leave_timeout.as_secs();
                warn!(waited_s, "handover timed out; the replicas on other nodes continue");
            }
        }
        // Reject requests that peers sent before they learned of the leave, so their outcome is not unknown.
        tokio::select! {
            () = tokio::time::sleep(LINGER) => {}
            second = signals.next() => return second.exit_code(),
        }
        if was_joined && !self.peers.flushed(FLUSH_TIMEOUT).await {
            warn!(messages = self.peers.waiting(), "messages to peers were not sent");
        }
        self.shutdown.cancel();
        let drain = (began + STOP_TIMEOUT).saturating_duration_since(Instant::now()).max(DRAIN_MIN);
        let drained = async { while self.clients.join_next().await.is_some() {} };
        tokio::select! {
            _ = timeout(drain, drained) => {}
            second = signals.next() => return second.exit_code(),
        }
        0
    }
}

fn tracer(traces: &TraceSettings, node: NodeRef, clock: Clock, peers: &Peers) -> Result<Tracer, RunError> {
    let traffic = Arc::clone(peers.traffic());
    Tracer::start(traces, node, clock.now(), random()?, traffic).map_err(|cause| RunError::Internal { cause })
}

fn banner(settings: &RunSettings, node: NodeRef, client: SocketAddr, access: &str) {
    let own = node.addr;
    let is_own =
        |h: &HostPort| h.port == own.port() && h.host.parse::<IpAddr>().is_ok_and(|ip| ip == own.ip());
    let role = match settings.join.as_slice() {
        hosts if settings.create || hosts.is_empty() || hosts.iter().any(is_own) => {
            "creates a ring unless its former ring reclaims it".to_owned()
        }
        hosts => {
            welcome::joining(&host_names(hosts));
            format!("joins a ring through {}", host_names(hosts))
        }
    };
    let version = env!("CARGO_PKG_VERSION");
    let scheme = if settings.security.is_some() { "https" } else { "http" };
    let clients = format!("{scheme}://{client}");
    info!(target: STARTUP_TARGET, version, node = %node.id, overlay = %own, clients, role, access, "kvnode starts");
}

fn host_names(hosts: &[HostPort]) -> String {
    hosts.iter().map(HostPort::to_string).collect::<Vec<_>>().join(", ")
}

fn task_failed(e: tokio::task::JoinError) -> Result<(), RunError> {
    Err(RunError::Internal { cause: e.to_string() })
}

fn random() -> Result<u64, RunError> {
    getrandom::u64().map_err(|e| RunError::Internal { cause: format!("no random numbers: {e}") })
}

fn random_node_id() -> Result<NodeId, RunError> {
    loop {
        let id = NodeId(random()?);
        if id != NodeId::ANY {
            return Ok(id);
        }
    }
}
