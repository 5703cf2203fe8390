//! Large transactions stay within a node's memory and operations, and make progress on slow links.

use super::memory::put_in;
use super::txn_support::*;
use core::time::Duration;
use dht::Config;
use messages::api::TxRequest;
use messages::tx::Step;
use messages::{Failure, Reply, Request, RequestId};
use sim::hosts::{Hosts, PARTITIONS};
use sim::release::Release;
use std::assert_matches;
use store::history::{Rule, Rules, Scope};
use store::{Change, Key, Value};

const MIB: usize = 1 << 20;
const BUSY: Reply = Reply::Failed(Failure::Busy);

fn hosts(config: Config) -> Hosts {
    let mut h = Hosts::with(1, Config { partitions: PARTITIONS, ..config });
    // Hashing megabytes after each input would take most of the time.
    h.cluster.set_records_check_interval(100_000);
    h
}

fn steps(count: usize, step: impl Fn(&str) -> Step) -> Vec<Step> {
    (0..count).map(|n| step(&format!("key {n}"))).collect()
}

fn submit(h: &mut Hosts, host: u16, request: TxRequest) -> RequestId {
    h.submit(host, Request::Transact(Box::new(request)))
}

/// Three nodes with this limit, of which the first two run this release, and `count` values of 1 MiB.
fn with_values(release: Release, memory_bytes_max: usize, count: usize) -> Hosts {
    let mut h = hosts(Config { memory_bytes_max, ..Config::default() });
    h.install(&[1, 2], release);
    let (mut h, value) = (h.formed(3), Value::bytes(&vec![7; MIB - 1]));
    for step in steps(count, |key| put(key, value.clone())) {
        commit(&mut h, 1, one_call(vec![step]));
    }
    h.advance_ms(2000);
    h
}

/// Waits for the replies of node 3, and also returns the most memory that its transactions had.
fn replies_and_peak(h: &mut Hosts, ids: Vec<RequestId>) -> (Vec<Reply>, usize) {
    let mut peak_bytes = 0;
    let mut reply = |id| loop {
        peak_bytes = peak_bytes.max(h.node(3).memory_usage().transaction_bytes);
        match h.take(id) {
            Some(reply) => return reply.expect("the node runs"),
            None => h.step(),
        }
    };
    let replies = ids.into_iter().map(&mut reply).collect();
    (replies, peak_bytes)
}

#[test]
fn overwriting_deleting_and_validating_keys_does_not_fetch_their_values() {
    let mut h = with_values(Release::Current, usize::MAX, 8);
    h.limit_rate(&[1, 2, 3], &[1, 2, 3], 100 * MIB);
    let mut log = open(&mut h, steps(8, get));
    log.entries.values_mut().for_each(|entry| entry.value = None);
    let read_bytes = h.cluster.carried_bytes();
    assert!(read_bytes > MIB);
    commit(&mut h, 1, TxRequest { log, ..one_call(Vec::new()) });
    open(&mut h, steps(8, |key| put(key, Value::int(0))));
    let log = open(&mut h, steps(8, delete));
    commit(&mut h, 1, with_id(1, log, Vec::new()));
    assert!(h.cluster.carried_bytes() - read_bytes < MIB);
    assert_eq!(value(&mut h, "key 7"), None);
}

#[test]
fn readers_of_large_values_share_the_free_memory_and_the_others_are_told_to_retry() {
    for release in [Release::Current, Release::Previous] {
        let mut h = with_values(release, 64 * MIB, 8);
        let ids = (0..20).map(|_| submit(&mut h, 3, one_call(steps(8, get)))).collect();
        let small = submit(&mut h, 3, one_call(vec![add("a", 1), add("b", 1)]));
        let (replies, peak_bytes) = replies_and_peak(&mut h, ids);
        assert!(replies.iter().all(|reply| is_committed(reply) || *reply == BUSY));
        assert!(replies.iter().any(is_committed) && replies.contains(&BUSY), "{release:?}");
        assert!((4 * MIB..32 * MIB).contains(&peak_bytes), "{peak_bytes}");
        assert!(h.reply(small).as_ref().is_some_and(is_committed));
        h.advance_ms(100);
        assert_eq!(h.node(3).memory_usage().transaction_bytes, 0);
    }
}

#[test]
fn one_transaction_may_use_all_free_memory_but_no_more() {
    let mut h = with_values(Release::Current, 40 * MIB, 24);
    let Reply::Transacted(read) = call(&mut h, 3, one_call(steps(12, get))) else { panic!("it was refused") };
    let has_value = |r: &Reply| matches!(r, Reply::Value { value: Some(v), .. } if v.as_bytes().len() == MIB);
    assert_eq!(read.results.iter().filter(|result| has_value(result)).count(), 12);
    let refusal = call(&mut h, 3, one_call(steps(24, get)));
    assert_matches!(refusal, Reply::Failed(Failure::TooMuchRead { .. }));
}

fn with_values_and_history() -> Hosts {
    let mut h = with_values(Release::Current, 64 * MIB, 28);
    for _ in 0..16 {
        let id = h.submit(1, put_in("c", "hot", MIB - 64));
        assert_matches!(h.reply(id), Some(Reply::Edited(_)));
    }
    h.advance_ms(2000);
    h
}

#[test]
fn history_gives_way_to_the_retry_of_a_large_transaction() {
    let mut h = with_values_and_history();
    assert_eq!(call(&mut h, 3, one_call(steps(28, get))), BUSY);
    h.advance_ms(1000);
    assert!(is_committed(&call(&mut h, 3, one_call(steps(28, get)))));
}

