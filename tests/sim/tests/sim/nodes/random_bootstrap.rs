//! Random startup orders, pauses, crashes and leaves during and just after bootstrap.

use core::time::Duration;
use messages::{Reply, Request, RequestId};
use ring::{NodeId, RingId, Time};
use sim::hosts::Hosts;
use sim::network::{NetworkConditions, address};
use sim::rng::{RngStream, SimRng};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

fn host_of(addr: SocketAddr) -> u16 {
    (1..=5).find(|h| address(*h) == addr).expect("it runs at one of them")
}

/// Hosts with one join list start at different times on an unreliable, partly cut network, and accept writes
/// as soon as they serve. Afterwards no join is deadlocked, no node is alone in an empty ring, and every
/// acknowledged write is in the ring that acknowledged it.
#[test]
#[ignore = "slow, but in the gate"]
fn random_bootstrap_loses_no_write_and_strands_no_node() {
    let (mut split, mut written) = (0, 0);
    for seed in crate::sample(1..151) {
        let mut h = Hosts::new(seed);
        let mut draw = SimRng::new(seed, RngStream::Nemesis);
        let reliable = NetworkConditions::reliable(draw.millis(1, 60));
        h.cluster.network().set_conditions(NetworkConditions {
            loss_per_mille: 50,
            duplicate_per_mille: 100,
            replay_per_mille: 50,
            replay_delay_max: Duration::from_secs(3),
            is_ordered: false,
            ..reliable
        });
        let mut puts = BTreeMap::new();
        let mut acknowledged = Vec::new();
        for round in 0..60 {
            match round {
                host @ 1..=5 => {
                    h.start(host, &[1, 2, 3], draw.chance(200));
                }
                _ if draw.chance(200) => {
                    let (from, to) = (draw.between(1, 5), draw.between(1, 5));
                    let [from, to] = [from, to].map(|x| u16::try_from(x).expect("it is small"));
                    h.cut(&[from], &[to]);
                }
                _ => {}
            }
            if seed % 2 == 0
                && draw.chance(50)
                && let Some(at) = draw.pick(&h.cluster.serving())
            {
                let key = format!("{seed}-{round}");
                let host = host_of(at.addr);
                puts.insert(h.put(host, &key), (key, at.id));
            }
            h.advance_ms(draw.between(1, 100));
            for (id, (key, at)) in core::mem::take(&mut puts) {
                match h.take(id) {
                    None => {
                        puts.insert(id, (key, at));
                    }
                    Some(Some(Reply::Changed { .. })) => {
                        let ring = h.cluster.processes().find(|p| p.me.id == at).and_then(|p| p.ring);
                        acknowledged.push((key, ring));
                    }
                    Some(_) => {}
                }
            }
        }
        h.cluster.network().heal();
        h.advance_ms(10_000);
        h.cluster.network().set_conditions(NetworkConditions::reliable(Duration::from_millis(1)));
        h.advance_ms(5000);
        let mut sizes: BTreeMap<Option<RingId>, usize> = BTreeMap::new();
        for p in h.cluster.processes() {
            *sizes.entry(p.ring).or_default() += 1;
        }
        assert!(!sizes.contains_key(&None), "seed {seed}: a node is in no ring: {sizes:?}");
        let has_data = |ring: &Option<RingId>| acknowledged.iter().any(|(_, r)| r == ring);
        let is_left = |(ring, size): (&Option<RingId>, &usize)| *size == 1 && !has_data(ring);
        assert!(
            sizes.len() == 1 || !sizes.iter().any(is_left),
            "seed {seed}: an empty ring of one: {sizes:?}"
        );
        split += usize::from(sizes.len() > 1);
        written += acknowledged.len();
        for (key, ring) in acknowledged {
            let at = h.cluster.processes().find(|p| p.ring == ring).map(|p| host_of(p.me.addr));
            let at = at.unwrap_or_else(|| panic!("seed {seed}: a ring with data is gone: {sizes:?}"));
            assert!(h.has(at, &key), "seed {seed}: {key:?} is lost");
        }
    }
    println!("{split} of 150 ended with several rings; {written} writes");
}

/// The fault that currently affects a host, and when it ends.
enum HostFault {
    Paused(NodeId, Time),
    Down(u16, Time),
    Leaves(u16, RequestId),
}

