//! Reads of a large value at a follower, which takes it from its own replica.

use core::time::Duration;
use dht::Config;
use messages::{Reply, Request};
use sim::hosts::{Hosts, get};
use store::{Change, Condition, Key, Value};

fn large(byte: u8) -> Value {
    Value::bytes(&vec![byte; 300_000])
}

fn change(h: &mut Hosts, host: u16, change: Change) -> u64 {
    let reply = h.call(host, Request::Change { key: Key::new(b"key"), change });
    let Reply::Changed { version, .. } = reply else { panic!("{reply:?}") };
    version
}

fn put(value: Value) -> Change {
    Change::Put { value, condition: Condition::Always }
}

/// A ring whose replicas all have a large value. Also returns its leader, a follower and the value's version.
fn ring_with_large_value() -> (Hosts, u16, u16, u64) {
    let mut h = Hosts::with(1, Config { partitions: 1, ..Config::default() }).formed(3);
    h.cluster.set_records_check_interval(100_000);
    h.advance_ms(3000);
    let [leader, follower, _] = h.roles();
    let version = change(&mut h, leader, put(large(1)));
    h.advance_ms(1000);
    (h, leader, follower, version)
}

#[test]
fn a_large_value_does_not_cross_the_link_to_a_follower_that_has_it() {
    let (mut h, leader, follower, version) = ring_with_large_value();
    h.limit_rate(&[leader], &[follower], 100_000);
    let began = h.cluster.now();
    assert_eq!(h.call(follower, get("key")), Reply::Value { value: Some(large(1)), version });
    let took = h.cluster.now().since(began);
    assert!(took < Duration::from_millis(500), "{took:?}");
}

#[test]
fn a_follower_that_has_missed_a_change_does_not_serve_its_old_value() {
    for value in [Some(large(2)), Some(Value::string("small")), None] {
        let (mut h, leader, follower, _) = ring_with_large_value();
        for kind in ["Accept", "Decided"] {
            h.mute(&[1, 2, 3], &[follower], kind);
        }
        let written = value.clone().map_or(Change::Delete { condition: Condition::Always }, put);
        let version = change(&mut h, leader, written);
        let version = if value.is_some() { version } else { 0 };
        assert_eq!(h.call(follower, get("key")), Reply::Value { value, version });
        let kept = h.replica(follower).unwrap().records.lookup(&Key::new(b"key")).record.unwrap().to_value();
        assert_eq!(kept, Some(large(1)), "the follower has not missed the change");
    }
}

/// What it has missed may be a restore, after which the same version can have another value.
#[test]
fn a_follower_that_is_behind_fetches_the_value_although_it_has_the_version() {
    let (mut h, leader, follower, version) = ring_with_large_value();
    for kind in ["Accept", "Decided"] {
        h.mute(&[1, 2, 3], &[follower], kind);
    }
    h.write(leader, "another key");
    h.limit_rate(&[leader], &[follower], 1_000_000);
    assert_eq!(h.call(follower, get("key")), Reply::Value { value: Some(large(1)), version });
    assert!(h.cluster.carried_bytes() > large(1).as_bytes().len());
}
