//! Work that grows with the data runs in slices, and clients see no difference.

use dht::Config;
use filter::FilterSource;
use messages::collections::{Query, QueryData};
use messages::find::IndexDefinition;
use messages::scan::{Scan, ScanPage, ScanSpace};
use messages::{Reply, Request};
use sim::hosts::Hosts;
use std::assert_matches;
use store::collection::{Compare, CompareOperand, KeyRange, Op, PageBudget, Put, Relation, Txn};
use store::{CollectionEdit, Key, LeaseId, Records, Value};

const LEASE: LeaseId = LeaseId(7);

fn collection() -> Key {
    Key::new(b"c")
}

fn key(number: usize) -> Key {
    Key::new(format!("{number:05}").as_bytes())
}

/// A ring with short slices and one lease.
fn ring() -> Hosts {
    let config = Config { partitions: 1, slice_work_bytes: 128 << 10, ..Config::default() };
    let mut h = Hosts::with(1, config).formed_durable(3);
    h.advance_ms(3000);
    edit(&mut h, CollectionEdit::Grant { lease: LEASE, ttl_s: 3600 });
    h
}

/// Returns the revision.
fn edit(h: &mut Hosts, edit: CollectionEdit) -> u64 {
    let reply = h.call(1, Request::Edit { collection: collection(), edit });
    let Reply::Edited(edited) = reply else { panic!("{reply:?}") };
    edited.expect("the edit applies").revision
}

fn put(h: &mut Hosts, numbers: core::ops::Range<usize>, value: &str) -> u64 {
    let put = |n| {
        Op::Put(Put {
            key: key(n),
            value: Some(Value::string(value)),
            lease: Some(LEASE),
            include_previous: false,
        })
    };
    edit(h, CollectionEdit::Txn(Txn { success: numbers.map(put).collect(), ..Txn::default() }))
}

fn records(h: &Hosts, host: u16) -> &Records {
    &h.replica(host).expect("a replica").records
}

fn find(h: &mut Hosts, expression: &str, revision: u64) -> ScanPage {
    let space = ScanSpace::Collection { name: collection(), revision, hides_records: false };
    let all = Scan::new(space, KeyRange::all(), PageBudget { keys_max: 1000, bytes_max: 1 << 20 });
    let query = Scan { filter: Some(FilterSource::new(expression).into()), ..all };
    let Reply::Found(page) = h.call(1, Request::ScanKeys(Box::new(query))) else { panic!("the find failed") };
    page.expect("the revision is kept")
}

#[test]
fn a_lease_with_many_keys_ends_at_once_and_a_watcher_gets_one_whole_revision() {
    let mut h = ring();
    (0..10).for_each(|n| _ = put(&mut h, n * 1000..(n + 1) * 1000, "v"));
    let revision = edit(&mut h, CollectionEdit::Revoke { lease: LEASE });
    let at_leader = records(&h, h.roles()[0]);
    assert!(at_leader.collections().key_count() == 0 && !at_leader.is_settled());

    let query = Query::Changes { after: revision - 1, include_previous: true };
    let Reply::Queried(result) = h.call(2, Request::Query { collection: collection(), query }) else {
        panic!("the watch failed")
    };
    let QueryData::Changes { revisions, up_to } = result.expect("it is kept").data else {
        panic!("no changes")
    };
    assert_eq!((revisions.len(), up_to), (1, revision));
    assert!(
        revisions[0].events.iter().filter_map(|e| Some(e.previous.clone()?.key)).eq((0..10_000).map(key))
    );
    h.until("all have settled", |h| (1..=3).all(|host| records(h, host).is_settled()));
}

