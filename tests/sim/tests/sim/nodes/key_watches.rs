//! What watches of plain keys cost, and which events they outlast.

use dht::Config;
use messages::key_watch::{KeyChanges, KeyWatch, PositionLoss, WatchSource};
use messages::{Reply, Request, RequestId};
use sim::hosts::Hosts;
use store::{Change, Condition, Key, Value};

fn watch(h: &mut Hosts, host: u16) -> KeyWatch {
    let mut watch = KeyWatch::new(WatchSource::Latest, [Key::new(b"w/")].into());
    watch.position = Some(changes(h.call(host, Request::WatchKeys(Box::new(watch.clone())))).position);
    watch
}

fn changes(reply: Reply) -> KeyChanges {
    match reply {
        Reply::KeyChanges(changes) => *changes,
        other => panic!("a watch was answered {other:?}"),
    }
}

/// Waits for the next reply, and returns its keys.
fn follow(h: &mut Hosts, host: u16, watch: &mut KeyWatch) -> Vec<Key> {
    let changes = changes(h.call(host, Request::WatchKeys(Box::new(watch.clone()))));
    let keys = changes.events.iter().map(|(_, event)| event.name.clone()).collect();
    watch.position = Some(changes.position);
    keys
}

fn polls(h: &mut Hosts) -> u64 {
    h.cluster.coverage().reached()["message ChangePoll"]
}

/// The polls that an idle ring sends in ten rounds of some watchers at one node.
fn idle_polls(watchers: usize) -> u64 {
    let mut h = Hosts::ring(1, 5);
    let request = Request::WatchKeys(Box::new(watch(&mut h, 1)));
    for _ in 0..10 {
        let ids: Vec<RequestId> = (0..watchers).map(|_| h.submit(1, request.clone())).collect();
        ids.into_iter().for_each(|id| assert_eq!(changes(h.reply(id).expect("alive")).unreachable, []));
    }
    polls(&mut h)
}

#[test]
fn the_watchers_of_a_node_share_one_poll_of_each_leader() {
    let (one, many) = (idle_polls(1), idle_polls(200));
    assert!((10..=70).contains(&one) && many == one, "{one} and {many}");
}

#[test]
fn a_parked_poll_looks_only_at_the_partitions_that_change() {
    let mut h = Hosts::with(1, Config { partitions: 256, ..Config::default() }).formed(3);
    h.advance_ms(3000);
    let watch = watch(&mut h, 1);
    let id = h.submit(1, Request::WatchKeys(Box::new(watch.clone())));
    h.advance_ms(300);
    let looks = |h: &Hosts| (1..=3).map(|host| h.node(host).watch_looks_for_tests()).sum::<u64>();
    let before = looks(&h);
    (0..9).for_each(|n| h.write(2, &format!("other/{n}")));
    h.write(2, "w/1");
    assert_eq!(changes(h.reply(id).expect("alive")).events.len(), 1);
    assert!((10..=80).contains(&(looks(&h) - before)), "{} looks for ten writes", looks(&h) - before);
}

#[test]
fn a_watch_that_keeps_up_outlasts_a_crash_and_moved_replicas() {
    let mut h = Hosts::ring(1, 3);
    let (mut watch, mut seen) = (watch(&mut h, 2), Vec::new());
    for round in 0..30 {
        match round {
            3 => (4..=6).for_each(|host| _ = h.start(host, &[1], false)),
            20 => h.crash(1),
            _ => {}
        }
        h.write(2, &format!("other/{round}"));
        h.write(3, &format!("w/{round}"));
        while seen.last() != Some(&Key::new(format!("w/{round}").as_bytes())) {
            seen.extend(follow(&mut h, 2, &mut watch));
        }
        assert_eq!(follow(&mut h, 2, &mut watch), []);
    }
    assert_eq!(seen.len(), 30);
}

