//! A fake node: the real client port in front of an in-memory map that replies as the core would.

#![allow(dead_code, clippy::unwrap_used, clippy::wildcard_enum_match_arm)]

pub(crate) mod folder;
pub(crate) mod http1;
pub(crate) mod http2;
pub(crate) mod in_process_ring;
pub(crate) mod launch;

use dht::Core;
use http_server::ClientServer;
use messages::api::{
    KeyLocation, MemberView, NodeStats, NodeStatus, PartitionView, Phase, ReplicaCounts, ScannedKey,
    TxOutcome, TxRequest, TxResponse,
};
use messages::counters::{Rounds, Totals};
use messages::tx::{TxLog, TxLogEntry};
use messages::{Effect, Failure, Reply, Request, RequestId};
use ring::members::{MemberInfo, MemberState};
use ring::{NodeId, NodeRef, Partitions, Position, RingId, Space, Time};
use runtime::event_loop::{Clock, LoopSetup, LoopThread, run, start};
use runtime::handle::NodeHandle;
use runtime::peer::{PeerOptions, Peers};
use service::info::ServerInfo;
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use store::{Change, ChangeOutcome, ChangeRefusal, Condition, Key, ObservedState, Record};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Changes of this key have an unknown outcome.
pub(crate) const LOST_KEY: &str = "lost";
/// Operations on this key find no quorum.
pub(crate) const DEAD_KEY: &str = "dead";
/// A transaction holds this key.
pub(crate) const LOCKED_KEY: &str = "locked";
/// This key is deleted just before any write that is conditional on its version.
pub(crate) const VANISHING_KEY: &str = "vanishing";
/// Operations on this key are never answered.
pub(crate) const SILENT_KEY: &str = "silent";
/// Operations on this key find no quorum the first two times.
pub(crate) const FLAKY_KEY: &str = "flaky";

type Fault = Arc<Mutex<fn(&mut NodeStatus)>>;

pub(crate) struct FakeNode {
    pub(crate) addr: SocketAddr,
    pub(crate) phase: Arc<Mutex<Phase>>,
    /// Changes the status that the node reports.
    pub(crate) fault: Fault,
    pub(crate) changes: Arc<AtomicU64>,
    pub(crate) stop: CancellationToken,
    pub(crate) busy: Busy,
    _handle: NodeHandle,
    _running: Option<LoopThread>,
    _here: Option<DropGuard>,
}

struct Map {
    me: NodeRef,
    client: SocketAddr,
    records: BTreeMap<Key, Record>,
    n: u64,
    flaky_failures_left: u32,
    phase: Arc<Mutex<Phase>>,
    fault: Fault,
    changes: Arc<AtomicU64>,
    effects: VecDeque<Effect>,
    busy: Option<Busy>,
}

impl Core for Map {
    fn handle_request(&mut self, _: Time, id: RequestId, request: Request) {
        if let Some(reply) = self.answer(request) {
            self.effects.push_back(Effect::Reply { id, reply });
        }
        self.busy.iter().for_each(Busy::note);
    }

    fn poll_effect(&mut self) -> Option<Effect> {
        self.busy.iter().for_each(Busy::note);
        self.effects.pop_front()
    }
}

/// CPU time used by this thread.
pub(crate) fn thread_cpu_time() -> Duration {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    Duration::from_nanos(text.split_whitespace().next().unwrap().parse().unwrap())
}

/// The longest CPU time that the event loop's thread spent between two calls into the core.
#[derive(Clone, Default)]
pub(crate) struct Busy(Arc<Mutex<Option<(Duration, Duration)>>>);

impl Busy {
    fn note(&self) {
        let now = thread_cpu_time();
        let last = &mut *self.0.lock().unwrap();
        let (before, longest) = last.unwrap_or((now, Duration::ZERO));
        *last = Some((now, longest.max(now - before)));
    }

    pub(crate) fn longest(&self) -> Duration {
        self.0.lock().unwrap().unwrap().1
    }
}

/// Sends an HTTP/1.1 request that closes the connection, and returns the whole response.
pub(crate) async fn http_exchange(addr: SocketAddr, request: String) -> String {
    let mut stream = tokio::net::TcpStream::connect(addr).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    answer
}

/// Starts a fake node on a free loopback port.
pub(crate) async fn fake_node() -> FakeNode {
    fake_node_with_connection_limit(10_000).await
}

/// Starts a fake node with this connection limit.
pub(crate) async fn fake_node_with_connection_limit(connections_max: usize) -> FakeNode {
    fake_node_with(connections_max, false, false).await
}

