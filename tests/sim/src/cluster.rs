//! The simulated cluster: processes bound to addresses, one event queue and one network.
//!
//! Invariants:
//! 1. Events run in (time, sequence number) order; nothing else affects the order.
//! 2. After each input, the node's effects are drained and its invariants are checked.
//! 3. A message is dropped if its addressee is not the process now at that address, or if the node does not
//!    accept it from the sender's ring.
//! 4. Every request gets exactly one reply, unless its process dies.

mod bandwidth;
mod connections;
mod corruption;
mod cpu;
mod disks;
mod faults;
mod holds;
mod inspect;
mod residue;

pub use faults::Outage;
pub use holds::{Held, HoldId};
pub use residue::Residue;

use crate::consumer::applied::AppliedStates;
use crate::coverage::Coverage;
use crate::invariants::{InvariantChecker, Violation, violated};
use crate::levels::LevelChecker;
use crate::machine::Machine;
use crate::names;
use crate::network::{Network, address};
use crate::process::{Clock, Input, Process, ProcessKind};
use crate::queue::Queue;
use crate::relay;
use crate::release::Release;
use crate::resources::ResourceChecker;
use crate::rng::{RngStream, SimRng};
use crate::settings::Settings;
use crate::shared_logs::SharedLogChecker;
use crate::stale::StaleChecker;
use crate::sync_rules::SyncChecker;
use crate::topology::Topology;
use crate::transcript::Transcript;
use crate::volume::{Exit, Volume, VolumeId};
use bandwidth::Bandwidth;
use core::time::Duration;
use holds::LinkHolds;
use messages::api::StopReason;
use messages::{Effect, Event, Message, Reply, Request, RequestId};
use ring::{NodeId, NodeKind, NodeRef, Time};
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

/// A timer that the driver of the run has scheduled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SimTimer {
    /// A client's next operation.
    Client(usize),
    /// The next stale read.
    StaleRead,
    /// The next request of a watcher of plain keys.
    Watcher(usize),
    /// The next request of a consumer of every change, or of their operator.
    Consumer(usize),
    /// The proxy repeats a request.
    Proxy,
    /// The next fault.
    Nemesis,
    /// The end of fault number n.
    FaultEnds(u64),
    /// Retry a graceful leave that failed.
    RetryLeave(NodeId),
    /// Something is due for the operator of a durable run.
    Operator,
    /// Evaluate the condition that the driver is waiting for.
    Poll,
    /// The time that the driver is sleeping until.
    Wake,
}

/// Input queue limit of a slow process. Further messages are dropped, as on a connection that is not read.
const WAITING_MAX: usize = 2000;

/// A node's locks count towards the coverage once per this many inputs.
const LOCKS_SAMPLE_INTERVAL: u64 = 64;

/// How long a memory-only process still sends its last messages after its stop.
const EXIT_DELAY: Duration = Duration::from_millis(550);

const LEAVE_RETRY_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug)]
enum Queued {
    Input {
        to: NodeRef,
        input: Input,
    },
    /// A slow process handles its next queued input.
    SlowInput(NodeId),
    /// A process ends the iteration of its loop.
    Flush(NodeRef),
    /// A busy process has done its work.
    Idle {
        node: NodeId,
        serial: u64,
    },
    /// The disk of this process writes or syncs its batch.
    Disk {
        node: NodeId,
        serial: u64,
    },
    /// A link with a rate has room, or something to send.
    Link {
        from: NodeRef,
        to: NodeRef,
    },
    /// A process that has left on a signal exits.
    Exit(NodeId),
    Note(SimTimer),
}

/// The end of a request: a reply, or the death of the process.
#[derive(Debug)]
pub struct Completion {
    /// The request.
    pub id: RequestId,
    /// The reply; none if the process died.
    pub reply: Option<Reply>,
}