#[test]
fn a_slow_watcher_keeps_a_position_that_only_followers_remember() {
    for seed in 1..=4 {
        let mut h = Hosts::ring(seed, 3);
        let (mut watch, mut seen) = (watch(&mut h, 2), 0);
        (0..60).for_each(|n| h.write(1, &format!("w/{n}")));
        (4..=5).for_each(|host| _ = h.start(host, &[1], false));
        h.advance_ms(15_000);
        // The first node that replies ends a request, so the replies of the others find no watcher.
        for _ in 0..20 {
            seen += follow(&mut h, 2, &mut watch).len();
            h.advance_ms(2000);
        }
        assert_eq!(seen, 60);
    }
}

#[test]
fn a_watch_names_the_partitions_that_it_cannot_reach() {
    let mut h = Hosts::ring(1, 3);
    let request = Request::WatchKeys(Box::new(watch(&mut h, 1)));
    h.isolate(1);
    assert!((0..6).any(|_| !changes(h.call(1, request.clone())).unreachable.is_empty()));
}

#[test]
fn a_position_that_the_replicas_have_forgotten_is_lost_after_few_polls() {
    let config = Config { partitions: 1, memory_bytes_max: 256 << 10, ..Config::default() };
    let mut h = Hosts::with(1, config).formed(3);
    let request = Request::WatchKeys(Box::new(watch(&mut h, 1)));
    (0..400).for_each(|n| h.write(2, &format!("w/{}", n % 10)));
    assert_eq!(h.call(1, request), Reply::PositionLost(PositionLoss::Forgotten));
    assert!(polls(&mut h) < 15, "{}", polls(&mut h));
}

#[test]
fn a_watch_that_keeps_up_continues_on_a_full_node() {
    let config = Config { partitions: 1, memory_bytes_max: 256 << 10, ..Config::default() };
    let mut h = Hosts::with(1, config).formed(1);
    let change = |key: &str, change| Request::Change { key: Key::new(key.as_bytes()), change };
    let (condition, value) = (Condition::Always, Value::bytes(&[0; 4000]));
    (0..5).for_each(|n| h.write(1, &format!("w/{n}")));
    let fills = |n| {
        matches!(
            h.call(1, change(&format!("x{n}"), Change::Put { value: value.clone(), condition })),
            Reply::Failed(_)
        )
    };
    assert!((0..100).any(fills));
    let mut watch = watch(&mut h, 1);
    for key in (0..5).map(|n| format!("w/{n}")) {
        h.call(1, change(&key, Change::Delete { condition }));
        h.advance_ms(1000);
        assert_eq!(follow(&mut h, 1, &mut watch), [Key::new(key.as_bytes())]);
    }
}

#[test]
fn a_resumed_watch_knows_of_an_outage_from_its_probe_until_the_outage_ends() {
    let mut h = Hosts::ring(1, 3);
    let resumed = watch(&mut h, 1);
    let probe = KeyWatch { position: None, is_probe: true, ..resumed.clone() };
    let unreachable = |h: &mut Hosts, watch: &KeyWatch| {
        changes(h.call(1, Request::WatchKeys(Box::new(watch.clone())))).unreachable.len()
    };
    assert_eq!([&resumed, &probe].map(|watch| unreachable(&mut h, watch)), [0, 0]);
    h.isolate(1);
    h.advance_ms(10_000);
    let (all, before) = (resumed.position.as_ref().expect("it has started").indexes.len(), polls(&mut h));
    assert_eq!([&probe, &resumed].map(|watch| unreachable(&mut h, watch)), [all, all]);
    assert!(polls(&mut h) - before < 20, "a probe does not poll in a loop");
    h.advance_ms(5000);
    assert_eq!(unreachable(&mut h, &resumed), all, "a pause between requests hides no outage");
    h.heal();
    h.advance_ms(20_000);
    assert_eq!([&probe, &resumed].map(|watch| unreachable(&mut h, watch)), [0, 0]);
}
