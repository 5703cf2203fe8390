//! What watches of a history cost, and what they say when they cannot deliver.

use core::time::Duration;
use dht::Config;
use messages::key_watch::{
    EventKind, KeyChanges, KeyWatch, PositionLoss, Progress, Unfinished, WatchEvent, WatchSource,
};
use messages::{Reply, Request, RequestId};
use ring::PartitionId;
use sim::hosts::Hosts;
use std::assert_matches;
use store::collection::{KeyRange, Op, Put, Txn};
use store::history::{Loss, Rule, Rules, Scope};
use store::{Change, CollectionEdit, Condition, Key, LeaseId, Value};

fn key(text: &str) -> Key {
    Key::new(text.as_bytes())
}

/// A ring of three that keeps the history of `w/`, of plain keys and of collections.
fn ring(partitions: u32) -> Hosts {
    ring_keeping(partitions, 1 << 30)
}

fn ring_keeping(partitions: u32, bytes_max: u64) -> Hosts {
    let mut h = Hosts::with(1, Config { partitions, ..Config::default() }).formed(3);
    let rule =
        |scope| Rule { scope, prefix: key("w/"), created: 1, changed: 1, retention_ms: 1 << 40, bytes_max };
    let rules = Rules { revision: 1, all: vec![rule(Scope::Keys), rule(Scope::Collections)] };
    (1..=3).for_each(|host| assert_eq!(h.call(host, Request::SetHistoryRules(rules.clone())), Reply::Ok));
    h.advance_ms(3000);
    h
}

fn request(watch: &KeyWatch) -> Request {
    Request::WatchKeys(Box::new(watch.clone()))
}

fn follow(h: &mut Hosts, host: u16, watch: &mut KeyWatch) -> KeyChanges {
    match h.call(host, request(watch)) {
        Reply::KeyChanges(changes) => {
            watch.position = Some(changes.position.clone());
            *changes
        }
        other => panic!("a watch was answered {other:?}"),
    }
}

fn start(h: &mut Hosts, host: u16, scope: Scope, prefix: &str) -> KeyWatch {
    let mut watch = KeyWatch::new(WatchSource::History(scope, key(prefix)), [key(prefix)].into());
    follow(h, host, &mut watch);
    watch
}

fn put(n: usize) -> Op {
    let (value, lease) = (Some(Value::int(1)), Some(LeaseId::NONE));
    Op::Put(Put { key: key(&n.to_string()), value, lease, include_previous: false })
}

fn polls(h: &mut Hosts) -> u64 {
    h.cluster.coverage().reached()["message ChangePoll"]
}

/// The polls that ten writes cause while some watchers of other prefixes wait at the same node.
fn polls_beside(idle: usize) -> u64 {
    let mut h = ring(16);
    let mut watch = start(&mut h, 1, Scope::Keys, "w/busy/");
    let other = |n| KeyWatch { prefixes: [key(&format!("w/idle/{n}/"))].into(), ..watch.clone() };
    let waiting: Vec<RequestId> = (0..idle).map(|n| h.submit(1, request(&other(n)))).collect();
    h.advance_ms(200);
    let before = polls(&mut h);
    for n in 0..10 {
        h.write(2, &format!("w/busy/{n}"));
        assert_eq!(follow(&mut h, 1, &mut watch).events.len(), 1);
    }
    assert!(waiting.into_iter().all(|id| h.take(id).is_none()), "an idle watcher was woken");
    polls(&mut h) - before
}

#[test]
fn idle_watchers_of_other_prefixes_cause_no_polls() {
    let (few, many) = (polls_beside(1), polls_beside(300));
    assert!(few <= 15 && many <= 15, "{few} and {many}");
}

#[test]
fn a_watcher_that_is_behind_reports_its_lag_and_holds_up_no_other() {
    let mut h = ring(16);
    let mut behind = KeyWatch { events_max: 6, ..start(&mut h, 1, Scope::Keys, "w/") };
    (0..100).for_each(|n| h.write(2, &format!("w/{}", n % 7)));
    h.advance_ms(60_000);
    let mut current = start(&mut h, 1, Scope::Keys, "w/");
    let first = follow(&mut h, 1, &mut behind);
    assert!((1..=6).contains(&first.events.len()), "{:?}", first.events);
    assert!((Duration::from_secs(30)..Duration::from_secs(65)).contains(&first.lag), "{:?}", first.lag);
    h.write(2, "w/new");
    let changes = follow(&mut h, 1, &mut current);
    assert_eq!((changes.events.len(), changes.lag), (1, Duration::ZERO));
    let mut seen = first.events.len();
    while seen < 101 {
        let events = follow(&mut h, 1, &mut behind).events.len();
        assert!((1..=6).contains(&events), "{events} events after {seen}");
        seen += events;
    }
    let last = follow(&mut h, 1, &mut behind);
    assert_eq!((seen, last.events.len(), last.lag), (101, 0, Duration::ZERO));
}

