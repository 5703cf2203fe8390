//! The virtual nodes of this process, each with its own overlay port.
//!
//! The process's main node serves the clients and is not one of them. A virtual node joins through the main
//! node, owns positions and replicas like any other, and differs only in its id. All of them stop with the
//! process, so they get several replicas of a key only while the ring has fewer than R processes. In a
//! process with a data directory they are gateways instead, which hold no replicas: a restart of the process
//! must not cost the ring a quorum.
//!
//! Invariants:
//! 1. A node is listed only after it has joined, and until its stop is requested.
//! 2. There are at most `NODES_MAX` nodes, and only one addition or removal runs at a time.
//! 3. A virtual node hands over its replicas before it stops, even if a client has asked to kill that node,
//!    so removing virtual nodes cannot cost the ring a quorum. Only `kill`, which ends the process, does not
//!    wait.

use core::time::Duration;
use dht::{Config, DhtNode};
use messages::{Event, Reply, Request};
use parking_lot::Mutex;
use ring::{NodeId, NodeKind, NodeRef};
use runtime::event_loop::{self, Clock, LoopSetup, LoopThread};
use runtime::handle::NodeHandle;
use runtime::listener::bind;
use runtime::peer::{PeerOptions, Peers};
use runtime::task;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

/// Virtual nodes per process, not counting the main node.
const NODES_MAX: usize = 32;
/// How long a virtual node may take to join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long flushing its last messages may take.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(300);
/// Time for the response to be sent before the process stops.
const RESPONSE_GRACE: Duration = Duration::from_millis(200);
/// The capacity of a node's channels for requests and for events.
const QUEUE_MAX: usize = 256;

/// What all nodes of the process have in common.
#[derive(Clone, Debug)]
pub struct VirtualNodeSpec {
    /// The kind of each virtual node.
    pub kind: NodeKind,
    /// The overlay address of the main node.
    pub overlay: SocketAddr,
    /// Where the process answers clients.
    pub client: SocketAddr,
    /// The core's limits and timeouts.
    pub core: Config,
    /// The peer transport's limits and timeouts.
    pub peers: PeerOptions,
}

/// The virtual nodes of a process.
#[derive(Debug)]
pub struct VirtualNodes {
    spec: VirtualNodeSpec,
    /// Held only briefly, never while a node joins or hands over, so that listing the nodes does not block.
    nodes: Mutex<BTreeMap<String, VirtualNode>>,
    /// Serializes additions and removals.
    changing: tokio::sync::Mutex<()>,
    /// Cancelled when a client asks the process to end.
    stop: CancellationToken,
    /// Cancelled at shutdown, after which no nodes are added.
    leaving: CancellationToken,
}

/// A node that has joined. Dropping it stops it without a handover.
#[derive(Debug)]
struct VirtualNode {
    handle: NodeHandle,
    peers: Arc<Peers>,
    /// It is handing over: no longer listed, but it may still hold replicas.
    is_ending: bool,
    _running: LoopThread,
    _tasks: JoinSet<()>,
}

impl VirtualNodes {
    /// Creates an empty set.
    pub fn new(spec: VirtualNodeSpec) -> Arc<VirtualNodes> {
        let (stop, leaving) = (CancellationToken::new(), CancellationToken::new());
        let (nodes, changing) = (Mutex::default(), tokio::sync::Mutex::default());
        Arc::new(VirtualNodes { spec, nodes, changing, stop, leaving })
    }

    /// A handle to each virtual node.
    pub fn handles(&self) -> Vec<NodeHandle> {
        self.nodes.lock().values().map(|n| n.handle.clone()).collect()
    }

    async fn add_each(&self, n: usize) -> (Vec<String>, Vec<String>) {
        let _changing = self.changing.lock().await;
        let (mut added, mut failed) = (Vec::new(), Vec::new());
        for _ in 0..n {
            let present = self.nodes.lock().len();
            if present >= NODES_MAX {
                failed.push(format!("this process has {present} virtual nodes, the limit"));
                break;
            }
            let started = tokio::select! {
                () = self.leaving.cancelled() => Err("this process is shutting down".to_owned()),
                started = VirtualNode::start(&self.spec) => started,
            };
            match started {
                Ok((name, node)) => {
                    self.nodes.lock().insert(name.clone(), node);
                    added.push(name);
                }
                Err(cause) => {
                    // The next node would fail for the same reason.
                    warn!(cause, "a virtual node failed to join; not adding any more");
                    failed.push(cause);
                    break;
                }
            }
        }
        (added, failed)
    }

    /// Hands over and stops these nodes one by one, and returns those that existed. The caller holds
    /// `changing`.
    async fn end_each(&self, names: Vec<String>) -> Vec<String> {
        let mut ended = Vec::new();
        for name in names {
            if self.leaving.is_cancelled() {
                // `leave_all` hands over the remaining nodes in parallel.
                break;
            }
            let ending = self.nodes.lock().get_mut(&name).map(VirtualNode::hand_over);
            if let Some(ending) = ending {
                ending.await;
                self.nodes.lock().remove(&name);
                info!(node = name, "virtual node stopped");
                ended.push(name);
            }
        }
        ended
    }

    /// Hands over all virtual nodes in parallel, at shutdown.
    pub async fn leave_all(&self) {
        self.leaving.cancel();
        let _changing = self.changing.lock().await;
        let mut leaving = JoinSet::new();
        for node in self.nodes.lock().values_mut() {
            leaving.spawn(node.hand_over());
        }
        while leaving.join_next().await.is_some() {}
        self.nodes.lock().clear();
    }

    /// Waits until a client asks the process to end.
    pub async fn stop_requested(&self) {
        self.stop.cancelled().await;
    }

