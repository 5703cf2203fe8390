//! The lifecycle of a node process: start-up, supervision and shutdown.
//!
//! `NodeProcess::start` opens the data directory and the ports, and starts the event loop and the background
//! tasks. `supervise` then waits for whatever ends the node: a signal, a fatal error, or a reason to *start
//! over*. To start over is to run a new node in the same process, for example in another ring or with another
//! id.
//!
//! Invariants:
//! 1. The node does not contact a ring before both ports are bound.
//! 2. The first signal exits after a handover, within ten seconds unless a partition needs the node for
//!    longer. The second exits at once.
//! 3. A node with join addresses never creates a ring merely because none of them resolved.
//! 4. A failed write or sync ends the process with an error.

mod certificates;
mod copies;
mod erlang_port;
mod events;
mod gate;
mod load;
mod load_reports;
mod repair;
mod safeguards;
mod standby_site;
mod stop;
mod yield_file;

use crate::listen::{Sockets, better_address};
use crate::run_error::RunError;
use crate::seeds::{Lookup, StartMode, StartRequest, start_and_resolve};
use crate::setup::Setup;
use crate::{PROTOCOLS, welcome};
use config::log_filter::STARTUP_TARGET;
use config::{Host, Listen, Settings, reachable};
use core::time::Duration;
use futures_util::FutureExt;
use http_server::ClientServer;
use load::Loaded;
use messages::Event;
use ring::{NodeKind, NodeRef, RingId};
use runtime::budget::{Account, Class};
use runtime::event_loop::{self, Clock, LoopSetup, LoopThread};
use runtime::handle::NodeHandle;
use runtime::peer::Peers;
use runtime::signals::{StopSignal, StopSignals};
use runtime::wal::WalThreads;
use service::backup::schedule::former::FormerBackups;
use service::drain::Drain;
use service::info::ServerInfo;
use service::virtual_nodes::{VirtualNodeSpec, VirtualNodes};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use stop::{Disposal, Restart};
use storage::DataDir;
use telemetry::event_feed::EventFeed;
use telemetry::traces::{TraceSettings, Tracer};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

/// Capacity of the request queue to the event loop.
const CALLS_WAITING_MAX: usize = 4096;
/// Events that wait to be logged.
const EVENTS_WAITING_MAX: usize = 4096;
/// The probation of a node whose former ring may be distant: that ring has to connect, shake hands and send
/// its probe.
const DISTANT_PROBATION: Duration = Duration::from_secs(4);

/// How a node ended.
#[derive(Debug)]
pub enum RunOutcome {
    /// Exit with this code immediately, without waiting for remaining tasks.
    Exit(u8),
    /// The node starts over, in another ring or with another id. Stop all tasks and restart with these
    /// settings.
    Restart(Box<Setup>),
}

/// Runs a node until a signal stops it or it has to start over.
pub async fn run(setup: Setup) -> Result<RunOutcome, RunError> {
    let mut signals = StopSignals::new().map_err(|e| RunError::Internal { cause: e.to_string() })?;
    let is_durable = setup.settings.data_dir.is_some();
    let prepared = tokio::select! {
        prepared = NodeProcess::start(setup) => prepared?,
        signal = signals.next() => {
            info!(?signal, "stopped while starting");
            // Loading can take minutes, and a service manager must not take a stop during it for a failure.
            return Ok(RunOutcome::Exit(if is_durable { 0 } else { signal.exit_code() }));
        }
    };
    prepared.supervise(signals).await
}

