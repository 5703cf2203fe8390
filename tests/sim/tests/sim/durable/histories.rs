//! Every replica has the same history through restarts and moves, and it gives way by age, by bytes and to
//! live data.
//!
//! The simulator compares the replicas' digests, which include their histories, at every index.

use super::support::{ALL, back_up, config, restore};
use core::time::Duration;
use dht::Config;
use dht::partition::Partition;
use messages::history::{HistoryAnswer, HistoryRead, KeyEvents, KeyEventsQuery, RuleUsage, SearchEnd};
use messages::{Failure, Reply, Request};
use sim::hosts::{Hosts, PARTITIONS, durable_config};
use std::assert_matches;
use store::collection::{Op, Put, Txn};
use store::history::{Loss, Queue, Rule, Rules, Scope};
use store::{Change, CollectionEdit, Condition, Key, LeaseId, Value};

const HOUR_MS: u64 = 3_600_000;
const MEMORY_BYTES: usize = 1 << 20;

fn rules(revision: u64, retention_ms: u64, bytes_max: u64) -> Rules {
    let (scope, prefix) = (Scope::Keys, Key::new(b"h/"));
    Rules {
        revision,
        all: vec![Rule { scope, prefix, created: 1, changed: revision, retention_ms, bytes_max }],
    }
}

fn give(h: &mut Hosts, hosts: &[u16], rules: &Rules) {
    for host in hosts {
        assert_eq!(h.call(*host, Request::SetHistoryRules(rules.clone())), Reply::Ok);
    }
}

fn replicas(h: &Hosts) -> impl Iterator<Item = &Partition> {
    h.cluster.processes().flat_map(|p| p.machine.partitions())
}

fn queues(h: &Hosts, host: u16) -> impl Iterator<Item = &Queue> {
    h.node(host).partitions().flat_map(|p| p.records.history().queues())
}

/// Gives rules to these hosts, and waits until every replica has them.
fn keep(h: &mut Hosts, hosts: &[u16], rules: &Rules) {
    give(h, hosts, rules);
    h.until("the rules are logged", |h| replicas(h).all(|p| p.records.history().has_rules(&rules.all)));
}

fn usage(h: &mut Hosts, host: u16) -> RuleUsage {
    h.stats(host).histories.pop().expect("it has a rule")
}

fn put(key: &str, bytes: usize) -> Request {
    let change = Change::Put { value: Value::bytes(&vec![7; bytes]), condition: Condition::Always };
    Request::Change { key: Key::new(key.as_bytes()), change }
}

/// The version of a write through host 1, which must succeed.
fn write(h: &mut Hosts, key: &str, bytes: usize) -> u64 {
    match h.call(1, put(key, bytes)) {
        Reply::Changed { version, .. } => version,
        other => panic!("the write of {key} was answered {other:?}"),
    }
}

fn search(h: &mut Hosts, host: u16, key: &str, from: u64, events_max: usize) -> Option<KeyEvents> {
    let query = KeyEventsQuery {
        key: Key::new(key.as_bytes()),
        before: u64::MAX,
        from,
        events_max,
        bytes_max: usize::MAX,
    };
    let Reply::History(answer) = h.call(host, Request::History(Box::new(HistoryRead::Key(query)))) else {
        panic!("the history of {key} cannot be read")
    };
    let HistoryAnswer::Key(_, found) = *answer else { panic!("{answer:?}") };
    found
}

/// The versions of a key's events, oldest first.
fn versions(h: &mut Hosts, host: u16, key: &str) -> Vec<u64> {
    let found = search(h, host, key, u64::MAX, usize::MAX).expect("a rule covers it");
    found.events.iter().rev().map(|(event, _)| event.version).collect()
}

