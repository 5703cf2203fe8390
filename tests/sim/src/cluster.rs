//! The simulated cluster: processes bound to addresses, one event queue and one network.
//!
//! Invariants:
//! 1. Events run in (time, sequence number) order; nothing else affects the order.
//! 2. After each input, the node's effects are drained and its invariants are checked.
//! 3. A message is dropped if its addressee is not the process now at that address, or if the node does not
//!    accept it from the sender's ring.
//! 4. Every request gets exactly one reply, unless its process dies.

mod faults;
mod inspect;
mod residue;

pub use residue::Residue;

use crate::coverage::Coverage;
use crate::invariants::{InvariantChecker, Violation, violated};
use crate::machine::Machine;
use crate::names;
use crate::network::Network;
use crate::process::{Clock, Input, Process};
use crate::queue::Queue;
use crate::rng::{RngStream, SimRng};
use crate::settings::Settings;
use crate::transcript::Transcript;
use core::time::Duration;
use messages::{Effect, Event, Message, Reply, Request, RequestId};
use ring::{NodeId, NodeRef, Time};
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

/// A timer that the driver of the run has scheduled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SimTimer {
    /// A client's next operation.
    Client(usize),
    /// The next fault.
    Nemesis,
    /// The end of fault number n.
    FaultEnds(u64),
    /// Retry a graceful leave that failed.
    RetryLeave(NodeId),
    /// Evaluate the condition that the driver is waiting for.
    Poll,
}

/// Input queue limit of a slow process. Further messages are dropped, as on a connection that is not read.
const WAITING_MAX: usize = 2000;

const LEAVE_RETRY_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug)]
enum Queued {
    Input {
        to: NodeRef,
        input: Input,
    },
    /// A slow process handles its next queued input.
    Turn(NodeId),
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
    invariants: InvariantChecker,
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
    /// Processes that must restart because their ring was dissolved, each with the address to join.
    restarts: Vec<(NodeRef, SocketAddr)>,
}

/// A crash scheduled to happen partway through a process's output.
#[derive(Debug)]
struct PendingCrash {
    node: NodeId,
    /// Messages and replies that it may still send.
    effects_left: u64,
    /// Whether to skip the crash if a partition would lose its quorum.
    keeps_quorum: bool,
}

