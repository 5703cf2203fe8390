//! Reads of a large value or range at a follower, which takes it from its own replica.

use core::time::Duration;
use dht::Config;
use messages::api::TxRequest;
use messages::collections::{Query, QueryData};
use messages::tx::Step;
use messages::{Reply, Request};
use sim::hosts::{Hosts, get};
use std::assert_matches;
use store::collection::{KeyRange, Op, PageBudget, Put, RangeQuery, Txn, TxnOpResult};
use store::{Change, CollectionEdit, Condition, Key, LeaseId, Value};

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
    let mut h = Hosts::with(1, Config { partitions: 1, ..Config::default() }).with_own_logs().formed(3);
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

const MARK: &str = "find me";

fn marked(bytes: usize) -> Value {
    Value::string(&format!("{MARK}{}", "x".repeat(bytes)))
}

fn put_item(name: &str, value: Value) -> Op {
    let key = Key::new(name.as_bytes());
    Op::Put(Put { key, value: Some(value), lease: Some(LeaseId::NONE), include_previous: false })
}

fn edit(success: Vec<Op>) -> Request {
    Request::Edit {
        collection: Key::new(b"c"),
        edit: CollectionEdit::LiveTxn(Txn { success, ..Txn::default() }),
    }
}

fn range() -> Request {
    let query = Query::Page(RangeQuery::of(KeyRange::all()), PageBudget { keys_max: 99, bytes_max: 1 << 20 });
    Request::Query { collection: Key::new(b"c"), query }
}

fn first_value(reply: Reply) -> Option<Value> {
    let Reply::Queried(result) = reply else { panic!("{reply:?}") };
    let QueryData::Page(page) = result.expect("the range is valid").data else { panic!("it is no page") };
    page.items.into_iter().next()?.value
}

#[test]
fn a_large_range_does_not_cross_the_link_to_a_follower_that_has_applied_later_writes() {
    let (mut h, leader, follower, _) = ring_with_large_value();
    h.call(leader, edit(vec![put_item("a", large(1))]));
    h.advance_ms(1000);
    h.limit_rate(&[leader], &[follower], 100_000);
    let began = h.cluster.now();
    let read = h.submit(follower, range());
    for round in 0..20 {
        h.submit(leader, edit(vec![put_item("b", Value::int(round))]));
        h.step();
    }
    assert_eq!(h.reply(read).and_then(first_value), Some(large(1)));
    let took = h.cluster.now().since(began);
    assert!(took < Duration::from_millis(500), "{took:?}");
}

#[test]
fn a_damaged_follower_answers_no_read() {
    for bytes in [10, 300_000] {
        let (mut h, leader, follower, _) = ring_with_large_value();
        let version = change(&mut h, leader, put(marked(bytes)));
        h.call(leader, edit(vec![put_item("a", marked(bytes))]));
        h.advance_ms(1000);
        assert_eq!(h.cluster.corrupt(h.at(follower), MARK).len(), 1);

        assert_eq!(h.call(follower, get("key")), Reply::Value { value: Some(marked(bytes)), version });
        assert_eq!(first_value(h.call(follower, range())), Some(marked(bytes)));
        let reads_and_writes = vec![Op::Range(RangeQuery::of(KeyRange::all())), put_item("b", Value::int(1))];
        let Reply::Edited(edited) = h.call(follower, edit(reads_and_writes)) else { panic!("it has failed") };
        let results = edited.expect("the edit is valid").txn.expect("it has its results").results;
        assert_matches!(&results[0], TxnOpResult::Range(read) if read.items[0].value == Some(marked(bytes)));

        let read = Step { key: Key::new(b"key"), change: None };
        let write = Step { key: Key::new(b"sum"), change: Some(Change::AddOnNumber { by: Value::int(1) }) };
        let request = TxRequest { steps: vec![read, write], commit: true, ..TxRequest::default() };
        let Reply::Transacted(done) = h.call(follower, Request::Transact(Box::new(request))) else {
            panic!("it has failed")
        };
        assert_eq!(done.results[0], Reply::Value { value: Some(marked(bytes)), version });

        let kept = h.replica(follower).unwrap().records.lookup(&Key::new(b"key")).record.unwrap().to_value();
        assert_ne!(kept, Some(marked(bytes)), "the follower was repaired too soon");
    }
}
