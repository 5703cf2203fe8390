//! A ring of one in this process: the real client port and the real core, with failures injected between
//! them.

use config::Settings;
use dht::{Core, DhtNode, MemoryUsage};
use http_server::ClientServer;
use messages::api::{AddressReport, NodeStatus};
use messages::compat::Protocol;
use messages::link::LinkEvent;
use messages::storage::{WalSpace, WriteBatch};
use messages::tx_report::TxReport;
use messages::{Effect, Failure, Message, Reply, Request, RequestId, Trace};
use parking_lot::Mutex;
use ring::{NodeId, NodeRef, RingId, Time};
use runtime::event_loop::{Clock, LoopSetup, LoopThread, run, start};
use runtime::handle::NodeHandle;
use runtime::peer::{PeerOptions, Peers};
use service::info::ServerInfo;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use store::change::ValueChange;
use store::{Change, ChangeRefusal, Condition};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// Changes of this key have an unknown outcome.
pub(crate) const LOST_KEY: &str = "lost";
/// Operations on this key find no quorum.
pub(crate) const DEAD_KEY: &str = "dead";
/// A transaction holds this key.
pub(crate) const LOCKED_KEY: &str = "locked";
/// This key is deleted just before the result of an edit is written on the condition of its version.
pub(crate) const VANISHING_KEY: &str = "vanishing";
/// Operations on this key are held back.
pub(crate) const SILENT_KEY: &str = "silent";

/// The id of an injected request, whose reply is dropped.
const INJECTED: RequestId = RequestId(u64::MAX);

/// What happens to a request on its way to the core.
pub(crate) enum Fault {
    /// It gets this reply, and the core does not see it.
    Reply(Reply),
    /// It waits for [`FaultyNode::release`].
    Hold,
    /// The core gets this request first.
    After(Request),
    /// The core runs it, and its reply is replaced by an unknown outcome.
    LoseReply,
}

fn fault_of_key(request: &Request) -> Option<Fault> {
    let (key, change) = match request {
        Request::Get { key } => (key, None),
        Request::Change { key, change } => (key, Some(change)),
        Request::Transact(transaction) => (&transaction.steps.first()?.key, None),
        _ => return None,
    };
    let waited = Duration::from_millis(700);
    Some(match (str::from_utf8(key.as_bytes()).ok()?, change) {
        (LOST_KEY, Some(_)) => Fault::Reply(Reply::Failed(Failure::Unknown { waited })),
        (DEAD_KEY, _) => Fault::Reply(Reply::Failed(Failure::Unavailable { waited })),
        (LOCKED_KEY, _) => {
            Fault::Reply(Reply::Refused { refusal: ChangeRefusal::Locked, version: 1, value: None })
        }
        (VANISHING_KEY, Some(Change::KeepingTtl(write)))
            if matches!(**write, ValueChange::Put(_, Condition::Version(_))) =>
        {
            let change = Change::Delete { condition: Condition::Always };
            Fault::After(Request::Change { key: key.clone(), change })
        }
        (SILENT_KEY, _) => Fault::Hold,
        _ => return None,
    })
}

type Injector = Box<dyn FnMut(&Request) -> Option<Fault> + Send>;

/// What a test and its node's core share.
#[derive(Default)]
struct Shared {
    injector: Option<Injector>,
    change_status: Option<fn(&mut NodeStatus)>,
    other_member: Option<NodeRef>,
    held: Vec<(RequestId, Request)>,
    released: Vec<(RequestId, Request)>,
    losing_replies: Vec<RequestId>,
    changes: u64,
    /// The CPU time of the event loop's thread when it last polled the core.
    polled_at: Option<Duration>,
    longest_step: Duration,
}

struct FaultyCore {
    node: DhtNode,
    replies: VecDeque<Effect>,
    shared: Arc<Mutex<Shared>>,
}

impl Core for FaultyCore {
    fn handle_request(&mut self, now: Time, id: RequestId, request: Request) {
        let mut shared = self.shared.lock();
        for (id, request) in shared.released.drain(..) {
            self.node.handle_request(now, id, request);
        }
        match shared.injector.as_mut().map_or_else(|| fault_of_key(&request), |inject| inject(&request)) {
            None => self.node.handle_request(now, id, request),
            Some(Fault::Reply(reply)) => self.replies.push_back(Effect::Reply { id, reply }),
            Some(Fault::Hold) => shared.held.push((id, request)),
            Some(Fault::LoseReply) => {
                shared.losing_replies.push(id);
                self.node.handle_request(now, id, request);
            }
            Some(Fault::After(first)) => {
                self.node.handle_request(now, INJECTED, first);
                self.node.handle_request(now, id, request);
            }
        }
    }

