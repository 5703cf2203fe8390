//! Nodes that join a large data set serve requests immediately, long before they hold any replica.

use super::counts::status;
use core::time::Duration;
use dht::Config;
use sim::hosts::{Hosts, PARTITIONS};
use sim::network::NetworkConditions;

/// One record per chunk and one transfer at a time, so that snapshots take as long as with gigabytes.
fn slow_snapshots() -> Config {
    Config {
        partitions: PARTITIONS,
        snapshot_chunk_bytes_max: 1,
        snapshot_in_flight_bytes_max: 1,
        ..Config::default()
    }
}

/// A ring of three with slow snapshots, and its keys.
fn filled_ring(seed: u64) -> (Hosts, Vec<String>) {
    let mut h = Hosts::with(seed, slow_snapshots());
    (1..=3).for_each(|host| {
        h.start(host, &[1], host == 1);
    });
    h.until("the ring formed", |h| h.is_fully_replicated(3));
    let keys: Vec<String> = (0..1600).map(|i| format!("key-{i}")).collect();
    for some in keys.chunks(200) {
        let puts: Vec<_> = some.iter().map(|key| h.put(1, key)).collect();
        puts.into_iter().for_each(|id| {
            h.reply(id);
        });
    }
    // Each chunk waits for the previous one's acknowledgement, so latency slows the transfer.
    h.cluster.network().set_conditions(NetworkConditions::reliable(Duration::from_millis(10)));
    (h, keys)
}

/// Lets host 3 run for a tenth of the next four seconds. Returns whether it then counts as degraded.
fn is_degraded_by_delays(h: &mut Hosts) -> bool {
    let third = h.at(3);
    for _ in 0..20 {
        h.cluster.pause(third);
        h.advance_ms(180);
        h.cluster.resume(third).expect("no invariant is violated");
        h.advance_ms(20);
    }
    !status(h, 1).degraded.is_empty()
}

#[test]
fn delays_while_a_node_sends_snapshots_do_not_cost_it_its_leaderships() {
    let (mut h, _) = filled_ring(3);
    assert!(is_degraded_by_delays(&mut h), "the same delays count at other times");
    let (mut h, _) = filled_ring(3);
    h.start(4, &[1], false);
    h.until("the node has joined", |h| h.cluster.serving().len() == 4);
    h.step_until("the snapshots have begun", |h| h.stats(3).snapshots_outgoing > 0);
    assert!(!is_degraded_by_delays(&mut h));
}

#[test]
fn a_new_node_finds_replicas_outside_the_target_placement() {
    for seed in crate::sample(3..6) {
        let (mut h, keys) = filled_ring(seed);
        (4..=9).for_each(|host| {
            h.start(host, &[1], false);
        });
        h.until("all nodes have joined", |h| h.cluster.serving().len() == 9);
        let has_nothing = h.cluster.processes().any(|p| p.machine.partitions().count() == 0);
        assert!(has_nothing, "seed {seed}: the snapshots finished before the first read");
        let some: Vec<String> = keys.iter().step_by(50).cloned().collect();
        for host in 4..=9 {
            let took = h.time_to_read(host, &some);
            println!("seed {seed}, host {host}: read after {took:?}");
            assert!(took < Duration::from_secs(1), "seed {seed}, host {host}: read after {took:?}");
        }
    }
}
