//! Nodes that keep running with a stalled or full disk, or that keep crashing.

use super::support::{assert_has_all, config, ring, write_keys};
use core::time::Duration;
use dht::Config;
use messages::api::Impairment;
use messages::{Failure, Reply};
use sim::hosts::{Hosts, durable_config};
use std::assert_matches;

fn replacing_ring(count: u16) -> Hosts {
    ring(Hosts::with(1, Config { replace_after: Duration::from_secs(10), ..durable_config() }), count)
}

/// Demands that writes to every partition succeed at the first try.
fn assert_writes(h: &mut Hosts, host: u16) {
    let pending: Vec<_> = (0..64).map(|key| h.put(host, &format!("key {key}"))).collect();
    for id in pending {
        let reply = h.reply(id);
        assert_matches!(reply, Some(Reply::Changed { .. }));
    }
}

/// Runs until no partition has the node at `sick` as a member.
fn await_replacement(h: &mut Hosts, sick: u16) {
    let id = h.at(sick);
    let has_it = |h: &Hosts, host| h.node(host).partitions().any(|p| p.log.members().contains(id));
    h.until("the impaired member is replaced", |h| (1..sick).all(|host| !has_it(h, host)));
    h.advance_ms(2000);
}

#[test]
fn a_stalled_member_is_reported_by_the_others_and_then_replaced() {
    let mut h = replacing_ring(4);
    h.cluster.stall_disk(4, true);
    assert_writes(&mut h, 1);
    h.advance_ms(3000);
    let (sick, status) = (h.status(4).node, h.status(1));
    assert_eq!(status.availability.impaired, [(sick, Impairment::DiskStalled)]);
    assert!(status.tolerated_failures == 0 && !status.is_fully_replicated);

    await_replacement(&mut h, 4);
    assert_eq!(h.status(1).tolerated_failures, 1);
    h.cut_power(2);
    h.advance_ms(2000);
    assert_writes(&mut h, 1);
}

/// The successor's ballot deposes the leader, but never reaches the other members.
#[test]
fn a_stalled_leader_that_hands_over_to_a_stalled_member_is_succeeded() {
    for offset in 1..5 {
        let mut h = ring(Hosts::with(1, Config { replication_factor: 5, ..config() }), 5);
        let leader = (1..=5).find(|host| h.leads(*host)).expect("there is a leader");
        let [successor, healthy] = [offset, offset % 4 + 1].map(|n| (leader + n - 1) % 5 + 1);
        h.cluster.stall_disk(leader, true);
        h.write(healthy, "before");
        h.advance_ms(900);
        h.cluster.stall_disk(successor, true);
        h.advance_ms(5000);
        assert_writes(&mut h, healthy);
    }
}

/// Nothing announces that a silent member answers again, so the leader has to keep looking for a successor.
#[test]
fn a_stalled_leader_hands_over_although_the_others_were_silent_when_it_looked_for_a_successor() {
    for silent_from_ms in (700..=2200).step_by(100) {
        let mut h = ring(Hosts::with(1, Config { partitions: 4, ..config() }).with_own_logs(), 3);
        h.advance_ms(3000);
        assert!(h.node(3).partitions().any(|p| p.log.is_leader()));
        h.cluster.stall_disk(3, true);
        (0..8).for_each(|key| _ = h.put(1, &format!("key {key}")));
        // So the leader is still trying to hand over when the silence begins.
        let lost_transfers = h.mute(&[3], &[1, 2], "TransferLeadership");
        h.advance_ms(silent_from_ms);
        let silence = h.cut(&[1, 2], &[3]);
        h.advance_ms(450);
        h.reconnect(silence);
        h.reconnect(lost_transfers);
        h.advance_ms(2000);
        assert!(h.node(3).partitions().all(|p| !p.log.is_leader()), "silent from {silent_from_ms} ms");
    }
}