    /// The names of the nodes that have joined and are not stopping.
    pub fn names(&self) -> Vec<String> {
        self.nodes.lock().iter().filter(|(_, n)| !n.is_ending).map(|(name, _)| name.clone()).collect()
    }

    /// Starts `n` nodes sequentially. Returns the names of those that joined, and why the next one did not.
    pub async fn add(self: &Arc<Self>, n: usize) -> (Vec<String>, Vec<String>) {
        let this = Arc::clone(self);
        run_to_completion(async move { this.add_each(n).await }).await
    }

    /// Stops the named nodes that exist, and returns their names.
    pub async fn stop_nodes(self: &Arc<Self>, names: Vec<String>) -> Vec<String> {
        let this = Arc::clone(self);
        run_to_completion(async move {
            let _changing = this.changing.lock().await;
            this.end_each(names).await
        })
        .await
    }

    /// Stops up to `n` of the nodes, and returns their names.
    pub async fn stop_any_nodes(self: &Arc<Self>, n: usize) -> Vec<String> {
        let this = Arc::clone(self);
        run_to_completion(async move {
            // Choose under the lock, so that two concurrent calls do not pick the same node.
            let _changing = this.changing.lock().await;
            let mut names = this.names();
            while names.len() > n {
                let random = getrandom::u32().ok().and_then(|r| usize::try_from(r).ok());
                names.swap_remove(random.unwrap_or(0) % names.len());
            }
            this.end_each(names).await
        })
        .await
    }

    /// Starts a graceful shutdown of the process, once the response is sent.
    pub fn shut_down(&self) {
        let stop = self.stop.clone();
        task::spawn(async move {
            sleep(RESPONSE_GRACE).await;
            stop.cancel();
        });
    }

    /// Exits without a handover, once the response is sent.
    pub fn kill(&self) {
        warn!("a client requested an immediate exit with kill_vm");
        task::spawn(async {
            sleep(RESPONSE_GRACE).await;
            // The exit code of a process that SIGKILL has ended.
            std::process::exit(137);
        });
    }
}

/// Runs `f` even if the client disconnects: dropping a node during its handover would amount to a crash.
async fn run_to_completion<T: Default + Send + 'static>(f: impl Future<Output = T> + Send + 'static) -> T {
    // It fails only if the process ends meanwhile.
    tokio::spawn(f).await.unwrap_or_default()
}

impl VirtualNode {
    async fn start(spec: &VirtualNodeSpec) -> Result<(String, VirtualNode), String> {
        let any_port = SocketAddr::new(spec.overlay.ip(), 0);
        let listener =
            bind(any_port).await.map_err(|e| format!("the overlay port {any_port} cannot be bound: {e}"))?;
        let addr = listener.local_addr().map_err(|e| e.to_string())?;
        let random = || getrandom::u64().map_err(|e| format!("no random numbers: {e}"));
        let id = NodeId::new(spec.kind, random()?);
        let me = NodeRef { id, addr };
        let (handle, calls) = NodeHandle::channel(QUEUE_MAX);
        let (events_in, events) = mpsc::channel(QUEUE_MAX);
        let peers = Peers::new(me, spec.peers.clone());
        let clock = Clock::start();
        let config = dht::Config { clock_origin_ms: Some(clock.origin_unix_ms()), ..spec.core.clone() };
        let core = DhtNode::new(config, me, Some(spec.client), random()?, clock.now());
        let (joined, mut is_joined) = watch::channel(false);
        let mut tasks = JoinSet::new();
        tasks.spawn(watch_for_join(events, joined));
        let running = event_loop::start(LoopSetup {
            events: events_in,
            overlay: Some(listener),
            ..LoopSetup::new(Box::new(core), clock, Arc::clone(&peers), calls)
        });
        let running = running.map_err(|e| format!("cannot start its thread: {e}"))?;
        let node = VirtualNode { handle, peers, is_ending: false, _running: running, _tasks: tasks };
        let seeds = vec![spec.overlay];
        let start = Request::Start { seeds, skip_probation: false, replication_factor: None };
        node.handle.request(start).await.map_err(|e| e.to_string())?;
        match timeout(JOIN_TIMEOUT, is_joined.wait_for(|j| *j)).await {
            Ok(Ok(_)) => {
                info!(node = %me, "virtual node joined");
                Ok((id.to_string(), node))
            }
            Ok(Err(_)) => Err(format!("the node at {addr} stopped before it had joined")),
            Err(_) => Err(format!("the node at {addr} did not join within {} s", JOIN_TIMEOUT.as_secs())),
        }
    }

    /// Hands over the node's replicas, by the rules for a stopping process. The node can be dropped once this
    /// completes.
    fn hand_over(&mut self) -> impl Future<Output = ()> + Send + use<> {
        self.is_ending = true;
        let (handle, peers) = (self.handle.clone(), Arc::clone(&self.peers));
        async move {
            match handle.request(Request::Stop).await {
                // The replicas of a ring that stops as a whole end with it.
                Ok(Reply::Stopped(left)) if left.replicas == 0 || left.members_staying == 0 => {}
                other => error!(node = %peers.me(), ?other, "a virtual node did not hand everything over"),
            }
            // The node stops even if its last messages cannot be sent in time.
            let _ = peers.flushed(FLUSH_TIMEOUT).await;
        }
    }
}

/// Sets `joined` when the node has joined, and discards all its other events.
async fn watch_for_join(mut events: mpsc::Receiver<Event>, joined: watch::Sender<bool>) {
    while let Some(event) = events.recv().await {
        if let Event::Joined { .. } = event {
            joined.send_replace(true);
        }
    }
}
