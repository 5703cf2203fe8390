//! What a replica keeps and sends is bounded in bytes: cached results, snapshot chunks, entries and replies.

use crate::memory::put_in;
use dht::Config;
use messages::{Failure, Reply, Request};
use sim::hosts::Hosts;
use store::collection::{KeyRange, Op, RangeQuery, Txn};
use store::{Change, ChangeRefusal, Condition, Edit, Key, Value};

fn key(text: &str) -> Key {
    Key::new(text.as_bytes())
}

fn text(bytes: usize) -> Value {
    Value::string(&"v".repeat(bytes))
}

fn put(name: &str, value: Value, condition: Condition) -> Request {
    Request::Change { key: key(name), change: Change::Put { value, condition } }
}

fn txn(success: Vec<Op>) -> Request {
    Request::Edit { collection: key("c"), edit: Edit::Txn(Txn { success, ..Txn::default() }) }
}

fn read_all() -> Request {
    txn(vec![Op::Range(RangeQuery::of(KeyRange::all()))])
}

fn one_partition() -> Config {
    Config { partitions: 1, ..Config::default() }
}

/// Four nodes and one partition. Returns its leader, and the node without a replica.
fn ring_with_gateway(config: Config) -> (Hosts, u16, u16) {
    let mut h = Hosts::with(1, config).formed(4);
    h.advance_ms(3000);
    let leader = (1..=4).find(|host| h.leads(*host)).expect("a leader");
    let gateway = (1..=4).find(|host| h.replica(*host).is_none()).expect("a node without a replica");
    (h, leader, gateway)
}

fn cached_bytes(h: &Hosts, host: u16) -> usize {
    h.replica(host).expect("a replica").records.sessions().results_bytes()
}

#[test]
fn a_refusal_whose_reply_was_lost_still_reaches_the_client_with_its_value() {
    let (mut h, leader, gateway) = ring_with_gateway(one_partition());
    let value = text(100_000);
    assert!(matches!(h.call(gateway, put("k", value.clone(), Condition::Always)), Reply::Changed { .. }));
    let fault = h.mute(&[leader], &[gateway], "AttemptReply");
    let before = h.log(leader).chosen();
    let request = h.submit(gateway, put("k", Value::int(1), Condition::Absent));
    h.until("the put was refused", |h| h.log(leader).chosen() > before);
    h.advance_ms(100);
    assert!(cached_bytes(&h, leader) < 1000);
    h.reconnect(fault);
    let reply = h.reply(request);
    assert!(matches!(reply, Some(Reply::Refused { refusal: ChangeRefusal::Exists, value: Some(v), .. }) if v == value));
}

#[test]
fn results_that_never_reached_the_gateway_fill_memory_only_until_it_acknowledges_them() {
    let (mut h, leader, gateway) = ring_with_gateway(Config { memory_bytes_max: 1 << 20, ..one_partition() });
    assert!(matches!(h.call(gateway, put_in("c", "k", 100_000)), Reply::Edited(_)));
    let fault = h.mute(&[leader], &[gateway], "AttemptReply");
    let requests: Vec<_> = (0..12).map(|_| h.submit(gateway, read_all())).collect();
    h.advance_ms(100);
    assert_eq!(h.call(leader, put("k", text(1000), Condition::Always)), Reply::Failed(Failure::Full));
    for request in requests {
        assert!(matches!(h.reply(request), Some(Reply::Failed(Failure::Unknown { .. }))));
    }
    // The first acknowledgement is lost too.
    let cut = h.mute(&[gateway], &[1, 2, 3, 4], "Attempt");
    h.advance_ms(8000);
    assert!(cached_bytes(&h, leader) > 1 << 20);
    h.reconnect(cut);
    h.reconnect(fault);
    h.until("the results are dropped", |h| cached_bytes(h, leader) < 1000);
    h.advance_ms(3000);
    assert!(matches!(h.call(leader, put("k", text(1000), Condition::Always)), Reply::Changed { .. }));
}

#[test]
fn a_gateway_holds_back_operations_while_one_that_waits_keeps_it_from_acknowledging_results() {
    let (mut h, leader, gateway) = ring_with_gateway(Config { value_bytes_max: 200_000, ..one_partition() });
    assert!(matches!(h.call(gateway, put_in("c", "k", 50_000)), Reply::Edited(_)));
    let fault = h.mute(&[gateway], &[leader], "Attempt");
    let waiting = h.put(gateway, "late");
    h.advance_ms(20);
    h.reconnect(fault);
    let mut peak = 0;
    for _ in 0..20 {
        assert!(matches!(h.call(gateway, read_all()), Reply::Edited(edited) if edited.is_ok()));
        peak = peak.max(cached_bytes(&h, leader));
    }
    assert!(matches!(h.reply(waiting), Some(Reply::Changed { .. })));
    assert!((150_000..300_000).contains(&peak), "{peak}");
}