/// A started node, with its tasks and event stream.
struct NodeProcess {
    setup: Setup,
    mode: StartMode,
    node: NodeRef,
    client_addr: SocketAddr,
    /// Where clients on this machine reach it.
    client_addr_here: SocketAddr,
    handle: NodeHandle,
    api: service::Api,
    peers: Arc<Peers>,
    events: mpsc::Receiver<Event>,
    feed: EventFeed,
    /// Cancelled to close the client ports.
    shutdown: CancellationToken,
    /// Sends clients elsewhere before the node stops.
    drain: Drain,
    /// Whether the node is in a ring.
    joined: watch::Sender<bool>,
    /// The ring of a node that is in its level wait, and has yet to announce that it serves.
    waiting_in: Option<RingId>,
    lookup: Arc<Lookup>,
    /// What `--backup-to` held when the node started.
    former_backups: FormerBackups,
    /// Why the node has not joined or does not serve yet, if a refusal or an event of the core has told it.
    denied: Option<String>,
    /// Where `status` and `/readyz` read what the node waits for.
    join_obstacle: watch::Sender<Option<String>>,
    /// Set once the core has stopped and the process is to start over.
    restart: Option<Restart>,
    virtual_nodes: Arc<VirtualNodes>,
    /// The event loop's thread.
    running: LoopThread,
    /// Holds the lock on the data directory.
    dir: Option<DataDir>,
    wal_threads: Option<WalThreads>,
    /// Has a task while the data directory is damaged or outdated, which ends when it may be set aside.
    repairing: JoinSet<()>,
    /// Has a task that ends with the address of another process with this node's id, if this one has to stop
    /// for it.
    superseded: JoinSet<SocketAddr>,
    /// Has a task until a node with an automatic address first serves. It ends with a better address, if one
    /// has appeared.
    readdressed: JoinSet<Option<IpAddr>>,
    /// Background tasks. Dropping the set aborts them.
    tasks: JoinSet<()>,
    /// The tasks of the client ports. Each ends when its port has closed.
    clients: JoinSet<()>,
}

/// Logs the banner, and a warning if a client port is exposed without authentication.
fn announce(setup: &Setup, mode: StartMode, node: NodeRef, sockets: &Sockets) {
    let clients = setup.access.exposure(sockets.clients_bound);
    banner(&setup.settings, mode, node, sockets.client_addr, &clients.sentence);
    erlang_port::announce(setup, sockets.erlang.as_ref());
    let etcd =
        sockets.etcd.iter().filter_map(|(l, _)| l.local_addr().ok()).map(|at| setup.access.exposure(at));
    if let Some(exposed) = [clients].into_iter().chain(etcd).find(|e| e.is_warning) {
        warn!("{}", exposed.sentence);
    }
}

/// Locks and reads the data directory, binds the ports, and completes the settings with what they show.
async fn open(setup: &mut Setup) -> Result<(Option<DataDir>, Sockets, Loaded), RunError> {
    let settings = &mut setup.settings;
    let dir = settings.data_dir.as_deref().map(load::lock).transpose()?;
    if let Some(dir) = &dir {
        safeguards::check(dir, settings)?;
    }
    let sockets = Sockets::open(settings).await?;
    extend_probation(settings, sockets.addr);
    // The former members come only from the members file, and not if the node is leaving their ring.
    settings.core.former_members.clear();
    setup.members_file = setup.members_place.as_ref().map(|place| place.file(sockets.addr));
    if let Some(file) = &setup.members_file
        && !setup.is_changing_ring
    {
        file.load_into(&mut settings.core).await;
    }
    setup.peers.secure = certificates::load(setup, &sockets)?;
    // The node starts closed if a standby may have taken over from its ring, or its ring has yielded.
    setup.settings.core.closure = standby_site::first_closure(dir.as_ref(), &setup.settings);
    setup.settings.core.yielded_to = dir.as_ref().and_then(yield_file::read);
    let loaded = load::load(dir.clone(), setup, &sockets).await?;
    // The directory remembers protections such as TLS in extra files, so that a later start cannot drop them
    // (`safeguards`). Earlier releases ignore unknown files only in a directory that has a WAL, so none is
    // written without one.
    if let Some(dir) = dir.as_ref().filter(|_| loaded.wal.is_some()) {
        if !loaded.is_restored {
            standby_site::note_new_node(dir, &setup.settings)?;
        }
        safeguards::remember(dir, &setup.settings);
    }
    // A node that cannot use its directory asks the members that it still finds there, and creates no ring.
    if let Some(repair) = &loaded.repair {
        (setup.settings.join, setup.settings.create) = (repair.join_hosts(&setup.settings.join), false);
    }
    Ok((dir, sockets, loaded))
}