/// Starts a fake node whose core has stopped while the client port still listens.
pub(crate) async fn fake_node_that_has_stopped() -> FakeNode {
    fake_node_with(10_000, true, false).await
}

/// Starts a fake node that measures how long its event loop is blocked.
pub(crate) async fn fake_node_profiled() -> FakeNode {
    fake_node_with(10_000, false, true).await
}

/// A core that replies to every request with the same failure, or never replies.
struct Failing(Option<Failure>, VecDeque<Effect>);

impl Core for Failing {
    fn handle_request(&mut self, _: Time, id: RequestId, _: Request) {
        self.1.extend(self.0.clone().map(|failure| Effect::Reply { id, reply: Reply::Failed(failure) }));
    }

    fn poll_effect(&mut self) -> Option<Effect> {
        self.1.pop_front()
    }
}

/// Serves clients from such a core until the test ends.
pub(crate) fn serve_failing(listener: TcpListener, failure: Option<Failure>) {
    let addr = listener.local_addr().unwrap();
    let (handle, calls) = NodeHandle::channel(64);
    let clients =
        ClientServer::new(handle, ServerInfo::new(addr, addr), kvnode::PROTOCOLS, CancellationToken::new())
            .unwrap();
    let running = start(LoopSetup {
        core: Box::new(Failing(failure, VecDeque::new())),
        clock: Clock::start(),
        peers: Peers::new(NodeRef { id: NodeId(1), addr }, PeerOptions::default()),
        calls,
        events: mpsc::channel(1).0,
        tracer: None,
        recent: Default::default(),
        wal: None,
        overlay: None,
        clients: Some(clients.listen_on(listener).unwrap()),
        io_threads: 0,
    });
    let held = running.unwrap();
    tokio::spawn(async move {
        core::future::pending::<()>().await;
        drop(held);
    });
}

/// Starts a fake node in the test's own runtime, which must be local, so that the test can pause time.
pub(crate) async fn fake_node_on_local_runtime() -> FakeNode {
    let (mut node, begin) = fake(10_000, false, false).await;
    let stop = CancellationToken::new();
    tokio::task::spawn_local(run(begin, stop.clone()));
    node._here = Some(stop.drop_guard());
    node
}

async fn fake_node_with(connections_max: usize, has_stopped: bool, is_watched: bool) -> FakeNode {
    let (mut node, begin) = fake(connections_max, has_stopped, is_watched).await;
    node._running =
        Some(start(LoopSetup { io_threads: harness::process::io_threads().unwrap_or(0), ..begin }).unwrap());
    node
}

async fn fake(connections_max: usize, has_stopped: bool, is_watched: bool) -> (FakeNode, LoopSetup) {
    let busy = Busy::default();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let (handle, calls) = NodeHandle::channel(64);
    let me = NodeRef { id: NodeId(u64::from(addr.port())), addr: "127.0.0.1:14195".parse().unwrap() };
    let phase = Arc::new(Mutex::new(Phase::Member));
    let changes = Arc::new(AtomicU64::new(0));
    let fault: Fault = Arc::new(Mutex::new(|_| ()));
    let map = Map {
        fault: Arc::clone(&fault),
        me,
        client: addr,
        records: BTreeMap::new(),
        n: 0,
        flaky_failures_left: 2,
        phase: Arc::clone(&phase),
        changes: Arc::clone(&changes),
        effects: VecDeque::new(),
        busy: is_watched.then(|| busy.clone()),
    };
    let stop = CancellationToken::new();
    let info = ServerInfo {
        probe_interval: Duration::from_millis(100),
        value_bytes_max: 1 << 20,
        key_bytes_max: 1 << 10,
        connections_max,
        ..ServerInfo::new(me.addr, addr)
    };
    let reaches = if has_stopped { NodeHandle::channel(1).0 } else { handle.clone() };
    let clients = ClientServer::new(reaches, info, kvnode::PROTOCOLS, stop.clone()).unwrap();
    let begin = LoopSetup {
        core: Box::new(map),
        clock: Clock::start(),
        peers: Peers::new(me, PeerOptions::default()),
        calls,
        events: mpsc::channel(1).0,
        tracer: None,
        recent: Default::default(),
        wal: None,
        overlay: None,
        clients: Some(clients.listen_on(listener).unwrap()),
        io_threads: 0,
    };
    (
        FakeNode { addr, phase, fault, changes, stop, busy, _handle: handle, _running: None, _here: None },
        begin,
    )
}

