//! Requests within the limits that add up to more data or work than a partition can take at once.

use dht::Config;
use messages::{Failure, Reply, Request, RequestId};
use sim::hosts::{Hosts, durable_config};
use std::assert_matches;
use store::{Change, Condition, Key, Value};

const LIMIT_BYTES: usize = 16 << 10;

fn ring(config: Config) -> Hosts {
    let limits = Config {
        partitions: 1,
        undecided_bytes_max: LIMIT_BYTES,
        batch_bytes_max: LIMIT_BYTES / 4,
        slice_work_bytes: LIMIT_BYTES / 4,
        ..config
    };
    let mut h = Hosts::with(1, limits).formed_durable(3);
    (1..=3).for_each(|host| h.write(host, "first"));
    h.advance_ms(1500);
    h
}

fn change(key: &str, change: Change) -> Request {
    Request::Change { key: Key::new(key.as_bytes()), change }
}

fn put(key: &str, value: Value) -> Request {
    change(key, Change::Put { value, condition: Condition::Always })
}

fn large_put(number: usize) -> Request {
    put(&format!("key {number}"), Value::string(&"x".repeat(LIMIT_BYTES / 4)))
}

fn list(items: usize) -> Value {
    Value::encode(&store::value::Data::List(vec![store::value::Data::Null; items]))
}

fn append() -> Request {
    change("list", Change::AddDelOnList { add: list(1), remove: list(0) })
}

fn undecided_bytes(h: &Hosts, host: u16) -> usize {
    h.log(host).undecided().map(|(_, entry)| entry.wire_bytes()).sum()
}

fn assert_all_applied(h: &mut Hosts, pending: Vec<RequestId>) {
    for id in pending {
        let reply = h.reply(id);
        assert_matches!(reply, Some(Reply::Changed { .. }));
    }
}

#[test]
fn a_leader_that_decides_nothing_takes_a_bounded_backlog_and_says_so() {
    let mut h = ring(Config { shares_logs: false, ..durable_config() });
    let [leader, one, other] = h.roles();
    h.mute(&[one, other], &[leader], "Accepted");
    let pending: Vec<_> = (0..60).map(|n| h.submit([leader, one, other][n % 3], large_put(n))).collect();
    h.advance_ms(7500);
    let backlog = undecided_bytes(&h, leader);
    assert!((LIMIT_BYTES..LIMIT_BYTES * 3 / 2).contains(&backlog), "{backlog} bytes are undecided");
    let refused = pending.into_iter().filter(|id| h.reply(*id) == Some(Reply::Failed(Failure::Busy))).count();
    assert!(refused >= 55, "{refused} writes were refused");
    let availability = h.status(one).availability;
    assert_eq!((availability.stuck.len(), availability.partitions_unserved), (1, 0));
    assert!(
        [leader, one, other].into_iter().all(|host| h.status(host).is_serving()),
        "no node would serve better"
    );

    h.heal();
    h.write(one, "small");
    h.advance_ms(2500);
    assert_eq!(h.status(one).availability, Default::default());
}

#[test]
fn a_retry_is_not_proposed_while_its_first_attempt_is_undecided() {
    let mut h = ring(durable_config());
    let [leader, one, other] = h.roles();
    h.mute(&[one, other], &[leader], "Accepted");
    let id = h.put(one, "key");
    h.advance_ms(3000);
    assert_eq!(h.log(leader).undecided().count(), 1);
    h.heal();
    assert_all_applied(&mut h, vec![id]);
}

#[test]
fn a_burst_of_large_writes_waits_and_succeeds() {
    let mut h = ring(durable_config());
    let pending = (0..200).map(|n| h.submit([1, 2, 3][n % 3], large_put(n))).collect();
    assert_all_applied(&mut h, pending);
}

#[test]
fn expensive_writes_are_proposed_a_few_at_a_time_and_cheap_ones_pass_them() {
    let mut h = ring(durable_config());
    let [leader, follower, _] = h.roles();
    // The first edits arrive before the list is decided.
    let mut pending = vec![h.submit(leader, put("list", list(LIMIT_BYTES / 2)))];
    pending.extend((0..40).map(|_| h.submit(leader, append())));
    assert!(h.log(leader).undecided().count() <= 4);
    let cheap = h.put(follower, "cheap");
    assert_all_applied(&mut h, vec![cheap]);
    assert!(h.log(leader).chosen() < 30, "most edits are still waiting");
    assert_all_applied(&mut h, pending);
}

#[test]
fn a_start_does_not_repeat_all_expensive_commands() {
    let replayed_work = |replay_work_bytes_max| {
        let mut h = ring(Config { replay_work_bytes_max, wal_slack_bytes: 1 << 30, ..durable_config() });
        h.call(1, put("list", list(LIMIT_BYTES)));
        for _ in 0..100 {
            assert_matches!(h.call(1, append()), Reply::Changed { .. });
        }
        h.stored(1).summary().work_bytes
    };
    assert!(replayed_work(usize::MAX / 2) >= 90 * LIMIT_BYTES);
    assert!(replayed_work(10 * LIMIT_BYTES) <= 14 * LIMIT_BYTES);
}