    fn poll_effect(&mut self) -> Option<Effect> {
        let (mut shared, now) = (self.shared.lock(), thread_cpu_time());
        let step = now - shared.polled_at.replace(now).unwrap_or(now);
        shared.longest_step = shared.longest_step.max(step);

        let mut effects = std::iter::from_fn(|| self.replies.pop_front().or_else(|| self.node.poll_effect()));
        let mut effect = effects.find(|effect| !matches!(effect, Effect::Reply { id: INJECTED, .. }))?;
        let Effect::Reply { id, reply } = &mut effect else { return Some(effect) };
        if let Some(index) = shared.losing_replies.iter().position(|losing| losing == id) {
            shared.losing_replies.swap_remove(index);
            *reply = Reply::Failed(Failure::Unknown { waited: Duration::ZERO });
        }
        match reply {
            Reply::Changed { .. } | Reply::Refused { .. } | Reply::Failed(Failure::Unknown { .. }) => {
                shared.changes += 1
            }
            Reply::Status(status) => shared.change_status.iter().for_each(|change| change(status)),
            Reply::Members(members) => {
                if let Some(other) = shared.other_member {
                    members.push(members[0].clone());
                    members[0].info.node = other;
                }
            }
            _ => {}
        }
        Some(effect)
    }

    fn handle_timeout(&mut self, now: Time) {
        self.node.handle_timeout(now);
    }

    fn next_timeout(&self) -> Option<Time> {
        self.node.next_timeout()
    }

    fn operation_limits(&self) -> (usize, Duration) {
        self.node.operation_limits()
    }

    fn prefetch(&self, messages: &[Message]) {
        self.node.prefetch(messages);
    }

    fn needs_exact_timeout(&self) -> bool {
        self.node.needs_exact_timeout()
    }

    fn handle_message(&mut self, now: Time, from: NodeRef, message: Message) {
        self.node.handle_message(now, from, message);
    }

    fn handle_connection_lost(&mut self, now: Time, peer: NodeRef) {
        self.node.handle_connection_lost(now, peer);
    }

    fn handle_address(&mut self, now: Time, addr: SocketAddr, report: AddressReport) {
        self.node.handle_address(now, addr, report);
    }

    fn handle_peer_protocol(&mut self, peer: NodeRef, protocol: Protocol) {
        self.node.handle_peer_protocol(peer, protocol);
    }

    fn poll_write(&mut self) -> Option<WriteBatch> {
        self.node.poll_write()
    }

    fn handle_synced(&mut self, now: Time, end_position: u64) {
        self.node.handle_synced(now, end_position);
    }

    fn set_disk_full(&mut self, is_full: bool) {
        self.node.set_disk_full(is_full);
    }

    fn set_wal_space(&mut self, space: WalSpace) {
        self.node.set_wal_space(space);
    }

    fn set_disk_gone(&mut self) {
        self.node.set_disk_gone();
    }

    fn poll_scrub(&mut self) -> bool {
        self.node.poll_scrub()
    }

    fn handle_scrubbed(&mut self, has_damage: bool) {
        self.node.handle_scrubbed(has_damage);
    }

    fn rewrite_wal(&mut self, last_batch: u64) {
        self.node.rewrite_wal(last_batch);
    }

    fn wal_peak_bytes(&self) -> u64 {
        self.node.wal_peak_bytes()
    }

    fn handle_packet_size(&mut self, peer: NodeRef, packet_bytes: Option<u16>) {
        self.node.handle_packet_size(peer, packet_bytes);
    }

    fn handle_peer_activity(&mut self, now: Time, from: NodeRef) {
        self.node.handle_peer_activity(now, from);
    }

    fn handle_link(&mut self, now: Time, peer: NodeRef, event: LinkEvent) {
        self.node.handle_link(now, peer, event);
    }

    fn accepts(&self, ring: Option<RingId>, message: &Message) -> bool {
        self.node.accepts(ring, message)
    }

    fn set_trace(&mut self, trace: Option<Trace>) {
        self.node.set_trace(trace);
    }

    fn poll_report(&mut self) -> Option<TxReport> {
        self.node.poll_report()
    }

    fn memory_usage(&self) -> MemoryUsage {
        self.node.memory_usage()
    }

    fn set_external_memory(&mut self, external: dht::ExternalMemory) {
        self.node.set_external_memory(external);
    }

    fn set_growth_paused(&mut self, is_paused: bool) {
        self.node.set_growth_paused(is_paused);
    }

    fn defragment(
        &mut self,
        cursor: &mut dht::DefragmentCursor,
        heap: &mut dyn store::defragment::Heap,
    ) -> bool {
        self.node.defragment(cursor, heap)
    }

    fn set_waited(&mut self, waited: Duration) {
        self.node.set_waited(waited);
    }
}

/// CPU time used by this thread.
pub(crate) fn thread_cpu_time() -> Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime).try_into().unwrap()
}