/// The simulated cluster.
#[derive(Debug)]
pub struct Cluster<M> {
    settings: Settings,
    now: Time,
    order: u64,
    queue: Queue<Queued>,
    processes: BTreeMap<NodeId, Process<M>>,
    at_address: BTreeMap<SocketAddr, NodeId>,
    network: Network,
    bandwidth: Bandwidth,
    holds: LinkHolds,
    invariants: InvariantChecker,
    levels: LevelChecker,
    shared_logs: SharedLogChecker,
    applied_states: AppliedStates,
    coverage: Coverage,
    transcript: Transcript,
    draw: SimRng,
    requests: BTreeMap<RequestId, (NodeId, Time)>,
    completions: VecDeque<Completion>,
    request_next: u64,
    uptime: Duration,
    arrivals: Vec<Time>,
    /// A crash that triggers after a number of further effects.
    pending_crash: Option<PendingCrash>,
    volumes: BTreeMap<VolumeId, Volume>,
    disk_draw: SimRng,
    sync_rules: SyncChecker,
    stale_checker: StaleChecker,
    resources: Option<ResourceChecker>,
    serial_last: u64,
    /// The release on each host that does not simply have the current one.
    releases: BTreeMap<SocketAddr, Release>,
    /// The `--replication-factor` of the processes that start from now on.
    required_factor: Option<u8>,
    /// The events emitted at each address, if a script has asked for them.
    emitted_events: Option<BTreeMap<SocketAddr, Vec<Event>>>,
}

/// What a process does once it has carried out its effects.
#[derive(Debug)]
enum Reaction {
    Exit(Exit),
    /// It gives up its ring, and joins the one at this address as a new node.
    Rejoin {
        at: SocketAddr,
        sets_aside: bool,
    },
}

/// A crash scheduled to happen partway through a process's output.
#[derive(Debug)]
struct PendingCrash {
    node: NodeId,
    /// Messages and replies that it may still send.
    effects_left: u64,
    /// Whether to skip the crash if a partition would lose its quorum.
    keeps_quorum: bool,
    outage: Outage,
}

impl<M: Machine> Cluster<M> {
    /// Creates an empty cluster.
    pub fn new(settings: &Settings, is_printed: bool) -> Cluster<M> {
        let seed = settings.seed;
        Cluster {
            now: Time(0),
            order: 0,
            queue: Queue::default(),
            processes: BTreeMap::new(),
            at_address: BTreeMap::new(),
            network: Network::new(settings.reliable_network(), SimRng::new(seed, RngStream::Network)),
            bandwidth: Bandwidth::default(),
            holds: LinkHolds::default(),
            invariants: InvariantChecker::default(),
            levels: LevelChecker::default(),
            shared_logs: SharedLogChecker::default(),
            applied_states: AppliedStates::default(),
            coverage: Coverage::default(),
            transcript: Transcript::new(is_printed),
            draw: SimRng::new(seed, RngStream::Nodes),
            requests: BTreeMap::new(),
            completions: VecDeque::new(),
            request_next: 0,
            uptime: Duration::ZERO,
            arrivals: Vec::new(),
            pending_crash: None,
            volumes: BTreeMap::new(),
            disk_draw: SimRng::new(seed, RngStream::Disks),
            sync_rules: SyncChecker::default(),
            stale_checker: StaleChecker::new(settings.clock_drift_per_mille),
            resources: settings.has_resources.then(|| ResourceChecker::new(&settings.config)),
            serial_last: 0,
            releases: BTreeMap::new(),
            required_factor: None,
            emitted_events: None,
            settings: settings.clone(),
        }
    }

    /// The current simulated time.
    pub fn now(&self) -> Time {
        self.now
    }

    /// Timestamps a client event: its global sequence number and the simulated time.
    pub fn timestamp(&mut self) -> (u64, Time) {
        self.order += 1;
        (self.order, self.now)
    }

    /// Records the replicas' states from now on, for a consumer that a script runs.
    pub(crate) fn record_applied_states(&mut self) {
        self.settings.adds_consumers = true;
    }

