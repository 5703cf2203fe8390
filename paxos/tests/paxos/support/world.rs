//! The simulation's event loop. It delays, drops, duplicates and reorders messages, and runs until the system
//! converges or a check fails.

use super::breach::{self, Breach};
use super::context::{Context, PARTITIONS, process_index};
use super::faults::randomize_placement;
use super::message::{TestCallId, TestMessage, TestOp, TestOpResult};
use super::node::Node;
use super::oracle::{Oracle, OracleLog};
use super::plan::SchedulePlan;
use super::rng::SeededRng;
use paxos::{Index, LogSnapshot, Membership, Replica};
use ring::NodeRef;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

/// Statistics of one run.
#[derive(Clone, Copy, Debug, Default)]
#[allow(dead_code, reason = "it is only printed")]
pub struct ScheduleStats {
    pub messages: u64,
    pub entries: u64,
    pub answers: u64,
    pub elections: u64,
    pub snapshots: u64,
    pub proofs: u64,
    pub processes: u64,
    /// The time from the end of the faults until convergence.
    pub recovery: u64,
}

#[derive(Debug)]
enum ScheduledEvent {
    Arrives(NodeRef, NodeRef, TestMessage),
    Answer(TestCallId, TestOpResult),
    Tick(usize),
    Client(usize),
    Fault,
}

#[derive(Default)]
struct Client {
    serial: u32,
    /// The pending operation: partition, highest index seen when it began, operation and deadline.
    open: Option<(usize, Index, TestOp, u64)>,
    endpoint: usize,
    done: u32,
}

pub struct World {
    pub cx: Context,
    pub nodes: Vec<Node>,
    clients: Vec<Client>,
    queue: BinaryHeap<Reverse<(u64, u64)>>,
    events: BTreeMap<u64, ScheduledEvent>,
    count: u64,
    writes: u32,
    stats: ScheduleStats,
    /// When the system must be idle: some time after convergence, at which point the clients stop.
    idle_at: Option<u64>,
    late_messages: u64,
    /// Whether the schedule ends with an idle phase.
    has_idle_phase: bool,
}

impl World {
    pub fn new(seed: u64, breach: Breach) -> World {
        let mut rng = SeededRng::new(seed);
        let plan = SchedulePlan::random(seed, &mut rng);
        let mut oracle = Oracle::default();
        oracle.logs.resize_with(PARTITIONS, OracleLog::default);
        let cx = Context {
            now: 0,
            plan,
            rng,
            oracle,
            breach,
            is_healed: false,
            trace: false,
            processes: Vec::new(),
            process_at: Vec::new(),
            target_members: vec![Vec::new(); PARTITIONS],
            cut_until: 0,
            cut: 0,
            sent: Vec::new(),
            answers: Vec::new(),
            write_calls: BTreeMap::new(),
            elections: 0,
            snapshots: 0,
            proofs: 0,
            last_death: 0,
        };
        let mut world = World {
            cx,
            nodes: Vec::new(),
            clients: Vec::new(),
            queue: BinaryHeap::new(),
            events: BTreeMap::new(),
            count: 0,
            writes: 0,
            stats: ScheduleStats::default(),
            idle_at: None,
            late_messages: 0,
            has_idle_phase: seed.is_multiple_of(5),
        };
        for addr in 0..world.cx.plan.addresses {
            world.start(addr);
        }
        for p in 0..PARTITIONS {
            world.bootstrap(p);
        }
        for client in 0..world.cx.plan.clients {
            world.clients.push(Client::default());
            world.schedule(5, ScheduledEvent::Client(client));
        }
        world.schedule(10, ScheduledEvent::Fault);
        world
    }

    /// Creates the initial members of partition `p`, with empty logs.
    fn bootstrap(&mut self, p: usize) {
        let first: Vec<usize> =
            (0..self.cx.plan.replication).map(|i| (i + p) % self.cx.process_at.len()).collect();
        let nodes: Vec<_> = first.iter().map(|n| self.cx.node(*n)).collect();
        let members = Membership { index: 0, nodes };
        self.cx.oracle.members(p, 0, &members);
        for n in &first {
            let snapshot = LogSnapshot { index: 0, members: members.clone(), led_by: Default::default() };
            let hosted = &mut self.nodes[*n].partitions[p];
            (hosted.replica, hosted.elects_at) = (Some(Replica::from_snapshot(snapshot)), Some(0));
        }
        self.cx.target_members[p] = first;
    }

    fn schedule(&mut self, after: u64, event: ScheduledEvent) {
        self.count += 1;
        self.queue.push(Reverse((self.cx.now + after, self.count)));
        self.events.insert(self.count, event);
    }

    pub fn tick_later(&mut self, process: usize) {
        let after = 15 + self.cx.rng.below(20);
        self.schedule(after, ScheduledEvent::Tick(process));
    }

