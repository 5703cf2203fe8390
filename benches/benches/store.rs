//! Values, changes, and the records of one partition.

use benches::{key, put};
use criterion::{BatchSize, BenchmarkId, Criterion, criterion_group, criterion_main};
use num_bigint::BigInt;
use ring::NodeId;
use std::assert_matches;
use std::collections::BTreeMap;
use std::hint::black_box;
use store::{Change, Command, CommandResult, Data, Record, Records, Value};

const KEYS: u32 = 10_000;

/// Writes `KEYS` records through one client session. Also returns the index of the last entry.
fn records() -> (Records, u64) {
    let mut all = Records::default();
    all.apply(1, &Command::OpenSession { gateway: NodeId(1), nonce: 1 });
    for i in 0..KEYS {
        let number = u64::from(i) + 1;
        let answer = all.apply(1 + number, &put(key(i), number));
        assert_matches!(answer, CommandResult::Done { .. }, "a write");
    }
    (all, 1 + u64::from(KEYS))
}

fn values(c: &mut Criterion) {
    let object: BTreeMap<String, Data> = (0..10i64)
        .map(|i| {
            (
                format!("member-{i}"),
                Data::List(vec![Data::Int(BigInt::from(i)), Data::String("x".repeat(20))]),
            )
        })
        .collect();
    let samples = [
        ("string-128", Data::String("v".repeat(128))),
        ("integer", Data::Int(BigInt::from(123_456_789))),
        ("object-10", Data::Object(object)),
    ];
    let mut group = c.benchmark_group("value");
    for (name, data) in samples {
        let value = Value::encode(&data);
        group
            .bench_function(BenchmarkId::new("encode", name), |b| b.iter(|| Value::encode(black_box(&data))));
        group.bench_function(BenchmarkId::new("decode", name), |b| b.iter(|| black_box(&value).decode()));
    }
    group.finish();
    c.bench_function("add_on_number", |b| {
        let before = Record { version: 1, value: Some(Value::int(41)) };
        let change = Change::AddOnNumber { by: Value::int(1) };
        b.iter(|| change.apply(black_box(&before), 1 << 20));
    });
}

fn partition(c: &mut Criterion) {
    let (mut all, mut index) = records();
    let middle = key(KEYS / 2);
    let mut group = c.benchmark_group("records-10000");
    group.bench_function("lookup", |b| b.iter(|| all.lookup(black_box(&middle)).record.is_some()));
    let mut next = || {
        index += 1;
        (index, put(middle.clone(), index))
    };
    group.bench_function("put-present", |b| {
        b.iter_batched(&mut next, |(index, command)| all.apply(index, &command), BatchSize::SmallInput);
    });
    group.finish();
}

criterion_group!(benches, values, partition);
criterion_main!(benches);
