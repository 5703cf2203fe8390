//! The log of one partition: a leader and two followers decide writes.

use benches::{key, put};
use criterion::{BatchSize, BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use paxos::{Ballot, LogSnapshot, Membership, Outbox, ProcessState, Replica};
use ring::{NodeId, NodeRef};
use store::Command;

/// Three replicas with instant message delivery.
struct ReplicaGroup {
    processes: Vec<ProcessState>,
    replicas: Vec<Replica<Command>>,
    decided: u64,
}

fn node(i: u16) -> NodeRef {
    NodeRef { id: NodeId(u64::from(i)), addr: ([127, 0, 0, 1], i).into() }
}

impl ReplicaGroup {
    /// Creates the replicas and elects the first.
    fn new() -> ReplicaGroup {
        let nodes: Vec<NodeRef> = (0..3).map(|i| node(i + 1)).collect();
        let members = Membership { index: 1, nodes: nodes.clone() };
        let filled = || {
            Replica::from_snapshot(LogSnapshot {
                index: 1,
                members: members.clone(),
                led_by: Ballot::default(),
            })
        };
        let processes = nodes.iter().map(|n| ProcessState::new(*n)).collect();
        let mut three =
            ReplicaGroup { processes, replicas: nodes.iter().map(|_| filled()).collect(), decided: 0 };
        let mut out = Outbox::default();
        if let (Some(leader), Some(process)) = (three.replicas.first_mut(), three.processes.first_mut()) {
            leader.campaign(process, &mut out);
        }
        three.deliver(0, out);
        assert!(three.replicas.first().is_some_and(Replica::is_serving), "the first was elected");
        three
    }

    /// Delivers messages until none is left.
    fn deliver(&mut self, from: usize, out: Outbox<Command>) {
        let mut waiting = vec![(from, out)];
        while let Some((from, mut out)) = waiting.pop() {
            let Some(sender) = self.processes.get(from).map(|p| p.me) else { continue };
            for (to, message) in out.messages.drain(..) {
                let at = usize::from(to.addr.port()) - 1;
                let mut answers = Outbox::default();
                if let (Some(replica), Some(process)) =
                    (self.replicas.get_mut(at), self.processes.get_mut(at))
                {
                    replica.handle(process, sender, message, &mut answers);
                }
                waiting.push((at, answers));
            }
        }
        for (i, replica) in self.replicas.iter_mut().enumerate() {
            while replica.next_decided().is_some() {
                self.decided += u64::from(i == 0);
            }
        }
    }

    fn write(&mut self, commands: Vec<Command>) {
        let mut out = Outbox::default();
        if let (Some(leader), Some(process)) = (self.replicas.first_mut(), self.processes.first()) {
            for command in commands {
                leader.propose(command);
            }
            leader.replicate(process, &mut out);
        }
        self.deliver(0, out);
    }
}

fn writes(c: &mut Criterion) {
    let mut group = c.benchmark_group("log-of-three");
    for count in [1u64, 64] {
        let mut three = ReplicaGroup::new();
        let (before, mut written) = (three.decided, 0);
        group.throughput(Throughput::Elements(count));
        group.bench_function(BenchmarkId::new("write", count), |b| {
            b.iter_batched(
                || (0..count).map(|n| put(key(7), n)).collect::<Vec<Command>>(),
                |commands| {
                    three.write(commands);
                    written += count;
                },
                BatchSize::SmallInput,
            );
        });
        assert_eq!(three.decided - before, written, "every write was decided");
    }
    group.finish();
}

criterion_group!(benches, writes);
criterion_main!(benches);