    fn dispatch(&mut self) {
        for (from, to, payload) in std::mem::take(&mut self.cx.sent) {
            let cx = &mut self.cx;
            let snapshot_delay =
                if matches!(payload, TestMessage::Snapshot(..)) { cx.plan.snapshot_delay } else { 0 };
            let mut after =
                1 + snapshot_delay + cx.rng.below(if cx.is_healed { 4 } else { cx.plan.latency_max });
            if !cx.is_healed {
                let (a, b) = (process_index(from.id), process_index(to.id));
                if cx.rng.permille(cx.plan.duplication) {
                    let late = cx.rng.below(cx.plan.duplicate_delay_max);
                    if matches!(payload, TestMessage::Request(..)) {
                        after += late;
                    } else {
                        self.schedule(1 + late, ScheduledEvent::Arrives(from, to, payload.clone()));
                    }
                }
                let cx = &mut self.cx;
                let is_dropped = payload.kind() == cx.plan.lossy_kind && cx.rng.permille(600);
                if is_dropped || cx.rng.permille(cx.plan.loss) || cx.is_cut(a, b) {
                    continue;
                }
            }
            self.schedule(after, ScheduledEvent::Arrives(from, to, payload));
        }
        for (call, outcome) in std::mem::take(&mut self.cx.answers) {
            let cx = &mut self.cx;
            if cx.is_healed || !cx.rng.permille(cx.plan.loss) {
                let after = 1 + cx.rng.below(cx.plan.latency_max);
                self.schedule(after, ScheduledEvent::Answer(call, outcome));
            }
        }
    }

    fn deliver(&mut self, from: NodeRef, to: NodeRef, payload: TestMessage) {
        let process = process_index(to.id);
        let status = &self.cx.processes[process];
        if status.stalls_until > self.cx.now {
            let after = status.stalls_until - self.cx.now;
            return self.schedule(after, ScheduledEvent::Arrives(from, to, payload));
        }
        if !status.is_alive {
            return;
        }
        self.stats.messages += 1;
        self.late_messages += u64::from(self.idle_at.is_some_and(|rest| self.cx.now + 500 > rest));
        let node = &mut self.nodes[process];
        if self.cx.trace {
            println!("{:6} {} -> {process} {payload:?}", self.cx.now, process_index(from.id));
        }
        let Some(payload) = breach::tamper(from, payload, node, &mut self.cx) else { return };
        node.on_message(from, payload, &mut self.cx);
    }

    fn client(&mut self, n: usize) {
        let cx = &mut self.cx;
        let pause = 3 + cx.rng.below(cx.plan.client_pause);
        let client = &mut self.clients[n];
        if client.open.is_none_or(|o| o.3 <= cx.now) {
            let p = cx.rng.index(PARTITIONS);
            client.serial += 1;
            self.writes += 1;
            let work = if cx.rng.permille(500) { TestOp::Write(self.writes) } else { TestOp::Read };
            client.open = Some((p, cx.oracle.logs[p].seen, work, cx.now + 60 + cx.rng.below(400)));
            if cx.rng.permille(400) {
                client.endpoint = cx.rng.choose(&cx.process_at);
            }
            let to = cx.node(client.endpoint);
            let call = TestCallId { client: n, serial: client.serial };
            self.schedule(1, ScheduledEvent::Arrives(to, to, TestMessage::Request(p, call, work)));
        }
        self.schedule(pause, ScheduledEvent::Client(n));
    }

    fn answer(&mut self, call: TestCallId, outcome: TestOpResult) {
        let client = &mut self.clients[call.client];
        let Some((p, began_at, work, _)) = client.open.take_if(|_| client.serial == call.serial) else {
            return;
        };
        match (outcome, work) {
            (TestOpResult::Written, TestOp::Write(write)) => self.cx.oracle.acknowledged(p, write, began_at),
            (TestOpResult::Read(index), TestOp::Read) => self.cx.oracle.read(p, index, began_at),
            (TestOpResult::Refused(leader), _) => {
                client.endpoint = leader.unwrap_or_else(|| self.cx.rng.choose(&self.cx.process_at));
                return;
            }
            (other, work) => return self.cx.oracle.fail(format!("{work:?} is answered with {other:?}")),
        }
        client.done += 1;
        self.stats.answers += 1;
    }

    fn heal(&mut self) {
        self.cx.is_healed = true;
        self.cx.log(|| "the faults end".into());
        for addr in 0..self.cx.process_at.len() {
            if !self.cx.processes[self.cx.process_at[addr]].is_alive {
                self.start(addr);
            }
        }
        for _ in 0..4 {
            randomize_placement(&mut self.cx);
        }
        for p in 0..PARTITIONS {
            self.cx.target_members[p].truncate(self.cx.plan.replication);
        }
        for client in &mut self.clients {
            client.done = 0;
        }
        for process in 0..self.nodes.len() {
            if self.cx.is_up(process) {
                self.nodes[process].reconnect(&mut self.cx);
            }
        }
    }

