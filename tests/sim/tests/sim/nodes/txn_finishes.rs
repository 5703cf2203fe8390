//! A transfer needs two rounds of the logs, and the end that it leaves behind delays no request.

use super::txn_support::*;
use core::time::Duration;
use dht::Config;
use messages::key_watch::{KeyWatch, WatchSource};
use messages::{Reply, Request};
use sim::hosts::{Hosts, PARTITIONS};
use sim::network::NetworkConditions;
use store::{Change, Condition, Value};

/// Far more than the round trips and syncs of a request, and far less than the time for which a finish is
/// deferred.
const PROMPT: Duration = Duration::from_millis(20);

/// A durable ring with open sessions. The partition of `a` decides the transfers.
fn ring() -> Hosts {
    let config = Config { partitions: PARTITIONS, ..Config::default() };
    let mut h =
        Hosts::with_sync_latency(1, config, Duration::from_micros(50)).with_own_logs().formed_durable(3);
    h.cluster.network().set_conditions(NetworkConditions::reliable(Duration::from_micros(200)));
    for host in 1..=3 {
        commit(&mut h, host, one_call(vec![add("a", 0), add("b", 0)]));
    }
    h.advance_ms(2000);
    h
}

fn transfer(h: &mut Hosts, host: u16) {
    commit(h, host, one_call(vec![add("a", -1), add("b", 1)]));
}

/// The host whose leader has a lock.
fn locked_host(h: &Hosts) -> Option<u16> {
    (1..=3).find(|host| h.node(*host).partitions().any(|p| p.log.is_leader() && !p.records.has_no_locks()))
}

/// A ring in which the end of a transfer waits for the next entry.
fn deferring_ring() -> Hosts {
    let mut h = ring();
    transfer(&mut h, 1);
    h.advance_ms(10);
    assert!(locked_host(&h).is_some(), "the finish was not deferred");
    h
}

#[track_caller]
fn promptly<T>(h: &mut Hosts, work: impl FnOnce(&mut Hosts) -> T) -> T {
    let began = h.cluster.now();
    let result = work(h);
    assert!(h.cluster.now().since(began) < PROMPT, "{:?}", h.cluster.now().since(began));
    result
}

fn await_unlocked(h: &mut Hosts) {
    h.step_until("the locks are released", |h| locked_host(h).is_none());
}

#[test]
fn a_transfer_in_a_stream_takes_two_rounds_of_accepts_and_no_read() {
    let mut h = deferring_ring();
    let counts = |h: &mut Hosts| {
        let reached = h.cluster.coverage().reached();
        ["message Accept", "message LeadershipCheck", "message Attempt"]
            .map(|name| reached.get(name).copied().unwrap_or(0))
    };
    let hosts = [1, 2, 3];
    hosts.into_iter().for_each(|host| transfer(&mut h, host));
    let before = counts(&mut h);
    hosts.repeat(10).into_iter().for_each(|host| transfer(&mut h, host));
    let after = counts(&mut h);
    let [accepts, checks, attempts] = [0, 1, 2].map(|i| after[i] - before[i]);
    assert!((120..=130).contains(&accepts), "{accepts} accepts for 30 transfers");
    // Each of the three operations is local at one of the three gateways.
    assert!(checks <= 2 && (58..=62).contains(&attempts), "{checks} checks and {attempts} attempts");
}

#[test]
fn reads_writes_and_transactions_do_not_wait_for_a_deferred_finish() {
    let mut h = deferring_ring();
    assert_eq!(promptly(&mut h, |h| value(h, "b")), Some(Value::int(1)));
    assert!(locked_host(&h).is_some(), "a read has cost an entry");
    promptly(&mut h, |h| transfer(h, 2));
    let increment = Request::Change { key: name("b"), change: Change::AddOnNumber { by: Value::int(1) } };
    promptly(&mut h, |h| h.call(3, increment));
    assert_eq!((value(&mut h, "b"), locked_host(&h)), (Some(Value::int(3)), None));
}

#[test]
fn a_finish_that_no_entry_follows_is_proposed_alone() {
    let mut h = deferring_ring();
    h.advance_ms(80);
    assert_eq!((locked_host(&h), h.cluster.unfinished()), (None, None));
}

#[test]
fn a_deferred_finish_outlives_its_leader() {
    let mut h = deferring_ring();
    let leader = locked_host(&h).expect("one has the lock");
    h.isolate(leader);
    h.advance_ms(3000);
    h.heal();
    h.until("nothing is left", |h| h.cluster.transaction_residue().is_none());
    assert_eq!(value(&mut h, "b"), Some(Value::int(1)));
}

#[test]
fn a_watch_gets_the_writes_of_a_transaction_at_once() {
    let mut h = deferring_ring();
    let mut watch = KeyWatch::new(WatchSource::Latest, [name("b")].into());
    let reply = h.call(2, Request::WatchKeys(Box::new(watch.clone())));
    let Reply::KeyChanges(start) = reply else { panic!("{reply:?}") };
    promptly(&mut h, await_unlocked);
    watch.position = Some(start.position);
    for _ in 0..3 {
        let id = h.submit(2, Request::WatchKeys(Box::new(watch.clone())));
        h.advance_ms(200);
        transfer(&mut h, 1);
        let reply = promptly(&mut h, |h| h.reply(id));
        let Some(Reply::KeyChanges(changes)) = reply else { panic!("{reply:?}") };
        assert!(!changes.events.is_empty());
        promptly(&mut h, await_unlocked);
        watch.position = Some(changes.position);
    }
}

#[test]
fn a_ttl_starts_at_once_and_a_large_value_is_installed_at_once() {
    let with_ttl = Change::PutFor { value: Value::int(1), condition: Condition::Always, ttl_ms: 60_000 };
    for step in [change("b", with_ttl), put("b", Value::bytes(&[7; 100_000]))] {
        let mut h = ring();
        commit(&mut h, 1, one_call(vec![add("a", 1), step]));
        promptly(&mut h, await_unlocked);
    }
}