/// The member that has recovered still avoids leading, but the quorum needs its vote.
#[test]
fn a_stalled_leader_hands_over_although_another_member_has_just_recovered_from_a_stall() {
    let mut h = ring(Hosts::with(1, Config { partitions: 8, ..config() }).with_own_logs(), 3);
    h.cluster.stall_disk(2, true);
    assert_writes(&mut h, 1);
    h.advance_ms(3000);
    h.cluster.stall_disk(2, false);
    h.advance_ms(1000);
    assert!(h.node(3).partitions().any(|p| p.log.is_leader()));
    h.cluster.stall_disk(3, true);
    assert_writes(&mut h, 1);
    h.advance_ms(2000);
    let began = h.cluster.now();
    assert_writes(&mut h, 1);
    let took = h.cluster.now().since(began);
    assert!(took < Duration::from_secs(2), "the writes took {took:?}");
}

/// The placement of some partitions keeps only the absent one of their members.
#[test]
fn learners_redirect_to_the_leader_while_a_member_is_absent() {
    let mut h = ring(Hosts::with(1, Config { partitions: 64, ..durable_config() }), 3);
    h.cut_power(3);
    for host in 4..=7 {
        h.start_durable(host, &[1]);
    }
    h.advance_ms(15_000);
    for host in [1, 2, 4, 5, 6, 7] {
        assert_writes(&mut h, host);
    }
}

#[test]
fn one_full_disk_refuses_no_write_and_its_node_is_replaced() {
    let mut h = replacing_ring(5);
    h.cluster.set_nearly_full(5, true);
    h.advance_ms(2500);
    assert!(h.node(5).partitions().all(|p| !p.log.is_leader()));
    assert_writes(&mut h, 1);
    assert_writes(&mut h, 5);
    await_replacement(&mut h, 5);

    h.cluster.set_nearly_full(5, false);
    h.until("it leads again", |h| h.node(5).partitions().any(|p| p.log.is_serving()));
}

#[test]
fn writes_are_refused_when_the_members_with_space_are_no_quorum() {
    let mut h = ring(Hosts::with(1, config()), 3);
    (2..=3).for_each(|host| h.cluster.set_nearly_full(host, true));
    h.advance_ms(2500);
    let id = h.put(1, "key");
    assert_eq!(h.reply(id), Some(Reply::Failed(Failure::Full)));
    assert!(h.has(1, "first"));
    let status = h.status(1);
    assert!(status.is_fully_replicated, "a full disk loses no replica");
    assert_eq!(status.tolerated_failures, 0);
}

#[test]
fn a_replica_that_cannot_store_a_snapshot_does_not_silence_its_node() {
    return_with_a_full_disk(false, 1);
    // The node's session was closed in another partition, which retains no entries while it is joined.
    return_with_a_full_disk(true, 2);
}

fn return_with_a_full_disk(shares_logs: bool, behind: usize) {
    let config = Config { shares_logs, log_bytes_max: 1 << 10, ..durable_config() };
    let mut h = ring(Hosts::with_segment_bytes(1, config, 32 << 10), 3);
    let keys = write_keys(&mut h, 1, "key", 40);
    h.advance_ms(1000);
    h.cut_power(3);
    (0..100).for_each(|_| h.write(1, "large"));
    let large = store::Change::Put {
        value: store::Value::string(&"x".repeat(200 << 10)),
        condition: store::Condition::Always,
    };
    h.call(1, messages::Request::Change { key: store::Key::new(b"large"), change: large });
    h.cluster.set_nearly_full(3, true);
    let disk = h.volume(3).disk();
    disk.set_capacity(Some(disk.used_bytes()));
    h.restart(&[3]);
    h.advance_ms(3000);
    assert_eq!(h.status(3).durability.partitions_recovering, behind, "only those need a snapshot");
    h.cut_power(2);
    h.advance_ms(2000);
    let pending: Vec<_> = keys.iter().map(|key| h.submit(1, sim::hosts::get(key))).collect();
    let served = pending.into_iter().filter(|id| matches!(h.reply(*id), Some(Reply::Value { .. }))).count();
    assert!(served >= 32, "{served} of 40 keys can be read");
}

#[test]
fn a_node_that_keeps_crashing_stops_getting_leadership_back() {
    let mut h = ring(Hosts::with(1, config()), 3);
    let [sick, ..] = h.roles();
    let mut has_led = Vec::new();
    for _ in 0..5 {
        h.cut_power(sick);
        h.advance_ms(1000);
        h.restart(&[sick]);
        h.advance_ms(3900);
        has_led.push(h.leads(sick));
    }
    assert_eq!(has_led, [true, false, false, false, false]);
    h.until("it leads once it stays up", |h| h.leads(sick));
}