    /// Sets after how many inputs a node's replica state is checked again.
    pub fn set_records_check_interval(&mut self, inputs: u64) {
        self.settings.records_check_interval = inputs;
    }

    /// The network.
    pub fn network(&mut self) -> &mut Network {
        &mut self.network
    }

    /// The settings of processes that are started from now on.
    pub fn config_mut(&mut self) -> &mut dht::Config {
        &mut self.settings.config
    }

    /// Leaves it to the nodes when a partition is released from its shared log.
    pub(crate) fn stop_forced_releases(&mut self) {
        self.settings.release_interval = None;
    }

    /// Sets the replication factor that processes which are started from now on require of their ring.
    pub fn require_replication_factor(&mut self, factor: Option<u8>) {
        self.required_factor = factor;
    }

    /// Sets the zones and memory limits of processes that are started from now on.
    pub fn set_topology(&mut self, topology: Topology) {
        self.settings.topology = topology;
    }

    /// The coverage counters.
    pub fn coverage(&mut self) -> &mut Coverage {
        &mut self.coverage
    }

    /// The checker of shared logs.
    pub fn shared_log_checker(&mut self) -> &mut SharedLogChecker {
        &mut self.shared_logs
    }

    /// The checker of stale reads.
    pub fn stale_checker(&self) -> &StaleChecker {
        &self.stale_checker
    }

    /// The transcript so far.
    pub fn transcript(&self) -> &Transcript {
        &self.transcript
    }

    /// Returns the next completed request.
    pub fn poll_completion(&mut self) -> Option<Completion> {
        self.completions.pop_front()
    }

    /// Records all emitted events from now on, for [`Cluster::emitted_events`].
    pub fn record_events(&mut self) {
        self.emitted_events.get_or_insert_default();
    }

    /// Starts a memory-only process at `host` with the join addresses `seeds`, replacing any process there.
    pub fn start(&mut self, host: u16, seeds: &[u16], skip_probation: bool) -> Result<NodeId, Violation> {
        self.start_as(ProcessKind::Memory, host, seeds, skip_probation)
    }

    /// Like [`Cluster::start`], for any kind of process without a volume.
    pub fn start_as(
        &mut self,
        kind: ProcessKind,
        host: u16,
        seeds: &[u16],
        skip_probation: bool,
    ) -> Result<NodeId, Violation> {
        let seeds = seeds.iter().map(|h| address(*h)).collect();
        self.start_at(kind, address(host), seeds, skip_probation)
    }

    fn start_at(
        &mut self,
        kind: ProcessKind,
        addr: SocketAddr,
        seeds: Vec<SocketAddr>,
        skip_probation: bool,
    ) -> Result<NodeId, Violation> {
        let node_kind = match kind {
            ProcessKind::Memory => NodeKind::Memory,
            ProcessKind::Gateway => NodeKind::Gateway,
            ProcessKind::Durable(_) => panic!("a durable process starts from its volume"),
        };
        let me = NodeRef { id: NodeId::new(node_kind, self.draw.bits()), addr };
        let (clock, seed) = self.draw_clock_and_seed();
        let machine = M::new(&self.settings_of(addr), me, seed, clock.local(self.now));
        self.launch(me, kind, machine, clock, seeds, skip_probation)?;
        Ok(me.id)
    }

    fn draw_clock_and_seed(&mut self) -> (Clock, u64) {
        let drift = self.settings.clock_drift_per_mille;
        let clock = Clock {
            offset: self.draw.below(1 << 40),
            rate_per_mille: self.draw.between(1000 - drift, 1000 + drift),
            reached: Time(0),
        };
        (clock, self.draw.bits())
    }

