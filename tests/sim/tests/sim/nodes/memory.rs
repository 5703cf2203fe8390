//! History, retained log and cached responses give way to live data, and only when memory is short.

use super::counts::status;
use dht::Config;
use messages::collections::Query;
use messages::{Failure, Reply, Request};
use sim::hosts::{Hosts, PARTITIONS};
use sim::network::address;
use std::assert_matches;
use store::collection::{KeyRange, Op, PageBudget, Put, RangeEnd, RangeQuery, Txn};
use store::{Change, CollectionEdit, Condition, Key, LeaseId, Value};

const LIMIT: usize = 1 << 20;
/// 64 values fill a node. With its header, each fits a size class of the allocator, whose rounding counts
/// too.
const VALUE_BYTES: usize = LIMIT / 64 - 32;

fn ring(nodes: u16) -> Hosts {
    let mut h =
        Hosts::with(1, Config { partitions: PARTITIONS, memory_bytes_max: LIMIT, ..Config::default() })
            .formed(nodes);
    h.advance_ms(2000);
    h
}

fn key(text: &str) -> Key {
    Key::new(text.as_bytes())
}

fn value(bytes: usize) -> Value {
    Value::string(&"v".repeat(bytes))
}

fn edit(collection: &str, op: Op) -> Request {
    Request::Edit { collection: key(collection), edit: CollectionEdit::Txn(Txn::unconditional(op)) }
}

pub(crate) fn put_in(collection: &str, name: &str, bytes: usize) -> Request {
    let (value, lease) = (Some(value(bytes)), Some(LeaseId::NONE));
    edit(collection, Op::Put(Put { key: key(name), value, lease, include_previous: false }))
}

fn put_plain(name: &str) -> Request {
    let change = Change::Put { value: value(VALUE_BYTES), condition: Condition::Always };
    Request::Change { key: key(name), change }
}

pub(crate) fn delete_below(collection: &str, end: &str, shows_before: bool) -> Request {
    edit(
        collection,
        Op::Delete {
            span: KeyRange { from: key(""), until: RangeEnd::Before(key(end)) },
            include_previous: shows_before,
        },
    )
}

/// The revision or version of a write through host 1; none if memory is full.
pub(crate) fn write(h: &mut Hosts, request: Request) -> Option<u64> {
    let id = h.submit(1, request);
    match h.reply(id) {
        Some(Reply::Changed { version, .. }) => Some(version),
        Some(Reply::Edited(edited)) => Some(edited.expect("the edit is valid").revision),
        Some(Reply::Failed(Failure::Full)) => None,
        other => panic!("unexpected reply to a write: {other:?}"),
    }
}

/// Writes until memory is full, and returns how many writes succeeded.
fn fill(h: &mut Hosts, request: impl Fn(usize) -> Request) -> usize {
    (0..100_000).find(|i| write(h, request(*i)).is_none()).expect("the limit holds")
}

fn used(h: &Hosts, host: u16) -> usize {
    h.cluster
        .processes()
        .find(|p| p.me.addr == address(host))
        .expect("it runs")
        .machine
        .memory_usage()
        .total_bytes()
}

fn is_readable(h: &mut Hosts, collection: &str, revision: u64) -> bool {
    let query = Query::Page(
        RangeQuery { revision, ..RangeQuery::of(KeyRange::all()) },
        PageBudget { keys_max: 1, bytes_max: 1 },
    );
    let id = h.submit(1, Request::Query { collection: key(collection), query });
    let Some(Reply::Queried(result)) = h.reply(id) else { panic!("no page") };
    result.is_ok()
}

#[test]
fn rewritten_keys_never_fill_a_node() {
    for (nodes, collections) in [(1, 1), (3, 1), (3, 30), (5, 10)] {
        let mut h = ring(nodes);
        for i in 0..400 {
            let done = write(&mut h, put_in(&format!("c{}", i % collections), "state", VALUE_BYTES));
            assert!(done.is_some(), "write {i} to {collections} collections on {nodes} nodes");
            assert!((1..=nodes).all(|host| used(&h, host) <= LIMIT));
        }
    }
}

#[test]
fn a_burst_of_rewrites_waits_for_compaction_instead_of_failing() {
    let mut h = ring(3);
    for _ in 0..20 {
        let burst: Vec<_> = (0..16).map(|_| h.submit(1, put_in("c", "state", VALUE_BYTES))).collect();
        for id in burst {
            let reply = h.reply(id);
            assert_matches!(reply, Some(Reply::Edited(_)));
        }
    }
}