#[test]
fn with_a_rule_history_gives_way_only_to_a_transaction_that_writes() {
    let mut h = with_values_and_history();
    let (scope, prefix) = (Scope::Collections, Key::new(b"c"));
    let rule = Rule { scope, prefix, created: 1, changed: 1, retention_ms: 3_600_000, bytes_max: 1 << 30 };
    for host in 1..=3 {
        let rules = Rules { revision: 1, all: vec![rule.clone()] };
        assert_eq!(h.call(host, Request::SetHistoryRules(rules)), Reply::Ok);
    }
    h.advance_ms(2000);
    let history_bytes = h.node(3).memory_usage().history_bytes;
    let refusal = call(&mut h, 3, one_call(steps(28, get)));
    assert_matches!(refusal, Reply::Failed(Failure::TooMuchRead { .. }));
    h.advance_ms(1000);
    assert_eq!(h.node(3).memory_usage().history_bytes, history_bytes);

    let writing = || one_call([steps(28, get), vec![add("a", 1)]].concat());
    assert_eq!(call(&mut h, 3, writing()), BUSY);
    h.advance_ms(1000);
    assert!(is_committed(&call(&mut h, 3, writing())));
}

#[test]
fn values_that_would_not_fit_into_the_response_are_not_read() {
    let mut h = with_values(Release::Current, 64 * MIB, 8);
    let read = |keys| TxRequest { response_bytes_max: Some(5 * MIB), ..one_call(steps(keys, get)) };
    let id = submit(&mut h, 3, read(8));
    let (replies, peak_bytes) = replies_and_peak(&mut h, vec![id]);
    assert_matches!(replies[..], [Reply::Failed(Failure::ResponseTooLarge { .. })]);
    assert_eq!(peak_bytes, 0);
    assert!(is_committed(&call(&mut h, 3, read(4))));
}

#[test]
fn transactions_of_many_keys_take_turns_and_leave_room_for_other_clients() {
    let mut h = hosts(Config { operations_max: 4096, ..Config::default() }).formed(3);
    commit(&mut h, 3, one_call(vec![put("large", Value::bytes(&vec![7; MIB]))]));
    let ids: Vec<_> = (0..16).map(|_| submit(&mut h, 3, one_call(steps(256, get)))).collect();
    assert!(h.stats(3).operations_open <= 4096 / 8);
    let others = [submit(&mut h, 3, one_call(vec![get("large"), get("b")])), h.put(3, "c")];
    assert!(others.into_iter().all(|id| !matches!(h.reply(id), Some(Reply::Failed(_)))));
    assert!(ids.into_iter().all(|id| h.reply(id).as_ref().is_some_and(is_committed)));
}

#[test]
fn a_transaction_that_waits_too_long_for_its_turn_is_refused_as_overload() {
    let mut h = hosts(Config { operations_max: 4096, ..Config::default() }).formed(3);
    h.delay(&[1, 2, 3], Duration::from_millis(200));
    let ids = (0..8).map(|_| submit(&mut h, 3, one_call(steps(300, get)))).collect();
    let (replies, _) = replies_and_peak(&mut h, ids);
    let served = replies.iter().take_while(|reply| is_committed(reply)).count();
    assert!((1..8).contains(&served) && replies[served..].iter().all(|reply| *reply == BUSY), "{served}");
}

#[test]
fn a_large_commit_is_not_aborted_while_its_value_crosses_a_slow_link() {
    // A counter that the commit has read is locked during the transfer. Otherwise it is locked afterwards.
    for reads_counter in [false, true] {
        let mut h = hosts(Config::default()).formed(3);
        let writes =
            |bytes| vec![add("author", 1), put("document", Value::bytes(&vec![7; bytes])), add("uploads", 1)];
        commit(&mut h, 1, one_call(writes(0)));
        h.limit_rate(&[1, 2, 3], &[1, 2, 3], MIB);
        let read = if reads_counter { vec![get("author"), get("uploads")] } else { Vec::new() };
        let request = with_id(1, open(&mut h, read), writes(MIB));
        let (began, large) = (h.cluster.now(), submit(&mut h, 1, request));
        h.advance_ms(1000);
        let change = Change::AddOnNumber { by: Value::int(1) };
        let (sent, small) =
            (h.cluster.now(), h.submit(2, Request::Change { key: Key::new(b"uploads"), change }));
        let small = h.reply(small).map(|reply| (reply, h.cluster.now().since(sent)));
        let large = h.reply(large);
        assert!(h.cluster.now().since(began) > Duration::from_secs(2), "the link is too fast");
        let has_waited = |took: Duration| took > Duration::from_millis(500);
        assert_matches!(small, Some((Reply::Changed { .. }, took)) if has_waited(took) == reads_counter, "{reads_counter} {small:?}");
        assert!(large.as_ref().is_some_and(is_committed), "{large:?}");
        assert_eq!((1..=3).map(|host| h.stats(host).totals.stalled_aborts).sum::<u64>(), 0);
    }
}

#[test]
fn the_locks_of_a_dead_coordinator_are_counted_until_it_is_aborted() {
    let mut h = Hosts::new(1).with_own_logs().formed(3);
    let locks =
        |h: &mut Hosts| -> usize { (2..=3).map(|host| h.stats(host).transactions.exclusive_locks).sum() };
    submit(&mut h, 1, one_call(steps(20, |key| add(key, 1))));
    h.step_until("it has locks", |h| locks(h) > 0);
    assert_eq!(h.stats(1).transactions.coordinated, 1);
    h.crash(1);
    h.advance_ms(10_000);
    assert_eq!(locks(&mut h), 0);
    assert!((2..=3).any(|host| h.stats(host).totals.stalled_aborts > 0));
}