    fn launch(
        &mut self,
        me: NodeRef,
        kind: ProcessKind,
        machine: M,
        clock: Clock,
        seeds: Vec<SocketAddr>,
        skip_probation: bool,
    ) -> Result<(), Violation> {
        self.transcript.note(self.now, "start", &[me.id.0]);
        self.transcript.line(self.now, format_args!("start {me} as {kind:?}"));
        if let Some(old) = self.at_address.get(&me.addr) {
            self.remove(*old, Exit::Killed);
        }
        self.at_address.insert(me.addr, me.id);
        let protocol_max = self.protocol_max(me.addr);
        self.serial_last += 1;
        self.processes.insert(
            me.id,
            Process {
                me,
                serial: self.serial_last,
                kind,
                protocol_max,
                connections: BTreeMap::new(),
                machine,
                clock,
                started: self.now,
                seeds: seeds.clone(),
                ring: None,
                is_leaving: false,
                is_paused: false,
                slowness: None,
                waiting: VecDeque::new(),
                backlog: None,
                wake: None,
                handled: 0,
            },
        );
        self.request(
            me.id,
            Request::Start { seeds, skip_probation, replication_factor: self.required_factor },
        )?;
        Ok(())
    }

    /// Submits a request to a process, with no network delay.
    pub fn request(&mut self, node: NodeId, request: Request) -> Result<RequestId, Violation> {
        self.request_next += 1;
        let id = RequestId(self.request_next);
        self.requests.insert(id, (node, self.now));
        self.stale_checker.on_request(id, self.now, &request);
        if let Request::Remove { node } = request {
            self.sync_rules.on_removal(node);
        }
        match self.processes.get_mut(&node) {
            None => self.abandon_request(id),
            Some(p) => {
                p.is_leaving |= request == Request::Leave || request == Request::Stop && !node.is_durable();
                let to = p.me;
                self.deliver(to, Input::Request { id, request })?;
            }
        }
        Ok(id)
    }

    /// Submits requests that the node handles in one iteration of its loop.
    pub fn request_together(
        &mut self,
        node: NodeId,
        requests: impl Iterator<Item = Request>,
    ) -> Result<Vec<RequestId>, Violation> {
        let window = self.settings.batch_window.replace(Duration::ZERO);
        let ids = requests.map(|request| self.request(node, request)).collect();
        self.settings.batch_window = window;
        ids
    }

    /// Passes a message to a process as if `from` had sent it, with no network delay.
    pub(crate) fn inject_message(
        &mut self,
        from: NodeId,
        to: NodeId,
        message: Message,
    ) -> Result<(), Violation> {
        let sender = &self.processes[&from];
        let (from, origin, ring) = (sender.me, sender.origin(), sender.ring);
        let to = self.processes[&to].me;
        self.deliver(to, Input::Message { from, origin, ring, message: Box::new(message) })
    }

    /// Schedules a timer for the driver.
    pub fn schedule(&mut self, after: Duration, note: SimTimer) {
        self.queue_at(self.now + after, Queued::Note(note));
    }

    /// Runs the next event. Returns the timer if the event was one of the driver's.
    pub fn step(&mut self) -> Result<Option<SimTimer>, Violation> {
        let Some((at, queued)) = self.queue.pop() else { return Ok(None) };
        self.now = self.now.max(at);
        self.order += 1;
        match queued {
            Queued::Note(note) => Ok(Some(note)),
            Queued::Flush(node) => self.deliver(node, Input::Timeout).map(|()| None),
            Queued::SlowInput(node) => {
                self.handle_slow_input(node)?;
                Ok(None)
            }
            Queued::Idle { node, serial } => {
                self.end_work(node, serial)?;
                Ok(None)
            }
            Queued::Disk { node, serial } => {
                self.step_disk(node, serial)?;
                Ok(None)
            }
            Queued::Link { from, to } => {
                self.step_link(from, to)?;
                Ok(None)
            }
            Queued::Exit(node) => {
                self.exit(node, Exit::Left)?;
                Ok(None)
            }
            Queued::Input { to, input } => {
                self.arrive_unless_held(to, input)?;
                Ok(None)
            }
        }
    }

