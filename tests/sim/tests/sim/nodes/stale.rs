//! Stale reads: who answers, how fast, and with which age. The cluster checks every answer against its age.

use core::time::Duration;
use dht::Config;
use messages::api::TxRequest;
use messages::stale::{StaleTarget, Staleness};
use messages::tx::Step;
use messages::{Failure, Reply, Request};
use std::assert_matches;

use sim::hosts::{Hosts, durable_config};
use store::{Change, Condition, Key, Value};

const PROMPT: Duration = Duration::from_millis(100);
/// One interval between freshness checks, and their round trip.
const HEALTHY: Duration = Duration::from_millis(1100);

fn request(key: &str, staleness: Staleness) -> Request {
    Request::ReadStale { target: Box::new(StaleTarget::Key(Key::new(key.as_bytes()))), staleness }
}

/// Whether the key exists, and the age of that answer, which must come promptly.
fn read_with(
    h: &mut Hosts,
    host: u16,
    key: &str,
    staleness: Staleness,
) -> Result<(bool, Option<Duration>), Failure> {
    let (began, id) = (h.cluster.now(), h.submit(host, request(key, staleness)));
    match h.reply(id) {
        Some(Reply::Stale { age, read }) => {
            assert!(
                h.cluster.now().since(began) < PROMPT,
                "host {host} took {:?}",
                h.cluster.now().since(began)
            );
            Ok((matches!(*read, Reply::Value { value: Some(_), .. }), age))
        }
        Some(Reply::Failed(failure)) => Err(failure),
        other => panic!("a stale read was answered {other:?}"),
    }
}

fn read(h: &mut Hosts, host: u16, key: &str) -> Result<(bool, Option<Duration>), Failure> {
    read_with(h, host, key, Staleness::default())
}

fn within(millis: u64) -> Staleness {
    Staleness { age_max: Some(Duration::from_millis(millis)), prefers_current: false }
}

/// The age of a key that exists.
fn age(h: &mut Hosts, host: u16, key: &str) -> Duration {
    let answer = read(h, host, key);
    let Ok((true, Some(age))) = answer else { panic!("host {host} answered {answer:?}") };
    age
}

/// A ring with one partition that holds the key "k".
fn ring(count: u16) -> Hosts {
    let mut h = Hosts::with(1, Config { partitions: 1, ..Config::default() }).formed(count);
    h.write(1, "k");
    h.advance_ms(5000);
    h
}

#[test]
fn the_age_stays_small_on_an_idle_ring_at_every_node() {
    let mut h = ring(7);
    for host in (1..=7).cycle().take(21) {
        h.advance_ms(2345);
        assert!(age(&mut h, host, "k") < HEALTHY);
        assert_matches!(read(&mut h, host, "other"), Ok((false, Some(age))) if age < HEALTHY);
    }
    assert_eq!(age(&mut ring(1), 1, "k"), Duration::ZERO);
}

#[test]
fn a_limit_that_no_replica_meets_is_met_by_a_linearizable_read() {
    let mut h = ring(5);
    for host in 1..=5 {
        let key = format!("key {host}");
        h.write(1, &key);
        assert_eq!(read_with(&mut h, host, &key, within(0)), Ok((true, Some(Duration::ZERO))));
    }
}

#[test]
fn the_age_grows_at_a_cut_off_leader_until_it_is_back() {
    let mut h = ring(3);
    let [leader, follower, _] = h.roles();
    h.isolate(leader);
    h.write(follower, "later");
    h.advance_ms(10_000);
    assert!(!h.leads(leader) && age(&mut h, leader, "k") > Duration::from_secs(10));
    assert_matches!(read(&mut h, leader, "later"), Ok((false, Some(_))));
    let refused = read_with(&mut h, leader, "later", within(5000));
    assert_matches!(refused, Err(Failure::TooStale { age: Some(age), .. }) if age.as_secs() >= 10);
    assert!(age(&mut h, follower, "later") < HEALTHY);
    h.heal();
    h.until("the ring is whole", |h| h.is_fully_replicated(3));
    h.advance_ms(2500);
    assert!(age(&mut h, leader, "later") < HEALTHY);
}

#[test]
fn a_pause_counts_towards_the_age() {
    let mut h = ring(3);
    let (paused, fault) = (h.at(3), h.isolate(3));
    h.cluster.pause(paused);
    h.write(1, "later");
    h.advance_ms(8000);
    let id = h.submit(3, request("later", Staleness::default()));
    h.cluster.resume(paused).expect("the answer is within its age");
    assert_matches!(h.reply(id), Some(Reply::Stale { age: Some(age), .. }) if age.as_secs() >= 8);
    h.reconnect(fault);
}

#[test]
fn a_minority_answers_from_its_one_replica_from_the_first_instant() {
    for nth in 0..3 {
        let mut h = ring(7);
        let (holders, others): (Vec<u16>, Vec<u16>) = (1..=7).partition(|host| h.replica(*host).is_some());
        let minority = [holders[nth], others[0]];
        let majority: Vec<u16> = (1..=7).filter(|host| !minority.contains(host)).collect();
        h.separate(&minority, &majority);
        for wait_ms in [0, 300, 600, 5000] {
            h.advance_ms(wait_ms);
            for host in minority {
                age(&mut h, host, "k");
                let serializable = Staleness { age_max: None, prefers_current: true };
                assert_matches!(read_with(&mut h, host, "k", serializable), Ok((true, _)));
            }
        }
    }
}

