//! An orchestrator that follows the health checks loses no data, however full the ring is.

use super::room::{MEMORY_BYTES, config, fill};
use core::time::Duration;
use dht::Config;
use messages::api::layout::LayoutChange;
use ring::layout::PlacementRule;
use sim::hosts::Hosts;
use sim::orchestrator::{Orchestrator, Signal};
use sim::release::Release;

const START_PERIOD: Duration = Duration::from_secs(15);

fn assert_survives_restart(mut h: Hosts, hosts: &[u16], percent: usize, signal: Signal) {
    let keys = fill(&mut h, percent);
    assert_eq!(Orchestrator::new(hosts, signal, START_PERIOD).restart_all(&mut h), Ok(()));
    h.time_to_read(1, &keys);
    h.until("every partition has its replicas", |h| h.is_fully_replicated(hosts.len()));
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_nearly_full_ring_of_three_keeps_its_data() {
    for (partitions, signal) in [(1, Signal::Kill), (16, Signal::Kill), (16, Signal::Terminate)] {
        let h = Hosts::with(1, Config { partitions, ..config(3) }).formed(3);
        assert_survives_restart(h, &[1, 2, 3], 95, signal);
    }
}

/// A restarted node has another id and so another placement: some of its former replicas go to the other
/// nodes.
#[test]
#[ignore = "slow"]
fn a_nearly_full_ring_of_five_keeps_its_data() {
    for (seed, signal) in [(1, Signal::Kill), (2, Signal::Terminate)] {
        assert_survives_restart(Hosts::with(seed, config(3)).formed(5), &[1, 2, 3, 4, 5], 88, signal);
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_nearly_full_durable_ring_keeps_its_data() {
    let h = Hosts::with(1, Config { partitions: 4, ..config(3) }).formed_durable(3);
    assert_survives_restart(h, &[1, 2, 3], 92, Signal::Terminate);
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_nearly_full_ring_keeps_its_data_through_an_upgrade() {
    for partitions in [1, 16] {
        let mut h = Hosts::with(1, Config { partitions, ..config(3) });
        h.install(&[1, 2, 3], Release::Previous);
        let mut h = h.formed(3);
        h.install(&[1, 2, 3], Release::Current);
        assert_survives_restart(h, &[1, 2, 3], 95, Signal::Kill);
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_restart_halts_at_a_node_that_has_no_room_for_a_missing_replica() {
    let mut h = Hosts::with(1, config(3)).formed(4);
    let keys = fill(&mut h, 88);
    let mut orchestrator = Orchestrator::new(&[1, 2, 3], Signal::Kill, START_PERIOD);
    // A short-lived successor proves the death of host 4, so that its partitions continue with two members.
    h.mute(&[1, 2, 3], &[4], "SnapshotChunk");
    h.start(4, &[1], false);
    h.advance_ms(2000);
    h.crash(4);
    h.advance_ms(5000);
    assert_eq!(orchestrator.restart_all(&mut h), Err(1));
    let status = h.status(1);
    assert!(status.availability.awaited_without_room > 0, "{status:?}");
    // Snapshots are admitted by their encoded size, so the last ones add the overhead of their keys to 102 %.
    // A returning replica is admitted without its overhead, while the status adds the allocator's rounding.
    let bytes: usize = h.node(1).partitions().map(|p| p.records.bytes()).sum();
    assert!(bytes <= MEMORY_BYTES * 103 / 100, "{bytes} bytes: {status:?}");
    h.time_to_read(2, &keys);
}

#[test]
fn a_restarted_node_is_unready_until_another_has_received_its_former_replica() {
    let all = [1, 2, 3, 4, 5];
    let mut h = Hosts::with(1, Config { partitions: 1, ..Config::default() }).formed(5);
    h.write(1, "key");
    // On successors, a node that restarts in place always gets its replicas back.
    h.change_layout(1, LayoutChange { copies: None, rule: Some(PlacementRule::Scattered) });
    h.advance_ms(3000);
    for round in 1..=30 {
        let host = all.into_iter().find(|host| h.replica(*host).is_some()).expect("a member");
        let mut orchestrator = Orchestrator::new(&all, Signal::Kill, START_PERIOD);
        let snapshots = h.mute(&all, &all, "SnapshotChunk");
        h.start(host, &all, false);
        for _ in 0..100 {
            assert!(!orchestrator.is_ready(&mut h, host), "round {round}: {:?}", h.status(host));
            h.advance_ms(50);
        }
        h.reconnect(snapshots);
        h.advance_ms(5000);
        assert!(orchestrator.is_ready(&mut h, host), "round {round}");
        if h.replica(host).is_none() {
            return;
        }
    }
    panic!("the replica always returned to its host");
}
