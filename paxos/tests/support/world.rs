//! The simulation's event loop. It delays, drops, duplicates and reorders messages, and runs until the system
//! converges or a check fails.

use super::breach::{self, Breach};
use super::context::{Context, PARTITIONS, number};
use super::rng::Draw;
use super::message::{Call, Outcome, Say, Work};
use super::faults::draw_wanted;
use super::node::Node;
use super::oracle::{Log, Oracle};
use super::plan::Plan;
use paxos::{Index, Membership, Replica, Snapshot};
use ring::NodeRef;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

/// Statistics of one run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    pub messages: u64,
    pub entries: u64,
    pub answers: u64,
    pub elections: u64,
    pub fillings: u64,
    pub proofs: u64,
    pub processes: u64,
    /// The time from the end of the faults until convergence.
    pub recovery: u64,
}

#[derive(Debug)]
enum Happening {
    Arrives(NodeRef, NodeRef, Say),
    Answer(Call, Outcome),
    Tick(usize),
    Client(usize),
    Mishap,
}

#[derive(Default)]
struct Client {
    serial: u32,
    /// The pending operation: partition, highest index seen when it began, operation and deadline.
    open: Option<(usize, Index, Work, u64)>,
    ask: usize,
    done: u32,
}

pub struct World {
    pub cx: Context,
    pub nodes: Vec<Node>,
    clients: Vec<Client>,
    queue: BinaryHeap<Reverse<(u64, u64)>>,
    happenings: BTreeMap<u64, Happening>,
    count: u64,
    writes: u32,
    tally: Tally,
    /// When the system must be idle: some time after convergence, at which point the clients stop.
    rests_at: Option<u64>,
    late_messages: u64,
    /// Whether the schedule ends with an idle phase.
    has_rest: bool,
}

impl World {
    pub fn new(seed: u64, breach: Breach) -> World {
        let mut draw = Draw::new(seed);
        let plan = Plan::draw(seed, &mut draw);
        let mut oracle = Oracle::default();
        oracle.logs.resize_with(PARTITIONS, Log::default);
        let cx = Context {
            now: 0,
            plan,
            draw,
            oracle,
            breach,
            is_healed: false,
            trace: false,
            lives: Vec::new(),
            at: Vec::new(),
            wanted: vec![Vec::new(); PARTITIONS],
            cut_until: 0,
            cut: 0,
            sent: Vec::new(),
            answers: Vec::new(),
            asked: BTreeMap::new(),
            elections: 0,
            fillings: 0,
            proofs: 0,
            last_death: 0,
        };
        let mut world = World {
            cx,
            nodes: Vec::new(),
            clients: Vec::new(),
            queue: BinaryHeap::new(),
            happenings: BTreeMap::new(),
            count: 0,
            writes: 0,
            tally: Tally::default(),
            rests_at: None,
            late_messages: 0,
            has_rest: seed.is_multiple_of(5),
        };
        for addr in 0..world.cx.plan.addresses {
            world.start(addr);
        }
        for p in 0..PARTITIONS {
            world.found(p);
        }
        for client in 0..world.cx.plan.clients {
            world.clients.push(Client::default());
            world.later(5, Happening::Client(client));
        }
        world.later(10, Happening::Mishap);
        world
    }

    /// Creates the initial members of partition `p`, with empty logs.
    fn found(&mut self, p: usize) {
        let first: Vec<usize> = (0..self.cx.plan.replication).map(|i| (i + p) % self.cx.at.len()).collect();
        let nodes: Vec<_> = first.iter().map(|n| self.cx.node(*n)).collect();
        let members = Membership { index: 0, nodes };
        self.cx.oracle.members(p, 0, &members);
        for n in &first {
            let snapshot = Snapshot { index: 0, members: members.clone(), led_by: Default::default() };
            let part = &mut self.nodes[*n].parts[p];
            (part.replica, part.elects_at) = (Some(Replica::filled(snapshot)), Some(0));
        }
        self.cx.wanted[p] = first;
    }

    fn later(&mut self, after: u64, happening: Happening) {
        self.count += 1;
        self.queue.push(Reverse((self.cx.now + after, self.count)));
        self.happenings.insert(self.count, happening);
    }

    pub fn tick_later(&mut self, process: usize) {
        let after = 15 + self.cx.draw.below(20);
        self.later(after, Happening::Tick(process));
    }

