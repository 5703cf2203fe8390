//! Partitions with the same members share a log, and lose nothing when they join or leave it.

use super::support::{
    ALL, assert_detects_with, assert_has_all, put_item, revision, write_and_stop, write_keys,
};
use core::time::Duration;
use dht::Config;
use dht::partition::Partition;
use messages::api::RemoveOutcome;
use messages::{Message, Reply, Request, RequestId};
use paxos::PaxosBody;
use sim::Machine;
use sim::hosts::{Hosts, durable_config, get, put};
use sim::release::Release;
use std::assert_matches;
use store::{Change, CollectionEdit, Condition, Key, LeaseId, Value};

const PARTITIONS: u32 = 4;

/// A write of 1 KiB is large, and a partition joins again after three seconds.
fn config() -> Config {
    Config {
        partitions: PARTITIONS,
        shares_logs: true,
        sharing_delay: Duration::from_millis(50),
        undecided_bytes_max: 64 << 10,
        ..durable_config()
    }
}

fn shared<M: Machine>(h: &Hosts<M>, host: u16) -> Option<&Partition> {
    h.node(host).core()?.shared_logs().next()
}

fn joined<M: Machine>(h: &Hosts<M>, host: u16) -> usize {
    h.node(host).partitions().filter(|p| p.log.shared_log().is_some() && p.log.leader().is_some()).count()
}

fn await_sharing<M: Machine>(h: &mut Hosts<M>, hosts: &[u16]) {
    h.until("all partitions have joined", |h| {
        hosts.iter().all(|host| joined(h, *host) == h.node(*host).partitions().count())
            && h.is_fully_replicated(hosts.len())
    });
}

/// A ring of three durable nodes that share one log, and in which every gateway has its sessions.
fn ring<M: Machine>(h: Hosts<M>) -> (Hosts<M>, Vec<String>) {
    let mut h = h.formed_durable(3);
    await_sharing(&mut h, &ALL);
    let keys = ALL.iter().flat_map(|host| write_keys(&mut h, *host, &format!("key {host}"), 12)).collect();
    h.advance_ms(500);
    (h, keys)
}

fn count<M: Machine>(h: &mut Hosts<M>, kind: &str) -> u64 {
    h.cluster.coverage().reached().get(format!("message {kind}").as_str()).copied().unwrap_or(0)
}

fn memberships<M: Machine>(h: &Hosts<M>, host: u16) -> Vec<u64> {
    h.node(host).partitions().map(|p| p.log.members().index).collect()
}

fn large_put(key: &str) -> Request {
    put_bytes(key, 2000)
}

/// Submits a write to each host, for keys that differ with `round`.
fn put_everywhere<M: Machine>(h: &mut Hosts<M>, round: usize) -> Vec<(String, RequestId)> {
    let keys = ALL.map(|host| (host, format!("round {round} at {host}")));
    keys.into_iter().map(|(host, key)| (key.clone(), h.put(host, &key))).collect()
}

/// Submits writes that the leader handles in one iteration of its loop.
fn put_together<M: Machine>(h: &mut Hosts<M>, keys: &[String]) -> Vec<(String, RequestId)> {
    let leader = h.at(h.roles()[0]);
    let ids = h
        .cluster
        .request_together(leader, keys.iter().map(|key| put(key)))
        .expect("no invariant is violated");
    keys.iter().cloned().zip(ids).collect()
}

fn acknowledged<M: Machine>(h: &mut Hosts<M>, writes: Vec<(String, RequestId)>) -> Vec<String> {
    let is_done = |(key, id)| matches!(h.reply(id), Some(Reply::Changed { .. })).then_some(key);
    writes.into_iter().filter_map(is_done).collect()
}

#[test]
fn a_new_ring_shares_one_log_within_seconds_and_keeps_it() {
    for (count, is_durable) in [(1, true), (3, true), (3, false)] {
        let h = Hosts::with(1, Config { shares_logs: true, ..durable_config() });
        // This waits for the joins for a few seconds at most.
        let mut h = if is_durable { h.formed_durable(count) } else { h.formed(count) };
        assert!((1..=count).all(|host| joined(&h, host) == 16));

        let before = memberships(&h, 1);
        let keys = write_keys(&mut h, 1, "key", 40);
        h.advance_ms(10_000);
        assert_has_all(&mut h, count, &keys);
        assert_eq!(memberships(&h, 1), before);
        assert_eq!((h.stats(1).partitions_joined, h.stats(1).log_entries), (16, 0));
    }
}

