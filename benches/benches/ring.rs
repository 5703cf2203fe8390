//! Placement: a key's partition, a partition's target members, and the position of a joining node.

use criterion::{BenchmarkId, Criterion, criterion_group, criterion_main};
use ring::layout::Copies;
use ring::{
    HashRing, NodeId, NodeRef, PartitionId, Partitions, Position, Space, choose_balanced_position,
    compute_placement,
};
use std::hint::black_box;

fn partitions() -> Partitions {
    Space::new(3)
        .and_then(|s| Partitions::new(s, Partitions::COUNT_DEFAULT))
        .expect("the defaults of a ring are allowed")
}

fn choose_position(hash_ring: &HashRing, partitions: &Partitions, new: NodeId, jitter: u64) -> Position {
    choose_balanced_position(
        hash_ring,
        partitions,
        Copies::founding(partitions.space()),
        |_| None,
        new,
        jitter,
    )
}

fn hash_ring_of(partitions: &Partitions, n: u64) -> HashRing {
    let mut hash_ring = HashRing::new();
    for i in 1..=n {
        let node = NodeRef { id: NodeId(i), addr: ([127, 0, 0, 1], 1).into() };
        hash_ring.insert(choose_position(&hash_ring, partitions, node.id, i), node);
    }
    hash_ring
}

fn locate(c: &mut Criterion) {
    let mut group = c.benchmark_group("locate");
    for len in [16usize, 256] {
        let (partitions, key) = (partitions(), vec![b'k'; len]);
        group.bench_function(BenchmarkId::from_parameter(len), |b| {
            b.iter(|| partitions.locate(black_box(&key)));
        });
    }
    group.finish();
}

fn placement(c: &mut Criterion) {
    let partitions = partitions();
    for (name, sizes) in [("target-members", [3u64, 100, 1000]), ("choose-position", [3, 100, 1000])] {
        let mut group = c.benchmark_group(name);
        for n in sizes {
            let hash_ring = hash_ring_of(&partitions, n);
            group.bench_function(BenchmarkId::from_parameter(n), |b| {
                if name == "target-members" {
                    b.iter(|| compute_placement(&partitions, black_box(PartitionId(77)), &hash_ring));
                } else {
                    b.iter(|| choose_position(&hash_ring, &partitions, black_box(NodeId(0)), 1));
                }
            });
        }
        group.finish();
    }
}

criterion_group!(benches, locate, placement);
criterion_main!(benches);
