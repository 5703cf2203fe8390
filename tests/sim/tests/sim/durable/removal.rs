//! Absent nodes, `kvnode remove`, and forced recovery.

use super::support::{assert_has_all, config, hosts, ring, write_keys};
use core::time::Duration;
use dht::Config;
use messages::api::{RecoveryReport, RemoveOutcome};
use messages::{Reply, Request};
use ring::NodeId;
use sim::hosts::{Hosts, put};
use sim::volume::Exit;
use std::assert_matches;

fn remove_when_absent(h: &mut Hosts, host: u16, node: NodeId) {
    h.advance_ms(2000);
    assert_matches!(h.remove(host, node), RemoveOutcome::Removed(_));
}

fn assert_is_turned_away(h: &mut Hosts, host: u16) {
    h.until("the removed node exits", |h| !h.is_running(host));
    assert_eq!(h.exit(host), Some(Exit::Retired));
    assert_eq!(h.start_from(host, host, &[]), Err(Exit::Retired));
}

#[test]
fn a_ring_of_two_is_unavailable_until_its_absent_node_is_removed_and_salvaged() {
    let mut h = ring(hosts(), 2);
    let other = h.at(2);
    assert_matches!(h.remove(1, other), RemoveOutcome::IsLive(_));
    // Another process at its address proves nothing.
    h.start(2, &[1], false);
    assert_matches!(h.call(1, put("refused")), Reply::Failed(_));
    h.advance_ms(2000);
    assert_matches!(h.remove(1, other), RemoveOutcome::Pending(_));
    assert_eq!(salvage(&mut h, 1).absent, []);
    h.write(1, "accepted");
    assert!(h.has(1, "first"));
}

#[test]
fn two_halves_of_a_ring_cannot_remove_each_other() {
    for (size, replication_factor) in [(2, 3), (4, 4)] {
        let mut h = ring(Hosts::with(1, Config { replication_factor, ..config() }), size);
        let (one, other): (Vec<u16>, Vec<u16>) = (1..=size).partition(|host| host % 2 == 1);
        h.separate(&[&one[..], &[5]].concat(), &[&other[..], &[6]].concat());
        h.advance_ms(3000);
        // A new node on each side is no member of any partition, so it makes no majority.
        h.start_durable(5, &[1]);
        h.start_durable(6, &[2]);
        h.advance_ms(3000);
        for (at, removed) in [(1, &other), (5, &other), (2, &one), (6, &one)] {
            for host in removed {
                assert_matches!(h.remove(at, h.at(*host)), RemoveOutcome::Pending(_), "{host} at {at}");
            }
        }
        h.advance_ms(12_000);
        for host in [1, 2] {
            assert_matches!(h.call(host, put("refused")), Reply::Failed(_));
        }
        h.heal();
        h.until("the ring is whole", |h| h.is_fully_replicated(usize::from(size) + 2));
    }
}

#[test]
fn a_member_that_is_removed_long_after_it_failed_is_dropped_from_its_partitions() {
    let mut h = ring(hosts(), 3);
    let removed = h.at(3);
    h.cut_power(3);
    h.advance_ms(2 * u64::try_from(config().replace_after.as_millis()).expect("it is short"));
    remove_when_absent(&mut h, 1, removed);
    h.until("the partition drops it", |h| h.is_fully_replicated(2));
}

#[test]
fn absent_and_removed_nodes_are_remembered_for_longer_than_gossip_is() {
    let mut h = ring(hosts(), 3);
    let (absent, removed) = (h.at(2), h.at(3));
    h.cut_power(3);
    remove_when_absent(&mut h, 1, removed);
    h.until("the partition drops it", |h| h.is_fully_replicated(2));
    h.cut_power(2);
    h.advance_ms(2000);
    // Twice the time after which the member table forgets a node.
    h.cluster.jump_clock(h.at(1), Duration::from_hours(2), true).expect("nothing is violated");
    h.advance_ms(10_000);
    let Reply::Members(members) = h.call(1, Request::Members) else { panic!("there are no members") };
    assert!(members.iter().all(|m| m.info.node.id != removed), "the member table has forgotten it");

    h.cut_power(1);
    h.restart(&[1]);
    h.advance_ms(2000);
    assert_eq!(h.status(1).durability.absent.iter().map(|n| n.id).collect::<Vec<_>>(), [absent]);
    h.restart(&[3]);
    assert_is_turned_away(&mut h, 3);
    h.restart(&[2]);
    assert!(h.has(2, "first"));
}