#[test]
fn a_find_sees_the_keys_that_wait_to_be_indexed_or_deleted() {
    let mut h = ring();
    let index = IndexDefinition {
        collection: Some(collection()),
        prefix: Key::new(b""),
        fields: "a".parse().expect("a field"),
    };
    (1..=3).for_each(|host| _ = h.call(host, Request::SetIndexes(vec![index.clone()])));
    put(&mut h, 0..1000, r#"{"a": [0]}"#);
    h.advance_ms(1000);
    // Each of these documents takes a slice of its own.
    let written = put(&mut h, 800..1000, &format!(r#"{{"a": {:?}}}"#, Vec::from_iter(1..40)));
    for pause_ms in [0, 2000] {
        h.advance_ms(pause_ms);
        let page = find(&mut h, "7 in a", 0);
        assert_eq!((page.found.len(), page.plan.indexed_reads > 0), (200, true));
    }
    edit(&mut h, CollectionEdit::Revoke { lease: LEASE });
    assert_eq!([0, written].map(|revision| find(&mut h, "7 in a", revision).found.len()), [0, 200]);
}

#[test]
fn a_new_leader_expires_more_leases_than_one_slice_starts() {
    let mut h = ring();
    (100..400).for_each(|id| _ = edit(&mut h, CollectionEdit::Grant { lease: LeaseId(id), ttl_s: 20 }));
    let [leader, follower, _] = h.roles();
    h.cut_power(leader);
    h.advance_ms(19_000);
    assert_eq!(records(&h, follower).collections().lease_count(), 301);
    h.advance_ms(5000);
    assert_eq!(records(&h, follower).collections().lease_count(), 1);
}

#[test]
fn a_compaction_waits_for_the_watcher_of_a_large_deletion() {
    let mut h = ring();
    let after = put(&mut h, 0..3000, "v");
    h.submit(
        2,
        Request::Query { collection: collection(), query: Query::Changes { after, include_previous: false } },
    );
    h.advance_ms(10);
    let revision = edit(&mut h, CollectionEdit::Revoke { lease: LEASE });
    let leader = h.roles()[0];
    h.submit(1, Request::Edit { collection: collection(), edit: CollectionEdit::Compact { revision } });
    let compacted = |h: &Hosts| records(h, leader).collections().get(&collection()).compacted();
    h.step_until("the tombstones are stored", |h| records(h, leader).is_settled());
    assert!(compacted(&h) < revision);
    h.until("it is compacted", |h| compacted(h) == revision);
}

#[test]
fn a_long_comparison_runs_in_slices_and_sees_the_writes_between_them() {
    // A slice compares 64 keys.
    let mut h =
        Hosts::with(1, Config { partitions: 1, slice_work_bytes: 1024, ..Config::default() }).formed(3);
    edit(&mut h, CollectionEdit::Grant { lease: LEASE, ttl_s: 3600 });
    put(&mut h, 0..4000, "v");
    let target = CompareOperand::Value(Value::string("v"));
    let compares = vec![Compare { span: KeyRange::all(), relation: Relation::Equal, target }];
    let write = Op::Delete { span: KeyRange::one(key(9999)), include_previous: false };
    for success in [Vec::new(), vec![write]] {
        for (meanwhile, holds) in [("v", true), ("other", false)] {
            put(&mut h, 0..1, "v");
            let txn = Txn { compares: compares.clone(), success: success.clone(), failure: Vec::new() };
            let id = h.submit(2, Request::Edit { collection: collection(), edit: CollectionEdit::Txn(txn) });
            h.advance_ms(10);
            put(&mut h, 0..1, meanwhile);
            assert_eq!(h.take(id), None, "the comparison has not reached the last key yet");
            let Some(Reply::Edited(edited)) = h.reply(id) else { panic!("the transaction has failed") };
            assert_eq!(edited.expect("it applies").txn.map(|txn| txn.succeeded), Some(holds));
        }
    }
    // Concurrent comparisons run one after another. If they took turns, all could miss their deadlines.
    put(&mut h, 0..1, "v");
    let edit = CollectionEdit::Txn(Txn { compares, ..Txn::default() });
    let ids: Vec<_> = (0..20)
        .map(|_| h.submit(2, Request::Edit { collection: collection(), edit: edit.clone() }))
        .collect();
    h.advance_ms(300);
    assert!(ids.into_iter().any(|id| matches!(h.take(id), Some(Some(Reply::Edited(_))))));
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_thousand_comparisons_run_in_slices_and_are_an_overload_if_they_miss_the_deadline() {
    let mut h =
        Hosts::with(1, Config { partitions: 1, slice_work_bytes: 1024, ..Config::default() }).formed(3);
    edit(&mut h, CollectionEdit::Grant { lease: LEASE, ttl_s: 3600 });
    let target = CompareOperand::Value(Value::string("v"));
    let compare = Compare { span: KeyRange::all(), relation: Relation::Equal, target };
    let request = |count| {
        let txn = Txn { compares: vec![compare.clone(); count], ..Txn::default() };
        Request::Edit { collection: collection(), edit: CollectionEdit::Txn(txn) }
    };
    put(&mut h, 0..4, "v");
    let id = h.submit(2, request(1000));
    h.advance_ms(20);
    assert_eq!(h.take(id), None, "the comparisons have run in one step");
    assert_matches!(h.reply(id), Some(Reply::Edited(edited)) if edited.is_ok());

    put(&mut h, 0..10_000, "v");
    assert_eq!(h.call(2, request(50)), Reply::Failed(messages::api::Failure::Busy));
}

#[test]
fn clients_that_repeat_long_comparisons_are_served_in_turn() {
    let mut h = Hosts::with(1, Config { partitions: 1, slice_work_bytes: 1024, ..Config::default() })
        .with_own_logs()
        .formed(3);
    edit(&mut h, CollectionEdit::Grant { lease: LEASE, ttl_s: 3600 });
    put(&mut h, 0..4000, "v");
    let target = CompareOperand::Value(Value::string("v"));
    let compares = vec![Compare { span: KeyRange::all(), relation: Relation::Equal, target }; 8];
    let edit = CollectionEdit::Txn(Txn { compares, ..Txn::default() });
    let request = Request::Edit { collection: collection(), edit };
    let mut calls = [1, 2, 3].map(|host| (host, h.submit(host, request.clone())));
    let mut served = Vec::new();
    while served.len() < 9 {
        h.step();
        for (host, id) in &mut calls {
            let Some(reply) = h.take(*id) else { continue };
            assert_matches!(reply, Some(Reply::Edited(_)), "{reply:?} after {served:?}");
            served.push(*host);
            *id = h.submit(*host, request.clone());
        }
    }
    assert!(served.chunks(3).all(|round| (1..=3).all(|host| round.contains(&host))), "{served:?}");
}
