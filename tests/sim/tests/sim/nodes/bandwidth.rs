//! Flow control on links with a rate: a byte crosses once, and small requests do not wait for large ones.

use core::time::Duration;
use dht::Config;
use messages::{Reply, Request};
use sim::hosts::{Hosts, PARTITIONS, get};
use sim::network::host;
use sim::release::Release;
use std::assert_matches;
use store::collection::{Op, Put, Txn};
use store::history::{Rule, Rules, Scope};
use store::{Change, CollectionEdit, Condition, Key, LeaseId, Value};

const MIB: usize = 1 << 20;
/// One Mbit/s, in bytes per second.
const MBIT: usize = 125_000;

fn hosts(partitions: u32) -> Hosts {
    let mut h = Hosts::with(
        1,
        Config { partitions, operation_deadline: Duration::from_secs(20), ..Config::default() },
    );
    // Hashing megabytes after each input would take most of the time.
    h.cluster.set_records_check_interval(100_000);
    h
}

fn put(key: &str, value: &Value) -> Request {
    let change = Change::Put { value: value.clone(), condition: Condition::Always };
    Request::Change { key: Key::new(key.as_bytes()), change }
}

fn value(bytes: usize) -> Value {
    Value::bytes(&vec![7; bytes])
}

fn store(h: &mut Hosts, at: u16, key: &str, value: &Value) {
    let id = h.submit(at, put(key, value));
    let reply = h.reply(id);
    assert_matches!(reply, Some(Reply::Changed { .. }));
}

/// The first key of each partition that a host leads.
fn keys_led_by(h: &Hosts, leader: u16) -> Vec<String> {
    let process = h.cluster.processes().find(|p| host(p.me.addr) == leader).expect("it runs");
    let led = process.machine.partitions().filter(|p| p.log.is_serving());
    led.filter_map(|p| Some(String::from_utf8_lossy(p.records.iter().next()?.0.as_bytes()).into_owned()))
        .collect()
}

/// Three nodes with open sessions, and a key in most partitions.
fn ring_with_keys() -> Hosts {
    let mut h = hosts(PARTITIONS).with_own_logs().formed(3);
    h.advance_ms(5000);
    (0..150).for_each(|i| h.write(1 + i % 3, &format!("key {}", i / 3)));
    h
}

/// Two nodes with `count` values, and the links to a third that has yet to start.
fn before_join(partitions: u32, count: usize, value: &Value, rate: usize, round_trip_ms: u64) -> Hosts {
    filled(hosts(partitions).with_own_logs().formed(2), count, value, rate, round_trip_ms)
}

/// Two nodes of this release, whose ring is at the feature level of `release`, and so admits it.
fn upgraded_from(release: Release, partitions: u32) -> Hosts {
    let mut h = hosts(partitions);
    h.cluster.install(1, release);
    let mut h = h.formed(2);
    if release != Release::Current {
        h.leave(1);
        h.advance_ms(2000);
        h.cluster.install(1, Release::Current);
        h.start(1, &[2], false);
        h.until("the node is back", |h| h.is_fully_replicated(2));
    }
    h
}

fn filled(mut h: Hosts, count: usize, value: &Value, rate: usize, round_trip_ms: u64) -> Hosts {
    (0..count).for_each(|i| store(&mut h, 1, &format!("key {i}"), value));
    h.limit_rate(&[1, 2], &[3], rate);
    h.delay(&[1, 2, 3], Duration::from_millis(round_trip_ms / 2));
    h
}

fn replicas_at(h: &Hosts, at: u16) -> usize {
    h.cluster.processes().filter(|p| host(p.me.addr) == at).flat_map(|p| p.machine.partitions()).count()
}