#[test]
fn a_member_that_was_down_during_a_removal_learns_of_it_and_passes_it_on() {
    // Two of five members are no quorum, so the removal is final.
    let mut h = ring(Hosts::with(1, Config { replication_factor: 5, ..config() }), 5);
    let removed = h.at(3);
    h.cut_power(2);
    h.cut_power(3);
    remove_when_absent(&mut h, 1, removed);
    h.restart(&[2]);
    h.write(2, "key");
    h.cut_all_power();
    h.restart(&[2, 3]);
    assert_is_turned_away(&mut h, 3);
}

/// NATS #7545.
#[test]
fn removing_a_node_that_is_only_cut_off_loses_no_write() {
    let mut h = ring(Hosts::with(1, Config { partitions: 8, ..config() }), 5);
    let mut keys = write_keys(&mut h, 5, "before", 16);
    let removed = h.at(5);
    let cut = h.isolate(5);
    let cut_off: Vec<_> = (0..16).map(|i| h.put(5, &format!("cut off {i}"))).collect();
    keys.extend(write_keys(&mut h, 1, "during", 16));
    remove_when_absent(&mut h, 1, removed);
    // A member dies while the replicas are rebuilt.
    h.step_until("a reconfiguration is proposed", |h| {
        h.node(2).partitions().any(|p| p.log.undecided().next().is_some())
    });
    h.cut_power(2);
    h.advance_ms(500);
    h.restart(&[2]);
    keys.extend(write_keys(&mut h, 2, "after", 16));
    for id in cut_off {
        assert_matches!(h.reply(id), Some(Reply::Failed(_)));
    }

    h.restart(&[5]);
    h.reconnect(cut);
    assert_is_turned_away(&mut h, 5);
    h.until("the ring is whole", |h| h.is_fully_replicated(4));
    assert_has_all(&mut h, 3, &keys);
}

fn salvage(h: &mut Hosts, host: u16) -> RecoveryReport {
    let Reply::Recovered(report) = h.call(host, Request::ForceRecovery { is_dry_run: false }) else {
        panic!("host {host} did not report on the recovery")
    };
    *report
}

#[test]
fn forced_recovery_waits_until_no_old_quorum_can_return() {
    let mut h = ring(hosts(), 3);
    let lost = [h.at(1), h.at(2)];
    h.cut_power(1);
    h.cut_power(2);
    h.advance_ms(2000);
    for (blockers, node) in [2, 1].into_iter().zip(lost) {
        assert_eq!(salvage(&mut h, 3).absent.len(), blockers);
        assert_eq!(h.status(3).recovery_epoch, 0);
        assert_matches!(h.remove(3, node), RemoveOutcome::Pending(_));
    }
    assert_eq!(salvage(&mut h, 3).absent, []);
    h.write(3, "salvaged");

    h.cut_power(3);
    h.restart(&[3, 1, 2]);
    [1, 2].into_iter().for_each(|host| assert_is_turned_away(&mut h, host));
    assert!(h.has(3, "first") && h.has(3, "salvaged"));
    assert_eq!(h.status(3).recovery_epoch, 1);
}

#[test]
fn nodes_that_have_left_do_not_keep_a_removal_pending() {
    let mut h = ring(Hosts::with(1, Config { partitions: 16, ..config() }), 4);
    for host in 6..=10 {
        h.start(host, &[1], false);
        h.advance_ms(1000);
        h.call(host, Request::Leave);
    }
    // This node learns of them only from gossip.
    h.start_durable(5, &[1]);
    h.advance_ms(10_000);
    let lost = h.at(2);
    h.cut_power(2);
    remove_when_absent(&mut h, 5, lost);
}