#[test]
fn a_pause_of_growth_delays_only_the_writes_that_add_data_and_costs_no_history() {
    let mut h = ring(3);
    let first = write(&mut h, put_in("c", "state", 100)).expect("the write fits");
    for request in [put_in("c", "state", 100), put_plain("kept"), put_plain("deleted")] {
        write(&mut h, request).expect("the write fits");
    }
    h.cluster.set_growth_paused(true);
    let larger = Change::Put { value: value(VALUE_BYTES + 1), condition: Condition::Always };
    let growing =
        [put_plain("new"), put_in("d", "new", 100), Request::Change { key: key("kept"), change: larger }]
            .map(|request| h.submit(1, request));
    let delete =
        Request::Change { key: key("deleted"), change: Change::Delete { condition: Condition::Always } };
    for request in [put_plain("kept"), delete, delete_below("c", "z", false)] {
        assert!(write(&mut h, request).is_some());
    }
    h.advance_ms(500);
    assert!(growing.iter().all(|id| h.take(*id).is_none()));
    assert!(is_readable(&mut h, "c", first));
    h.cluster.set_growth_paused(false);
    for id in growing {
        let reply = h.reply(id);
        assert_matches!(reply, Some(Reply::Changed { .. } | Reply::Edited(_)));
    }
}

#[test]
fn a_member_whose_machine_is_short_of_memory_is_full_sooner_and_still_deletes() {
    let mut h = ring(3);
    let short = h.at(3);
    h.cluster.withhold_memory(short, LIMIT / 2);
    h.advance_ms(3000);
    let written = fill(&mut h, |i| put_plain(&format!("key {i}")));
    assert!((28..=32).contains(&written), "{written} values");
    let change = Change::Delete { condition: Condition::Always };
    assert!(write(&mut h, Request::Change { key: key("key 0"), change }).is_some());
    h.cluster.withhold_memory(short, 0);
    h.advance_ms(3000);
    assert!(fill(&mut h, |i| put_plain(&format!("later {i}"))) >= 28);
}

#[test]
fn history_is_kept_while_a_quarter_of_the_memory_is_free() {
    let mut h = ring(3);
    let first = write(&mut h, put_in("c", "state", VALUE_BYTES)).expect("the write fits");
    for _ in 0..40 {
        write(&mut h, put_in("c", "state", VALUE_BYTES)).expect("the write fits");
    }
    h.advance_ms(5000);
    assert!(is_readable(&mut h, "c", first));
}

#[test]
fn the_largest_history_is_compacted_first_and_keeps_its_recent_revisions() {
    let mut h = ring(3);
    let small: Vec<_> = (0..50).filter_map(|_| write(&mut h, put_in("small", "k", 100))).collect();
    let mut large = Vec::new();
    for _ in 0..200 {
        large.push(write(&mut h, put_in("large", "k", VALUE_BYTES)).expect("history gives way"));
        assert!(is_readable(&mut h, "large", large[large.len().saturating_sub(20)]));
    }
    assert!(!is_readable(&mut h, "large", large[0]));
    assert!(is_readable(&mut h, "small", small[0]));
}

#[test]
fn idle_history_gives_way_to_plain_keys() {
    let mut h = ring(3);
    for i in 0..40 {
        write(&mut h, put_in(&format!("c{}", i % 2), "state", VALUE_BYTES)).expect("the write fits");
    }
    let written = fill(&mut h, |i| put_plain(&format!("k{i}")));
    assert!((58..62).contains(&written), "{written}");
}

/// Two large nodes with these writes, and a third one that has just started with [`LIMIT`]. Returns the
/// writes' revisions too.
fn joined_by_a_small_node(writes: impl Iterator<Item = Request>) -> (Hosts, Vec<u64>) {
    let mut h = Hosts::new(1).formed(2);
    let revisions = writes.map(|request| write(&mut h, request).expect("the write fits")).collect();
    h.cluster.config_mut().memory_bytes_max = LIMIT;
    h.start(3, &[1], false);
    (h, revisions)
}

#[test]
fn history_gives_way_to_a_new_replica() {
    for collections in [1, 3] {
        let writes =
            (0..100 * collections).map(|i| put_in(&format!("c{}", i % collections), "k", VALUE_BYTES));
        let (mut h, revisions) = joined_by_a_small_node(writes);
        h.until("the ring is fully replicated", |h| h.is_fully_replicated(3));
        assert!(!is_readable(&mut h, "c0", revisions[0]));
        assert!(is_readable(&mut h, "c0", revisions[95 * collections]));
    }
}

#[test]
fn history_outlasts_a_brief_shortage_of_room() {
    let (mut h, revisions) = joined_by_a_small_node((0..100).map(|_| put_in("c", "k", VALUE_BYTES)));
    h.advance_ms(2000);
    h.crash(3);
    h.advance_ms(10_000);
    assert!(is_readable(&mut h, "c", revisions[0]));
}

#[test]
fn history_stays_if_a_new_replica_would_not_fit_without_it() {
    let writes = (0..120).map(|i| put_in("c", &format!("k{}", i % 70), VALUE_BYTES));
    let (mut h, revisions) = joined_by_a_small_node(writes);
    h.advance_ms(20_000);
    assert!(!h.is_fully_replicated(3));
    assert!(is_readable(&mut h, "c", revisions[0]));
}