    /// Checks the replica state of every process.
    pub fn check_all_records(&mut self) -> Result<(), Violation> {
        for p in self.processes.values() {
            self.invariants.check_records(p.me.id, p.ring_of_replicas(), p.machine.partitions())?;
        }
        Ok(())
    }

    fn queue_at(&mut self, at: Time, queued: Queued) {
        self.order += 1;
        self.queue.push(at, self.order, queued);
    }

    fn arrive(&mut self, to: NodeRef, mut input: Input) -> Result<(), Violation> {
        let here = self.at_address.get(&to.addr).copied();
        let to = match here {
            Some(id) if to.id == NodeId::ANY || to.id == id => NodeRef { id, addr: to.addr },
            Some(_) | None => {
                if let Input::Message { from, .. } = &input
                    && let Some(at) = self.network.hint(self.now)
                {
                    let from = *from;
                    self.queue_at(at, Queued::Input { to: from, input: Input::Lost { peer: to } });
                }
                return Ok(());
            }
        };
        if let Input::Message { from, origin, message, .. } = &mut input
            && (!self.network.passes(from.addr, to.addr) || !self.connect(*from, *origin, to, message)?)
        {
            return Ok(());
        }
        self.deliver(to, input)
    }

    fn deliver(&mut self, to: NodeRef, input: Input) -> Result<(), Violation> {
        let Some(p) = self.processes.get_mut(&to.id) else { return Ok(()) };
        let is_timeout = matches!(input, Input::Timeout);
        let is_due = is_timeout && p.wake.is_some_and(|w| w <= self.now);
        if let Some(each) = p.slowness.filter(|_| !p.is_paused) {
            // `wake` stays set while a timeout is queued, so that no second one is scheduled.
            let is_queued = match &input {
                Input::Timeout => is_due,
                Input::Request { .. } | Input::Connected { .. } | Input::Synced { .. } => true,
                Input::Message { .. } | Input::Lost { .. } | Input::Link { .. } => {
                    p.waiting.len() < WAITING_MAX
                }
            };
            if is_queued {
                p.waiting.push_back(input);
                if p.waiting.len() == 1 {
                    self.queue_at(self.now + each, Queued::SlowInput(to.id));
                }
            }
            return Ok(());
        }
        if is_due {
            p.wake = None;
        }
        if p.is_paused {
            if !is_timeout {
                p.waiting.push_back(input);
            }
            return Ok(());
        }
        self.handle(to, input)
    }

    fn handle(&mut self, to: NodeRef, input: Input) -> Result<(), Violation> {
        if let Some(backlog) = self.processes.get_mut(&to.id).and_then(|p| p.backlog.as_mut()) {
            // The work ends with a timeout anyway.
            backlog.extend((!matches!(input, Input::Timeout)).then_some(input));
            return Ok(());
        }
        let is_operation = match &input {
            Input::Request { request, .. } => {
                matches!(request, Request::Change { .. } | Request::Get { .. } | Request::Transact(_))
            }
            Input::Message { message, .. } => matches!(**message, Message::Attempt { .. }),
            Input::Timeout
            | Input::Connected { .. }
            | Input::Synced { .. }
            | Input::Lost { .. }
            | Input::Link { .. } => false,
        };
        self.feed(to, input);
        if is_operation && let Some(window) = self.settings.batch_window {
            self.queue_at(self.now + window, Queued::Flush(to));
            return Ok(());
        }
        self.drain_effects(to.id)
    }