#[test]
fn a_leave_fails_if_an_impaired_node_would_have_to_take_its_replicas() {
    let mut h = replacing_ring(4);
    h.cluster.set_nearly_full(3, true);
    h.advance_ms(2500);
    assert_eq!(h.call(4, messages::Request::Leave), Reply::Left { is_clean: false });
    h.until("the node is a member again", |h| h.node(4).phase() == messages::api::Phase::Member);
}

#[test]
fn a_slow_leave_does_not_fail_because_of_the_leaving_nodes_own_disk() {
    let mut h = Hosts::durable_ring(1, 4);
    h.write(1, "first");
    let snapshots = h.mute(&[1, 2, 3, 4], &[1, 2, 3], "SnapshotChunk");
    h.cluster.set_nearly_full(4, true);
    h.advance_ms(2500);
    assert_eq!(h.call(4, messages::Request::Leave), Reply::Left { is_clean: false });
    h.advance_ms(5000);
    let status = h.status(4);
    assert_eq!((status.phase, status.availability.impaired.len()), (messages::api::Phase::Leaving, 1));
    h.reconnect(snapshots);
    h.leave(4);
}

#[test]
fn a_gateway_knows_that_an_absent_member_has_not_been_replaced() {
    let mut h = ring(Hosts::with(1, config()), 3);
    h.start_gateway(4, &[1]);
    assert!(h.has(4, "first"));
    h.cut_power(3);
    h.advance_ms(3 * u64::try_from(config().replace_after.as_millis()).expect("it is short"));
    assert!(!h.status(1).is_fully_replicated);
    assert!(!h.status(4).is_fully_replicated);
}

/// Advances time while a host runs for only a twentieth of it. The period differs from those of its timers.
fn advance_throttled(h: &mut Hosts, host: u16, millis: u64) {
    let node = h.at(host);
    for _ in 0..millis / 137 {
        h.cluster.pause(node);
        h.advance_ms(130);
        h.cluster.resume(node).expect("no invariant is violated");
        h.advance_ms(7);
    }
}

#[test]
fn a_slow_leader_does_not_hand_over_to_nodes_that_keep_crashing() {
    let mut h = ring(Hosts::with(1, config()), 3);
    let [preferred, slow, other] = h.roles();
    for host in [preferred, other].repeat(7) {
        h.cut_power(host);
        h.advance_ms(1000);
        h.restart(&[host]);
        h.advance_ms(1500);
    }
    assert!(h.leads(slow));
    advance_throttled(&mut h, slow, 30_000);
    assert!(!h.status(other).degraded.is_empty(), "the slow node counts as degraded");
    assert!(h.leads(slow));
}

#[test]
#[ignore = "slow"]
fn the_outdated_hints_of_a_node_without_files_lead_no_request_in_a_circle() {
    for seed in 1..=4 {
        let config = Config { partitions: 64, replace_after: Duration::from_mins(10), ..durable_config() };
        let mut h = ring(Hosts::with(seed, config), 3);
        let keys = write_keys(&mut h, 2, "key", 200);
        h.cluster.lose_files(1);
        // The new nodes displace the leaders that the sick node remembers.
        (4..=8).for_each(|host| _ = h.start_durable(host, &[2]));
        h.advance_ms(20_000);
        (2..=8).for_each(|host| assert_has_all(&mut h, host, &keys));
    }
}

#[test]
fn a_write_succeeds_although_its_session_was_closed_and_its_first_attempt_is_lost() {
    let mut h = ring(Hosts::with(1, config()), 3);
    h.start_gateway(4, &[1]);
    h.write(4, "before");
    h.isolate(4);
    h.advance_ms(45_000);
    h.heal();
    h.advance_ms(10_000);
    assert!(h.has(4, "before"));
    let [leader, ..] = h.roles();
    h.cut_power(leader);
    let id = h.put(4, "after");
    let reply = h.reply(id);
    assert_matches!(reply, Some(Reply::Changed { .. }));
}