#[test]
fn a_follower_with_a_smaller_limit_has_its_leader_compact() {
    let mut h = Hosts::new(1).formed(2);
    h.cluster.config_mut().memory_bytes_max = LIMIT;
    h.start(3, &[1], false);
    h.until("the ring is fully replicated", |h| h.is_fully_replicated(3));
    for i in 0..600 {
        write(&mut h, put_in(&format!("c{}", i % 8), "state", VALUE_BYTES)).expect("history gives way");
        h.advance_ms(5);
        assert!(used(&h, 3) <= LIMIT, "after write {i}");
    }
}

#[test]
fn the_log_kept_for_a_paused_follower_gives_way_and_the_follower_catches_up() {
    let mut h = ring(3);
    let paused = h.at(3);
    h.cluster.pause(paused);
    h.advance_ms(3000);
    for i in 0..200 {
        write(&mut h, put_plain(&format!("k{}", i % 20))).expect("the log gives way");
    }
    let written = 20 + fill(&mut h, |i| put_plain(&format!("more{i}")));
    assert!((60..64).contains(&written), "{written}");
    // The follower was replaced meanwhile, and a node takes new replicas only up to 85 % of its memory.
    let deleted = 12;
    for i in 0..deleted {
        let change = Change::Delete { condition: Condition::Always };
        write(&mut h, Request::Change { key: key(&format!("k{i}")), change }).expect("a delete is served");
    }
    h.cluster.resume(paused).expect("no invariant is violated");
    h.advance_ms(10_000);
    assert_eq!(status(&mut h, 3).keys, u64::try_from(written - deleted).expect("small"));
}

/// The deleted values are history of the collection's latest revision, which no compaction can pass.
#[test]
#[ignore = "slow, but in the gate"]
fn one_range_delete_on_a_full_node_frees_memory() {
    for (nodes, bytes, end) in
        [(1, VALUE_BYTES, "k"), (3, VALUE_BYTES, "k"), (3, VALUE_BYTES, "z"), (1, 1, "k")]
    {
        let mut h = ring(nodes);
        write(&mut h, put_in("c", "other", 1)).expect("the write fits");
        let written = fill(&mut h, |i| put_in("c", &format!("a{i}"), bytes));
        write(&mut h, delete_below("c", end, false)).expect("a delete is served");
        h.advance_ms(3000);
        let again = fill(&mut h, |i| put_in("c", &format!("b{i}"), bytes));
        assert!(
            again.abs_diff(written) <= 1 + written / 50,
            "{written} values of {bytes} bytes, then {again}"
        );
    }
}

#[test]
fn refused_writes_are_reported_for_a_minute() {
    let mut h = ring(3);
    fill(&mut h, |i| put_plain(&format!("k{i}")));
    assert_eq!(status(&mut h, 1).writes_refused, 1);
    h.advance_ms(50_000);
    assert_eq!(status(&mut h, 1).writes_refused, 1);
    h.advance_ms(20_000);
    assert_eq!(status(&mut h, 1).writes_refused, 0);
}

#[test]
fn large_responses_do_not_stay_in_idle_client_sessions() {
    let mut h = ring(3);
    for i in 0..20 {
        write(&mut h, put_in(&format!("c{i}"), "k", VALUE_BYTES)).expect("the write fits");
    }
    for i in 0..20 {
        write(&mut h, delete_below(&format!("c{i}"), "z", true)).expect("a delete is served");
    }
    h.advance_ms(1000);
    let partitions = h.cluster.processes().flat_map(|p| p.machine.partitions());
    let cached: usize =
        partitions.flat_map(|p| p.records.sessions().iter()).map(|(_, t)| t.wire_bytes()).sum();
    assert_eq!(cached, 0);
}

#[test]
fn a_full_ring_has_bounded_room_for_the_health_of_every_registered_check() {
    const REGISTRY: &str = "kvnode/registry";
    let mut h = ring(3);
    let record = |kind, n: u32, bytes| put_in(REGISTRY, &format!("catalog/{kind}/host/{n}"), bytes);
    (0..500).for_each(|n| assert!(write(&mut h, record("check", n, 100)).is_some()));
    h.advance_ms(2000);
    for bytes in [VALUE_BYTES, 100] {
        let refused =
            (0..500).find(|n| write(&mut h, put_in("fill", &format!("{bytes}/{n}"), bytes)).is_none());
        assert!(refused.is_some());
    }
    for n in 0..500 {
        assert!(write(&mut h, record("check", n, 612)).is_some(), "the output of check {n} was refused");
        assert!(write(&mut h, record("heartbeat", n, 2)).is_some(), "the heartbeat of check {n} was refused");
    }
    h.advance_ms(3000);
    assert!(h.status(1).bytes <= ring::to_u64(LIMIT), "the room was not reserved");
    assert_eq!(["check", "service", "node"].map(|kind| write(&mut h, record(kind, 500, 100))), [None; 3]);

    let entry = |n| put_in("services", &format!("web/{n}"), VALUE_BYTES);
    let admitted = (0..64).take_while(|n| write(&mut h, entry(*n)).is_some()).count();
    assert!((1..=16).contains(&admitted), "{admitted} entries were admitted");
    assert!(write(&mut h, record("check", 0, 600)).is_some(), "the entries took the registry's room");
}