/// Once a second node has joined, random nodes pause, crash or leave, one at a time, and then return. A crash
/// happens only when the ring is fully replicated and can tolerate it.
#[test]
#[ignore = "slow, but in the gate"]
fn single_pauses_crashes_and_leaves_never_split_the_ring() {
    let (mut written, mut fault_counts) = (0, [0; 3]);
    for seed in crate::sample(1..141) {
        let mut h = Hosts::new(seed);
        let mut draw = SimRng::new(seed, RngStream::Nemesis);
        let count = u16::try_from(draw.between(3, 5)).expect("it is small");
        let known = [vec![1], vec![1, 2, 3], (1..=count).collect()];
        let known = draw.pick(&known).expect("there are some");
        h.start(1, &known, draw.chance(500));
        for host in 2..=count {
            h.advance_ms(draw.between(1, 300) * u64::from(draw.chance(600)));
            h.start(host, &known, false);
        }
        while h
            .cluster
            .ring()
            .is_none_or(|ring| h.cluster.processes().filter(|p| p.ring == Some(ring)).count() < 2)
        {
            h.advance_ms(5);
        }
        let end = h.cluster.now() + draw.millis(500, 20_000);
        let mut fault = None;
        let (mut puts, mut acknowledged) = (BTreeMap::new(), Vec::new());
        while fault.is_some() || h.cluster.now() < end {
            let now = h.cluster.now();
            if fault.is_none() {
                let all: Vec<_> = h.cluster.processes().map(|p| p.me).collect();
                let node = draw.pick(&all).expect("some run");
                let host = host_of(node.addr);
                let duration = draw.heavy_tailed(Duration::from_secs(2)).min(Duration::from_secs(15));
                let is_healthy =
                    h.rings().len() == 1 && h.cluster.replication_health(&BTreeSet::new()).is_settled();
                let others = h.cluster.replication_health(&BTreeSet::from([node.id]));
                fault = match draw.below(10) {
                    0..=2 => {
                        h.cluster.pause(node.id);
                        Some(HostFault::Paused(node.id, now + duration))
                    }
                    3 | 4 if is_healthy && others.spare_min >= 0 => {
                        h.cluster.crash(node.id);
                        Some(HostFault::Down(host, now + duration * u32::from(draw.chance(600))))
                    }
                    5 if is_healthy => {
                        let leave = h.submit(host, Request::Leave);
                        Some(HostFault::Leaves(host, leave))
                    }
                    _ => None,
                };
                match fault {
                    Some(HostFault::Paused(..)) => fault_counts[0] += 1,
                    Some(HostFault::Down(..)) => fault_counts[1] += 1,
                    Some(HostFault::Leaves(..)) => fault_counts[2] += 1,
                    None => {}
                }
            }
            if draw.chance(100)
                && let Some(at) = draw.pick(&h.cluster.serving())
            {
                let key = format!("{seed}-{now:?}");
                puts.insert(h.put(host_of(at.addr), &key), key);
            }
            h.advance_ms(draw.between(1, 100));
            if let Some(HostFault::Leaves(host, leave)) = fault
                && h.take(leave).is_some()
            {
                h.start(host, &known, false);
                fault = None;
            }
            for (id, key) in core::mem::take(&mut puts) {
                match h.take(id) {
                    None => {
                        puts.insert(id, key);
                    }
                    Some(Some(Reply::Changed { .. })) => acknowledged.push(key),
                    Some(_) => {}
                }
            }
            match fault {
                Some(HostFault::Paused(node, until)) if until <= h.cluster.now() => {
                    h.cluster.resume(node).expect("no invariant is violated");
                    fault = None;
                }
                Some(HostFault::Down(host, until)) if until <= h.cluster.now() => {
                    h.start(host, &known, false);
                    fault = None;
                }
                _ => {}
            }
        }
        h.until("one ring", |h| h.is_fully_replicated(usize::from(count)));
        written += acknowledged.len();
        for key in acknowledged {
            assert!(h.has(1, &key), "seed {seed}: {key:?} is lost");
        }
    }
    println!(
        "{written} writes; {} paused, {} crashed, {} left",
        fault_counts[0], fault_counts[1], fault_counts[2]
    );
    assert!(fault_counts.iter().all(|t| *t > 10), "{fault_counts:?}");
}
