//! Stops during which something else goes wrong, and stops that must not wait for members which are gone.

use super::signals::{loaded_ring, reports, ring, signal, stop, write_values};
use crate::nodes::room;
use core::time::Duration;
use dht::Config;
use messages::api::StopReason;
use messages::{Reply, Request};
use sim::hosts::Hosts;
use std::assert_matches;

const PROMPTLY: Duration = Duration::from_secs(2);

/// A ring with a small value in each of its partitions, and the keys of those.
fn small_ring(count: u16, is_durable: bool) -> (Hosts, Vec<String>) {
    let mut h = ring(Config { partitions: 16, ..Config::default() }, count, is_durable);
    let keys = write_values(&mut h, 10);
    h.advance_ms(2000);
    (h, keys)
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_scale_in_outlasts_the_pause_of_a_staying_node_and_an_outage_of_the_network() {
    for (is_durable, is_outage) in [(true, false), (true, true), (false, false), (false, true)] {
        let (mut h, keys) = loaded_ring(Config::default(), is_durable);
        h.limit_rate(&[4, 5, 6], &[1, 2, 3], 200_000);
        let stops = signal(&mut h, &[4, 5, 6]);
        h.advance_ms(500);
        let paused = h.at(3);
        if is_outage {
            (1..=6).for_each(|host| _ = h.isolate(host));
        } else {
            h.cluster.pause(paused);
        }
        h.advance_ms(40_000);
        h.heal();
        h.cluster.resume(paused).expect("no violation");
        let left = reports(&mut h, stops);
        assert!(left.iter().all(|l| l.reason == StopReason::NotNeeded && l.without_quorum == 0), "{left:?}");
        h.time_to_read(1, &keys);
    }
}

#[test]
fn memory_only_nodes_keep_their_data_beyond_the_timeout_for_a_paused_member() {
    let config = Config { partitions: 16, stop_timeout: Duration::from_secs(12), ..Config::default() };
    let mut h = ring(config, 4, false);
    let (keys, paused) = (write_values(&mut h, 10), h.at(4));
    h.cluster.pause(paused);
    let stops = signal(&mut h, &[1, 2, 3]);
    h.advance_ms(40_000);
    assert!((1..=3).any(|host| h.is_running(host)));
    h.cluster.resume(paused).expect("no violation");
    let left = reports(&mut h, stops);
    assert!(left.iter().all(|l| l.without_quorum == 0), "{left:?}");
    h.time_to_read(4, &keys);
}

#[test]
fn a_node_keeps_the_last_copy_of_a_partition_without_a_quorum_until_that_is_salvaged() {
    let mut h = ring(Config { partitions: 1, ..Config::default() }, 4, false);
    let keys = write_values(&mut h, 10);
    h.advance_ms(2000);
    let (members, others): (Vec<u16>, Vec<u16>) = (1..=4).partition(|host| h.replica(*host).is_some());
    members[1..].iter().for_each(|host| h.crash(*host));
    h.advance_ms(35_000);
    let stops = signal(&mut h, &members[..1]);
    h.advance_ms(15_000);
    assert!(h.is_running(members[0]));
    let reply = h.call(others[0], Request::ForceRecovery { is_dry_run: false });
    assert_matches!(&reply, Reply::Recovered(report) if report.partitions_lost == 0);
    assert_eq!(reports(&mut h, stops)[0].without_quorum, 0);
    h.time_to_read(others[0], &keys);
}

#[test]
fn a_memory_only_node_does_not_outstay_its_timeout_for_data_on_the_disks_of_stopped_members() {
    let mut h =
        ring(Config { partitions: 8, stop_timeout: Duration::from_secs(12), ..Config::default() }, 2, true);
    h.start(3, &[1], false);
    h.start(4, &[1], false);
    write_values(&mut h, 10);
    h.advance_ms(8000);
    stop(&mut h, &[1, 2]);
    let (took, left) = stop(&mut h, &[3]);
    assert!(took < Duration::from_secs(13) && left[0].without_quorum > 0, "{took:?}, {left:?}");
}

#[test]
fn a_node_that_is_evicted_after_a_scale_in_stays_until_the_absent_member_is_replaced() {
    let (mut h, keys) = small_ring(4, true);
    stop(&mut h, &[4]);
    h.advance_ms(10_000);
    let (took, left) = stop(&mut h, &[3]);
    assert!(took < PROMPTLY && left[0].without_quorum == 0, "{took:?}, {left:?}");
    h.time_to_read(1, &keys);
}

#[test]
fn two_durable_nodes_are_enough_to_take_the_quorums_of_three_that_stop() {
    let (mut h, keys) = small_ring(5, true);
    let (_, left) = stop(&mut h, &[3, 4, 5]);
    assert!(left.iter().all(|l| l.without_quorum == 0), "{left:?}");
    h.time_to_read(1, &keys);
}

#[test]
fn no_memory_only_node_takes_the_replicas_of_durable_nodes_that_stop() {
    let (mut h, _) = small_ring(4, true);
    h.start(5, &[1], false);
    h.start(6, &[1], false);
    h.advance_ms(2000);
    let (took, _) = stop(&mut h, &[3, 4]);
    assert!(took < PROMPTLY, "{took:?}");
    assert_eq!([5, 6].map(|host| h.node(host).partitions().count()), [0, 0]);
}

#[test]
fn a_node_waits_for_a_member_that_has_just_crashed() {
    let (mut h, keys) = small_ring(3, true);
    h.crash(1);
    h.advance_ms(5000);
    let stops = signal(&mut h, &[2]);
    h.advance_ms(40_000);
    assert!(h.is_running(2) && h.has(3, &keys[0]));
    h.restart(&[1]);
    assert!(h.until("the node exits", |h| !h.is_running(2)) < PROMPTLY);
    assert_eq!(reports(&mut h, stops)[0].without_quorum, 0);
}

#[test]
fn a_node_waits_for_a_paused_member_in_a_ring_with_fewer_nodes_than_copies() {
    let mut h = ring(Config { partitions: 4, replication_factor: 5, ..Config::default() }, 3, true);
    let (keys, paused) = (write_values(&mut h, 10), h.at(1));
    h.cluster.pause(paused);
    let stops = signal(&mut h, &[2]);
    h.advance_ms(12_000);
    assert!(h.is_running(2) && h.has(3, &keys[0]));
    h.cluster.resume(paused).expect("no violation");
    assert_eq!(reports(&mut h, stops)[0].without_quorum, 0);
}

#[test]
fn a_node_waits_for_a_member_that_answers_but_lacks_its_replica() {
    let mut h = ring(Config { partitions: 1, log_bytes_max: 4 << 10, ..room::config(3) }, 3, true);
    let keys = room::fill(&mut h, 70);
    let [leader, lagging, stopping] = h.roles();
    let isolation = h.isolate(lagging);
    (0..200).for_each(|n| h.write(leader, &format!("later {n}")));
    h.limit_rate(&[leader, stopping], &[lagging], 25_000);
    h.reconnect(isolation);
    h.step_until("the stale records are dropped", |h| h.replica(lagging).is_none());
    let stops = signal(&mut h, &[stopping]);
    h.advance_ms(12_000);
    assert!(h.is_running(stopping) && h.has(leader, &keys[0]));
    assert_eq!(reports(&mut h, stops)[0].reason, StopReason::NotNeeded);
    h.time_to_read(leader, &keys[..1]);
}

#[test]
fn a_node_does_not_wait_for_a_member_that_was_gone_long_before_the_signal() {
    for (count, is_durable) in [(3, true), (2, false)] {
        let (mut h, _) = small_ring(count, is_durable);
        h.crash(1);
        h.advance_ms(32_000);
        let (took, left) = stop(&mut h, &[2]);
        assert!(took < PROMPTLY, "{took:?}");
        assert_eq!((left[0].reason, left[0].without_quorum), (StopReason::TooFewMembers, 16));
    }
}

#[test]
fn the_first_node_of_a_ring_that_was_shut_down_can_be_stopped_again_promptly() {
    let (mut h, _) = small_ring(3, true);
    stop(&mut h, &[1, 2, 3]);
    h.restart(&[1]);
    let (took, _) = stop(&mut h, &[1]);
    assert!(took < Duration::from_secs(5), "{took:?}");
}

#[test]
fn a_whole_ring_stops_promptly_node_by_node() {
    for (is_durable, pause_ms) in [(false, 0), (true, 0), (true, 5000)] {
        let (mut h, _) = small_ring(5, is_durable);
        for host in 1..=5 {
            let (took, left) = stop(&mut h, &[host]);
            assert!(took < PROMPTLY, "host {host}: {took:?}, {left:?}");
            h.advance_ms(pause_ms);
        }
    }
}

#[test]
fn two_nodes_that_miss_each_others_announcements_do_not_both_exit() {
    let (mut h, keys) = small_ring(4, true);
    h.mute(&[3, 4], &[3, 4], "Greeting");
    signal(&mut h, &[3, 4]);
    h.advance_ms(12_000);
    h.time_to_read(1, &keys);
}

#[test]
#[ignore = "slow, but in the gate"]
fn members_with_stalled_disks_do_not_count_as_stopping() {
    let mut h = Hosts::with(1, Config { partitions: 16, ..Config::default() }).formed_durable(6);
    let keys = write_values(&mut h, 10);
    (1..=3).for_each(|volume| h.cluster.stall_disk(volume, true));
    keys.iter().for_each(|key| _ = h.put(4, key));
    h.advance_ms(3000);
    let stops = signal(&mut h, &[4, 5, 6]);
    h.advance_ms(3000);
    (1..=3).for_each(|volume| h.cluster.stall_disk(volume, false));
    let left = reports(&mut h, stops);
    assert!(left.iter().all(|l| l.reason == StopReason::NotNeeded), "{left:?}");
    h.time_to_read(1, &keys);
}

#[test]
fn the_only_relay_of_a_quorum_stays_until_the_link_heals() {
    for is_durable in [true, false] {
        let (mut h, keys) = small_ring(3, is_durable);
        let cut = h.separate(&[1], &[2]);
        h.advance_ms(5000);
        let stops = signal(&mut h, &[3]);
        h.advance_ms(30_000);
        assert!(h.is_running(3));
        assert!([1, 2].iter().all(|host| h.time_to_read(*host, &keys) < PROMPTLY));
        h.reconnect(cut);
        assert!(h.until("the node exits", |h| !h.is_running(3)) < 2 * PROMPTLY);
        assert_eq!(reports(&mut h, stops)[0].without_quorum, 0);
    }
}

#[test]
fn the_only_relay_of_a_quorum_exits_at_its_timeout() {
    for is_durable in [true, false] {
        let stop_timeout = Duration::from_secs(20);
        let mut h = ring(Config { partitions: 4, stop_timeout, ..Config::default() }, 3, is_durable);
        let keys = write_values(&mut h, 10);
        h.separate(&[1], &[2]);
        h.advance_ms(5000);
        let (took, left) = stop(&mut h, &[3]);
        assert!(
            took < stop_timeout + PROMPTLY && left[0].reason == StopReason::TimedOut,
            "{took:?}, {left:?}"
        );
        assert_eq!(left[0].without_quorum, if is_durable { 4 } else { 0 });
        h.heal();
        h.time_to_read(1, &keys);
    }
}

#[test]
fn the_only_relay_to_a_member_is_replaced_where_that_member_would_be_needed() {
    for is_durable in [true, false] {
        let (mut h, keys) = small_ring(5, is_durable);
        h.separate(&[1], &[2, 3, 4]);
        h.advance_ms(5000);
        let (took, left) = stop(&mut h, &[5]);
        assert!(took < 5 * PROMPTLY && left[0].without_quorum == 0, "{took:?}, {left:?}");
        h.time_to_read(2, &keys);
    }
}

#[test]
fn a_relay_that_another_member_can_replace_exits_promptly_and_moves_no_replica() {
    let (mut h, keys) = small_ring(4, true);
    h.separate(&[1], &[2]);
    h.advance_ms(5000);
    let held = h.node(3).partitions().count();
    let (took, left) = stop(&mut h, &[3]);
    assert!(took < PROMPTLY && left[0].replicas == held, "{took:?}, {left:?}");
    h.time_to_read(1, &keys);
}