impl Map {
    fn answer(&mut self, request: Request) -> Option<Reply> {
        let key = match &request {
            Request::Get { key } | Request::Change { key, .. } => key.clone(),
            Request::Transact(t) => t.steps.first().map_or_else(|| Key::new(b""), |s| s.key.clone()),
            _ => Key::new(b""),
        };
        let waited = Duration::from_millis(700);
        let (size_bytes, limit_bytes) = (key.as_bytes().len(), 1 << 10);
        if size_bytes > limit_bytes {
            return Some(Reply::Failed(Failure::KeyTooLong { size_bytes, limit_bytes }));
        }
        if key == Key::new(SILENT_KEY.as_bytes()) {
            return None;
        }
        if key == Key::new(DEAD_KEY.as_bytes()) {
            return Some(Reply::Failed(Failure::Unavailable { waited }));
        }
        if key == Key::new(FLAKY_KEY.as_bytes()) && self.flaky_failures_left > 0 {
            self.flaky_failures_left -= 1;
            return Some(Reply::Failed(Failure::Unavailable { waited }));
        }
        if key == Key::new(LOCKED_KEY.as_bytes()) {
            return Some(Reply::Refused { refusal: ChangeRefusal::Locked, version: 1, value: None });
        }
        Some(match request {
            Request::Get { key } => {
                let r = self.records.get(&key).cloned().unwrap_or_default();
                Reply::Value { value: r.value, version: r.version }
            }
            Request::Change { key, .. } if key == Key::new(LOST_KEY.as_bytes()) => {
                self.changes.fetch_add(1, Ordering::SeqCst);
                Reply::Failed(Failure::Unknown { waited })
            }
            Request::Change { key, change } => {
                self.changes.fetch_add(1, Ordering::SeqCst);
                let is_replaced = matches!(change, Change::Put { condition: Condition::Version(_), .. });
                if is_replaced && key == Key::new(VANISHING_KEY.as_bytes()) {
                    self.records.remove(&key);
                }
                let record = self.records.entry(key).or_default();
                match change.apply(record, 1 << 20) {
                    ChangeOutcome::Write(value) => {
                        self.n += 1;
                        record.version = self.n;
                        record.value = value;
                        let value = record.value.clone().filter(|_| change.returns_value());
                        Reply::Changed { version: self.n, value }
                    }
                    ChangeOutcome::Unchanged => Reply::Changed { version: record.version, value: None },
                    ChangeOutcome::Refused(refusal) => {
                        Reply::Refused { refusal, version: record.version, value: record.value.clone() }
                    }
                }
            }
            // Collections are tested with whole rings.
            Request::Edit { .. } | Request::Query { .. } | Request::ReadStale { .. } => {
                Reply::Failed(Failure::Busy)
            }
            // As in a ring with a member of an older release.
            Request::Keys(_) => Reply::Failed(Failure::UpgradeNotFinished),
            Request::Status => Reply::Status(Box::new(self.status())),
            Request::Members => Reply::Members(self.members()),
            Request::Ring => Reply::Ring(self.partitions()),
            Request::Locate { key } => Reply::Located(Box::new(self.locate(&key))),
            Request::Transact(t) => Reply::Transacted(Box::new(self.transact(*t))),
            Request::Scan { from, to, .. } => Reply::Scanned { keys: self.held(from, to), has_more: false },
            Request::SeedsUnresolved(_)
            | Request::Stop
            | Request::Remove { .. }
            | Request::Backup(_)
            | Request::FinishUpgrade { .. } => Reply::Ok,
            Request::Leave if !self.status().availability.replicas_refused.is_empty() => {
                Reply::Left { is_clean: false }
            }
            Request::Leave => {
                *self.phase.lock().unwrap() = Phase::Left;
                Reply::Left { is_clean: true }
            }
            Request::Start { .. } | Request::Seeds(_) => Reply::Ok,
            Request::Stats => Reply::Stats(Box::new(self.stats())),
            Request::Inspect { .. } => Reply::Inspected(Vec::new()),
            Request::ListCollections => Reply::Collections(Box::default()),
            Request::LocalCollections => Reply::LocalCollections(Box::default()),
            Request::ForceRecovery { .. } => Reply::Recovered(Box::default()),
            Request::Dissolve { .. } => Reply::Dissolved(Box::default()),
        })
    }

    fn all() -> Partitions {
        Partitions::new(Space::new(3).unwrap(), 16).unwrap()
    }