#[test]
fn every_node_names_the_leader_of_the_shared_log_as_the_preferred_one() {
    let (mut h, keys) = ring(Hosts::with(1, config()));
    let leader = h.at(h.roles()[0]);
    for (key, host) in keys.iter().zip(ALL.into_iter().cycle()) {
        let reply = h.call(host, Request::Locate { key: Key::new(key.as_bytes()) });
        let Reply::Located(location) = reply else { panic!("{reply:?}") };
        assert_eq!(
            location.replicas[usize::from(location.preferred_slot)].1.map(|node| node.id),
            Some(leader)
        );
    }
}

#[test]
fn the_writes_to_many_partitions_take_one_entry() {
    let (mut h, keys) = ring(Hosts::with(1, config()));
    let [a, ..] = h.roles();
    let chosen = |h: &Hosts| shared(h, a).expect("it has the log").log.chosen();
    let before = chosen(&h);
    let writes = put_together(&mut h, &keys);
    assert_eq!(acknowledged(&mut h, writes), keys);
    assert!(chosen(&h) - before == 1, "{} entries", chosen(&h) - before);
}

#[test]
fn a_failed_leader_causes_one_election_and_the_others_go_on_sharing() {
    let (mut h, keys) = ring(Hosts::with(1, config()));
    let [a, b, c] = h.roles();
    let elections = |h: &mut Hosts| h.stats(b).totals.elections_won + h.stats(c).totals.elections_won;
    let before = (elections(&mut h), memberships(&h, b));
    h.cut_power(a);
    let later = write_keys(&mut h, b, "later", 20);
    assert_eq!((elections(&mut h) - 1, memberships(&h, b)), before);

    h.advance_ms(70_000);
    assert_eq!(joined(&h, c), 4);
    let chunks = count(&mut h, "SnapshotChunk");
    h.restart(&[a]);
    await_sharing(&mut h, &ALL);
    assert_has_all(&mut h, a, &[keys, later].concat());
    assert_eq!(count(&mut h, "SnapshotChunk"), chunks, "it catches up from the log");
}

#[test]
fn a_large_write_is_sent_once_and_takes_only_its_partition_out_for_a_while() {
    let (mut h, _) = ring(Hosts::with(1, config()));
    let [a, b, _] = h.roles();
    // The gateway has a session in this key's partition.
    h.write(b, "large");
    let attempts = count(&mut h, "Attempt");
    assert_matches!(h.call(b, large_put("large")), Reply::Changed { .. });
    assert_eq!((count(&mut h, "Attempt") - attempts, joined(&h, a)), (1, 3));
    h.advance_ms(2000);
    assert_eq!(joined(&h, a), 3);
    await_sharing(&mut h, &ALL);
    assert!(h.has(a, "large"));
}

/// Strikes `events` events after a partition has begun to leave its shared log, or to join it again. Returns
/// false if the change is over by then.
fn strike_during_change(is_join: bool, events: usize, fault: usize) -> bool {
    let (mut h, mut keys) = ring(Hosts::with(1, config()));
    let roles = h.roles();
    let large = h.submit(roles[0], large_put("large"));
    let mut writes = vec![("large".to_owned(), large)];
    let is_sealed =
        |h: &mut Hosts| ALL.iter().any(|host| h.node(*host).partitions().any(|p| p.log.is_sealed()));
    if is_join {
        h.advance_ms(1000);
    }
    h.step_until("the change begins", is_sealed);
    writes.extend((0..4).flat_map(|round| put_everywhere(&mut h, round)));
    (0..events).for_each(|_| h.step());
    let is_over = !is_sealed(&mut h) && h.is_fully_replicated(3);

    let host = roles[fault % 3];
    match fault / 3 {
        0 => h.cut_power(host),
        1 => _ = h.isolate(host),
        _ => h.cut_all_power(),
    }
    keys.extend(acknowledged(&mut h, writes));
    // Any two members have every acknowledged write, and serve every partition.
    let others: Vec<u16> = ALL.into_iter().filter(|other| *other != host).collect();
    h.restart(&others.iter().copied().filter(|other| !h.is_running(*other)).collect::<Vec<_>>());
    assert_has_all(&mut h, others[0], &keys);
    keys.extend(write_keys(&mut h, others[1], "later", 12));

    h.heal();
    h.restart(&[host]);
    await_sharing(&mut h, &ALL);
    assert_has_all(&mut h, host, &keys);
    h.cluster.check_all_records().expect("the replicas are equal");
    !is_over
}

