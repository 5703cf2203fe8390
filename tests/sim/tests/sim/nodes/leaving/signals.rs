//! Rings that grow by starts, and shrink by SIGTERM.

use crate::nodes::room::{config, fill};
use core::time::Duration;
use dht::Config;
use messages::api::{StopReason, StopReport};
use messages::{Event, Reply, Request, RequestId};
use ring::members::MemberState;
use sim::hosts::Hosts;
use sim::workload::key_per_partition;
use std::assert_matches;
use std::collections::BTreeSet;
use store::{Change, Condition, Value};

const TEN_SECONDS: Duration = Duration::from_secs(10);
const LARGE_VALUE_BYTES: usize = 32_000;

/// Writes a value of this size into each partition, and returns the keys.
pub(super) fn write_values(h: &mut Hosts, value_bytes: usize) -> Vec<String> {
    let keys = key_per_partition(h.cluster.config_mut(), "key");
    for (_, key) in &keys {
        let change = Change::Put { value: Value::bytes(&vec![1; value_bytes]), condition: Condition::Always };
        assert_matches!(h.call(1, Request::Change { key: key.clone(), change }), Reply::Changed { .. });
    }
    keys.iter().map(|(_, key)| String::from_utf8_lossy(key.as_bytes()).into_owned()).collect()
}

/// Sends SIGTERM to these hosts at once.
pub(super) fn signal(h: &mut Hosts, hosts: &[u16]) -> Vec<RequestId> {
    hosts.iter().map(|host| h.submit(*host, Request::Stop)).collect()
}

/// Waits until the stops have ended, and returns what the nodes have left behind.
pub(super) fn reports(h: &mut Hosts, stops: Vec<RequestId>) -> Vec<StopReport> {
    let report = |id| match h.reply(id) {
        Some(Reply::Stopped(report)) => report,
        other => panic!("a stop was answered {other:?}"),
    };
    stops.into_iter().map(report).collect()
}

/// Stops these hosts at once. Returns the time until all have exited, and what they have left behind.
pub(super) fn stop(h: &mut Hosts, hosts: &[u16]) -> (Duration, Vec<StopReport>) {
    let stops = signal(h, hosts);
    let took = h.until("the nodes exit", |h| !hosts.iter().any(|host| h.is_running(*host)));
    (took, reports(h, stops))
}

pub(super) fn ring(config: Config, count: u16, is_durable: bool) -> Hosts {
    let mut h = Hosts::with(1, config);
    h.cluster.set_records_check_interval(1024);
    if is_durable { h.formed_durable(count) } else { h.formed(count) }
}

/// A ring of six with 2 MB, whose last three hosts are to be stopped.
pub(super) fn loaded_ring(config: Config, is_durable: bool) -> (Hosts, Vec<String>) {
    let mut h = ring(Config { partitions: 64, ..config }, 6, is_durable);
    let keys = write_values(&mut h, LARGE_VALUE_BYTES);
    h.advance_ms(2000);
    (h, keys)
}