    fn carry(&mut self) {
        for (from, to, say) in std::mem::take(&mut self.cx.sent) {
            let cx = &mut self.cx;
            let filling = if matches!(say, Say::Filling(..)) { cx.plan.filling } else { 0 };
            let mut after = 1 + filling + cx.draw.below(if cx.is_healed { 4 } else { cx.plan.latency_max });
            if !cx.is_healed {
                let (a, b) = (number(from.id), number(to.id));
                if cx.draw.permille(cx.plan.double) {
                    let late = cx.draw.below(cx.plan.late_max);
                    if matches!(say, Say::Request(..)) {
                        after += late;
                    } else {
                        self.later(1 + late, Happening::Arrives(from, to, say.clone()));
                    }
                }
                let cx = &mut self.cx;
                let is_deaf = say.kind() == cx.plan.deaf && cx.draw.permille(600);
                if is_deaf || cx.draw.permille(cx.plan.loss) || cx.is_cut(a, b) {
                    continue;
                }
            }
            self.later(after, Happening::Arrives(from, to, say));
        }
        for (call, outcome) in std::mem::take(&mut self.cx.answers) {
            let cx = &mut self.cx;
            if cx.is_healed || !cx.draw.permille(cx.plan.loss) {
                let after = 1 + cx.draw.below(cx.plan.latency_max);
                self.later(after, Happening::Answer(call, outcome));
            }
        }
    }

    fn arrives(&mut self, from: NodeRef, to: NodeRef, say: Say) {
        let process = number(to.id);
        let life = &self.cx.lives[process];
        if life.stalls_until > self.cx.now {
            let after = life.stalls_until - self.cx.now;
            return self.later(after, Happening::Arrives(from, to, say));
        }
        if !life.is_alive {
            return;
        }
        self.tally.messages += 1;
        self.late_messages += u64::from(self.rests_at.is_some_and(|rest| self.cx.now + 500 > rest));
        let node = &mut self.nodes[process];
        if self.cx.trace {
            println!("{:6} {} -> {process} {say:?}", self.cx.now, number(from.id));
        }
        let Some(say) = breach::distort(from, say, node, &mut self.cx) else { return };
        node.on_say(from, say, &mut self.cx);
    }

    fn client(&mut self, n: usize) {
        let cx = &mut self.cx;
        let pause = 3 + cx.draw.below(cx.plan.client_pause);
        let client = &mut self.clients[n];
        if client.open.is_none_or(|o| o.3 <= cx.now) {
            let p = cx.draw.index(PARTITIONS);
            client.serial += 1;
            self.writes += 1;
            let work = if cx.draw.permille(500) { Work::Write(self.writes) } else { Work::Read };
            client.open = Some((p, cx.oracle.logs[p].seen, work, cx.now + 60 + cx.draw.below(400)));
            if cx.draw.permille(400) {
                client.ask = cx.draw.of(&cx.at);
            }
            let to = cx.node(client.ask);
            let call = Call { client: n, serial: client.serial };
            self.later(1, Happening::Arrives(to, to, Say::Request(p, call, work)));
        }
        self.later(pause, Happening::Client(n));
    }

    fn answer(&mut self, call: Call, outcome: Outcome) {
        let client = &mut self.clients[call.client];
        let Some((p, began_at, work, _)) = client.open.take_if(|_| client.serial == call.serial) else {
            return;
        };
        match (outcome, work) {
            (Outcome::Written, Work::Write(write)) => self.cx.oracle.acknowledged(p, write, began_at),
            (Outcome::Read(index), Work::Read) => self.cx.oracle.read(p, index, began_at),
            (Outcome::Refused(leader), _) => {
                client.ask = leader.unwrap_or_else(|| self.cx.draw.of(&self.cx.at));
                return;
            }
            (other, work) => return self.cx.oracle.fail(format!("{work:?} is answered with {other:?}")),
        }
        client.done += 1;
        self.tally.answers += 1;
    }