impl NodeProcess {
    /// Opens the directory and the ports, starts the event loop and the tasks, and begins to look for a ring.
    /// Here a node is *restored* if its data directory makes it a member already, which has nothing to do
    /// with backups.
    async fn start(mut setup: Setup) -> Result<NodeProcess, RunError> {
        let (dir, sockets, loaded) = open(&mut setup).await?;
        let Loaded { core, node, clock, is_restored, wal, disk, repair, former_backups } = loaded;
        let settings = &setup.settings;
        let start = start_request(settings, &sockets, is_restored, repair.is_some());
        let mode = start.mode;
        if let Some(repair) = &repair {
            repair.announce(start.has_peers().await)?;
        }
        if !settings.is_rehearsal && !settings.is_dev {
            announce(&setup, mode, node, &sockets);
        }

        let (handle, calls) = NodeHandle::channel(CALLS_WAITING_MAX);
        let (events_in, events) = mpsc::channel(EVENTS_WAITING_MAX);
        let peers = Peers::new(node, setup.peers.clone());
        let tracer = tracer(settings, node, clock, &peers)?;
        let shutdown = CancellationToken::new();
        let (joined, joined_seen) = watch::channel(false);
        let lookup = Arc::new(Lookup::default());
        let virtual_nodes = virtual_nodes(&setup, node, sockets.client_addr);
        let mut info = server_info(&setup, &sockets, &peers);
        (info.virtual_nodes, info.disk) = (Some(Arc::clone(&virtual_nodes)), disk);
        let mut repairing = JoinSet::new();
        if let Some(repair) = repair {
            let (waiting_for, reason) = watch::channel("the data directory is being replaced".to_owned());
            info.repair = Some(reason);
            repairing.spawn(repair.run(handle.clone(), settings.core.dead_after, waiting_for));
        }
        let (drain, recent, feed) = (info.drain.clone(), Arc::clone(&info.recent), info.feed.clone());
        let join_obstacle = info.join_obstacle.clone();
        let Sockets {
            overlay, clients: client_listener, clients_bound, client_addr, etcd, dns, erlang, ..
        } = sockets;
        let internal = RunError::internal;
        let server =
            ClientServer::new(handle.clone(), info, PROTOCOLS, shutdown.clone()).map_err(internal)?;
        // Only a node that joins revises its automatic address. `first_read` completes when it first serves.
        let seed = sockets.selected_by.filter(|_| mode != StartMode::Create);
        let readdressed = seed.map(|seed| better_address(sockets.bound.ip(), seed, server.first_read()));
        // A node that creates a ring holds its clients back until it serves. The token is cancelled to let
        // them in.
        let opened = gate::open(mode == StartMode::Create, server.first_read(), &shutdown);
        let server = server.with_etcd_listeners(etcd).map_err(internal)?.accepting_after(opened.clone());
        let mut clients = JoinSet::new();
        clients.spawn(server.ended());
        let api = server.api().clone();
        let http = server.listen_on(client_listener).map_err(internal)?;
        let ports = erlang_port::ClientPorts { opened: &opened, shutdown: &shutdown, tasks: &mut clients };
        let listeners = erlang_port::listen_beside(http, erlang, &setup, api.clone(), ports);
        let (wal, wal_threads) = wal.unzip();
        let running = event_loop::start(LoopSetup {
            events: events_in,
            tracer,
            recent,
            wal,
            overlay: Some(overlay),
            clients: Some(listeners),
            io_threads: settings.io_threads,
            ..LoopSetup::new(Box::new(core), clock, Arc::clone(&peers), calls)
        })
        .map_err(internal)?;
        let mut tasks = JoinSet::new();
        tasks.spawn(service::users::follow(api.clone()));
        tasks.spawn(service::backup::schedule::run(api.clone()));
        tasks.spawn(standby_site::follow(api.clone(), dir.clone(), is_restored, settings)?);
        tasks.extend(setup.members_file.clone().map(|file| file.follow(handle.clone(), feed.watch())));
        if let Some(dns) = dns {
            let api = api.clone();
            tasks.spawn(opened.cancelled_owned().then(|()| dns::serve(dns, api)));
        }
        let superseded = JoinSet::from_iter([copies::superseded(peers.watch_duplicates(), handle.clone())]);
        tasks.spawn(start_and_resolve(start, handle.clone(), joined_seen, Arc::clone(&lookup)));
        Ok(NodeProcess {
            setup,
            mode,
            node,
            client_addr,
            client_addr_here: reachable(clients_bound),
            handle,
            api,
            peers,
            events,
            feed,
            shutdown,
            drain,
            joined,
            lookup,
            former_backups,
            waiting_in: None,
            denied: None,
            join_obstacle,
            restart: None,
            virtual_nodes,
            running,
            dir,
            wal_threads,
            repairing,
            superseded,
            readdressed: JoinSet::from_iter(readdressed),
            tasks,
            clients,
        })
    }