    /// Whether every partition has reached its target placement and every client makes progress.
    fn has_converged(&self) -> bool {
        self.clients.iter().all(|c| c.done > 3)
            && (0..PARTITIONS).all(|p| {
                let target_nodes = self.cx.target_members(p);
                let newest = self.cx.oracle.newest(p).unwrap();
                newest.nodes.len() == target_nodes.len() && target_nodes.iter().all(|n| newest.contains(n.id))
            })
    }

    fn step(&mut self, event: ScheduledEvent) {
        match event {
            ScheduledEvent::Arrives(from, to, payload) => self.deliver(from, to, payload),
            ScheduledEvent::Answer(call, outcome) => self.answer(call, outcome),
            ScheduledEvent::Tick(process) => {
                if self.cx.is_up(process) {
                    self.probe_for_death(process);
                }
                if self.cx.is_up(process) {
                    self.nodes[process].tick(&mut self.cx);
                }
                if self.cx.processes[process].is_alive {
                    self.tick_later(process);
                }
            }
            ScheduledEvent::Client(client) => {
                if self.idle_at.is_none() {
                    self.client(client);
                }
            }
            ScheduledEvent::Fault => {
                if !self.cx.is_healed {
                    self.inject_fault();
                    let after = 20 + self.cx.rng.below(60);
                    self.schedule(after, ScheduledEvent::Fault);
                }
            }
        }
        self.dispatch();
    }

    /// Runs until the system converges after the faults, or a check fails.
    pub fn run(mut self) -> Result<ScheduleStats, String> {
        while let Some(Reverse((at, n))) = self.queue.pop() {
            self.cx.now = at;
            if !self.cx.is_healed && at > self.cx.plan.heal_at {
                if self.cx.plan.exceeds_tolerance {
                    break;
                }
                self.heal();
            }
            let event = self.events.remove(&n).unwrap();
            self.step(event);
            if let Some(why) = self.cx.oracle.violation.take() {
                return Err(why);
            }
            if self.cx.is_healed && self.idle_at.is_none() && self.has_converged() {
                self.stats.recovery = at - self.cx.plan.heal_at;
                if !self.has_idle_phase {
                    break;
                }
                self.idle_at = Some(at + 3000);
            }
            if self.idle_at.is_some_and(|rest| at > rest) {
                self.check_idle()?;
                break;
            }
            if self.idle_at.is_none() && at > self.cx.plan.heal_at + 15_000 {
                return Err(self.describe("no progress after the faults"));
            }
        }
        let entries = (0..PARTITIONS).map(|p| self.cx.oracle.last(p)).sum();
        let (elections, snapshots, proofs) = (self.cx.elections, self.cx.snapshots, self.cx.proofs);
        Ok(ScheduleStats {
            entries,
            elections,
            snapshots,
            proofs,
            processes: self.nodes.len() as u64,
            ..self.stats
        })
    }

    /// Checks that idle partitions send no messages and retain no log entries.
    fn check_idle(&self) -> Result<(), String> {
        if self.late_messages > 0 {
            return Err(self.describe(&format!("{} messages while idle", self.late_messages)));
        }
        for (n, node) in self.nodes.iter().enumerate().filter(|n| self.cx.processes[n.0].is_alive) {
            for p in 0..PARTITIONS {
                let newest = self.cx.oracle.newest(p).unwrap();
                let is_member = newest.contains(node.process.me.id);
                match &node.partitions[p].replica {
                    Some(r)
                        if is_member && r.chosen() == self.cx.oracle.last(p) && r.retained_entries() == 0 => {
                    }
                    None if !is_member => {}
                    Some(_) | None => {
                        return Err(self.describe(&format!("{n} is not idle in partition {p}")));
                    }
                }
            }
        }
        Ok(())
    }

    fn describe(&self, why: &str) -> String {
        let mut text = String::from(why);
        for p in 0..PARTITIONS {
            let numbers = |nodes: &[NodeRef]| nodes.iter().map(|n| process_index(n.id)).collect::<Vec<_>>();
            let (target_nodes, newest) =
                (numbers(&self.cx.target_members(p)), self.cx.oracle.newest(p).unwrap());
            text += &format!(
                "\n  partition {p}: target {target_nodes:?}, since {} {:?}",
                newest.index,
                numbers(&newest.nodes)
            );
            for (n, node) in self.nodes.iter().enumerate().filter(|n| self.cx.processes[n.0].is_alive) {
                if let Some(r) = &node.partitions[p].replica {
                    let role = (r.leader().map(|l| process_index(l.id)), r.is_candidate());
                    let (members, chosen, last) = (r.members().index, r.chosen(), r.last());
                    text += &format!(
                        "\n    {n}: {role:?} promised {}, members {members}, chosen {chosen} of {last}, kept {}",
                        r.promised(),
                        r.retained_entries()
                    );
                }
            }
        }
        text
    }
}