    fn status(&self) -> NodeStatus {
        let mut status = NodeStatus {
            node: self.me,
            phase: *self.phase.lock().unwrap(),
            ring: Some(RingId(7)),
            replication_factor: 3,
            members_alive: 1,
            members_lost: 0,
            members_suspected: 0,
            degraded: Vec::new(),
            tolerated_failures: 0,
            is_fully_replicated: true,
            partitions: 16,
            partitions_without_quorum: 0,
            partitions_awaited: 0,
            keys: u64::try_from(self.records.len()).unwrap(),
            leases: 0,
            bytes: 100,
            bytes_max: 1 << 30,
            writes_refused: 0,
            replicas: 16,
            operations_open: 0,
            foreign_ring: None,
            recovery_epoch: 0,
            durability: Default::default(),
            zones: Default::default(),
            availability: Default::default(),
            links: Vec::new(),
            transfers: Vec::new(),
        };
        self.fault.lock().unwrap()(&mut status);
        status
    }

    fn stats(&self) -> NodeStats {
        NodeStats {
            replicas: ReplicaCounts { members: 16, ..ReplicaCounts::default() },
            partitions: 16,
            partitions_under_replicated: 0,
            partitions_led: 16,
            rounds: Rounds::default(),
            totals: Totals::default(),
            operations_open: 0,
            operations_waiting: 0,
            log_entries: 0,
            effects_waiting: 0,
            snapshots_outgoing: 0,
            snapshots_incoming: 0,
            partitions_misplaced: 0,
        }
    }

    /// This node, and the others that refuse replicas.
    fn members(&self) -> Vec<MemberView> {
        let refusing = self.status().availability.replicas_refused.into_iter().map(|(node, _)| node);
        refusing.filter(|node| *node != self.me).chain([self.me]).map(|node| self.member(node)).collect()
    }

    fn member(&self, node: NodeRef) -> MemberView {
        MemberView {
            version: None,
            is_old: false,
            info: MemberInfo {
                node,
                client_addr: Some(self.client),
                incarnation: 1,
                state: MemberState::Alive,
                position: 42,
                replicas: 16,
                keys: 0,
                bytes: 0,
                is_full: false,
                scheduling_delay_ms: 0,
                packet_bytes_max: 0,
                profile: None,
                load: ring::Load::default(),
                health: None,
                leadership: None,
            },
            is_suspected: false,
            heard_ago: Duration::from_millis(3),
            round_trip: None,
        }
    }

    fn partitions(&self) -> Vec<PartitionView> {
        let all = Map::all();
        let view = |partition| PartitionView {
            partition,
            extent: all.extent(partition),
            members: vec![(self.me, true); 3],
            leader: Some(self.me),
        };
        all.all().map(view).collect()
    }

    fn seen(&self, key: &Key) -> ObservedState {
        self.records
            .get(key)
            .map_or(ObservedState::Absent(0), |r| ObservedState::of(r.version, r.value.is_some()))
    }

    fn transact(&mut self, t: TxRequest) -> TxResponse {
        let mut log = t.log;
        for key in log.keys_to_read(&t.steps) {
            let r = self.records.get(&key).cloned().unwrap_or_default();
            log.record_read(&key, r.version, r.value);
        }
        let results = log.execute(&t.steps, 1 << 20).expect("it fits");
        if !t.commit {
            return TxResponse { log, results, outcome: TxOutcome::Open };
        }
        let log = core::mem::take(&mut log);
        let is_stale =
            |(key, e): (&Key, &TxLogEntry)| (!e.seen.still_holds(self.seen(key))).then(|| key.clone());
        let conflicts: Vec<Key> = log.entries.iter().filter_map(is_stale).collect();
        let outcome = match log.failed {
            Some(key) => TxOutcome::Failed(key),
            None if !conflicts.is_empty() => TxOutcome::Conflict(conflicts),
            None => {
                self.n += 1;
                let mut written = Vec::new();
                for (key, entry) in log.entries {
                    let Some(value) = entry.write else { continue };
                    written.push((key.clone(), self.n));
                    self.records.insert(key, Record { version: self.n, value });
                }
                TxOutcome::Committed(written)
            }
        };
        TxResponse { log: TxLog::default(), results, outcome }
    }

    fn held(&self, from: Position, to: Position) -> Vec<ScannedKey> {
        let mut held = Vec::new();
        for (key, record) in &self.records {
            let Some(value) = &record.value else { continue };
            let replicas = self.locate(key).replicas;
            for (position, _) in replicas.into_iter().filter(|(p, _)| (from..=to).contains(p)) {
                held.push(ScannedKey {
                    position,
                    key: key.clone(),
                    value: value.clone(),
                    version: record.version,
                    ttl: None,
                });
            }
        }
        held
    }

    fn locate(&self, key: &Key) -> KeyLocation {
        let all = Map::all();
        let (partition, home, offset) = all.locate(key.as_bytes());
        let space = all.space();
        KeyLocation {
            partition,
            preferred_slot: home,
            replicas: space.slots().map(|s| (space.position(s, offset), Some(self.me))).collect(),
        }
    }
}