    /// Handles the core's events until the node stops, fails or starts over.
    async fn supervise(mut self, mut signals: StopSignals) -> Result<RunOutcome, RunError> {
        let virtual_nodes = Arc::clone(&self.virtual_nodes);
        // The gateway that stands in for a damaged directory (`repair`) waits for its ring without a limit.
        let join_timeout = self.setup.settings.join_timeout.filter(|_| self.mode != StartMode::JoinOnly);
        let mut join_deadline = Instant::now() + join_timeout.unwrap_or_default();
        loop {
            if let Some(restart) = self.restart.take() {
                return self.start_over(restart).await;
            }
            self.publish_join_obstacle();
            // A restored node announces its ring only after its first sync, however long that takes.
            let is_joined = *self.joined.borrow() || self.mode == StartMode::Restored;
            tokio::select! {
                signal = signals.next() => return self.stop(signal, signals).await.map(RunOutcome::Exit),
                () = virtual_nodes.stop_requested() => {
                    info!("a client requested shutdown with shutdown_vm");
                    return self.stop(StopSignal::Terminate, signals).await.map(RunOutcome::Exit);
                }
                event = self.events.recv() => {
                    let Some(event) = event else { return Err(RunError::Internal { cause: self.running.ended().await }) };
                    self.on_event(event)?;
                    // The node has abandoned an empty ring, and gets the full time to join another.
                    if is_joined && !*self.joined.borrow() {
                        join_deadline = Instant::now() + join_timeout.unwrap_or_default();
                    }
                }
                () = sleep_until(join_deadline), if !is_joined && join_timeout.is_some() => {
                    return Err(self.join_timeout(join_timeout.unwrap_or_default()));
                },
                error = wal_failure(&mut self.wal_threads) => return Err(error),
                // The ring has shown that it can do without the damaged directory.
                Some(confirmed) = self.repairing.join_next() => {
                    confirmed.map_err(RunError::internal)?;
                    self.leave_before_restart().await;
                    self.restart = Some(Restart { join_at: None, directory: Disposal::SetAside });
                }
                Some(Ok(at)) = self.superseded.join_next() => return Err(copies::id_in_use(self.node.id, at, &self.setup.settings)),
                Some(better) = self.readdressed.join_next() => {
                    if let Some(address) = better.map_err(RunError::internal)? {
                        self.move_to(address).await;
                    }
                }
                cause = self.running.ended() => return Err(RunError::Internal { cause }),
                Some(ended) = self.tasks.join_next() => ended.map_err(RunError::internal)?,
                Some(_) = self.clients.join_next() => return Err(RunError::internal("the client listener stopped")),
            }
        }
    }

    /// Updates what `status` and `/readyz` give as the reason why this node has not joined.
    fn publish_join_obstacle(&self) {
        let hosts = &self.setup.settings.join;
        let silent = || {
            let fix = "start those nodes, or correct --join";
            (!hosts.is_empty()).then(|| format!("no ring has answered at {} yet ({fix})", host_names(hosts)))
        };
        self.join_obstacle.send_replace(self.denied.clone().or_else(silent));
    }

    /// The error of a node that has found no ring in time, with the most specific reasons that are known.
    fn join_timeout(&self, waited: Duration) -> RunError {
        let mut reasons: Vec<String> = self.lookup.failures.lock().clone();
        // The name lookup has failed for every join address.
        if !reasons.is_empty() && reasons.len() >= self.setup.settings.join.len() {
            return RunError::Unresolved { waited, reasons };
        }
        let problems = self.peers.problems();
        reasons.extend(problems.iter().map(|p| format!("{p} ({})", p.fix())));
        reasons.extend(self.denied.clone());
        if reasons.is_empty() {
            // Why all handshakes have failed since the start, if they have.
            reasons.extend(self.peers.lockout());
        }
        if reasons.is_empty() {
            reasons.push("no node responded".to_owned());
        }
        let hosts = self.setup.settings.join.iter().map(Host::to_string).collect();
        RunError::JoinTimeout { waited, hosts, reasons }
    }
}