    /// Passes an input to a node.
    fn feed(&mut self, to: NodeRef, input: Input) {
        let Some(p) = self.processes.get_mut(&to.id) else { return };
        let local = p.clock.local(self.now);
        match input {
            Input::Timeout if p.machine.next_timeout().is_none_or(|t| t > local) => {}
            Input::Message { from, ring, message, .. } => {
                if !p.machine.accepts(ring, &message) {
                    return;
                }
                self.resources.iter_mut().for_each(|r| r.on_received(to.id, &message));
                let (number, _) = names::message(&message);
                self.transcript.note(self.now, number, &[from.id.0, to.id.0]);
                self.transcript.line(self.now, format_args!("{} > {} {message:?}", from.addr, to.addr));
                p.machine.handle_message(local, from, *message);
            }
            Input::Request { id, request } => {
                self.transcript.note(self.now, "request", &[to.id.0, id.0]);
                self.transcript.line(self.now, format_args!("request {} at {to}: {request:?}", id.0));
                p.machine.handle_request(local, id, request);
            }
            Input::Lost { peer } => {
                self.transcript.note(self.now, "lost", &[to.id.0, peer.id.0]);
                p.machine.handle_connection_lost(local, peer);
            }
            Input::Link { peer, event } => p.machine.handle_link(local, peer, event),
            Input::Connected { peer, protocol } => {
                self.transcript.line(self.now, format_args!("{to} speaks protocol {protocol} with {peer}"));
                p.machine.handle_peer_protocol(peer, protocol);
            }
            Input::Synced { end_position } => {
                self.transcript.note(self.now, "synced", &[to.id.0, end_position]);
                p.machine.handle_synced(local, end_position);
            }
            Input::Timeout => {
                self.transcript.note(self.now, "timeout", &[to.id.0]);
                p.machine.handle_timeout(local);
            }
        }
    }

    /// Drains a node's effects, checks its invariants and schedules its next timeout.
    fn drain_effects(&mut self, node: NodeId) -> Result<(), Violation> {
        let mut reaction = None;
        while let Some(p) = self.processes.get_mut(&node) {
            let me = p.me;
            let effect = p.machine.poll_effect();
            if matches!(effect, Some(Effect::Send { .. } | Effect::Reply { .. }))
                && self.count_down_to_crash(node)
            {
                return Ok(());
            }
            match effect {
                None => break,
                Some(Effect::Send { to, message, .. }) => {
                    let partitions = self.settings.config.partitions;
                    let request = self.settings.release_interval.and_then(|interval| {
                        self.shared_logs.release_request(&message, interval, partitions)
                    });
                    [message]
                        .into_iter()
                        .chain(request)
                        .try_for_each(|message| self.send(me, to, message))?;
                }
                Some(Effect::Reply { id, reply }) => reaction = reaction.or(self.reply(node, id, reply)?),
                Some(Effect::Emit(Event::InvariantViolated(partition, what))) => {
                    return violated("core invariant", format!("{partition} at {me}: {what}"));
                }
                Some(Effect::Emit(event)) => {
                    self.check_alarm(&event)?;
                    reaction = self.emit(node, event).or(reaction);
                }
            }
        }
        let Some(p) = self.processes.get_mut(&node) else { return Ok(()) };
        let ring = p.ring_of_replicas();
        self.invariants.check_node(node, ring, p.machine.partitions())?;
        if let Some((ring, core)) = ring.zip(p.machine.core()) {
            self.levels.check(ring, core.feature_level(), core.partitions())?;
            self.shared_logs.check(node, ring, core, &mut self.coverage)?;
            if self.settings.has_consumers() {
                self.applied_states.observe(ring, core.partitions());
            }
        }
        if !self.volumes.is_empty() {
            let shared = p.machine.core().into_iter().flat_map(dht::DhtNode::shared_logs);
            p.machine.partitions().chain(shared).try_for_each(|p| self.sync_rules.check_decided(node, p))?;
        }
        p.handled += u64::from(ring.is_some() || !node.is_durable());
        if self.settings.scenario.uses_transactions() && p.handled.is_multiple_of(LOCKS_SAMPLE_INTERVAL) {
            p.machine.partitions().for_each(|p| self.coverage.locks(&p.records));
        }
        // The first check of a restarted node sees the state that it has restored.
        let is_restored = p.handled == 1 && node.is_durable();
        if (is_restored || p.handled.is_multiple_of(self.settings.records_check_interval))
            && let Err(v) = self.invariants.check_records(node, ring, p.machine.partitions())
        {
            self.transcript.line(self.now, format_args!("at {}", p.machine.describe()));
            return Err(v);
        }
        if let Some(reaction) = reaction {
            return self.react(node, reaction);
        }
        if let ProcessKind::Durable(volume) = p.kind {
            self.begin_write(node, volume)?;
        }
        self.begin_work(node)?;
        let Some(p) = self.processes.get_mut(&node) else { return Ok(()) };
        if let Some(next) = p.machine.next_timeout() {
            let at = p.clock.global(next).max(self.now + Duration::from_micros(1));
            if p.wake.is_none_or(|w| w > at) {
                p.wake = Some(at);
                let to = p.me;
                self.queue_at(at, Queued::Input { to, input: Input::Timeout });
            }
        }
        Ok(())
    }

