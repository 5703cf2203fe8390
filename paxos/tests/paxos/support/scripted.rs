//! A few replicas of one partition, with message delivery controlled by the test.

use paxos::{
    EntryPayload, Index, LogSnapshot, Membership, MessageLimits, Outbox, PaxosBody, PaxosMessage,
    ProcessState, Replica, ReplicaEvent,
};
use ring::{NodeId, NodeRef};
use std::net::{Ipv4Addr, SocketAddr};

pub const A: usize = 0;
pub const B: usize = 1;
pub const C: usize = 2;
pub const D: usize = 3;

pub struct ScriptedGroup {
    pub processes: Vec<ProcessState>,
    pub replicas: Vec<Replica<char>>,
    /// The commands that each replica has applied.
    pub applied: Vec<String>,
    pub events: Vec<(usize, ReplicaEvent)>,
    /// Messages in flight.
    pub sent: Vec<(usize, usize, PaxosMessage<char>)>,
    /// Nodes that neither send nor receive messages.
    pub isolated: Vec<usize>,
    pub limits: MessageLimits,
}

pub fn node(n: usize) -> NodeRef {
    let id = NodeId((n as u64 + 1) << 48);
    NodeRef { id, addr: SocketAddr::from((Ipv4Addr::LOCALHOST, u16::try_from(n + 1).unwrap())) }
}

impl ScriptedGroup {
    /// Creates `count` processes with empty logs, of which the first `members` are members.
    pub fn new(count: usize, members: usize) -> ScriptedGroup {
        let members = Membership { index: 0, nodes: (0..members).map(node).collect() };
        let snapshot = || LogSnapshot { index: 0, members: members.clone(), led_by: Default::default() };
        ScriptedGroup {
            processes: (0..count).map(|n| ProcessState::new(node(n))).collect(),
            replicas: (0..count).map(|_| Replica::from_snapshot(snapshot())).collect(),
            applied: vec![String::new(); count],
            events: Vec::new(),
            sent: Vec::new(),
            isolated: Vec::new(),
            limits: MessageLimits::NONE,
        }
    }

    /// Calls replica `n`, applies its decided entries and queues its output. Starts no elections.
    pub fn call<T>(
        &mut self,
        n: usize,
        call: impl FnOnce(&mut Replica<char>, &mut ProcessState, &mut Outbox<char>) -> T,
    ) -> T {
        let mut out = Outbox { limits: self.limits, ..Outbox::default() };
        let answer = call(&mut self.replicas[n], &mut self.processes[n], &mut out);
        while let Some((_, entry)) = self.replicas[n].next_decided() {
            if let EntryPayload::Apply(c) = entry.command {
                self.applied[n].push(c);
            }
        }
        self.events.extend(out.events.into_iter().map(|e| (n, e)));
        for (to, message) in out.messages {
            let to = usize::try_from(to.id.0 >> 48).unwrap() - 1;
            if !self.isolated.contains(&n) && !self.isolated.contains(&to) {
                self.sent.push((n, to, message));
            }
        }
        answer
    }

    /// Delivers messages until none is in flight.
    pub fn run(&mut self) {
        self.run_dropping(|_| false);
    }

    /// Like `run`, but drops the messages for which `is_lost` holds.
    pub fn run_dropping(&mut self, is_lost: impl Fn(&PaxosBody<char>) -> bool) {
        for _ in 0..10_000 {
            if self.sent.is_empty() {
                return;
            }
            let (from, to, message) = self.sent.remove(0);
            if !is_lost(&message.body) {
                self.call(to, |r, p, out| r.handle(p, node(from), message, out));
            }
        }
        panic!("the message exchange does not terminate: {:?}", self.sent);
    }

    pub fn elect(&mut self, n: usize) {
        self.call(n, |r, p, out| r.campaign(p, out));
        self.run();
    }

    /// Proposes and sends, but delivers nothing yet.
    pub fn propose(&mut self, n: usize, commands: &str) {
        self.call(n, |r, p, out| {
            for c in commands.chars() {
                r.propose(c);
            }
            r.replicate(p, out);
        });
    }

    pub fn write(&mut self, n: usize, commands: &str) {
        self.propose(n, commands);
        self.run();
    }

    /// Ticks replica `n` several times, since the first tick only records the followers' progress.
    pub fn tick(&mut self, n: usize) {
        for _ in 0..4 {
            self.call(n, |r, p, out| r.tick(p, out));
            self.run();
        }
    }

    pub fn propose_members(&mut self, n: usize, next: &[usize]) -> Result<Index, paxos::ReconfigError> {
        let next = next.iter().map(|n| node(*n)).collect();
        self.call(n, |r, p, out| {
            let index = r.propose_members(p, next, |_| true)?;
            r.replicate(p, out);
            Ok(index)
        })
    }

    /// Installs a snapshot of `from` at `to`, and marks `to` as a ready learner.
    pub fn send_snapshot(&mut self, from: usize, to: usize) {
        let snapshot = self.replicas[from].snapshot();
        let index = snapshot.index;
        self.applied[to] = self.applied[from].clone();
        self.call(to, |r, _, out| r.install_snapshot(snapshot, out));
        self.call(from, |r, _, _| r.mark_learner_ready(node(to), index));
    }
}
