//! Collections, leases and watches across leader failover and clock jumps.

use core::time::Duration;
use messages::collections::{Query, QueryData};
use messages::{Reply, Request};
use ring::PartitionId;
use sim::hosts::{Hosts, PARTITIONS};
use std::assert_matches;
use store::collection::{KeyRange, Op, PageBudget, Put, RangeQuery, RevisionEvents, Txn};
use store::{CollectionEdit, EditResult, Key, LeaseId, Value};

const BUDGET: PageBudget = PageBudget { keys_max: 1000, bytes_max: 1 << 20 };

fn name() -> Key {
    Key::new(b"services")
}

pub(crate) fn put(key: &str, lease: i64) -> CollectionEdit {
    let (key, value) = (Key::new(key.as_bytes()), Some(Value::string("here")));
    CollectionEdit::Txn(Txn::unconditional(Op::Put(Put {
        key,
        value,
        lease: Some(LeaseId(lease)),
        include_previous: false,
    })))
}

pub(crate) fn edit(h: &mut Hosts, host: u16, edit: CollectionEdit) -> EditResult {
    let id = h.submit(host, Request::Edit { collection: name(), edit });
    match h.reply(id) {
        Some(Reply::Edited(edited)) => edited.expect("it fits"),
        other => panic!("unexpected reply to an edit: {other:?}"),
    }
}

fn run_query(h: &mut Hosts, host: u16, query: Query) -> (u64, QueryData) {
    let id = h.submit(host, Request::Query { collection: name(), query });
    match h.reply(id) {
        Some(Reply::Queried(result)) => result.map(|l| (l.revision, l.data)).expect("the query succeeds"),
        other => panic!("unexpected reply to a query: {other:?}"),
    }
}

fn keys(h: &mut Hosts, host: u16) -> usize {
    let (_, QueryData::Page(page)) = run_query(h, host, Query::Page(RangeQuery::of(KeyRange::all()), BUDGET))
    else {
        panic!("a range is a page")
    };
    page.items.len()
}

fn changes(h: &mut Hosts, host: u16, after: u64) -> (Vec<RevisionEvents>, u64) {
    let (_, QueryData::Changes { revisions, up_to }) =
        run_query(h, host, Query::Changes { after, include_previous: false })
    else {
        panic!("expected a list of changes")
    };
    (revisions, up_to)
}

/// The host whose node leads the collection.
fn leader(h: &Hosts) -> u16 {
    let partitions =
        ring::Partitions::new(ring::Space::new(3).expect("allowed"), PARTITIONS).expect("allowed");
    let id: PartitionId = partitions.locate(name().as_bytes()).0;
    let leads = |p: &&sim::process::Process<dht::DhtNode>| {
        p.machine.partitions().any(|p| p.id == id && p.log.is_leader())
    };
    let addr = h.cluster.processes().find(leads).expect("a node leads").me.addr;
    (1..=9).find(|host| sim::network::address(*host) == addr).expect("a host of this ring")
}

#[test]
fn a_renewed_lease_survives_failover_and_then_expires_with_its_keys() {
    let mut h = Hosts::ring(1, 4);
    edit(&mut h, 1, CollectionEdit::Grant { lease: LeaseId(7), ttl_s: 3 });
    edit(&mut h, 2, put("a", 7));
    let last = edit(&mut h, 3, put("b", 7)).revision;
    let dies = leader(&h);
    let stays = if dies == 1 { 2 } else { 1 };
    for round in 0..6 {
        h.advance_ms(1500);
        if round == 2 {
            h.crash(dies);
        }
        let (_, view) = run_query(&mut h, stays, Query::Renew(vec![LeaseId(7), LeaseId(8)]));
        assert_eq!(view, QueryData::Renewed(vec![(LeaseId(7), Some(3)), (LeaseId(8), None)]));
        assert_eq!(keys(&mut h, stays), 2);
    }
    h.advance_ms(2800);
    assert_eq!(keys(&mut h, stays), 2, "it does not expire early");
    let (delivered, _) = changes(&mut h, stays, last);
    assert_eq!(delivered.iter().map(|r| r.events.len()).collect::<Vec<_>>(), [2], "both in one revision");
    assert_eq!(keys(&mut h, stays), 0);
}

#[test]
fn one_query_summarizes_the_leases_that_exist() {
    let mut h = Hosts::ring(1, 4);
    for id in [7, 9] {
        edit(&mut h, 1, CollectionEdit::Grant { lease: LeaseId(id), ttl_s: 60 });
    }
    edit(&mut h, 2, put("b", 7));
    edit(&mut h, 3, put("a", 7));
    let query = Query::LeaseSummaries(vec![LeaseId(7), LeaseId(8), LeaseId(9)]);
    let (_, QueryData::LeaseSummaries(summaries)) = run_query(&mut h, 1, query) else {
        panic!("expected summaries")
    };
    assert!(summaries.iter().all(|lease| lease.view.ttl_s == 60 && lease.view.remaining_ms > 0));
    let found: Vec<_> =
        summaries.into_iter().map(|lease| (lease.id.0, lease.key_count, lease.view.keys)).collect();
    assert_eq!(found, [(7, 2, vec![Key::new(b"a")]), (9, 0, Vec::new())]);
}