/// A node on a free loopback port. Dropping it stops the node.
pub(crate) struct FaultyNode {
    pub(crate) addr: SocketAddr,
    /// Shuts the client port down.
    pub(crate) stop: CancellationToken,
    handle: NodeHandle,
    shared: Arc<Mutex<Shared>>,
    _running: Option<LoopThread>,
}

impl FaultyNode {
    pub(crate) async fn start() -> FaultyNode {
        FaultyNode::start_with(&[]).await
    }

    pub(crate) async fn start_with(flags: &[(&'static str, &str)]) -> FaultyNode {
        let (node, setup) = FaultyNode::prepare(flags, Protocol::NEWEST).await;
        node.run_on_thread(setup)
    }

    /// A node whose ring is at the feature level of the previous release.
    pub(crate) async fn at_oldest_level() -> FaultyNode {
        let (node, setup) = FaultyNode::prepare(&[], Protocol::OLDEST).await;
        node.run_on_thread(setup)
    }

    /// A node whose core takes no more requests, while the client port still listens.
    pub(crate) async fn stopped() -> FaultyNode {
        let ((node, mut setup), (handle, calls)) =
            (FaultyNode::prepare(&[], Protocol::NEWEST).await, NodeHandle::channel(1));
        setup.calls = calls;
        FaultyNode { handle, ..node }.run_on_thread(setup)
    }

    /// A node in the test's own runtime, which must be local, so that the test can pause time. It ends with
    /// that runtime.
    pub(crate) async fn on_local_runtime() -> FaultyNode {
        let (node, setup) = FaultyNode::prepare(&[], Protocol::NEWEST).await;
        tokio::task::spawn_local(run(setup, CancellationToken::new()));
        node
    }

    fn run_on_thread(self, setup: LoopSetup) -> FaultyNode {
        let io_threads = harness::process::io_threads().unwrap_or(0);
        FaultyNode { _running: Some(start(LoopSetup { io_threads, ..setup }).unwrap()), ..self }
    }

    async fn prepare(flags: &[(&'static str, &str)], peer_protocol_max: Protocol) -> (FaultyNode, LoopSetup) {
        let limits = [("key-bytes-max", "1KiB"), ("value-bytes-max", "1MiB"), ("max-memory", "1GiB")];
        let settings = Settings::from_flags(&[&limits, flags].concat()).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (addr, clock) = (listener.local_addr().unwrap(), Clock::start());
        let me = NodeRef { id: NodeId(addr.port().into()), addr: "127.0.0.1:14195".parse().unwrap() };

        let config = dht::Config {
            partitions: 16,
            reports_transactions: false,
            peer_protocol_max,
            ..settings.core.clone()
        };
        let mut node = DhtNode::new(config, me, Some(addr), 7, clock.now());
        let create = Request::Start { seeds: Vec::new(), skip_probation: true, replication_factor: None };
        node.handle_request(clock.now(), INJECTED, create);
        let shared = Arc::default();
        let core = FaultyCore { node, replies: VecDeque::new(), shared: Arc::clone(&shared) };

        let ((handle, calls), stop) = (NodeHandle::channel(64), CancellationToken::new());
        let peers = Peers::new(me, PeerOptions::default());
        let info = ServerInfo {
            settings,
            traffic: Arc::clone(peers.traffic()),
            probe_interval: Duration::from_millis(100),
            ..ServerInfo::new(me.addr, addr)
        };
        let server = ClientServer::new(handle.clone(), info, kvnode::PROTOCOLS, stop.clone()).unwrap();
        let mut setup = LoopSetup::new(Box::new(core), clock, peers, calls);
        setup.clients = Some(server.listen_on(listener).unwrap());
        (FaultyNode { addr, stop, handle, shared, _running: None }, setup)
    }

    /// Lets `injector` choose the fault of each request, in place of its key.
    pub(crate) fn inject(&self, injector: impl FnMut(&Request) -> Option<Fault> + Send + 'static) {
        self.shared.lock().injector = Some(Box::new(injector));
    }

    /// Changes the status that the node reports.
    pub(crate) fn report(&self, change: fn(&mut NodeStatus)) {
        self.shared.lock().change_status = Some(change);
    }

    /// Makes the node list a second member.
    pub(crate) fn report_member(&self, other: NodeRef) {
        self.shared.lock().other_member = Some(other);
    }

    pub(crate) fn holds_a_request(&self) -> bool {
        !self.shared.lock().held.is_empty()
    }

    /// Passes the requests that were held back to the core.
    pub(crate) async fn release(&self) {
        let held = std::mem::take(&mut self.shared.lock().held);
        self.shared.lock().released = held;
        self.handle.request(Request::Status).await.unwrap();
    }

    /// The number of single-key changes that were executed, or may have been.
    pub(crate) fn changes(&self) -> u64 {
        self.shared.lock().changes
    }

    /// The longest CPU time that the event loop's thread spent without polling the core.
    pub(crate) fn longest_step(&self) -> Duration {
        self.shared.lock().longest_step
    }
}