/// Tries each of the nine faults at every `stride`-th event, or one of them in turn.
fn strike_at_each_step(stride: usize, tries_all_faults: bool) {
    for is_join in [false, true] {
        let is_under_way = |step: &usize| {
            let faults = if tries_all_faults { 0..9 } else { step % 9..step % 9 + 1 };
            faults.filter(|fault| strike_during_change(is_join, step * stride, *fault)).count() > 0
        };
        let steps = (0..).take_while(is_under_way).count();
        assert!(steps * stride >= 15, "the change takes only {steps} steps");
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_fault_during_a_join_or_a_release_loses_nothing() {
    strike_at_each_step(5, false);
}

#[test]
#[ignore = "slow"]
fn no_fault_at_any_step_of_a_join_or_a_release_loses_anything() {
    strike_at_each_step(1, true);
}

fn lose_the_reports_of_one_member<M: Machine>(h: Hosts<M>) {
    let (mut h, keys) = ring(h);
    let [a, _, c] = h.roles();
    h.call(a, large_put("large"));
    h.step_until("it joins again", |h| {
        ALL.iter().any(|host| h.node(*host).partitions().any(|p| p.log.is_sealed()))
    });
    // The partition's own leader may be any member, so the one that misses the `Join` is chosen now.
    let is_sealed = |host: u16| h.node(host).partitions().any(|p| p.log.is_sealed());
    let late = if is_sealed(c) { h.roles()[1] } else { c };
    h.hold(
        &ALL,
        &[late],
        |message| matches!(message, Message::Log { partition, .. } if !partition.is_shared_log()),
    );
    h.until("the partition has no leader", |h| !h.node(a).partitions().all(|p| p.log.leader().is_some()));
    h.until("the join is cancelled", |h| {
        h.node(a).partitions().any(|p| p.log.shared_log().is_none() && p.log.leader().is_some())
    });
    assert_has_all(&mut h, a, &keys);
    h.heal();
    await_sharing(&mut h, &ALL);
}

#[test]
fn a_join_that_a_member_misses_is_cancelled() {
    lose_the_reports_of_one_member(Hosts::with(1, config()));
    assert_detects_with(config(), "joins-reported", "adoption", lose_the_reports_of_one_member);
}

/// The followers act as if they had dropped the shared log, as they do once they have forgotten a leader that was paused.
#[test]
fn a_leader_invites_no_partition_on_the_strength_of_old_votes() {
    let (mut h, _) = ring(Hosts::with(1, config()));
    let [a, b, c] = h.roles();
    h.call(a, large_put("large"));
    h.advance_ms(1000);
    h.hold(
        &[a],
        &[b, c],
        |message| matches!(message, Message::Log { partition, .. } if partition.is_shared_log()),
    );
    let before = memberships(&h, a);
    h.advance_ms(6000);
    assert!(shared(&h, a).is_some_and(|shared| shared.log.is_steady()));
    assert_eq!((memberships(&h, a), joined(&h, a)), (before, 3));
    assert!(h.has(b, "large"));
    h.heal();
    await_sharing(&mut h, &ALL);
}

fn cut_off_a_follower<M: Machine>(h: Hosts<M>) {
    let (mut h, _) = ring(h);
    let [a, _, c] = h.roles();
    let cut = h.isolate(c);
    let keys = write_keys(&mut h, a, "later", 20);
    h.advance_ms(3000);
    assert_eq!(
        h.node(c).partitions().filter(|p| p.log.shared_log().is_some()).count(),
        4,
        "a log was reopened"
    );
    h.reconnect(cut);
    assert_has_all(&mut h, c, &keys);
}

#[test]
fn only_a_release_reopens_the_own_log_of_a_partition() {
    cut_off_a_follower(Hosts::with(1, config()));
    assert_detects_with(config(), "release-logged", "one state per index", cut_off_a_follower);
}

/// The leader truncates its log for lack of memory.
fn with_short_log() -> Config {
    Config { log_bytes_max: 4 << 10, ..config() }
}

fn return_after_truncation<M: Machine>(h: Hosts<M>, loses_leader: bool) {
    let (mut h, mut keys) = ring(h);
    let [a, b, c] = h.roles();
    h.cut_power(c);
    h.call(a, large_put("large"));
    keys.extend(write_keys(&mut h, a, "later", 100));
    assert!(shared(&h, b).is_some_and(|shared| shared.log.catch_up_bytes().is_none()));
    if loses_leader {
        h.cut_power(a);
    }
    h.restart(&[c]);
    assert_has_all(&mut h, c, &keys);
    if loses_leader {
        keys.extend(write_keys(&mut h, c, "last", 12));
        h.restart(&[a]);
    }
    await_sharing(&mut h, &ALL);
    h.cut_all_power();
    h.restart(&[a, c]);
    assert_has_all(&mut h, c, &keys);
}

#[test]
fn a_member_that_has_missed_truncated_entries_catches_up_also_without_the_leader() {
    return_after_truncation(Hosts::with(1, with_short_log()), false);
    return_after_truncation(Hosts::with(1, with_short_log()), true);
    for mutation in ["skip-awaits-data", "releases-remembered"] {
        assert_detects_with(with_short_log(), mutation, "one table per index", |h| {
            return_after_truncation(h, true)
        });
    }
}

fn restart_from_checkpoints_of_all_ages<M: Machine>(h: Hosts<M>) {
    let (mut h, mut keys) = ring(h);
    for round in 0..4 {
        keys.extend(write_keys(&mut h, 1, &format!("round {round}"), 25));
        write_and_stop(&mut h, 2, "last");
        h.cut_all_power();
        h.restart(&ALL);
    }
    assert_has_all(&mut h, 3, &keys);
    let reached = h.cluster.coverage().reached();
    assert!(reached["checkpoint of a shared log"] > 6 && reached["checkpoint"] > 24, "{reached:?}");
}

#[test]
#[ignore = "slow, but in the gate"]
fn partitions_replay_the_shared_log_from_checkpoints_of_any_age() {
    restart_from_checkpoints_of_all_ages(Hosts::with(1, config()));
    assert_detects_with(config(), "parts-stored", "restart", restart_from_checkpoints_of_all_ages);
    assert_detects_with(config(), "bases-kept", "restart", restart_from_checkpoints_of_all_ages);
}

fn write_together<M: Machine>(h: Hosts<M>) {
    let (mut h, keys) = ring(h);
    put_together(&mut h, &keys);
    h.advance_ms(500);
}

#[test]
fn a_replica_with_half_of_an_entry_is_detected() {
    assert_detects_with(config(), "parts-whole", "synced quorum", write_together);
}

#[test]
fn a_deposed_leader_serves_no_read_of_a_partition_that_it_has_released() {
    let (mut h, _) = ring(Hosts::with(1, Config { partitions: 1, ..config() }));
    let [a, b, c] = h.roles();
    // The others decide the release and resume the partition's log. They still answer the leadership checks.
    h.hold(&[b, c], &[a], |message| matches!(message, Message::Log { .. }));
    h.put(b, "announced");
    h.submit(a, large_put("large"));
    h.until("the release is proposed", |h| h.log(a).is_sealed());
    let read = h.submit(a, get("announced"));
    h.advance_ms(300);
    assert_eq!(h.take(read), None);
    h.heal();
    assert_matches!(h.reply(read), Some(Reply::Value { .. }));
}

fn write_behind_the_back_of_the_leader<M: Machine>(h: Hosts<M>) {
    // Memory-only followers know that an entry is decided when it arrives.
    let mut h = h.formed(3);
    let [a, b, c] = h.roles();
    ALL.iter().for_each(|host| h.write(*host, "key"));
    h.hold(&[b, c], &[a], |message| matches!(message, Message::Log { .. }));
    h.submit(a, large_put("large"));
    h.until("the partition's own log has a leader", |h| h.leads(b) || h.leads(c));
    let leader = if h.leads(b) { b } else { c };
    let Reply::Changed { version: written, .. } = h.call(leader, put("key")) else {
        panic!("the write fails")
    };
    assert!(h.log(a).is_sealed());

    let read = h.submit(a, get("key"));
    h.advance_ms(300);
    h.heal();
    let reply = h.reply(read);
    assert_matches!(reply, Some(Reply::Value { version, .. }) if version == written, "a stale read");
}

#[test]
fn a_read_at_the_shared_logs_leader_has_what_the_own_log_has_decided_after_the_release() {
    let config = || Config { partitions: 1, ..config() };
    write_behind_the_back_of_the_leader(Hosts::with(1, config()));
    assert_detects_with(config(), "release-ends-reads", "a stale read", write_behind_the_back_of_the_leader);
}

#[test]
fn one_node_that_refuses_shared_logs_has_all_partitions_released() {
    for role in [0, 2] {
        let (mut h, keys) = ring(Hosts::with(1, config()));
        let host = h.roles()[role];
        h.cluster.config_mut().shares_logs = false;
        h.restart(&[host]);
        h.until("all are released", |h| {
            ALL.iter().all(|host| joined(h, *host) == 0) && h.is_fully_replicated(3)
        });
        h.advance_ms(2000);
        let before = memberships(&h, host);
        h.advance_ms(15_000);
        assert_eq!((memberships(&h, host), joined(&h, host)), (before, 0));
        assert_has_all(&mut h, host, &keys);

        h.cluster.config_mut().shares_logs = true;
        h.restart(&[host]);
        await_sharing(&mut h, &ALL);
    }
}

#[test]
fn nothing_is_shared_before_the_upgrade_is_finished() {
    let mut h = Hosts::with(1, config());
    h.install(&ALL, Release::Previous);
    let mut h = h.formed_durable(3);
    let keys = write_keys(&mut h, 1, "key", 12);
    h.install(&ALL, Release::Current);
    h.restart(&ALL);
    h.advance_ms(8000);
    assert!(ALL.iter().all(|host| shared(&h, *host).is_none()));
    h.finish_upgrade(1, false);
    await_sharing(&mut h, &ALL);
    assert_has_all(&mut h, 2, &keys);
}

#[test]
fn partitions_leave_their_log_to_move_and_the_logs_of_a_former_node_are_dropped() {
    let (mut h, keys) = ring(Hosts::with(1, Config { partitions: 16, ..config() }));
    h.start_durable(4, &[1]);
    h.until("the new node has replicas", |h| h.node(4).partitions().count() > 4);
    await_sharing(&mut h, &[1, 2, 3, 4]);
    h.advance_ms(3000);
    let leaders = [1, 2, 3, 4].map(|host| h.stats(host).partitions_led);
    assert!(leaders.iter().filter(|led| **led > 0).count() >= 3, "{leaders:?}");

    h.leave(1);
    await_sharing(&mut h, &[2, 3, 4]);
    h.until("one log is left", |h| {
        [2, 3, 4].iter().all(|host| h.node(*host).shared_logs().count() == 1) && h.are_disks_idle()
    });
    h.restart(&[2, 3, 4]);
    assert_has_all(&mut h, 4, &keys);
}

#[test]
fn a_salvage_keeps_the_parts_that_the_survivor_does_not_know_to_be_decided() {
    let (mut h, mut keys) = ring(Hosts::with(1, config()));
    let [a, b, c] = h.roles();
    let lost = [h.at(a), h.at(b)];
    h.mute(&[a], &[b], "Accept");
    write_and_stop(&mut h, a, "last");
    h.cut_power(a);
    h.cut_power(b);
    keys.push("last".to_owned());
    assert!(shared(&h, c).is_some_and(|shared| shared.log.undecided().next().is_some()));
    h.advance_ms(2000);
    for node in lost {
        assert_matches!(h.remove(c, node), RemoveOutcome::Pending(_));
    }
    h.call(c, Request::ForceRecovery { is_dry_run: false });
    assert_has_all(&mut h, c, &keys);
    await_sharing(&mut h, &[c]);
    h.restart(&[c]);
    assert_has_all(&mut h, c, &keys);
}

#[test]
fn a_salvage_spares_a_partition_whose_release_only_the_leader_knows() {
    let (mut h, _) = ring(Hosts::with(1, config()));
    let [a, b, c] = h.roles();
    h.hold(&[a], &[b, c], |message| {
        let Message::Log { partition, message } = message else { return false };
        let has_entries = matches!(&message.body, PaxosBody::Accept { entries, .. } if !entries.is_empty());
        !(partition.is_shared_log() && has_entries)
    });
    let before = memberships(&h, a);
    h.submit(a, large_put("large"));
    h.until("the leader knows of the release", |h| memberships(h, a) != before);
    let Reply::Recovered(report) = h.call(a, Request::ForceRecovery { is_dry_run: true }) else {
        panic!("the salvage has no report")
    };
    assert!(memberships(&h, b) == before && memberships(&h, c) == before);
    assert_eq!(report.partitions, 0);
}

/// Production limits, and keys with open sessions at every gateway.
fn ring_for_large_values() -> (Hosts, Vec<String>) {
    let mut h = Hosts::with(
        1,
        Config {
            partitions: 16,
            shares_logs: true,
            operation_deadline: Duration::from_secs(20),
            ..Config::default()
        },
    );
    h.cluster.set_records_check_interval(100_000);
    let mut h = h.formed(3);
    let keys = ALL.map(|host| write_keys(&mut h, host, "key", 50));
    (h, keys[0].clone())
}

fn put_bytes(key: &str, bytes: usize) -> Request {
    let change = Change::Put { value: Value::bytes(&vec![7; bytes]), condition: Condition::Always };
    Request::Change { key: Key::new(key.as_bytes()), change }
}

/// The keys that are not in the partition of `other`.
fn apart_from(h: &Hosts, keys: &[String], other: &str) -> Vec<String> {
    let has = |p: &Partition, key: &str| p.records.lookup(&Key::new(key.as_bytes())).record.is_some();
    let p = h.node(1).partitions().find(|p| has(p, other)).expect("the key exists");
    keys.iter().filter(|key| !has(p, key)).cloned().collect()
}

#[test]
fn a_large_write_crosses_each_slow_link_once_and_delays_no_joined_partition() {
    const LARGE_BYTES: usize = 4 << 20;
    let (mut h, keys) = ring_for_large_values();
    let ([_, follower, _], others) = (h.roles(), apart_from(&h, &keys, &keys[0]));
    ALL.iter().for_each(|to| h.limit_rate(&ALL, &[*to], 1_250_000));
    let id = h.submit(follower, put_bytes(&keys[0], LARGE_BYTES));
    for key in &others[..12] {
        h.advance_ms(700);
        let began = h.cluster.now();
        h.write(follower, key);
        assert!(
            h.cluster.now().since(began) < Duration::from_millis(500),
            "{:?}",
            h.cluster.now().since(began)
        );
    }
    assert_matches!(h.reply(id), Some(Reply::Changed { .. }));
    h.advance_ms(5000);
    // To the leader, and from there to two followers.
    assert!(h.cluster.carried_bytes() < 3 * LARGE_BYTES * 115 / 100, "{}", h.cluster.carried_bytes());
}

#[test]
fn a_slow_follower_of_a_shared_log_delays_no_write_and_fills_no_queue() {
    let (mut h, keys) = ring_for_large_values();
    let [a, b, c] = h.roles();
    h.limit_rate(&[a, b], &[c], 1_250_000);
    for i in 0..200 {
        h.submit(a, put_bytes(&keys[i % 5], 200_000));
        h.advance_ms(20);
        let began = h.cluster.now();
        h.write(b, &keys[i % 50]);
        assert!(h.cluster.now().since(began) < Duration::from_secs(1));
    }
    assert!(
        (200_000..2 << 20).contains(&h.cluster.backlog_peak_bytes()),
        "{}",
        h.cluster.backlog_peak_bytes()
    );
}

#[test]
fn a_leader_behind_a_slow_link_hands_its_shared_log_over() {
    let (mut h, keys) = ring_for_large_values();
    let [a, b, c] = h.roles();
    h.limit_rate(&[a], &[b, c], 250_000);
    let writes: Vec<_> = (0..100)
        .map(|i| {
            h.advance_ms(60);
            h.submit(b, put_bytes(&keys[i % 50], 10_000))
        })
        .collect();
    assert!(writes.into_iter().all(|id| matches!(h.reply(id), Some(Reply::Changed { .. }))));
    assert_eq!(h.stats(a).partitions_led, 0);
}

#[test]
fn a_lease_keeps_its_time_when_its_partition_is_released_and_joins_again() {
    let (mut h, _) = ring(Hosts::with(1, Config { partitions: 1, ..config() }));
    let collection = Key::new(b"items");
    let edit = CollectionEdit::Grant { lease: LeaseId(7), ttl_s: 20 };
    assert_matches!(h.call(1, Request::Edit { collection, edit }), Reply::Edited(_));
    let began = h.cluster.now();
    let has_lease = |h: &Hosts| h.replica(1).is_some_and(|p| p.records.collections().lease_count() > 0);
    for _ in 0..3 {
        h.advance_ms(1000);
        h.call(1, large_put("large"));
        await_sharing(&mut h, &ALL);
    }
    assert!(has_lease(&h));
    h.until("the lease expires", |h| !has_lease(h));
    let lasted = h.cluster.now().since(began);
    assert!((Duration::from_millis(19_900)..Duration::from_secs(23)).contains(&lasted), "{lasted:?}");
}

#[test]
fn the_others_serve_beside_a_leader_that_cannot_receive_or_cannot_send() {
    for is_deaf in [false, true] {
        let (mut h, keys) = ring(Hosts::with(1, config()));
        let [a, b, c] = h.roles();
        let cut = if is_deaf { h.cut(&[b, c], &[a]) } else { h.cut(&[a], &[b, c]) };
        h.advance_ms(4500);
        let writes: Vec<_> = keys.iter().map(|key| (key.clone(), h.put(b, key))).collect();
        assert_eq!(acknowledged(&mut h, writes), keys);
        assert_eq!((h.stats(a).partitions_led, joined(&h, b)), (0, 4));
        h.reconnect(cut);
        h.until("the node leads again", |h| h.leads(a));
    }
}

#[test]
fn a_partition_with_a_busy_collection_uses_its_own_log() {
    let (mut h, _) = ring(Hosts::with(1, Config { busy_operations_per_second: 10, ..config() }));
    for _ in 0..200 {
        revision(h.call(1, put_item("items", "key")));
        h.advance_ms(25);
    }
    assert_eq!(joined(&h, 1), 3);
    await_sharing(&mut h, &ALL);
}

/// How often a partition is released in a minute, if one of its collections gets `count` writes at this
/// interval. It is busy from 20 writes a second.
fn releases_under_load(collection: &str, count: usize, interval_ms: usize) -> usize {
    let (mut h, _) = ring(Hosts::with(1, Config { sharing_delay: Duration::from_secs(1), ..config() }));
    h.cluster.shared_log_checker().take_releases();
    for step in 0..60_000 / interval_ms {
        if step < count {
            h.submit(1, put_item(collection, "key"));
        }
        h.advance_ms(ring::to_u64(interval_ms));
    }
    h.cluster.shared_log_checker().take_releases().into_values().sum()
}

#[test]
fn a_burst_or_a_barely_busy_collection_releases_its_partition_only_once() {
    // The names differ in their partitions, and so in which node leads after the release.
    for collection in ["a", "b", "c", "d"] {
        assert_eq!(releases_under_load(collection, 500, 2), 1, "a burst in {collection}");
        assert_eq!(releases_under_load(collection, usize::MAX, 47), 1, "a steady load on {collection}");
    }
}

#[test]
fn a_shared_log_that_decides_nothing_stays_short_and_is_rarely_written_again() {
    const VALUE_BYTES: usize = 900;
    let (mut h, keys) = ring(Hosts::with(1, config()));
    let [a, b, c] = h.roles();
    let bases = |h: &mut Hosts| h.cluster.coverage().reached()["checkpoint of a shared log"];
    let before = bases(&mut h);
    h.hold(&[a], &[b, c], |message| matches!(message, Message::Log { .. }));
    for key in keys.iter().cycle().take(200) {
        h.submit(a, put_bytes(key, VALUE_BYTES));
        h.advance_ms(2);
    }
    let undecided = shared(&h, a).expect("it has the log").log.undecided();
    let undecided_bytes: usize = undecided.map(|(_, entry)| entry.wire_bytes()).sum();
    let limit = config().undecided_bytes_max;
    assert!((limit..limit * 3 / 2).contains(&undecided_bytes), "{undecided_bytes} bytes");
    let written = bases(&mut h) - before;
    assert!((1..10).contains(&written), "{written} bases");
    h.heal();
    write_keys(&mut h, a, "later", 12);
}

#[test]
fn the_wal_shrinks_after_a_backlog_that_a_base_has_repeated() {
    let (mut h, keys) = ring(Hosts::with(1, Config { undecided_bytes_max: 256 << 10, ..config() }));
    let [a, b, c] = h.roles();
    h.hold(&[a], &[b, c], |message| matches!(message, Message::Log { .. }));
    for _ in 0..100 {
        h.submit(a, put_bytes(&keys[0], 3000));
        h.advance_ms(2);
    }
    assert_eq!(joined(&h, a), 4);
    h.heal();
    h.advance_ms(1000);
    write_keys(&mut h, a, "later", 12);
    h.advance_ms(10_000);
    assert_eq!(h.cluster.durable_leak(), None);
}