#[test]
fn a_durable_node_exits_promptly_whenever_its_disk_stalls_during_the_stop() {
    for delay_ms in [0, 100, 200, 400] {
        let mut h = ring(Config::default(), 3, true);
        let stops = signal(&mut h, &[3]);
        h.advance_ms(delay_ms);
        h.cluster.stall_disk(3, true);
        let took = h.until("the node exits", |h| !h.is_running(3));
        assert!(took < TEN_SECONDS, "it took {took:?} with a stall after {delay_ms} ms");
        assert_eq!(reports(&mut h, stops)[0].reason, StopReason::NotNeeded);
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn nodes_stay_for_as_long_as_a_slow_link_needs_for_their_quorums() {
    for is_durable in [false, true] {
        let (mut h, keys) = loaded_ring(Config::default(), is_durable);
        h.limit_rate(&[4, 5, 6], &[1, 2, 3], 50_000);
        let (took, left) = stop(&mut h, &[4, 5, 6]);
        assert!(took > TEN_SECONDS, "the link was not the limit: {took:?}");
        assert!(left.iter().all(|u| u.without_quorum == 0), "{left:?}");
        h.time_to_read(1, &keys);
        h.until("the rest is copied", |h| h.is_fully_replicated(3));
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn durable_nodes_do_not_take_the_stalled_disks_of_the_others_for_a_stop_of_the_whole_ring() {
    let (mut h, keys) = loaded_ring(Config::default(), true);
    h.limit_rate(&[4, 5, 6], &[1, 2, 3], 100_000);
    (4..=6).for_each(|host| _ = h.submit(host, Request::Stop));
    h.advance_ms(500);
    (1..=3).for_each(|volume| h.cluster.stall_disk(volume, true));
    h.until("all three disks have stalled", |h| {
        (1..=3).all(|host| h.events(host).contains(&Event::DiskStalled(true)))
    });
    (1..=3).for_each(|volume| h.cluster.stall_disk(volume, false));
    h.until("the nodes exit", |h| !(4..=6).any(|host| h.is_running(host)));
    h.time_to_read(1, &keys);
}

#[test]
#[ignore = "slow, but in the gate"]
fn durable_nodes_hand_over_to_members_whose_disks_stalled_before_the_signal() {
    for (stalled, stall_ms) in [(1..=3, 0), (1..=3, 12_000), (1..=6, 12_000)] {
        let (mut h, keys) = loaded_ring(Config::default(), true);
        stalled.clone().for_each(|volume| h.cluster.stall_disk(volume, true));
        keys.iter().for_each(|key| _ = h.put(4, key));
        h.until("all three disks have stalled", |h| {
            (1..=3).all(|host| h.events(host).contains(&Event::DiskStalled(true)))
        });
        h.advance_ms(100);
        (4..=6).for_each(|host| _ = h.submit(host, Request::Stop));
        h.advance_ms(stall_ms);
        assert!((4..=6).all(|host| h.is_running(host)), "a node exited during the stall of {stalled:?}");
        stalled.for_each(|volume| h.cluster.stall_disk(volume, false));
        h.until("the nodes exit", |h| !(4..=6).any(|host| h.is_running(host)));
        h.time_to_read(1, &keys);
    }
}

/// The time suffices only for the last copies. The other partitions keep their quorums by dropping one member
/// after another.
#[test]
#[ignore = "slow, but in the gate"]
fn last_copies_move_first_and_nodes_that_run_out_of_time_give_up_in_turn() {
    let (mut h, keys) =
        loaded_ring(Config { stop_timeout: Duration::from_secs(16), ..Config::default() }, false);
    let staying = [1, 2, 3].map(|host| h.at(host));
    let is_last = |m: &&&paxos::Membership| !staying.iter().any(|id| m.contains(*id));
    let last_copies = h.cluster.memberships().values().filter(is_last).count();
    assert!(last_copies >= 8, "only {last_copies} last copies");
    // Each node orders only its own transfers, so each has its own link.
    for host in 4..=6 {
        h.limit_rate(&[host], &[1, 2, 3], last_copies * LARGE_VALUE_BYTES / 6);
    }
    let (took, left) = stop(&mut h, &[4, 5, 6]);
    assert!(
        took < Duration::from_secs(17) && left.iter().any(|l| l.reason == StopReason::TimedOut),
        "{took:?}"
    );
    h.time_to_read(1, &keys);
}

#[test]
#[ignore = "slow, but in the gate"]
fn nodes_whose_replicas_fit_nowhere_exit_within_ten_seconds_and_cost_no_quorum() {
    for steps in [&[&[6][..], &[5]][..], &[&[6], &[5], &[4]], &[&[5, 6]]] {
        let mut h = ring(config(3), 6, false);
        let keys = fill(&mut h, 80);
        for hosts in steps {
            let (took, left) = stop(&mut h, hosts);
            assert!(took < TEN_SECONDS, "{hosts:?} of {steps:?}: {took:?}");
            assert!(left.iter().all(|l| l.replicas > 0 && l.without_quorum == 0), "{left:?}");
            h.advance_ms(5000);
        }
        assert!(h.cluster.memberships().values().any(|m| m.nodes.len() == 1), "no quorum was at stake");
        let status = h.status(1);
        assert!(!status.is_fully_replicated && status.partitions_without_quorum == 0, "{status:?}");
        h.time_to_read(1, &keys);
    }
}

#[test]
fn a_node_that_no_quorum_needs_exits_within_ten_seconds_and_is_proved_dead() {
    let mut h = ring(Config { partitions: 8, ..Config::default() }, 4, false);
    let (keys, all) = (write_values(&mut h, 10), [1, 2, 3, 4]);
    h.mute(&all, &all, "SnapshotChunk");
    let (took, left) = stop(&mut h, &[4]);
    assert!(took < TEN_SECONDS && left[0].replicas > 0, "{took:?}, {left:?}");
    h.advance_ms(1000);
    assert!(h.cluster.memberships().values().any(|m| m.nodes.len() == 2));
    assert!(h.cluster.replication_health(&BTreeSet::new()).membership_mismatch.is_none());
    h.time_to_read(1, &keys);
}

#[test]
fn a_member_that_is_silent_now_and_then_keeps_no_durable_node_beyond_ten_seconds() {
    let mut h = ring(Config { partitions: 32, ..Config::default() }, 4, true);
    write_values(&mut h, 2 * LARGE_VALUE_BYTES);
    h.advance_ms(2000);
    h.limit_rate(&[1, 2, 3, 4], &[1, 2, 3], 60_000);
    for second in 0..10 {
        let cut = h.cut(&[1], &[2, 3, 4]);
        h.advance_ms(400);
        if second == 0 {
            h.submit(4, Request::Stop);
        }
        h.advance_ms(20);
        h.reconnect(cut);
        h.advance_ms(580);
    }
    assert!(!h.is_running(4));
}

#[test]
fn a_last_copy_that_no_member_takes_is_kept_until_a_second_signal_and_then_reported() {
    let stop_timeout = Duration::from_secs(20);
    let mut h =
        ring(Config { partitions: 8, replication_factor: 1, stop_timeout, ..Config::default() }, 2, false);
    write_values(&mut h, 10);
    h.advance_ms(2000);
    let held = h.node(2).partitions().count();
    h.mute(&[2], &[1], "SnapshotChunk");
    signal(&mut h, &[2]);
    h.advance_ms(40_000);
    assert!(h.is_running(2));
    let (_, left) = stop(&mut h, &[2]);
    let StopReport { reason, replicas, without_quorum, last_copies, .. } = left[0];
    assert_eq!((reason, replicas, without_quorum, last_copies), (StopReason::Interrupted, held, held, held));
    h.advance_ms(5000);
    assert_eq!(h.status(1).partitions_without_quorum, held);
}

#[test]
fn a_second_signal_ends_the_handover_with_an_announcement() {
    let mut h = ring(Config { partitions: 8, ..Config::default() }, 4, false);
    write_values(&mut h, 10);
    let (all, stopped) = ([1, 2, 3, 4], h.at(4));
    h.mute(&all, &all, "SnapshotChunk");
    h.submit(4, Request::Stop);
    h.advance_ms(500);
    assert!(stop(&mut h, &[4]).0 < Duration::from_secs(1));
    let Reply::Members(members) = h.call(1, Request::Members) else { panic!("there are no members") };
    assert!(members.iter().any(|m| m.info.node.id == stopped && m.info.state == MemberState::Left));
}

#[test]
fn a_whole_ring_and_a_single_durable_node_stop_promptly() {
    for (is_durable, hosts) in [(false, &[1, 2, 3, 4, 5][..]), (true, &[1, 2, 3, 4, 5]), (true, &[2])] {
        let mut h = ring(Config { partitions: 8, ..Config::default() }, 5, is_durable);
        write_values(&mut h, 10);
        let (took, left) = stop(&mut h, hosts);
        assert!(took < Duration::from_secs(1), "{hosts:?}: {took:?}, {left:?}");
        let reason = if hosts.len() == 1 { StopReason::NotNeeded } else { StopReason::TooFewMembers };
        assert!(left.iter().all(|l| l.reason == reason && l.replicas > 0), "{left:?}");
    }
}

fn snapshots_installed(h: &mut Hosts, hosts: impl Iterator<Item = u16>) -> usize {
    hosts.map(|host| usize::try_from(h.stats(host).totals.snapshots_installed).expect("small")).sum()
}

fn replicas(h: &Hosts, hosts: impl Iterator<Item = u16>) -> usize {
    hosts.map(|host| h.node(host).partitions().count()).sum()
}

#[test]
#[ignore = "slow, but in the gate"]
fn each_replica_is_copied_once_when_nodes_arrive_in_a_series_and_stop_together() {
    for is_durable in [false, true] {
        let mut h = ring(Config { partitions: 64, ..Config::default() }, 3, is_durable);
        write_values(&mut h, 1000);
        h.advance_ms(2000);
        let before = snapshots_installed(&mut h, 1..=3);
        for host in 4..=12 {
            _ = if is_durable { h.start_durable(host, &[1]) } else { h.start(host, &[1], false) };
            h.advance_ms(150);
        }
        h.advance_ms(8000);
        let (copied, moved) = (snapshots_installed(&mut h, 1..=12) - before, replicas(&h, 4..=12));
        assert!(moved > 128 && copied <= moved * 105 / 100, "{copied} snapshots for {moved} moves");

        let before = snapshots_installed(&mut h, 1..=3);
        stop(&mut h, &Vec::from_iter(4..=12));
        h.until("the rest is copied", |h| h.is_fully_replicated(3));
        let copied = snapshots_installed(&mut h, 1..=3) - before;
        assert!(copied <= moved * 105 / 100, "{copied} snapshots for {moved} moves back");
    }
}