fn assert_carried_once(h: &Hosts, data_bytes: usize) {
    let carried_bytes = h.cluster.carried_bytes();
    assert!(
        (data_bytes..data_bytes * 115 / 100).contains(&carried_bytes),
        "{carried_bytes} bytes for {data_bytes}"
    );
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_join_fills_its_link_and_sends_each_byte_once() {
    for (partitions, count, value_bytes, mbit, round_trip_ms, release) in [
        (1, 12, 8 * MIB, 100, 0, Release::Current),
        (64, 12, 8 * MIB, 100, 40, Release::Current),
        (1, 1000, 16 << 10, 20, 80, Release::Current),
        (16, 300, 64 << 10, 20, 80, Release::Current),
        (16, 300, 64 << 10, 20, 80, Release::Previous),
        (4, 4, 2 * MIB, 2, 600, Release::Current),
    ] {
        let mut h = filled(
            upgraded_from(release, partitions),
            count,
            &value(value_bytes),
            mbit * MBIT,
            round_trip_ms,
        );
        h.cluster.install(3, release);
        h.start(3, &[1], false);
        let time = h.until("the snapshots arrive", |h| u32::try_from(replicas_at(h, 3)) == Ok(partitions));
        h.until("the node is a member", |h| h.is_fully_replicated(3));
        assert_carried_once(&h, count * value_bytes);
        let least = Duration::from_millis(ring::to_u64(count * value_bytes * 1000 / (mbit * MBIT)));
        assert!(time < least * 5 / 4, "{time:?} instead of {least:?} at {mbit} Mbit/s");
        h.cluster.check_all_records().expect("the replicas are equal");
    }
}

#[test]
fn a_long_transfer_resumes_after_an_outage() {
    let mut h = before_join(1, 400, &value(100_000), 20 * MBIT, 20);
    h.start(3, &[1], false);
    h.advance_ms(12_000);
    let cut = h.isolate(3);
    h.advance_ms(700);
    h.reconnect(cut);
    h.until("the node is a member", |h| h.is_fully_replicated(3));
    assert_carried_once(&h, 40_000_000);
    h.cluster.check_all_records().expect("the replicas are equal");
}

/// Writes new keys of 50 kB at this rate, for a time or until `is_done`.
fn write_at(h: &mut Hosts, at: u16, rate: usize, seconds: usize, is_done: impl Fn(&Hosts) -> bool) {
    let value = value(50_000);
    for i in 0..seconds * rate / 50_000 {
        h.submit(at, put(&format!("a {i}"), &value));
        h.advance_ms(ring::to_u64(50_000_000 / rate));
        if is_done(h) {
            return;
        }
    }
}

#[test]
fn a_transfer_finishes_if_the_link_is_faster_than_the_writes() {
    let mut h = before_join(1, 100, &value(100_000), 10 * MBIT, 20);
    h.start(3, &[1], false);
    write_at(&mut h, 1, 8 * MBIT, 50, |h| replicas_at(h, 3) == 1);
    assert_eq!(replicas_at(&h, 3), 1);
}

#[test]
fn a_transfer_that_writes_outrun_backs_off() {
    let mut h = before_join(1, 20, &value(100_000), 2 * MBIT, 20);
    h.start(3, &[1], false);
    write_at(&mut h, 1, 3 * MBIT, 240, |_| false);
    assert!(
        replicas_at(&h, 3) == 0 && h.cluster.carried_bytes() < 160 * 2 * MBIT,
        "{}",
        h.cluster.carried_bytes()
    );
}

/// Gives every plain key a history.
fn keep_history(h: &mut Hosts, hosts: &[u16], bytes_max: u64) {
    let (scope, prefix) = (Scope::Keys, Key::new(b""));
    let rule = Rule { scope, prefix, created: 1, changed: 1, retention_ms: 1 << 40, bytes_max };
    let rules = Rules { revision: 1, all: vec![rule] };
    hosts.iter().for_each(|at| assert_eq!(h.call(*at, Request::SetHistoryRules(rules.clone())), Reply::Ok));
    h.advance_ms(1000);
}

#[test]
fn writes_are_throttled_while_they_outrun_the_last_copy() {
    for has_history in [false, true] {
        let mut h = hosts(1).formed(1);
        (0..20).for_each(|i| store(&mut h, 1, &format!("key {i}"), &value(100_000)));
        if has_history {
            keep_history(&mut h, &[1], 1 << 30);
        }
        h.limit_rate(&[1], &[2], 2 * MBIT);
        h.start(2, &[1], false);
        h.advance_ms(1000);
        h.submit(1, Request::Leave);
        write_at(&mut h, 2, 3 * MBIT, if has_history { 150 } else { 60 }, |h| replicas_at(h, 2) == 1);
        assert_eq!(replicas_at(&h, 2), 1, "with a history: {has_history}");
    }
}

fn renew_ttl() -> Request {
    let change = Change::SetTtl { ttl_ms: Some(1 << 30), condition: Condition::Always };
    Request::Change { key: Key::new(b"key 0"), change }
}

/// Writes a key of a collection. Without a value, the new version has that of the last one.
fn put_item(value: Option<Value>) -> Request {
    let put = Put { key: Key::new(b"k"), value, lease: Some(LeaseId::NONE), include_previous: false };
    Request::Edit { collection: Key::new(b"c"), edit: CollectionEdit::Txn(Txn::unconditional(Op::Put(put))) }
}

/// Sends a small write 20 times a second until a third node has joined, or for some seconds. Each write must
/// succeed within memory.
fn join_beside(h: &mut Hosts, request: &Request, seconds: usize, memory_bytes: usize) {
    h.start(3, &[1], false);
    for _ in 0..20 * seconds {
        let id = h.submit(1, request.clone());
        h.advance_ms(50);
        let reply = h.reply(id);
        assert_matches!(reply, Some(Reply::Changed { .. } | Reply::Edited(_)));
        assert!([1, 2].iter().all(|at| h.node(*at).memory_usage().total_bytes() <= memory_bytes));
        if h.is_fully_replicated(3) {
            break;
        }
    }
    assert!(h.is_fully_replicated(3), "the replica has not arrived");
    h.cluster.check_all_records().expect("the replicas are equal");
}

#[test]
fn small_changes_of_a_large_value_with_a_history_do_not_outrun_a_transfer() {
    let mut h = before_join(1, 1, &value(200_000), 10 * MBIT, 20);
    keep_history(&mut h, &[1, 2], 4_000_000);
    (0..30).for_each(|_| _ = h.call(1, renew_ttl()));
    join_beside(&mut h, &renew_ttl(), 25, usize::MAX);
}

#[test]
fn small_changes_of_a_value_that_fills_each_chunk_do_not_outrun_a_transfer() {
    let mut h = before_join(1, 30, &value(300_000), 10 * MBIT, 20);
    join_beside(&mut h, &renew_ttl(), 40, usize::MAX);
}

#[test]
#[ignore = "slow, but in the gate"]
fn small_changes_of_a_large_value_in_a_collection_do_not_outrun_a_transfer() {
    let mut h = before_join(1, 0, &value(0), 10 * MBIT, 20);
    h.call(1, put_item(Some(value(100_000))));
    (0..60).for_each(|_| _ = h.call(1, put_item(None)));
    join_beside(&mut h, &put_item(None), 60, usize::MAX);
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_history_that_fills_the_memory_gives_way_to_the_chunks_that_are_built_ahead() {
    let mut h = Hosts::with(1, Config { partitions: 1, memory_bytes_max: 16 * MIB, ..Config::default() });
    h.cluster.set_records_check_interval(100_000);
    let mut h = filled(h.formed(2), 1, &value(200_000), 10 * MBIT, 20);
    keep_history(&mut h, &[1, 2], 1 << 30);
    (0..100).for_each(|_| _ = h.call(1, renew_ttl()));
    join_beside(&mut h, &renew_ttl(), 90, 16 * MIB);
}

#[test]
fn a_slow_follower_falls_behind_and_fills_no_queue() {
    let (mut h, large) = (ring_with_keys(), value(200_000));
    let keys = keys_led_by(&h, 1);
    h.limit_rate(&[1, 2], &[3], 10 * MBIT);
    for (i, key) in keys.iter().cycle().take(200).enumerate() {
        h.submit(1, put(key, &large));
        h.advance_ms(20);
        let began = h.cluster.now();
        h.write(2, &format!("key {}", i % 50));
        assert!(h.cluster.now().since(began) < Duration::from_secs(1));
    }
    assert!(
        (200_000..2 * MIB).contains(&h.cluster.backlog_peak_bytes()),
        "{}",
        h.cluster.backlog_peak_bytes()
    );
}

#[test]
fn a_large_write_crosses_each_link_once_and_delays_no_other_partition() {
    let mut h = ring_with_keys();
    let keys = keys_led_by(&h, 1);
    (1..=3).for_each(|to| h.limit_rate(&[1, 2, 3], &[to], 10 * MBIT));
    let id = h.submit(2, put(&keys[0], &value(4 * MIB)));
    for _ in 0..6 {
        h.advance_ms(700);
        let began = h.cluster.now();
        store(&mut h, 2, &keys[1], &value(30_000));
        assert!(h.cluster.now().since(began) < Duration::from_millis(500));
    }
    assert_matches!(h.reply(id), Some(Reply::Changed { .. }));
    h.advance_ms(5000);
    // To the leader, and from there to two followers.
    assert_carried_once(&h, 3 * 4 * MIB);
}

/// Four nodes with 4 MiB under `key`. Also returns the one without a replica, to which the others' links have
/// this rate.
fn slow_reader_without_replica(rate: usize) -> (Hosts, u16) {
    let mut h = hosts(1).formed(4);
    h.advance_ms(5000);
    store(&mut h, 1, "key", &value(4 * MIB));
    let (members, others): (Vec<u16>, Vec<u16>) = (1..=4).partition(|host| h.replica(*host).is_some());
    h.limit_rate(&members, &others, rate);
    (h, others[0])
}

#[test]
fn the_reply_to_a_large_read_crosses_once() {
    let (mut h, reader) = slow_reader_without_replica(10 * MBIT);
    let id = h.submit(reader, get("key"));
    assert_matches!(h.reply(id), Some(Reply::Value { value: Some(_), .. }));
    h.advance_ms(5000);
    assert_carried_once(&h, 4 * MIB);
}

#[test]
fn a_read_that_waits_behind_other_replies_does_not_blame_the_quorum() {
    let (mut h, reader) = slow_reader_without_replica(8 * MBIT);
    let ids = [(); 10].map(|()| h.submit(reader, get("key")));
    let replies = ids.map(|id| h.reply(id).unwrap());
    let failures: Vec<_> = replies.iter().filter(|reply| !matches!(reply, Reply::Value { .. })).collect();
    assert!(
        !failures.is_empty() && failures.iter().all(|r| matches!(r, Reply::Failed(messages::Failure::Busy))),
        "{failures:?}"
    );
}

#[test]
fn a_failover_sends_the_entries_that_a_survivor_lacks_once() {
    for (ahead, behind) in [(2, 3), (3, 2)] {
        let mut h = ring_with_keys();
        let key = &keys_led_by(&h, 1)[0];
        h.mute(&[1], &[behind], "Accept");
        (0..4).for_each(|_| store(&mut h, 1, key, &value(3 * MIB)));
        h.crash(1);
        h.limit_rate(&[ahead], &[behind], 20 * MBIT);
        h.limit_rate(&[behind], &[ahead], 20 * MBIT);
        let began = h.cluster.now();
        h.write(behind, key);
        assert!(h.cluster.now().since(began) < Duration::from_secs(8), "{:?}", h.cluster.now().since(began));
        h.advance_ms(3000);
        assert_carried_once(&h, 12 * MIB);
    }
}

#[test]
fn a_slow_leader_does_not_send_its_undecided_entries_to_a_successor_that_wins_without_them() {
    let mut h = ring_with_keys();
    let key = &keys_led_by(&h, 1)[0];
    h.limit_rate(&[1], &[2, 3], 2 * MBIT);
    let writes = [(); 30].map(|()| {
        h.advance_ms(120);
        h.submit(2, put(key, &value(50_000)))
    });
    for id in writes {
        assert_matches!(h.reply(id), Some(Reply::Changed { .. }));
    }
    assert!(!keys_led_by(&h, 1).contains(key));
    assert!(h.cluster.backlog_peak_bytes() < 400_000, "{}", h.cluster.backlog_peak_bytes());
}

#[test]
fn a_slow_leader_does_not_wait_for_a_successor_that_lags() {
    for lagging in [2, 3] {
        let mut h = ring_with_keys();
        let key = &keys_led_by(&h, 1)[0];
        h.mute(&[1], &[lagging], "Accept");
        (0..20).for_each(|_| store(&mut h, 1, key, &value(50_000)));
        h.limit_rate(&[1], &[2, 3], 2 * MBIT);
        for _ in 0..40 {
            h.submit(1, put(key, &value(50_000)));
            h.advance_ms(120);
        }
        assert!(!keys_led_by(&h, 1).contains(key), "node {lagging} lags");
    }
}

#[test]
fn a_long_promise_that_an_election_needs_crosses_a_busy_link() {
    for (ahead, behind) in [(2, 3), (3, 2)] {
        let mut h = ring_with_keys();
        let (key, other) = (&keys_led_by(&h, 1)[0], &keys_led_by(&h, ahead)[0]);
        h.mute(&[1], &[behind], "Accept");
        (0..20).for_each(|_| store(&mut h, 1, key, &value(50_000)));
        h.limit_rate(&[ahead], &[behind], 2 * MBIT);
        h.submit(ahead, put(other, &value(400_000)));
        h.crash(1);
        let began = h.cluster.now();
        h.write(behind, key);
        let time = h.cluster.now().since(began);
        // The data needs 5.6 s.
        assert!(time < Duration::from_secs(7), "{time:?}");
    }
}

#[test]
fn reads_that_fill_the_links_do_not_starve_replication() {
    let mut h = ring_with_keys();
    let keys = keys_led_by(&h, 1);
    store(&mut h, 1, &keys[0], &value(15_000));
    h.limit_rate(&[1], &[2, 3], 10 * MBIT);
    (0..400).for_each(|i| _ = h.submit(2 + i % 2, get(&keys[0])));
    h.advance_ms(200);
    let began = h.cluster.now();
    h.write(1, &keys[1]);
    assert!(h.cluster.now().since(began) < Duration::from_millis(500));
}

#[test]
fn a_write_waits_only_for_the_round_trips_of_a_reconfiguration() {
    let mut h = before_join(1, 20, &value(100_000), 20 * MBIT, 80);
    h.advance_ms(10_000);
    h.write(2, "key");
    h.start(3, &[1], false);
    let mut open = Vec::new();
    for i in 0..500 {
        open.push((h.put(1 + i % 2, "key"), h.cluster.now()));
        h.advance_ms(10);
        open.retain(|(id, _)| !matches!(h.take(*id), Some(Some(Reply::Changed { .. }))));
        assert!(
            open.iter().all(|(_, began)| h.cluster.now().since(*began) < Duration::from_millis(200)),
            "at {i}"
        );
    }
    assert!(h.is_fully_replicated(3));
}

/// The 99th percentile of the latency of small writes at hosts 1 and 2, which start at a fixed rate until
/// `is_done`.
fn write_p99(h: &mut Hosts, is_done: impl Fn(&Hosts, u16) -> bool) -> Duration {
    let (mut open, mut latencies, mut is_ending) = (Vec::new(), Vec::new(), false);
    for ms in 0..u16::MAX {
        is_ending |= ms % 200 == 0 && is_done(h, ms);
        if is_ending && open.is_empty() {
            latencies.sort_unstable();
            return latencies[latencies.len() * 99 / 100];
        } else if !is_ending && ms % 10 == 0 {
            open.push((h.put(1 + ms / 10 % 2, &format!("small {}", ms % 1000)), h.cluster.now()));
        }
        h.advance_ms(1);
        open.retain(|(id, began)| {
            let Some(reply) = h.take(*id) else { return true };
            assert_matches!(reply, Some(Reply::Changed { .. }));
            latencies.push(h.cluster.now().since(*began));
            false
        });
    }
    panic!("not done within a minute");
}

#[test]
#[ignore = "slow"]
fn a_join_at_most_doubles_the_p99_of_small_writes() {
    for (mbit, round_trip_ms) in [(20, 80), (100, 0)] {
        // Distant members share no log, but these are filled before their links get the delay.
        let config = Config { shares_logs: round_trip_ms == 0, ..Config::default() };
        let mut h = Hosts::with_segment_bytes(1, config, 1 << 20);
        h.cluster.set_records_check_interval(100_000);
        let mut h = h.formed_durable(2);
        let value = value(mbit * 250);
        let writes: Vec<_> = (0..1000).map(|i| h.submit(1, put(&format!("key {i}"), &value))).collect();
        writes.into_iter().for_each(|id| assert_matches!(h.reply(id), Some(Reply::Changed { .. })));
        write_p99(&mut h, |_, ms| ms >= 1000);
        h.limit_rate(&[1, 2], &[3], mbit * MBIT);
        h.delay(&[1, 2, 3], Duration::from_millis(round_trip_ms / 2));
        h.advance_ms(20_000);
        let before = write_p99(&mut h, |_, ms| ms >= 2000);
        h.start_durable(3, &[1]);
        let began = h.cluster.now();
        let joining = write_p99(&mut h, |h, _| {
            h.node(3).partitions().filter(|p| p.log.members().nodes.len() == 3).count() == 1024
        });
        let time = h.cluster.now().since(began);
        let spreading = write_p99(&mut h, |h, ms| {
            ms >= 1000 && h.node(3).partitions().filter(|p| p.log.is_serving()).count() > 330
        });
        println!("{mbit} Mbit/s: {before:?}, {joining:?} in a join of {time:?}, then {spreading:?}");
        assert!(joining.max(spreading) <= before * 2);
        assert!(time < Duration::from_millis(3500), "the data needs two seconds");
    }
}

#[test]
fn leaders_move_to_a_new_member_a_few_at_a_time_over_long_links() {
    let mut h = before_join(64, 1, &value(1), 20 * MBIT, 200);
    h.advance_ms(20_000);
    h.start(3, &[1], false);
    let led = |h: &Hosts| h.node(3).partitions().filter(|p| p.log.is_serving()).count();
    h.until("the first leader moves", |h| led(h) > 0);
    let time = h.until("the leaders are spread", |h| led(h) >= 20);
    assert!((600..3000).contains(&time.as_millis()), "{time:?}");
}

#[test]
fn a_partition_logs_its_ttls_only_when_it_is_its_turn_to_move() {
    let mut h = hosts(128).with_own_logs().formed(2);
    let change = Change::PutFor { value: value(1), condition: Condition::Always, ttl_ms: 200_000 };
    for i in 0..400 {
        let key = Key::new(format!("key {i}").as_bytes());
        let id = h.submit(1, Request::Change { key, change: change.clone() });
        assert_matches!(h.reply(id), Some(Reply::Changed { .. }));
    }
    h.delay(&[1, 2, 3], Duration::from_millis(250));
    h.advance_ms(20_000);
    let ends = |h: &Hosts| h.node(1).partitions().map(|p| p.log.last()).collect::<Vec<_>>();
    let before = ends(&h);
    h.start(3, &[1], false);
    h.until("the leaders are spread", |h| {
        h.node(3).partitions().filter(|p| p.log.is_serving()).count() >= 40
    });
    let entries_max = ends(&h).into_iter().zip(before).map(|(after, before)| after - before).max();
    // The new membership and two new leaders, each after one or two checkpoints.
    assert_matches!(entries_max, Some(5..=7));
}

#[test]
fn a_slow_node_stops_relaying_when_a_healthy_one_can() {
    let mut h = hosts(1).formed(3);
    h.advance_ms(3000);
    let [leader, follower, slow] = h.roles();
    h.separate(&[leader], &[follower]);
    h.advance_ms(3000);
    h.limit_rate(&[leader, follower], &[slow], 250_000);
    h.start_gateway(4, &[leader]);
    // While its link is idle, the slow node answers a ping sooner.
    h.delay(&[leader, 4], Duration::from_millis(5));
    h.delay(&[follower, 4], Duration::from_millis(5));
    let mut write = || {
        // In this pause, both ends probe each other through all relays.
        h.advance_ms(3000);
        let began = h.cluster.now();
        let writes =
            [[follower, leader]; 6].map(|both| both.map(|at| h.submit(at, put("bulk", &value(50_000)))));
        for id in writes.concat() {
            assert_matches!(h.reply(id), Some(Reply::Changed { .. }));
        }
        h.cluster.now().since(began)
    };
    let times: Vec<Duration> = (0..20).map(|_| write()).collect();
    // It gets another chance whenever its verdict ends, which takes twice as long each time.
    let slow_bursts = times.iter().filter(|took| **took > Duration::from_millis(200)).count();
    assert!((1..=4).contains(&slow_bursts), "{times:?}");
}