/// Waits for a write or sync to fail. On a node without a WAL, it never completes.
async fn wal_failure(threads: &mut Option<WalThreads>) -> RunError {
    let Some(threads) = threads else { return core::future::pending().await };
    threads.ended().await.map_or_else(|| RunError::internal("the WAL's threads ended"), RunError::from)
}

/// Lengthens the probation of a memory-only node that may have forgotten a ring on other machines. Alone, it
/// cannot measure how far away they are.
fn extend_probation(settings: &mut Settings, own: SocketAddr) {
    // A container that is given no address at all is taken to be alone, and its clients should not wait.
    let expects_peers = !settings.join.is_empty() || matches!(settings.listen, Listen::Addr(_));
    if settings.data_dir.is_none() && expects_peers && !own.ip().is_loopback() {
        settings.core.probation = settings.core.probation.max(DISTANT_PROBATION);
    }
}

fn start_request(settings: &Settings, sockets: &Sockets, is_restored: bool, is_repair: bool) -> StartRequest {
    let mode = if is_repair {
        StartMode::JoinOnly
    } else if is_restored {
        StartMode::Restored
    } else if settings.create || settings.join.is_empty() {
        StartMode::Create
    } else {
        StartMode::Join
    };
    let (hosts, replication_factor) = (settings.join.clone(), settings.required_replication_factor());
    StartRequest {
        hosts,
        mode,
        replication_factor,
        own: (sockets.bound, sockets.addr),
        is_throwaway: settings.is_dev,
    }
}

fn virtual_nodes(setup: &Setup, first: NodeRef, client: SocketAddr) -> Arc<VirtualNodes> {
    VirtualNodes::new(VirtualNodeSpec {
        kind: if setup.settings.data_dir.is_some() { NodeKind::Gateway } else { NodeKind::Memory },
        overlay: first.addr,
        client,
        core: dht::Config {
            process: Some(first.id),
            former_members: Vec::new(),
            closure: None,
            ..setup.settings.core.clone()
        },
        peers: setup.peers.clone(),
    })
}

fn server_info(setup: &Setup, sockets: &Sockets, peers: &Arc<Peers>) -> ServerInfo {
    if let Some(log) = setup.access.audit_log() {
        log.charge_to(Box::new(Account::of_node(peers.budget()).grant(Class::Wal)));
    }
    ServerInfo {
        settings: setup.settings.clone(),
        traffic: Arc::clone(peers.traffic()),
        budget: Arc::clone(peers.budget()),
        peers: Some(Arc::clone(peers)),
        setting_findings: erlang_port::finding(setup, sockets.erlang.as_ref()).into_iter().collect(),
        log: setup.log.clone(),
        access: Arc::clone(&setup.access),
        client_bound: sockets.clients_bound,
        ..ServerInfo::new(sockets.addr, sockets.client_addr)
    }
}

fn tracer(
    settings: &Settings,
    node: NodeRef,
    clock: Clock,
    peers: &Peers,
) -> Result<Option<Tracer>, RunError> {
    let Some(endpoint) = settings.otlp_endpoint.clone() else { return Ok(None) };
    let traces = TraceSettings { endpoint, per_million: settings.trace_per_million };
    let traffic = Arc::clone(peers.traffic());
    Tracer::start(&traces, node, clock.now(), random()?, traffic).map(Some).map_err(RunError::internal)
}

fn banner(settings: &Settings, mode: StartMode, node: NodeRef, client: SocketAddr, access: &str) {
    let own = node.addr;
    let is_own = |h: &Host| h.port == own.port() && h.host.parse::<IpAddr>().is_ok_and(|ip| ip == own.ip());
    let role = match settings.join.as_slice() {
        _ if mode == StartMode::Restored => "returns to its ring".to_owned(),
        hosts if mode == StartMode::Create || mode == StartMode::Join && hosts.iter().any(is_own) => {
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
    let data = settings.data_dir.as_ref().map(|dir| tracing::field::display(dir.display()));
    info!(target: STARTUP_TARGET, version, node = %node.id, overlay = %own, clients, data, role, access, "kvnode starts");
}

fn host_names(hosts: &[Host]) -> String {
    hosts.iter().map(Host::to_string).collect::<Vec<_>>().join(", ")
}

fn random() -> Result<u64, RunError> {
    getrandom::u64().map_err(|e| RunError::Internal { cause: format!("no random numbers: {e}") })
}