    fn react(&mut self, node: NodeId, reaction: Reaction) -> Result<(), Violation> {
        let Some((me, kind)) = self.processes.get(&node).map(|p| (p.me, p.kind)) else { return Ok(()) };
        match (reaction, kind) {
            (Reaction::Exit(Exit::Left), _) => {
                self.coverage.count("left");
                self.remove(node, Exit::Left);
            }
            (Reaction::Exit(exit), _) => self.exit(node, exit)?,
            (Reaction::Rejoin { at, sets_aside }, ProcessKind::Durable(volume)) => {
                self.coverage.count("ring given up");
                self.remove(node, Exit::Killed);
                match if sets_aside { self.volume(volume).set_aside() } else { Ok(()) } {
                    Ok(()) => drop(self.boot(me.addr, volume, vec![at], false)?),
                    Err(exit) => self.volume(volume).release(exit),
                }
            }
            (Reaction::Rejoin { at, .. }, _) => {
                self.coverage.count("ring given up");
                self.start_at(kind, me.addr, vec![at], false)?;
            }
        }
        Ok(())
    }

    fn send(&mut self, me: NodeRef, to: NodeRef, message: Message) -> Result<(), Violation> {
        let (addressee, own) = relay::sent_by(me, to, &message);
        for own in own {
            if me.id.is_durable() {
                self.sync_rules.on_sent(me.id, addressee.id, own)?;
            }
            self.coverage.message(own);
            self.note_copied_damage(me.id, addressee.id, own);
        }
        if matches!(message, Message::Relay { .. }) {
            self.coverage.message(&message);
        }
        self.resources.iter_mut().try_for_each(|r| r.on_sent(me.id, &message))?;
        if let Some(message) = self.queue_for_link(me, to, message) {
            self.transmit(me, to, message);
        }
        Ok(())
    }

    /// Gives a message to the network.
    fn transmit(&mut self, me: NodeRef, to: NodeRef, message: Message) {
        let mut arrivals = core::mem::take(&mut self.arrivals);
        self.network.arrivals(self.now, me.addr, to.addr, &message, &mut arrivals);
        if let Some(at) = self.network.rejection(self.now, me.addr, to.addr) {
            self.queue_at(at, Queued::Input { to: me, input: Input::Lost { peer: to } });
        }
        if self.transcript.is_printed() && arrivals.is_empty() {
            self.transcript.line(
                self.now,
                format_args!("{} > {} lost {}", me.addr, to.addr, names::message(&message).1),
            );
        }
        let Some((ring, origin)) = self.processes.get(&me.id).map(|p| (p.ring, p.origin())) else { return };
        let mut copies = Some(Box::new(message));
        for (i, at) in arrivals.iter().enumerate() {
            // Mostly there is one arrival, which needs no copy.
            let is_last = i + 1 == arrivals.len();
            let Some(message) = (if is_last { copies.take() } else { copies.clone() }) else { break };
            self.queue_at(
                *at,
                Queued::Input { to, input: Input::Message { from: me, origin, ring, message } },
            );
        }
        self.arrivals = arrivals;
    }