/// The overlay address of host number `host`.
pub fn address(host: u16) -> SocketAddr {
    let [high, low] = host.to_be_bytes();
    SocketAddr::from(([10, 0, high, low], 14195))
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
            invariants: InvariantChecker::default(),
            coverage: Coverage::default(),
            transcript: Transcript::new(is_printed),
            draw: SimRng::new(seed, RngStream::Nodes),
            requests: BTreeMap::new(),
            completions: VecDeque::new(),
            request_next: 0,
            uptime: Duration::ZERO,
            arrivals: Vec::new(),
            pending_crash: None,
            restarts: Vec::new(),
            settings: settings.clone(),
        }
    }

    /// The current simulated time.
    pub fn now(&self) -> Time {
        self.now
    }

    /// Timestamps a client event: its global sequence number and the simulated time.
    pub fn moment(&mut self) -> (u64, Time) {
        self.order += 1;
        (self.order, self.now)
    }

    /// The network.
    pub fn network(&mut self) -> &mut Network {
        &mut self.network
    }

    /// The settings of processes that are started from now on.
    pub fn config_mut(&mut self) -> &mut dht::Config {
        &mut self.settings.config
    }

    /// The coverage counters.
    pub fn coverage(&mut self) -> &mut Coverage {
        &mut self.coverage
    }

    /// The transcript so far.
    pub fn transcript(&self) -> &Transcript {
        &self.transcript
    }

    /// Returns the next completed request.
    pub fn poll_completion(&mut self) -> Option<Completion> {
        self.completions.pop_front()
    }

    /// Starts a process at `host` with the join addresses `seeds`, replacing any process there.
    pub fn start(&mut self, host: u16, seeds: &[u16], skip_probation: bool) -> Result<NodeId, Violation> {
        let seeds = seeds.iter().map(|h| address(*h)).collect();
        self.start_at(address(host), seeds, skip_probation)
    }

    fn start_at(
        &mut self,
        addr: SocketAddr,
        seeds: Vec<SocketAddr>,
        skip_probation: bool,
    ) -> Result<NodeId, Violation> {
        let drawn = self.draw.bits() | 1;
        let me = NodeRef { id: NodeId(drawn), addr };
        let clock = Clock {
            offset: self.draw.below(1 << 40),
            rate_per_mille: self.draw.between(
                1000 - self.settings.clock_drift_per_mille,
                1000 + self.settings.clock_drift_per_mille,
            ),
            reached: Time(0),
        };
        let seed = self.draw.bits();
        let machine = M::new(&self.settings, me, seed, clock.local(self.now));
        self.transcript.note(self.now, "start", &[me.id.0]);
        self.transcript.line(self.now, format_args!("start {me}"));
        if let Some(old) = self.at_address.insert(me.addr, me.id) {
            self.remove(old);
            self.at_address.insert(me.addr, me.id);
        }
        self.processes.insert(
            me.id,
            Process {
                me,
                machine,
                clock,
                started: self.now,
                seeds: seeds.clone(),
                ring: None,
                is_leaving: false,
                is_paused: false,
                slowness: None,
                waiting: VecDeque::new(),
                wake: None,
                handled: 0,
            },
        );
        self.request(me.id, Request::Start { seeds, skip_probation, replication_factor: None })?;
        Ok(me.id)
    }

    /// Submits a request to a process, with no network delay.
    pub fn request(&mut self, node: NodeId, request: Request) -> Result<RequestId, Violation> {
        self.request_next += 1;
        let id = RequestId(self.request_next);
        self.requests.insert(id, (node, self.now));
        match self.processes.get_mut(&node) {
            None => self.abandon_request(id),
            Some(p) => {
                p.is_leaving |= request == Request::Leave;
                let to = p.me;
                self.deliver(to, Input::Request { id, request })?;
            }
        }
        Ok(id)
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
            Queued::Turn(node) => {
                self.take_turn(node)?;
                Ok(None)
            }
            Queued::Input { to, input } => {
                self.arrive(to, input)?;
                Ok(None)
            }
        }
    }

    /// Checks the replica state of every process.
    pub fn check_all_records(&mut self) -> Result<(), Violation> {
        for p in self.processes.values() {
            self.invariants.check_records(p.me.id, p.ring, p.machine.partitions())?;
        }
        Ok(())
    }

    fn queue_at(&mut self, at: Time, queued: Queued) {
        self.order += 1;
        self.queue.push(at, self.order, queued);
    }

    fn arrive(&mut self, to: NodeRef, input: Input) -> Result<(), Violation> {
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
        if let Input::Message { from, .. } = &input
            && !self.network.passes(from.addr, to.addr)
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
            let is_kept = match &input {
                Input::Timeout => is_due,
                Input::Request { .. } => true,
                Input::Message { .. } | Input::Lost { .. } => p.waiting.len() < WAITING_MAX,
            };
            if is_kept {
                p.waiting.push_back(input);
                if p.waiting.len() == 1 {
                    self.queue_at(self.now + each, Queued::Turn(to.id));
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
        let Some(p) = self.processes.get_mut(&to.id) else { return Ok(()) };
        let is_timeout = matches!(input, Input::Timeout);
        let local = p.clock.local(self.now);
        if is_timeout && p.machine.next_timeout().is_none_or(|t| t > local) {
            return self.drain_effects(to.id);
        }
        match input {
            Input::Message { from, ring, message } => {
                if !p.machine.accepts(ring, &message) {
                    return Ok(());
                }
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
            Input::Timeout => {
                self.transcript.note(self.now, "timeout", &[to.id.0]);
                p.machine.handle_timeout(local);
            }
        }
        self.drain_effects(to.id)
    }

    /// Drains a node's effects, checks its invariants and schedules its next timeout.
    fn drain_effects(&mut self, node: NodeId) -> Result<(), Violation> {
        let mut has_left = false;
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
                Some(Effect::Send { to, message, .. }) => self.send(me, to, message)?,
                Some(Effect::Reply { id, reply }) => has_left |= self.reply(node, id, reply)?,
                Some(Effect::Announce(event)) => self.announce(node, event),
            }
        }
        let Some(p) = self.processes.get_mut(&node) else { return Ok(()) };
        self.invariants.check_node(node, p.ring, p.machine.partitions())?;
        p.handled += 1;
        if p.handled.is_multiple_of(self.settings.records_check_interval)
            && let Err(v) = self.invariants.check_records(node, p.ring, p.machine.partitions())
        {
            self.transcript.line(self.now, format_args!("at {}", p.machine.describe()));
            return Err(v);
        }
        if let Some(at) = self.restarts.iter().position(|g| g.0.id == node) {
            let (me, seed) = self.restarts.swap_remove(at);
            self.coverage.count("ring given up");
            return self.start_at(me.addr, vec![seed], false).map(|_| ());
        }
        if has_left {
            self.coverage.count("left");
            self.remove(node);
            return Ok(());
        }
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

    fn send(&mut self, me: NodeRef, to: NodeRef, message: Message) -> Result<(), Violation> {
        self.coverage.message(&message);
        let mut arrivals = core::mem::take(&mut self.arrivals);
        self.network.arrivals(self.now, me.addr, to.addr, &message, &mut arrivals);
        if self.transcript.is_printed() && arrivals.is_empty() {
            self.transcript.line(
                self.now,
                format_args!("{} > {} lost {}", me.addr, to.addr, names::message(&message).1),
            );
        }
        let ring = self.processes.get(&me.id).and_then(|p| p.ring);
        let mut copies = Some(Box::new(message));
        for (i, at) in arrivals.iter().enumerate() {
            // Mostly there is one arrival, which needs no copy.
            let is_last = i + 1 == arrivals.len();
            let Some(message) = (if is_last { copies.take() } else { copies.clone() }) else { break };
            self.queue_at(*at, Queued::Input { to, input: Input::Message { from: me, ring, message } });
        }
        self.arrivals = arrivals;
        Ok(())
    }

    /// Records a reply. Returns whether it reports that the node has left.
    fn reply(&mut self, node: NodeId, id: RequestId, reply: Reply) -> Result<bool, Violation> {
        if self.requests.remove(&id).is_none_or(|r| r.0 != node) {
            return violated(
                "replies",
                format!("{node} replied twice, or to a request that it never received: {reply:?}"),
            );
        }
        self.transcript.note(self.now, core::mem::discriminant(&reply), &[node.0, id.0]);
        self.transcript.line(self.now, format_args!("reply {} of {node}: {reply:?}", id.0));
        let has_left = reply == Reply::Left { is_clean: true };
        if reply == (Reply::Left { is_clean: false }) {
            self.coverage.count("left unclean");
            self.schedule(LEAVE_RETRY_DELAY, SimTimer::RetryLeave(node));
        }
        self.completions.push_back(Completion { id, reply: Some(reply) });
        Ok(has_left)
    }

    fn announce(&mut self, node: NodeId, event: Event) {
        self.transcript.note(self.now, core::mem::discriminant(&event), &[node.0]);
        self.transcript.line(self.now, format_args!("{node} announces {event:?}"));
        self.coverage.event(&event);
        let Some(p) = self.processes.get_mut(&node) else { return };
        if let Event::Joined { ring, .. } | Event::Rebootstrapped { ring, .. } = event {
            p.ring = Some(ring);
        } else if let Event::EmptyRingAbandoned { .. } = event {
            p.ring = None;
        } else if let Event::RingDissolved { at, .. } | Event::RestartRequired { at } = event {
            self.restarts.push((p.me, at));
        }
    }

    fn remove(&mut self, node: NodeId) {
        let Some(p) = self.processes.remove(&node) else { return };
        self.at_address.remove(&p.me.addr);
        self.invariants.forget(node);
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
