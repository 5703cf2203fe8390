//! Disks that are slow, or stall for good.

use super::support::{ALL, assert_has_all, config, ring, write_keys};
use core::time::Duration;
use dht::Config;
use messages::Reply;
use sim::hosts::{Hosts, durable_config, get};
use std::collections::BTreeSet;

#[test]
fn elections_end_on_disks_that_are_slower_than_the_election_delay() {
    const PARTITIONS: u32 = 32;
    let are_all_led = |h: &Hosts| {
        let replicas = h.cluster.processes().flat_map(|p| p.machine.partitions());
        let led: BTreeSet<_> = replicas.filter(|p| p.log.is_serving()).map(|p| p.id).collect();
        u32::try_from(led.len()) == Ok(PARTITIONS)
    };
    for latency in [100, 200, 700].map(Duration::from_millis) {
        let mut h = Hosts::with_sync_latency(1, Config { partitions: PARTITIONS, ..config() }, latency);
        for host in ALL {
            h.start_durable(host, &ALL);
        }
        let at_bootstrap = h.until("every partition has a leader", are_all_led);
        let keys = write_keys(&mut h, 1, "key", 2);
        h.cut_all_power();
        h.restart(&[2, 3]);
        let at_restart = h.until("every partition has a leader again", are_all_led);
        assert!(
            at_bootstrap.max(at_restart) < latency * 60,
            "{at_bootstrap:?}, {at_restart:?} at {latency:?}"
        );
        assert_has_all(&mut h, 2, &keys);
    }
}

#[test]
#[ignore = "slow"]
fn a_node_whose_disk_stays_stalled_holds_back_a_bounded_number_of_messages() {
    // A shared log would have one election for all partitions.
    let mut h = ring(Hosts::with(1, Config { partitions: 256, ..config() }).with_own_logs(), 3);
    h.cluster.stall_disk(2, true);
    // Without a quorum, the first node keeps asking for promises: about 5,000 in this time.
    h.cut_power(3);
    h.advance_ms(60_000);
    let promises =
        |h: &mut Hosts| h.cluster.coverage().reached().get("message Promise").copied().unwrap_or(0);
    let before = promises(&mut h);
    h.isolate(2);
    h.cluster.stall_disk(2, false);
    h.advance_ms(100);
    let released = promises(&mut h) - before;
    assert!((3000..=4096).contains(&released), "{released} promises waited for the disk");
    h.heal();
    h.write(1, "key");
}

/// Lets one sync of each of these hosts take this long.
fn sync_slowly(h: &mut Hosts, hosts: &[u16], latency_ms: u64) {
    hosts.iter().for_each(|host| h.cluster.stall_disk(*host, true));
    h.advance_ms(latency_ms);
    for host in hosts {
        let in_flight = |h: &mut Hosts| h.volume(*host).batch_in_flight().map(|(batch, _)| batch.number);
        let batch = in_flight(h);
        h.cluster.stall_disk(*host, false);
        h.step_until("the sync ends", |h| batch.is_none() || in_flight(h) != batch);
        h.cluster.stall_disk(*host, true);
    }
}

/// Reads and writes at host 3 during this many slow syncs. Returns how many of those operations failed.
fn failures_during(h: &mut Hosts, syncs: usize, slow: &[u16], latency_ms: u64) -> usize {
    let mut pending = Vec::new();
    for _ in 0..syncs {
        for key in (0..12).map(|n| format!("key {n:03}")) {
            pending.extend([h.submit(3, get(&key)), h.put(3, &key)]);
        }
        sync_slowly(h, slow, latency_ms);
    }
    (0..4).for_each(|_| sync_slowly(h, slow, latency_ms));
    pending
        .into_iter()
        .filter(|id| !matches!(h.reply(*id), Some(Reply::Value { .. } | Reply::Changed { .. })))
        .count()
}

fn ring_with_sessions() -> Hosts {
    let mut h = ring(Hosts::with(1, Config { partitions: 8, ..config() }), 3);
    write_keys(&mut h, 3, "key", 12);
    h
}

#[test]
fn slow_members_that_the_quorum_needs_keep_serving() {
    let mut h = ring_with_sessions();
    assert_eq!(failures_during(&mut h, 10, &[1, 2], 1500), 0);
    assert!(h.node(1).partitions().any(|p| p.log.is_serving()));
}

#[test]
fn an_election_waits_for_the_slow_vote_that_it_needs() {
    let mut h = ring_with_sessions();
    failures_during(&mut h, 3, &[1, 2], 1500);
    h.cut_power(1);
    failures_during(&mut h, 2, &[2], 1500);
    assert_eq!(failures_during(&mut h, 5, &[2], 1500), 0);
}

#[test]
fn a_member_that_is_slow_to_sync_leads_again_when_its_disk_has_recovered() {
    let mut h = ring_with_sessions();
    assert_eq!(failures_during(&mut h, 20, &[1], 300), 0);
    assert!(h.node(1).partitions().all(|p| !p.log.is_leader()));
    h.cluster.stall_disk(1, false);
    h.until("it leads again", |h| h.node(1).partitions().any(|p| p.log.is_serving()));
}

#[test]
fn slow_disks_at_all_nodes_are_no_loss_of_the_quorum() {
    let mut h = ring_with_sessions();
    failures_during(&mut h, 5, &ALL, 1500);
    (0..12).for_each(|n| _ = h.put(3, &format!("key {n:03}")));
    h.advance_ms(2400);
    let status = h.status(1);
    assert!(status.availability.impaired.len() >= 2 && status.is_serving(), "{status:?}");
}

#[test]
fn a_follower_learns_of_a_decision_that_waited_for_the_leaders_own_sync() {
    let config =
        Config { partitions: 1, leader_tick_interval: Duration::from_millis(20), ..durable_config() };
    let mut h = Hosts::with(1, config).with_own_logs().formed_durable(2);
    h.advance_ms(5000);
    let (leader, follower) = if h.leads(1) { (1, 2) } else { (2, 1) };
    h.write(leader, "session");
    h.advance_ms(2000);
    h.cluster.stall_disk(leader, true);
    h.put(leader, "late");
    h.advance_ms(100);
    assert!(h.log(follower).last() > h.log(leader).chosen(), "only the leader's vote is missing");
    h.cluster.stall_disk(leader, false);
    h.advance_ms(2000);
    assert!(h.has_applied(leader, "late"));
    assert!(h.has_applied(follower, "late"));
}
