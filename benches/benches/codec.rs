//! Encoding and decoding of peer frames, as they occur under load, and of client values.

use benches::{key, put, value};
use bytes::{Bytes, BytesMut};
use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use messages::Message;
use messages::message::{AttemptResult, PartitionOp};
use paxos::{Ballot, Entry, PaxosBody};
use proto::client_api::{value_from_wire, value_to_wire};
use proto::peer::{decode_frame, put_ring, put_traced_message};
use ring::{NodeId, PartitionId, RingId};
use std::hint::black_box;
use std::sync::Arc;
use store::{Command, CommandResult};

const BALLOT: Ballot = Ballot { round: 7, node: NodeId(0x0123_4567_89ab_cdef) };

/// A write on its way to the leader.
fn attempt(i: u32) -> Message {
    let Command::Execute { seq, action } = put(key(i), u64::from(i) + 1) else {
        unreachable!("a put is a session command");
    };
    let work = PartitionOp::Execute(seq, action);
    Message::Attempt {
        partition: PartitionId(i),
        operation: u64::from(i),
        attempt: 1,
        waits_for_locks: true,
        promise_count: 0,
        op: work,
    }
}

fn answered(i: u32) -> Message {
    let outcome = AttemptResult::Applied(CommandResult::Done { version: 1000 + u64::from(i), value: None });
    Message::AttemptReply { operation: u64::from(i), attempt: 1, result: outcome }
}

fn log(i: u32, body: PaxosBody<Command>) -> Message {
    Message::Log { partition: PartitionId(i), message: paxos::PaxosMessage { membership: 3, body } }
}

/// One write from a leader to a member.
fn accept(i: u32) -> Message {
    let after = 1000 + u64::from(i);
    let command = paxos::EntryPayload::Apply(put(key(i), u64::from(i) + 1));
    let entries = vec![Arc::new(Entry { created_by: BALLOT, command })].into();
    let body = PaxosBody::Accept {
        ballot: BALLOT,
        after,
        entries,
        chosen: after,
        chosen_by_all: after,
        check_id: 9,
    };
    log(i, body)
}

fn accepted(i: u32) -> Message {
    let (up_to, is_missing) = (1001 + u64::from(i), false);
    let body = PaxosBody::Accepted {
        ballot: BALLOT,
        up_to,
        chosen: up_to - 1,
        has_gap: is_missing,
        promise_count: 0,
        check_id: 9,
    };
    log(i, body)
}

fn frame(messages: &[Message]) -> Bytes {
    let mut frame = BytesMut::new();
    put_ring(&mut frame, Some(RingId(1)));
    for message in messages {
        put_traced_message(&mut frame, message, None);
    }
    frame.freeze()
}

fn frames(c: &mut Criterion) {
    type Make = fn(u32) -> Message;
    let kinds: [(&str, Make); 4] =
        [("attempt", attempt), ("answered", answered), ("accept", accept), ("accepted", accepted)];
    let mut group = c.benchmark_group("frame");
    for count in [1u32, 64] {
        for (name, make) in kinds {
            let messages: Vec<Message> = (0..count).map(make).collect();
            let bytes = frame(&messages);
            let kind = format!("{name}-{count}");
            group.throughput(Throughput::Elements(u64::from(count)));
            group.bench_function(BenchmarkId::new("encode", &kind), |b| {
                b.iter(|| frame(black_box(&messages)))
            });
            group.bench_function(BenchmarkId::new("decode", &kind), |b| {
                b.iter(|| decode_frame(black_box(bytes.clone())).expect("it was encoded here"));
            });
        }
    }
    group.finish();
}

fn client_values(c: &mut Criterion) {
    let value = value();
    let wire = value_to_wire(&value);
    c.bench_function("client-value-to-wire", |b| b.iter(|| value_to_wire(black_box(&value))));
    c.bench_function("client-value-from-wire", |b| {
        b.iter(|| value_from_wire(Some(black_box(&wire).clone())).expect("it was made of a value"));
    });
}

criterion_group!(benches, frames, client_values);
criterion_main!(benches);