#[test]
fn a_node_that_reaches_no_replica_is_unavailable() {
    let mut h = ring(7);
    let others: Vec<u16> = (1..=7).filter(|host| h.replica(*host).is_none()).collect();
    h.isolate(others[0]);
    h.separate(&others[1..3], &(1..=7).filter(|host| !others[1..3].contains(host)).collect::<Vec<_>>());
    for wait_ms in [0, 10_000] {
        h.advance_ms(wait_ms);
        for host in &others[..3] {
            for key in ["k", "other"] {
                assert_matches!(read(&mut h, *host, key), Err(Failure::Unavailable { .. }));
            }
        }
    }
}

#[test]
fn a_learner_does_not_answer() {
    let mut h = ring(1);
    h.start(2, &[1], false);
    h.step_until("host 2 has a snapshot", |h| h.has_applied(2, "k"));
    assert!(!h.log(2).members().contains(h.at(2)));
    h.isolate(2);
    assert_matches!(read(&mut h, 2, "k"), Err(Failure::Unavailable { .. }));
}

#[test]
fn a_durable_node_that_restarts_alone_answers_with_an_unknown_age() {
    let mut h = Hosts::with(1, durable_config()).formed_durable(3);
    h.write(1, "k");
    h.advance_ms(2000);
    (1..=3).for_each(|host| h.crash(host));
    h.restart(&[1]);
    for wait_ms in [100, 5000] {
        h.advance_ms(wait_ms);
        assert_eq!(read(&mut h, 1, "k"), Ok((true, None)));
        assert_matches!(
            read_with(&mut h, 1, "k", within(3_600_000)),
            Err(Failure::TooStale { age: None, .. })
        );
    }
    h.restart(&[2]);
    h.advance_ms(4000);
    assert!(age(&mut h, 1, "k") < HEALTHY);
}

#[test]
fn a_locked_key_is_as_old_as_its_lock() {
    let mut h = Hosts::new(1).with_own_logs().formed(3);
    let keys: Vec<String> = (0..8).map(|i| format!("key {i}")).collect();
    keys.iter().for_each(|key| h.write(1, key));
    h.advance_ms(3000);
    let change = Some(Change::Put { value: Value::int(2), condition: Condition::Always });
    let steps =
        keys.iter().map(|key| Step { key: Key::new(key.as_bytes()), change: change.clone() }).collect();
    h.submit(1, Request::Transact(Box::new(TxRequest { steps, commit: true, ..TxRequest::default() })));
    let lock_count = |h: &Hosts| h.node(2).partitions().flat_map(|p| p.records.locks()).count();
    h.step_until("most keys are locked", |h| lock_count(h) > keys.len() / 2);
    // The transaction cannot finish everywhere, while the freshness checks go on.
    h.mute(&[1, 2, 3], &[1, 2, 3], "Attempt");
    h.advance_ms(5000);
    let locks = h.node(2).partitions().flat_map(|p| p.records.locks());
    let locked: Vec<String> =
        locks.map(|(key, _)| String::from_utf8_lossy(key.as_bytes()).into_owned()).collect();
    assert!(!locked.is_empty());
    for key in &keys {
        assert_eq!(age(&mut h, 2, key) > Duration::from_secs(5), locked.contains(key), "{key}");
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn in_a_large_ring_a_peer_that_answers_no_check_makes_no_replica_older() {
    let mut h = Hosts::with(1, Config { partitions: 128, ..Config::default() }).formed(24);
    let keys: Vec<String> = (0..100).map(|i| format!("key {i}")).collect();
    keys.iter().for_each(|key| h.write(1, key));
    h.advance_ms(5000);
    let is_local = |key: &&String| {
        h.node(1).partitions().any(|p| p.records.lookup(&Key::new(key.as_bytes())).record.is_some())
    };
    let local: Vec<&String> = keys.iter().filter(is_local).collect();
    assert!(local.len() > 5);
    for silent in 2..=24 {
        let fault = h.mute(&[silent], &[1], "FreshnessCheckReply");
        for _ in 0..30 {
            h.advance_ms(50);
            assert!(local.iter().all(|key| age(&mut h, 1, key) < HEALTHY), "host {silent} is silent");
        }
        h.reconnect(fault);
        h.advance_ms(200);
    }
}

#[test]
fn a_replica_that_misses_a_write_does_not_match_its_peers() {
    let mut h = ring(3);
    let [leader, follower, other] = h.roles();
    for kind in ["Accept", "Decided", "SnapshotChunk"] {
        h.mute(&[leader, other], &[follower], kind);
    }
    h.write(leader, "later");
    h.advance_ms(3000);
    assert_matches!(read(&mut h, follower, "later"), Ok((false, Some(age))) if age.as_secs() >= 3);
}
