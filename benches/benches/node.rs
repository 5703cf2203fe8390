//! The cost of writes and reads on three nodes, without sockets: gateway, leader, log, store and message
//! codec.

use benches::{key, value};
use bytes::BytesMut;
use core::time::Duration;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use dht::{Config, DhtNode};
use messages::{Effect, Reply, Request, RequestId};
use proto::peer::{decode_frame, put_ring, put_traced_message};
use ring::{NodeId, NodeRef, RingId, Time};
use store::{Change, Condition};

const NODES: u16 = 3;
const KEYS: u32 = 4096;
/// Concurrent operations, spread evenly over the nodes.
const CONCURRENCY: u32 = 63;
const ITERATION_TIME: Duration = Duration::from_micros(200);

/// A node, and the messages sent to it since its last loop iteration.
struct Member {
    core: DhtNode,
    me: NodeRef,
    inbox: Vec<(NodeRef, BytesMut)>,
}

/// Nodes whose messages arrive in the next loop iteration.
struct Ring {
    now: Time,
    members: Vec<Member>,
    ring: Option<RingId>,
    submitted: u64,
    answered: u64,
}

impl Ring {
    fn new() -> Ring {
        let refs: Vec<NodeRef> = (1..=NODES)
            .map(|i| NodeRef { id: NodeId(u64::from(i) << 48), addr: ([127, 0, 0, 1], i).into() })
            .collect();
        let now = Time(1);
        let member = |me: &NodeRef| Member {
            core: DhtNode::new(Config::default(), *me, None, me.id.0, now),
            me: *me,
            inbox: refs.iter().map(|from| (*from, BytesMut::new())).collect(),
        };
        let mut ring =
            Ring { now, members: refs.iter().map(member).collect(), ring: None, submitted: 0, answered: 0 };
        let first = refs.first().map(|n| n.addr);
        for at in 0..refs.len() {
            let seeds = first.into_iter().collect();
            ring.submit(at, Request::Start { seeds, skip_probation: at == 0, replication_factor: None });
        }
        while ring.now < Time::from_micros(20_000_000) {
            ring.run_iteration(Duration::from_millis(1));
        }
        ring
    }

    fn submit(&mut self, at: usize, request: Request) {
        self.submitted += 1;
        if let Some(member) = self.members.get_mut(at) {
            member.core.handle_request(self.now, RequestId(self.submitted), request);
        }
    }

    /// Runs one loop iteration on every node: handles its input and sends its output.
    fn run_iteration(&mut self, passes: Duration) {
        self.now = self.now + passes;
        for at in 0..self.members.len() {
            let Some(Member { core, inbox: coming, .. }) = self.members.get_mut(at) else { continue };
            for (from, bytes) in coming.iter_mut().filter(|(_, bytes)| !bytes.is_empty()) {
                let taken = decode_frame(bytes.split().freeze()).expect("what was written can be read");
                for message in taken.messages {
                    if core.accepts(taken.ring, &message) {
                        core.handle_message(self.now, *from, message);
                    }
                }
            }
            if core.next_timeout().is_some_and(|t| t <= self.now) {
                core.handle_timeout(self.now);
            }
            self.send(at);
        }
    }

    fn send(&mut self, at: usize) {
        while let Some(effect) = self.members.get_mut(at).and_then(|m| m.core.poll_effect()) {
            match effect {
                Effect::Send { to, message, trace } => {
                    let receiver = self.members.iter_mut().find(|m| m.me.addr == to.addr);
                    let buffer = receiver.and_then(|m| m.inbox.get_mut(at)).map(|(_, bytes)| bytes);
                    let Some(buffer) = buffer else { continue };
                    if buffer.is_empty() {
                        put_ring(buffer, self.ring);
                    }
                    put_traced_message(buffer, &message, trace);
                }
                Effect::Reply {
                    reply: Reply::Changed { .. } | Reply::Value { value: Some(_), .. }, ..
                } => self.answered += 1,
                Effect::Emit(messages::Event::Joined { ring, .. }) => self.ring = Some(ring),
                Effect::Reply { .. } | Effect::Emit(_) => {}
            }
        }
    }

    /// Runs one request on every key.
    fn run_on_all_keys(&mut self, request: impl Fn(u32) -> Request) {
        let before = self.answered;
        for i in 0..KEYS {
            self.submit(usize::try_from(i % u32::from(NODES)).unwrap_or(0), request(i));
            if i % CONCURRENCY == 0 {
                self.run_iteration(ITERATION_TIME);
            }
        }
        for _ in 0..10 {
            self.run_iteration(ITERATION_TIME);
        }
        assert_eq!(self.answered - before, u64::from(KEYS), "every operation was answered");
    }
}

fn write(i: u32) -> Request {
    Request::Change { key: key(i), change: Change::Put { value: value(), condition: Condition::Always } }
}

fn operations(c: &mut Criterion) {
    let mut ring = Ring::new();
    // Warm up, so that each gateway has a client session in each partition.
    (0..6).for_each(|_| ring.run_on_all_keys(write));
    let mut group = c.benchmark_group("three-nodes");
    group.throughput(Throughput::Elements(u64::from(KEYS)));
    group.bench_function("write", |b| b.iter(|| ring.run_on_all_keys(write)));
    group.bench_function("read", |b| b.iter(|| ring.run_on_all_keys(|i| Request::Get { key: key(i) })));
    group.finish();
}

criterion_group!(benches, operations);
criterion_main!(benches);
