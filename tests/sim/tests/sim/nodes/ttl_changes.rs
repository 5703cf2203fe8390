//! A key's TTL changes without its value, and its value without its TTL.

use super::txn_support::{self, commit, one_call, value};
use dht::Config;
use messages::{Reply, Request};
use sim::hosts::{Hosts, durable_config};
use std::assert_matches;
use store::patch::Patch;
use store::{Change, ChangeRefusal, Condition, Data, Key, Value};

fn put_for(ttl_ms: u64) -> Change {
    Change::PutFor { value: Value::int(1), condition: Condition::Always, ttl_ms }
}

fn set_ttl(ttl_ms: Option<u64>) -> Change {
    Change::SetTtl { ttl_ms, condition: Condition::Always }
}

fn add_keeping_ttl() -> Change {
    Change::AddOnNumber { by: Value::int(1) }.keeping_ttl()
}

fn change(h: &mut Hosts, key: &str, change: Change) -> Reply {
    h.call(1, Request::Change { key: Key::new(key.as_bytes()), change })
}

#[test]
fn alone_and_in_a_transaction_each_change_sets_the_time_of_expiry() {
    for is_transaction in [false, true] {
        let mut h = Hosts::ring(1, 3);
        let changes = [
            ("shortened", set_ttl(Some(2000))),
            ("kept", add_keeping_ttl()),
            ("extended", set_ttl(Some(20_000))),
            ("permanent", set_ttl(None)),
        ];
        changes.iter().for_each(|(key, _)| _ = change(&mut h, key, put_for(10_000)));
        h.advance_ms(4000);
        if is_transaction {
            let steps = changes.iter().map(|(key, change)| txn_support::change(key, change.clone()));
            commit(&mut h, 2, one_call(steps.collect()));
        } else {
            for (key, next) in &changes {
                assert_matches!(change(&mut h, key, next.clone()), Reply::Changed { .. }, "{key}");
            }
        }
        let mut values_after = |millis| {
            h.advance_ms(millis);
            changes.each_ref().map(|(key, _)| value(&mut h, key))
        };
        let [one, two] = [1, 2].map(|n| Some(Value::int(n)));
        assert_eq!(values_after(1000), [one.clone(), two.clone(), one.clone(), one.clone()]);
        assert_eq!(values_after(3000), [None, two, one.clone(), one.clone()]);
        assert_eq!(values_after(4000), [None, None, one.clone(), one.clone()]);
        assert_eq!(values_after(14_000), [None, None, None, one]);
    }
}

#[test]
fn a_key_that_is_written_all_the_time_expires_and_starts_again_without_a_ttl() {
    for is_transaction in [false, true] {
        let mut h = Hosts::ring(2, 3);
        change(&mut h, "n", put_for(3000));
        for _ in 0..50 {
            h.advance_ms(100);
            if is_transaction {
                let steps = ["n", "other"].map(|key| txn_support::change(key, add_keeping_ttl()));
                commit(&mut h, 2, one_call(steps.into()));
            } else {
                change(&mut h, "n", add_keeping_ttl());
            }
        }
        h.advance_ms(10_000);
        let count = value(&mut h, "n");
        assert!((10..35).any(|n| count == Some(Value::int(n))), "{count:?}");
    }
}

#[test]
fn changed_ttls_outlast_a_power_cut() {
    let mut h = Hosts::with(3, Config { partitions: 2, ..durable_config() }).formed_durable(3);
    for (key, next) in
        [("kept", add_keeping_ttl()), ("permanent", set_ttl(None)), ("extended", set_ttl(Some(600_000)))]
    {
        change(&mut h, key, put_for(30_000));
        change(&mut h, key, next);
    }
    h.cut_all_power();
    h.restart(&[1, 2, 3]);
    assert!(h.has(1, "kept"));
    h.advance_ms(40_000);
    assert_eq!(["kept", "permanent", "extended"].map(|key| h.has(1, key)), [false, true, true]);
}

#[test]
fn a_write_that_depends_on_the_value_keeps_the_time_of_expiry() {
    let list = |items| Value::encode(&Data::List(items));
    for is_transaction in [false, true] {
        let mut h = Hosts::ring(5, 3);
        let changes = [
            ("sum", Change::AddOnNumber { by: Value::int(1) }),
            ("swap", Change::TestAndSet { old: Value::int(1), new: Value::int(2) }),
            ("patch", Change::Patch { patch: Patch::Merge(Value::int(2)), condition: Condition::Always }),
            ("list", Change::AddDelOnList { add: list(vec![Data::Null]), remove: list(Vec::new()) }),
        ];
        for (key, _) in &changes {
            let value = if *key == "list" { list(Vec::new()) } else { Value::int(1) };
            change(&mut h, key, Change::PutFor { value, condition: Condition::Always, ttl_ms: 10_000 });
        }
        h.advance_ms(6000);
        for (key, next) in &changes {
            if is_transaction {
                commit(&mut h, 2, one_call(vec![txn_support::change(key, next.clone())]));
            } else {
                assert_matches!(change(&mut h, key, next.clone()), Reply::Changed { .. }, "{key}");
            }
        }
        assert_eq!(changes.each_ref().map(|(key, _)| h.has(1, key)), [true; 4]);
        h.advance_ms(6000);
        assert_eq!(changes.each_ref().map(|(key, _)| h.has(1, key)), [false; 4]);
    }
}

#[test]
fn an_addition_that_overflows_is_refused_and_keeps_the_ttl() {
    let mut h = Hosts::with(6, durable_config()).formed_durable(3);
    let add = || Change::AddOnNumber { by: Value::encode(&Data::Double(f64::MAX)) };
    let overflow = |h: &mut Hosts, key| {
        change(h, key, put_for(5000));
        change(h, key, add());
        let reply = change(h, key, add());
        h.advance_ms(8000);
        (matches!(reply, Reply::Refused { refusal: ChangeRefusal::NotFinite, .. }), h.has(2, key))
    };
    assert_eq!(overflow(&mut h, "sum"), (true, false));
}