    fn heal(&mut self) {
        self.cx.is_healed = true;
        self.cx.say(|| "the faults end".into());
        for addr in 0..self.cx.at.len() {
            if !self.cx.lives[self.cx.at[addr]].is_alive {
                self.start(addr);
            }
        }
        for _ in 0..4 {
            draw_wanted(&mut self.cx);
        }
        for p in 0..PARTITIONS {
            self.cx.wanted[p].truncate(self.cx.plan.replication);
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
    fn is_well(&self) -> bool {
        self.clients.iter().all(|c| c.done > 3)
            && (0..PARTITIONS).all(|p| {
                let wanted = self.cx.wanted(p);
                let newest = self.cx.oracle.newest(p).unwrap();
                newest.nodes.len() == wanted.len() && wanted.iter().all(|n| newest.contains(n.id))
            })
    }

    fn step(&mut self, happening: Happening) {
        match happening {
            Happening::Arrives(from, to, say) => self.arrives(from, to, say),
            Happening::Answer(call, outcome) => self.answer(call, outcome),
            Happening::Tick(process) => {
                if self.cx.is_up(process) {
                    self.look_for_dead(process);
                }
                if self.cx.is_up(process) {
                    self.nodes[process].tick(&mut self.cx);
                }
                if self.cx.lives[process].is_alive {
                    self.tick_later(process);
                }
            }
            Happening::Client(client) => {
                if self.rests_at.is_none() {
                    self.client(client);
                }
            }
            Happening::Mishap => {
                if !self.cx.is_healed {
                    self.mishap();
                    let after = 20 + self.cx.draw.below(60);
                    self.later(after, Happening::Mishap);
                }
            }
        }
        self.carry();
    }

    /// Runs until the system converges after the faults, or a check fails.
    pub fn run(mut self) -> Result<Tally, String> {
        while let Some(Reverse((at, n))) = self.queue.pop() {
            self.cx.now = at;
            if !self.cx.is_healed && at > self.cx.plan.heal_at {
                if self.cx.plan.is_harsh {
                    break;
                }
                self.heal();
            }
            let happening = self.happenings.remove(&n).unwrap();
            self.step(happening);
            if let Some(why) = self.cx.oracle.violation.take() {
                return Err(why);
            }
            if self.cx.is_healed && self.rests_at.is_none() && self.is_well() {
                self.tally.recovery = at - self.cx.plan.heal_at;
                if !self.has_rest {
                    break;
                }
                self.rests_at = Some(at + 3000);
            }
            if self.rests_at.is_some_and(|rest| at > rest) {
                self.check_rest()?;
                break;
            }
            if self.rests_at.is_none() && at > self.cx.plan.heal_at + 15_000 {
                return Err(self.describe("no progress after the faults"));
            }
        }
        let entries = (0..PARTITIONS).map(|p| self.cx.oracle.last(p)).sum();
        let (elections, fillings, proofs) = (self.cx.elections, self.cx.fillings, self.cx.proofs);
        Ok(Tally { entries, elections, fillings, proofs, processes: self.nodes.len() as u64, ..self.tally })
    }

    /// Checks that idle partitions send no messages and retain no log entries.
    fn check_rest(&self) -> Result<(), String> {
        if self.late_messages > 0 {
            return Err(self.describe(&format!("{} messages while idle", self.late_messages)));
        }
        for (n, node) in self.nodes.iter().enumerate().filter(|n| self.cx.lives[n.0].is_alive) {
            for p in 0..PARTITIONS {
                let newest = self.cx.oracle.newest(p).unwrap();
                let is_member = newest.contains(node.process.me.id);
                match &node.parts[p].replica {
                    Some(r) if is_member && r.chosen() == self.cx.oracle.last(p) && r.kept() == 0 => {}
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
            let numbers = |nodes: &[NodeRef]| nodes.iter().map(|n| number(n.id)).collect::<Vec<_>>();
            let (wanted, newest) = (numbers(&self.cx.wanted(p)), self.cx.oracle.newest(p).unwrap());
            text += &format!(
                "\n  partition {p}: target {wanted:?}, since {} {:?}",
                newest.index,
                numbers(&newest.nodes)
            );
            for (n, node) in self.nodes.iter().enumerate().filter(|n| self.cx.lives[n.0].is_alive) {
                if let Some(r) = &node.parts[p].replica {
                    let role = (r.leader().map(|l| number(l.id)), r.is_candidate());
                    let (members, chosen, last) = (r.members().index, r.chosen(), r.last());
                    text += &format!(
                        "\n    {n}: {role:?} promised {}, members {members}, chosen {chosen} of {last}, kept {}",
                        r.promised(),
                        r.kept()
                    );
                }
            }
        }
        text
    }
}