fn last_indexes(h: &Hosts) -> Vec<u64> {
    h.node(1).partitions().map(|p| p.log.chosen()).collect()
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_history_survives_checkpoints_a_power_cut_and_the_move_to_other_nodes() {
    let mut h = Hosts::durable_ring(1, 3);
    keep(&mut h, &ALL, &rules(5, HOUR_MS, 1 << 30));
    let mut written: Vec<u64> = (0..150).map(|_| write(&mut h, "h/k", 500)).collect();
    (0..40).for_each(|n| _ = write(&mut h, &format!("h/{n}"), 10));
    h.cut_all_power();
    h.restart(&ALL);
    h.until("the ring is back", |h| h.is_fully_replicated(3));
    // No node has been given the rules again.
    written.push(write(&mut h, "h/k", 500));
    assert_eq!(versions(&mut h, 2, "h/k"), written);
    (4..=6).for_each(|host| _ = h.start_durable(host, &[1]));
    h.until("the ring has grown", |h| h.is_fully_replicated(6));
    ALL.into_iter().for_each(|host| h.leave(host));
    h.until("the new nodes have everything", |h| h.is_fully_replicated(3));
    assert_eq!(versions(&mut h, 4, "h/k"), written);
    assert_eq!([4, 5, 6].map(|host| usage(&mut h, host).events), [191; 3]);
    assert_eq!(search(&mut h, 4, "other", u64::MAX, 1), None);
}

#[test]
fn a_leader_with_an_old_copy_of_the_rules_leaves_them_alone_and_one_with_a_new_copy_catches_up() {
    let mut h = Hosts::with(1, config()).formed_durable(3);
    let [leader, b, c] = h.roles();
    give(&mut h, &[b, c], &rules(4, 1000, 1 << 30));
    keep(&mut h, &[leader], &rules(5, HOUR_MS, 1 << 30));
    h.write(b, "h/k");
    h.crash(leader);
    h.write(b, "h/k");
    h.advance_ms(5000);
    assert!(versions(&mut h, b, "h/k").len() >= 2);
    keep(&mut h, &[b, c], &Rules { revision: 6, all: Vec::new() });
    h.restart(&[leader]);
    h.until("it has the removal", |h| h.replica(leader).is_some_and(|p| p.records.history().revision() == 6));
    assert!(replicas(&h).all(|p| p.records.history_bytes() == 0));
}

#[test]
fn events_are_trimmed_soon_after_their_time_even_if_the_leader_changes_and_then_the_log_rests() {
    let mut h = Hosts::with(1, config()).formed_durable(3);
    keep(&mut h, &ALL, &rules(5, 16_000, 1 << 30));
    let ([leader, b, _], began) = (h.roles(), h.cluster.now());
    h.write(b, "h/old");
    h.advance_ms(10_000);
    h.crash(leader);
    h.write(b, "h/new");
    h.until("the old event is trimmed", |h| queues(h, b).all(|queue| queue.floor().loss == Loss::Age));
    let age_ms = h.cluster.now().since(began).as_millis();
    assert!((16_000..20_000).contains(&age_ms), "it was trimmed after {age_ms} ms");
    assert!(versions(&mut h, b, "h/old").is_empty() && !versions(&mut h, b, "h/new").is_empty());
    h.until("all are trimmed", |h| queues(h, b).all(Queue::is_empty));
    h.advance_ms(2000);
    let last = h.log(b).last();
    h.advance_ms(20_000);
    assert_eq!(h.log(b).last(), last);
}

#[test]
#[ignore = "slow, but in the gate"]
fn the_limit_in_bytes_holds_for_a_node_and_a_hot_key_costs_only_its_own_partition() {
    const LIMIT: u64 = 200_000;
    let mut h = Hosts::ring(1, 3);
    keep(&mut h, &ALL, &rules(5, HOUR_MS, LIMIT));
    (0..64).for_each(|n| _ = write(&mut h, &format!("h/{n}"), 10));
    for _ in 0..300 {
        write(&mut h, "h/hot", 5000);
    }
    h.advance_ms(100);
    let hot = usage(&mut h, 2);
    assert!((LIMIT / 2..=LIMIT).contains(&hot.bytes) && hot.cut_by_bytes == 1, "{hot:?}");
    for n in 0..600 {
        write(&mut h, &format!("h/{n}"), 5000);
        let bytes: usize = queues(&h, 3).map(Queue::bytes).sum();
        assert!(ring::to_u64(bytes) < LIMIT + LIMIT / 4, "{bytes} bytes after {n} writes");
    }
    assert_eq!(usage(&mut h, 2).cut_by_bytes, PARTITIONS);
}

/// A ring of one partition, with a rule for the collections `h/`.
fn ring_with_held_collections(config: Config, retention_ms: u64, bytes_max: u64) -> Hosts {
    let mut h = Hosts::with(1, Config { partitions: 1, ..config }).formed(3);
    let mut rules = rules(5, retention_ms, bytes_max);
    rules.all[0].scope = Scope::Collections;
    keep(&mut h, &ALL, &rules);
    h
}

fn edit(h: &mut Hosts, name: &str, edit: CollectionEdit) {
    let reply = h.call(1, Request::Edit { collection: Key::new(name.as_bytes()), edit });
    assert_matches!(reply, Reply::Edited(_));
}

/// Overwrites a key of a collection, and returns the revision.
fn write_in(h: &mut Hosts, name: &str, bytes: usize) -> u64 {
    let (value, lease) = (Some(Value::bytes(&vec![7; bytes])), Some(LeaseId::NONE));
    let put = Put { key: Key::new(b"k"), value, lease, include_previous: false };
    edit(h, name, CollectionEdit::Txn(Txn::unconditional(Op::Put(put))));
    h.advance_ms(20);
    let revision = |p: &Partition| p.records.collections().get(&Key::new(name.as_bytes())).revision();
    replicas(h).map(revision).max().expect("it has replicas")
}

/// How many of these revisions can still be read.
fn readable(h: &Hosts, name: &str, revisions: &[u64]) -> u64 {
    let compacted = |p: &Partition| p.records.collections().get(&Key::new(name.as_bytes())).compacted();
    let first = replicas(h).map(compacted).max().expect("it has replicas");
    ring::to_u64(revisions.iter().filter(|revision| **revision >= first).count())
}

#[test]
fn a_rule_holds_back_the_compaction_of_its_collections_for_its_time() {
    let limits = [
        Config { history_retention: Duration::from_secs(1), ..Config::default() },
        Config { history_bytes_max: 4000, ..Config::default() },
        Config { history_revisions_max: 10, ..Config::default() },
    ];
    for config in limits {
        let mut h = ring_with_held_collections(config, 30_000, 1 << 30);
        let (held, other): (Vec<_>, Vec<_>) =
            (0..30).map(|_| (write_in(&mut h, "h/a", 1000), write_in(&mut h, "other", 1000))).unzip();
        let [leader, ..] = h.roles();
        h.advance_ms(8000);
        let last = h.log(leader).last();
        h.advance_ms(10_000);
        assert_eq!(h.log(leader).last(), last, "a compaction that is held back is not logged");
        assert!(readable(&h, "h/a", &held) == 30 && readable(&h, "other", &other) < 15);
        let kept = usage(&mut h, 2);
        assert!(kept.events == 30 && kept.bytes > 30_000 && kept.cut_by_bytes == 0, "{kept:?}");

        h.advance_ms(20_000);
        write_in(&mut h, "h/a", 1000);
        assert!(readable(&h, "h/a", &held) < 20);
        assert_eq!(usage(&mut h, 2).cut_by_bytes, 0);
    }
}

#[test]
fn held_collections_share_the_rule_s_bytes_and_only_what_can_be_delivered_is_reported() {
    const LIMIT: u64 = 200_000;
    let mut h =
        ring_with_held_collections(Config { history_bytes_max: 4000, ..Config::default() }, HOUR_MS, LIMIT);
    let quiet: Vec<u64> = (0..20).map(|_| write_in(&mut h, "h/quiet", 1000)).collect();
    h.advance_ms(10_000);
    let mut busy = Vec::new();
    for _ in 0..100 {
        busy.push(write_in(&mut h, "h/busy", 5000));
        let bytes = usage(&mut h, 3).bytes;
        assert!(bytes < LIMIT + LIMIT / 8, "{bytes} bytes");
    }
    h.advance_ms(1500);
    let (kept, left) = (usage(&mut h, 3), readable(&h, "h/busy", &busy));
    assert!((15..40).contains(&left) && readable(&h, "h/quiet", &quiet) == 20, "{left}");
    assert!(kept.events == left && kept.cut_by_bytes == 1 && kept.oldest_age_ms < 5000, "{kept:?}");
}

#[test]
fn a_small_rule_takes_nothing_from_a_collection_s_own_history_and_reports_a_client_s_compaction() {
    let mut h = ring_with_held_collections(Config::default(), HOUR_MS, 20_000);
    let written: Vec<u64> = (0..30).map(|_| write_in(&mut h, "h/a", 5000)).collect();
    h.advance_ms(2000);
    let summary =
        |h: &mut Hosts| (readable(h, "h/a", &written), usage(h, 2).events, usage(h, 2).cut_by_bytes);
    assert_eq!(summary(&mut h), (30, 30, 0));
    edit(&mut h, "h/a", CollectionEdit::Compact { revision: written[20] });
    h.advance_ms(2000);
    assert_eq!(summary(&mut h), (10, 10, 1));
}

#[test]
fn old_events_of_another_rule_take_nothing_from_a_collection_s_own_history() {
    let config = Config { history_retention: Duration::from_secs(20), ..Config::default() };
    let mut h = ring_with_held_collections(config, HOUR_MS, 2000);
    let mut both = rules(6, HOUR_MS, 1 << 30);
    both.all[0].created = 6;
    both.all.push(Rule { scope: Scope::Collections, ..rules(5, HOUR_MS, 2000).all.remove(0) });
    both.all.sort_by_key(|rule| rule.scope);
    keep(&mut h, &ALL, &both);
    write(&mut h, "h/plain", 10);
    h.advance_ms(30_000);
    let written: Vec<u64> = (0..100).map(|_| write_in(&mut h, "h/a", 1000)).collect();
    h.advance_ms(2000);
    assert!(queues(&h, 1).any(|queue| queue.floor().loss == Loss::Bytes));
    assert_eq!(readable(&h, "h/a", &written), 100);
}

fn small_ring() -> Hosts {
    let config = Config { partitions: PARTITIONS, memory_bytes_max: MEMORY_BYTES, ..Config::default() };
    let mut h = Hosts::with(1, config).formed(3);
    h.advance_ms(2000);
    h
}

fn assert_within_memory(h: &Hosts) {
    let used = ALL.map(|host| h.node(host).memory_usage().total_bytes());
    assert!(used.iter().all(|bytes| *bytes <= MEMORY_BYTES), "{used:?}");
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_history_never_makes_a_node_full() {
    let fill = |h: &mut Hosts| {
        let is_refused = |n: &usize| match h.call(1, put(&format!("h/{n}"), 16_000)) {
            Reply::Changed { .. } => false,
            Reply::Failed(Failure::Full) => true,
            other => panic!("write {n} was answered {other:?}"),
        };
        (0..1000).find(is_refused).expect("the limit holds")
    };
    let (fitting, mut h) = (fill(&mut small_ring()), small_ring());
    keep(&mut h, &ALL, &rules(5, HOUR_MS, 1 << 30));
    for _ in 0..20 {
        let burst: Vec<_> = (0..16).map(|_| h.submit(1, put("h/0", 16_000))).collect();
        for id in burst {
            let reply = h.reply(id);
            assert_matches!(reply, Some(Reply::Changed { .. }));
        }
        h.advance_ms(20);
        assert_within_memory(&h);
    }
    assert_eq!(usage(&mut h, 1).cut_by_memory, 1);
    assert_eq!(fill(&mut h), fitting);
    h.advance_ms(100);
    assert_within_memory(&h);
}

#[test]
#[ignore = "slow, but in the gate"]
fn small_changes_of_a_large_value_cost_history_and_no_write() {
    let mut h = small_ring();
    keep(&mut h, &ALL, &rules(5, HOUR_MS, 1 << 30));
    write(&mut h, "h/large", MEMORY_BYTES / 8);
    for round in 0..100 {
        let change = Change::SetTtl { ttl_ms: Some(HOUR_MS), condition: Condition::Always };
        let reply = h.call(1, Request::Change { key: Key::new(b"h/large"), change });
        assert_matches!(reply, Reply::Changed { .. }, "{round}");
        assert_within_memory(&h);
    }
}

#[test]
fn a_burst_of_such_changes_waits_for_trims_although_none_is_applied_yet() {
    let config = Config { partitions: 1, memory_bytes_max: MEMORY_BYTES, ..Config::default() };
    let mut h = Hosts::with(1, config).formed(3);
    keep(&mut h, &ALL, &rules(5, HOUR_MS, 1 << 30));
    write(&mut h, "h/large", MEMORY_BYTES / 32);
    let change = Change::SetTtl { ttl_ms: Some(HOUR_MS), condition: Condition::Always };
    let request = Request::Change { key: Key::new(b"h/large"), change };
    // Their events would take twice the memory.
    let burst: Vec<_> = (0..64).map(|_| h.submit(1, request.clone())).collect();
    for id in burst {
        let reply = loop {
            assert_within_memory(&h);
            match h.take(id) {
                Some(reply) => break reply,
                None => h.step(),
            }
        };
        assert_matches!(reply, Some(Reply::Changed { .. }));
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn checkpoints_outpace_small_changes_of_a_large_value_so_the_disk_does_not_fill() {
    const LIMIT: u64 = 64 << 10;
    let mut h = Hosts::with(1, Config { replay_work_bytes_max: 64 << 10, ..config() }).formed_durable(3);
    keep(&mut h, &ALL, &rules(5, HOUR_MS, LIMIT));
    write(&mut h, "h/large", 4000);
    let change = Change::SetTtl { ttl_ms: Some(HOUR_MS), condition: Condition::Always };
    let request = Request::Change { key: Key::new(b"h/large"), change };
    for round in 0..300 {
        let burst: Vec<_> = (0..8).map(|_| h.submit(1, request.clone())).collect();
        for id in burst {
            let reply = h.reply(id);
            assert_matches!(reply, Some(Reply::Changed { .. }), "{round}");
        }
        let used = ALL.map(|host| h.volume(host).disk().used_bytes());
        assert!(used.iter().all(|bytes| *bytes < 12 * LIMIT), "round {round}: {used:?} bytes on disk");
    }
}

#[test]
fn a_follower_with_less_memory_than_its_leader_asks_for_trims() {
    let mut h = Hosts::with(1, Config { partitions: 1, ..Config::default() }).formed(3);
    keep(&mut h, &ALL, &rules(5, HOUR_MS, 1 << 30));
    let [leader, small, _] = h.roles();
    (0..100).for_each(|_| _ = write(&mut h, "h/k", 16_000));
    assert_eq!(usage(&mut h, leader).events, 100);
    h.cluster.withhold_memory(h.at(small), Config::default().memory_bytes_max - MEMORY_BYTES);
    h.until("it has made room", |h| queues(h, leader).all(|queue| queue.floor().loss == Loss::Memory));
    assert!((1..64).contains(&usage(&mut h, leader).events));
}

#[test]
fn a_search_of_a_key_s_events_is_paged() {
    let mut h = Hosts::with(1, Config { partitions: 1, ..Config::default() }).formed(1);
    keep(&mut h, &[1], &rules(5, HOUR_MS, 1 << 30));
    let written: Vec<u64> = (0..3).map(|_| write(&mut h, "h/k", 1)).collect();
    h.advance_ms(3000);
    let ends = [2, 3].map(|events_max| search(&mut h, 1, "h/k", u64::MAX, events_max).unwrap().end);
    assert_eq!(ends, [SearchEnd::Full, SearchEnd::Complete]);
    let (newest, age_ms) = search(&mut h, 1, "h/k", u64::MAX, 1).unwrap().events.remove(0);
    assert!(newest.version == written[2] && (2900..3500).contains(&age_ms), "{newest:?} {age_ms}");
    assert_eq!(search(&mut h, 1, "h/k", newest.index - 1, 9).unwrap().events.len(), 2);
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_restored_ring_has_no_events_and_an_idle_one_logs_nothing() {
    let mut source = Hosts::durable_ring(1, 3);
    keep(&mut source, &ALL, &rules(5, HOUR_MS, 1 << 30));
    (0..20).for_each(|n| _ = write(&mut source, &format!("h/{}", n % 5), 10));
    let entries = back_up(&mut source, 1).expect("it is taken");
    assert_eq!(entries.len(), 5);

    let mut h = Hosts::with(2, durable_config()).formed_durable(3);
    keep(&mut h, &ALL, &rules(5, HOUR_MS, 1 << 30));
    restore(&mut h, 1, &entries);
    h.advance_ms(3000);
    assert!(queues(&h, 2).all(|queue| queue.is_empty() && queue.floor().loss == Loss::Restore));
    let version = write(&mut h, "h/1", 10);
    assert_eq!(versions(&mut h, 3, "h/1"), [version]);
    h.advance_ms(15_000);
    let before = last_indexes(&h);
    // The ring's own collection gets a new revision with every user and every backup.
    give(&mut h, &ALL, &Rules { revision: 9, ..rules(5, HOUR_MS, 1 << 30) });
    h.advance_ms(5000);
    assert_eq!(last_indexes(&h), before);
}