    /// Records a reply. Returns the exit that follows it, if any.
    fn reply(&mut self, node: NodeId, id: RequestId, reply: Reply) -> Result<Option<Reaction>, Violation> {
        if self.requests.remove(&id).is_none_or(|r| r.0 != node) {
            return violated(
                "replies",
                format!("{node} replied twice, or to a request that it never received: {reply:?}"),
            );
        }
        self.transcript.note(self.now, core::mem::discriminant(&reply), &[node.0, id.0]);
        self.transcript.line(self.now, format_args!("reply {} of {node}: {reply:?}", id.0));
        self.stale_checker.on_reply(id, self.now, &reply)?;
        let has_left = (reply == Reply::Left { is_clean: true }).then_some(Exit::Left);
        let has_stopped =
            (matches!(reply, Reply::Stopped { .. }) && node.is_durable()).then_some(Exit::Stopped);
        if let Reply::Stopped(report) = reply {
            if report.reason == StopReason::TimedOut {
                self.coverage.count("handover timed out");
            }
            if !node.is_durable() {
                self.queue_at(self.now + EXIT_DELAY, Queued::Exit(node));
            }
        }
        if reply == (Reply::Left { is_clean: false }) {
            self.coverage.count("left unclean");
            self.schedule(LEAVE_RETRY_DELAY, SimTimer::RetryLeave(node));
        }
        self.completions.push_back(Completion { id, reply: Some(reply) });
        Ok(has_left.or(has_stopped).map(Reaction::Exit))
    }

    /// Records an event. Returns what the server does about it, if anything.
    #[allow(clippy::wildcard_enum_match_arm, reason = "the server only logs the other events")]
    fn emit(&mut self, node: NodeId, event: Event) -> Option<Reaction> {
        self.transcript.note(self.now, core::mem::discriminant(&event), &[node.0]);
        self.transcript.line(self.now, format_args!("{node} announces {event:?}"));
        self.coverage.event(&event);
        let p = self.processes.get_mut(&node)?;
        if let Some(all) = &mut self.emitted_events {
            all.entry(p.me.addr).or_default().push(event.clone());
        }
        match event {
            Event::Joined { ring, .. } | Event::Rebootstrapped { ring, .. } => p.ring = Some(ring),
            Event::EmptyRingAbandoned { .. } => p.ring = None,
            Event::RingDissolved { at, .. } => return Some(Reaction::Rejoin { at, sets_aside: true }),
            Event::RestartRequired { at } => return Some(Reaction::Rejoin { at, sets_aside: false }),
            Event::Replaced { .. } if node.is_durable() => return Some(Reaction::Exit(Exit::Replaced)),
            Event::Retired => return Some(Reaction::Exit(Exit::Retired)),
            Event::Outdated { .. } => return Some(Reaction::Exit(Exit::Outdated)),
            Event::FeatureLevelUnsupported { .. } | Event::MemberTooOld(_) => {
                return Some(Reaction::Exit(Exit::FeatureLevel));
            }
            _ => {}
        }
        None
    }

    fn remove(&mut self, node: NodeId, exit: Exit) {
        let Some(p) = self.processes.remove(&node) else { return };
        if let ProcessKind::Durable(volume) = p.kind {
            self.release_volume(node, volume, exit);
        }
        self.at_address.remove(&p.me.addr);
        self.invariants.forget(node);
        self.shared_logs.forget(node);
        self.resources.iter_mut().for_each(|r| r.forget(node));
        self.uptime += p.age(self.now);
        let open: Vec<RequestId> = self.requests.iter().filter(|r| r.1.0 == node).map(|r| *r.0).collect();
        for id in open {
            self.abandon_request(id);
        }
    }

    fn abandon_request(&mut self, id: RequestId) {
        self.requests.remove(&id);
        self.completions.push_back(Completion { id, reply: None });
    }
}
