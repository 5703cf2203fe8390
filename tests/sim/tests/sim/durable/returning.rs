//! Nodes that return as the pods of a StatefulSet do: with an empty volume, or with one that is out of date.

use super::support::{assert_has_all, config, ring, write_keys};
use core::time::Duration;
use dht::Config;
use ring::NodeId;
use sim::hosts::Hosts;
use sim::orchestrator::{Orchestrator, Signal};

const REPLACE_AFTER: Duration = Duration::from_secs(10);

fn hosts(seed: u64, partitions: u32) -> Hosts {
    Hosts::with(seed, Config { partitions, replace_after: REPLACE_AFTER, ..config() })
}

fn holds_replicas(h: &Hosts, id: NodeId) -> bool {
    h.cluster.memberships().values().any(|members| members.contains(id))
}

/// Ends the process of host 1, and at once starts one with an empty volume at `host`. It must not be ready
/// while a partition still counts on the lost volume.
fn assert_ready_only_when_rebuilt(seed: u64, nodes: u16, signal: Signal, host: u16) {
    let all: Vec<u16> = (1..=nodes).collect();
    let mut h = ring(hosts(seed, 16), nodes);
    let (keys, lost) = (write_keys(&mut h, 2, "key", 16), h.at(1));
    assert!(holds_replicas(&h, lost));
    match signal {
        Signal::Kill => h.crash(1),
        Signal::Terminate => _ = h.stop(1),
    }
    h.start_from(host, 100, &all).expect("it starts");
    let (mut orchestrator, end) =
        (Orchestrator::new(&all, signal, REPLACE_AFTER), h.cluster.now() + REPLACE_AFTER * 2);
    let case = format!("seed {seed}, {nodes} nodes, {signal:?}, host {host}");
    while !orchestrator.is_ready(&mut h, host) {
        assert!(h.cluster.now() < end, "{case}: it is never ready: {:?}", h.status(host));
        h.advance_ms(20);
    }
    assert!(!holds_replicas(&h, lost), "{case}: it is ready too early: {:?}", h.status(host));
    h.crash(2);
    assert_has_all(&mut h, host, &keys);
}

#[test]
fn a_node_with_an_empty_volume_is_unready_until_the_replicas_of_the_lost_one_are_rebuilt() {
    assert_ready_only_when_rebuilt(4, 5, Signal::Kill, 50);
}

#[test]
#[ignore = "slow, but in the gate"]
fn an_empty_volume_delays_readiness_at_any_address_and_in_larger_rings() {
    for (seed, nodes) in [(1, 3), (2, 3), (3, 5), (4, 5), (5, 14)] {
        for (signal, host) in [(Signal::Kill, 1), (Signal::Kill, 50), (Signal::Terminate, 1)] {
            assert_ready_only_when_rebuilt(seed, nodes, signal, host);
        }
    }
}

/// Shrinks a ring of six to three, and starts the first node that stopped. Its record lists the other two as
/// members.
fn assert_old_volume_settles(seed: u64) {
    let mut h = ring(hosts(seed, 32), 6);
    let keys = write_keys(&mut h, 1, "key", 16);
    for host in 4..=6 {
        let id = h.at(host);
        h.stop(host);
        h.until("the node is replaced", |h| !holds_replicas(h, id));
    }
    h.advance_ms(3000);
    h.restart(&[4]);
    h.advance_ms(6000);
    for host in 1..=4 {
        let status = h.status(host);
        assert_eq!((status.holders, status.partitions_awaited), (4, 0), "seed {seed}: {status:?}");
        assert_eq!(status.durability.absent, [], "seed {seed}: {status:?}");
    }
    // A partition has no leader during the round trips in which it joins a shared log.
    let waited = h.until("the ring is fully replicated", |h| h.is_fully_replicated(4));
    assert!(waited < Duration::from_millis(50) && holds_replicas(&h, h.at(4)), "seed {seed}: {waited:?}");
    assert_has_all(&mut h, 4, &keys);
}

#[test]
fn a_node_with_an_old_volume_does_not_wait_for_members_that_were_replaced() {
    assert_old_volume_settles(1);
}

#[test]
#[ignore = "slow"]
fn old_volumes_settle_at_any_positions() {
    (2..=12).for_each(assert_old_volume_settles);
}

#[test]
fn a_returning_node_still_waits_for_an_absent_member_that_has_replicas() {
    let mut h = ring(hosts(1, 32), 5);
    let absent = h.at(5);
    h.stop(5);
    h.restart(&[4]);
    h.advance_ms(6000);
    (1..=4).for_each(|host| assert_eq!(h.status(host).holders, 5));
    assert!(holds_replicas(&h, absent));
}