#[test]
fn a_watch_delivers_each_change_once_across_failover() {
    let mut h = Hosts::ring(2, 4);
    let mut after = edit(&mut h, 1, put("first", 0)).revision;
    let dies = leader(&h);
    let stays = if dies == 1 { 2 } else { 1 };
    let mut seen = Vec::new();
    for i in 0..20 {
        // Start the watch before there is a change to deliver.
        let pending = h.submit(
            stays,
            Request::Query { collection: name(), query: Query::Changes { after, include_previous: false } },
        );
        h.advance_ms(if i % 7 == 3 { 4000 } else { 20 });
        if i == 10 {
            h.crash(dies);
        }
        edit(&mut h, stays, put(&format!("{i:02}"), 0));
        match h.reply(pending) {
            Some(Reply::Queried(result)) => {
                let QueryData::Changes { revisions, up_to } = result.expect("nothing was compacted").data
                else {
                    panic!("expected a list of changes")
                };
                after = up_to;
                seen.extend(revisions);
            }
            other => panic!("unexpected reply to a query: {other:?}"),
        }
    }
    seen.extend(changes(&mut h, stays, after - 1).0.into_iter().filter(|r| r.revision > after));
    let delivered: Vec<String> = seen
        .iter()
        .flat_map(|r| &r.events)
        .map(|e| String::from_utf8_lossy(e.current.key.as_bytes()).into_owned())
        .collect();
    let written: Vec<String> = (0..20).map(|i| format!("{i:02}")).collect();
    assert_eq!(delivered, written);
}

#[test]
fn a_key_expires_within_a_second_after_its_ttl() {
    let mut h = Hosts::ring(3, 3);
    let (key, condition) = (Key::new(b"k"), store::Condition::Always);
    let change = store::Change::PutFor { value: Value::int(1), condition, ttl_ms: 2000 };
    let id = h.submit(1, Request::Change { key: key.clone(), change });
    assert_matches!(h.reply(id), Some(Reply::Changed { .. }));
    let exists = |h: &mut Hosts| {
        let id = h.submit(2, Request::Get { key: key.clone() });
        matches!(h.reply(id), Some(Reply::Value { value: Some(_), .. }))
    };
    h.advance_ms(1900);
    assert!(exists(&mut h));
    h.advance_ms(1100);
    assert!(!exists(&mut h));
}

/// The old leader's proposals lie beyond the end of the others' logs, and the next election recovers them.
#[test]
fn a_leader_that_was_cut_off_does_not_end_a_lease_that_was_renewed_elsewhere() {
    let dead_after = Duration::from_mins(1);
    let mut h = Hosts::with(1, dht::Config { partitions: PARTITIONS, dead_after, ..dht::Config::default() })
        .formed(3);
    h.advance_ms(2000);
    let old = leader(&h);
    let others: Vec<u16> = (1..=3).filter(|host| *host != old).collect();
    edit(&mut h, old, CollectionEdit::Grant { lease: LeaseId(7), ttl_s: 3 });
    edit(&mut h, old, put("a", 7));
    let cuts = [h.cut(&[old], &others), h.cut(&others, &[old])];
    h.submit(old, Request::Edit { collection: name(), edit: put("a", 7) });
    for second in 0..15 {
        if second == 8 {
            cuts.into_iter().for_each(|cut| h.cluster.network().end(cut));
        }
        h.advance_ms(1000);
        let (_, view) = run_query(&mut h, others[0], Query::Renew(vec![LeaseId(7)]));
        assert_eq!(view, QueryData::Renewed(vec![(LeaseId(7), Some(3))]), "after {second} s");
    }
    assert_eq!(leader(&h), old);
}

#[test]
fn a_lease_of_a_lone_node_outlasts_jumps_of_its_clock() {
    for jumps in [&[2500][..], &[9000; 10]] {
        let mut h = Hosts::ring(1, 1);
        h.advance_ms(30_000);
        edit(&mut h, 1, CollectionEdit::Grant { lease: LeaseId(7), ttl_s: 3 });
        edit(&mut h, 1, put("a", 7));
        for millis in jumps {
            h.cluster
                .jump_clock(h.at(1), Duration::from_millis(*millis), true)
                .expect("no invariant is violated");
            h.advance_ms(10);
        }
        h.advance_ms(2000);
        assert_eq!(keys(&mut h, 1), 1, "{jumps:?}");
        h.advance_ms(1500);
        assert_eq!(keys(&mut h, 1), 0, "{jumps:?}");
    }
}

#[test]
fn a_watch_reports_no_revision_below_one_that_a_follower_has_acknowledged() {
    let mut h = Hosts::with(1, dht::Config { partitions: 1, ..dht::Config::default() }).formed(3);
    h.advance_ms(3000);
    let [leader, follower, _] = h.roles();
    let after = edit(&mut h, follower, put("first", 0)).revision;
    // The follower knows each decision 100 ms before the leader.
    h.delay(&[1, 2, 3], Duration::from_millis(100));
    h.submit(follower, Request::Edit { collection: name(), edit: put("second", 0) });
    h.advance_ms(30);
    let acknowledged = edit(&mut h, follower, put("third", 0)).revision;
    assert_eq!(h.log(leader).undecided().count(), 2);
    let (revision, _) = run_query(&mut h, leader, Query::Changes { after, include_previous: false });
    assert_eq!(revision, acknowledged);
}