#[test]
fn a_hot_key_ends_only_the_watches_that_cover_it() {
    let mut h = ring_keeping(1, 100_000);
    let [hot, mut quiet, mut idle] =
        ["w/hot", "w/quiet/", "w/idle/"].map(|prefix| start(&mut h, 1, Scope::Keys, prefix));
    let change = Change::Put { value: Value::bytes(&[7; 10_000]), condition: Condition::Always };
    for n in 0..5 {
        h.write(2, &format!("w/quiet/{n}"));
        (0..20).for_each(|_| _ = h.call(2, Request::Change { key: key("w/hot"), change: change.clone() }));
    }
    // The nodes forget the recent events of watches that have no request.
    h.advance_ms(20_000);
    assert_eq!(h.call(3, request(&hot)), Reply::PositionLost(PositionLoss::History(Loss::Bytes)));
    let names: Vec<Key> = follow(&mut h, 3, &mut quiet).events.into_iter().map(|(_, e)| e.name).collect();
    assert_eq!(names, Vec::from_iter((0..5).map(|n| key(&format!("w/quiet/{n}")))));
    assert!(follow(&mut h, 3, &mut idle).events.is_empty());
}

#[test]
fn a_leader_without_a_quorum_counts_as_unreachable() {
    let mut h = ring(1);
    let [leader, ..] = h.roles();
    let mut watch = start(&mut h, leader, Scope::Keys, "w/");
    h.isolate(leader);
    assert!((0..6).any(|_| !follow(&mut h, leader, &mut watch).unreachable.is_empty()));
}

#[test]
fn a_position_that_no_log_has_had_is_refused() {
    let mut h = ring(4);
    let watch = start(&mut h, 1, Scope::Keys, "w/");
    let mut moved = |by: u64, ring: u64| {
        let mut watch = watch.clone();
        let position = watch.position.as_mut().expect("it has started");
        position.indexes[2] += by;
        position.ring.0 ^= ring;
        h.call(1, request(&watch))
    };
    assert_eq!(moved(0, 1), Reply::PositionLost(PositionLoss::OtherRing));
    assert_eq!(moved(1000, 0), Reply::PositionLost(PositionLoss::Ahead));
    assert_eq!(moved(1 << 44, 0), Reply::PositionLost(PositionLoss::Salvaged));
    let uncovered = KeyWatch::new(WatchSource::History(Scope::Keys, key("w")), [key("w")].into());
    assert_eq!(h.call(1, request(&uncovered)), Reply::PositionLost(PositionLoss::NoRule));
}

#[test]
fn a_position_leads_to_no_collection_outside_its_watch() {
    let mut h = ring(1);
    h.call(
        1,
        Request::Edit { collection: key("w/c"), edit: CollectionEdit::Txn(Txn::unconditional(put(1))) },
    );
    for (scope, prefix, events) in
        [(Scope::Collections, "w/", 1), (Scope::Collections, "w/d", 0), (Scope::Keys, "w/", 0)]
    {
        let mut watch = start(&mut h, 1, scope, prefix);
        let unfinished =
            Some(Unfinished { collection: key("w/c"), revision: 0, sub_revision: None, from: key("") });
        let position = watch.position.as_mut().expect("it has started");
        position.progress.insert(PartitionId(0), Progress { unfinished, ..Progress::default() });
        assert_eq!(follow(&mut h, 1, &mut watch).events.len(), events, "{scope:?} {prefix}");
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_very_large_deletion_arrives_in_parts_from_any_node() {
    const KEYS: usize = 9000;
    let mut h = ring(1);
    let edit = |h: &mut Hosts, then: Vec<Op>| {
        let edit = CollectionEdit::Txn(Txn { compares: Vec::new(), success: then, failure: Vec::new() });
        assert_matches!(h.call(1, Request::Edit { collection: key("w/c"), edit }), Reply::Edited(_));
    };
    for first in (0..KEYS).step_by(100) {
        edit(&mut h, (first..first + 100).map(put).collect());
    }
    let mut watch = start(&mut h, 1, Scope::Collections, "w/");
    edit(&mut h, vec![Op::Delete { span: KeyRange::all(), include_previous: false }]);
    let mut parts: Vec<Vec<WatchEvent>> = Vec::new();
    for host in [1, 2, 3].into_iter().cycle().take(9) {
        let events = follow(&mut h, host, &mut watch).events;
        parts.extend((!events.is_empty()).then(|| events.into_iter().map(|(_, event)| event).collect()));
    }
    let kinds: Vec<(usize, EventKind)> = parts.iter().map(|part| (part.len(), part[0].kind)).collect();
    assert_eq!(
        kinds,
        [(8192, EventKind::Revised { is_partial: true }), (808, EventKind::Revised { is_partial: false })]
    );
    let keys: std::collections::BTreeSet<_> = parts.iter().flatten().map(|event| &event.item).collect();
    assert_eq!(keys.len(), KEYS);
}
