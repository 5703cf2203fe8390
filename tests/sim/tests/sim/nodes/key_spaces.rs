//! Quotas, and operations on one collection while the ring serves.

use super::memory::{delete_below, put_in, write};
use dht::Config;
use messages::api::backup::{BackupError, BackupReply, BackupRequest};
use messages::collections::{CollectionSummary, Query, QueryData, QueryResult};
use messages::{Failure, Reply, Request};
use sim::hosts::Hosts;
use store::admin::AdminStep;
use store::backup::BackupEntry;
use store::collection::{CollectionItem, KeyRange, Op, PageBudget, RangeQuery, Txn};
use store::{CollectionEdit, Key, LeaseId, StoreError, Value};

/// All collections share one partition.
fn ring() -> Hosts {
    Hosts::with(1, Config { partitions: 1, ..Config::default() }).formed(3)
}

fn key(text: &str) -> Key {
    Key::new(text.as_bytes())
}

fn administer(h: &mut Hosts, host: u16, step: AdminStep) -> Result<u64, BackupError> {
    let request = BackupRequest::Administer { collection: key("a"), step };
    let Reply::Backup(result) = h.call(host, Request::Backup(Box::new(request))) else { panic!() };
    result
        .map(|reply| if let BackupReply::Revision(revision) = reply { revision } else { panic!("{reply:?}") })
}

fn query(h: &mut Hosts, host: u16, name: &str, query: Query) -> Result<QueryResult, StoreError> {
    let reply = h.call(host, Request::Query { collection: key(name), query });
    if let Reply::Queried(result) = reply { *result } else { panic!("{reply:?}") }
}

fn summary(h: &mut Hosts, host: u16, name: &str) -> CollectionSummary {
    let QueryData::Summary(summary) = query(h, host, name, Query::Summary).expect("it has no errors").data
    else {
        panic!()
    };
    *summary
}

fn load_leased_key(h: &mut Hosts) -> u64 {
    let restore = administer(h, 1, AdminStep::BeginRestore { first_version: 0 }).expect("it begins");
    let (value, lease) = (Some(Value::int(1)), LeaseId(7));
    let item =
        CollectionItem { key: key("k"), value, create_revision: 2, mod_revision: 2, version: 1, lease };
    let entries = vec![
        BackupEntry::Item { collection: key("b"), item },
        BackupEntry::Lease { collection: key("b"), lease, ttl_s: 5 },
    ];
    administer(h, 2, AdminStep::Load { restore, entries }).expect("it is loaded");
    restore
}

#[test]
fn a_quota_stops_a_burst_but_neither_deletes_nor_a_neighbour() {
    let mut h = ring();
    administer(&mut h, 1, AdminStep::SetQuota { quota_bytes: Some(100_000) }).expect("it is set");
    let burst: Vec<_> =
        (0..300).map(|i| h.submit(i % 3 + 1, put_in("a", &format!("k{i}"), 10_000))).collect();
    let replies: Vec<_> = burst.into_iter().map(|id| h.reply(id)).collect();
    let refused =
        replies.iter().filter(|reply| **reply == Some(Reply::Failed(Failure::QuotaExceeded))).count();
    let full = summary(&mut h, 2, "a");
    assert_eq!((refused, full.keys, full.is_at_quota()), (290, 10, true));
    assert!(write(&mut h, put_in("b", "k", 200_000)).is_some());
    write(&mut h, delete_below("a", "z", false));
    assert!(write(&mut h, put_in("a", "k", 10_000)).is_some());
}

#[test]
fn a_full_quota_admits_the_writes_that_do_not_grow_and_a_burst_of_them_gains_nothing() {
    let mut h = ring();
    (0..10).for_each(|i| _ = write(&mut h, put_in("a", &format!("k{i}"), 10_000)));
    administer(&mut h, 1, AdminStep::SetQuota { quota_bytes: Some(50_000) }).expect("it is set");
    let full_bytes = summary(&mut h, 1, "a").data_bytes;
    assert!(write(&mut h, put_in("a", "k0", 10_000)).is_some());
    assert_eq!(h.call(1, put_in("a", "k0", 10_001)), Reply::Failed(Failure::QuotaExceeded));

    // Each renames the same key, and all but one would then only create theirs.
    let rename = |to: u16| {
        let Request::Edit { collection, mut edit } = put_in("a", &format!("n{to}"), 10_000) else { panic!() };
        let delete = Op::Delete { span: KeyRange::one(key("k1")), include_previous: false };
        edit.txn_mut().expect("a put is a transaction").success.push(delete);
        Request::Edit { collection, edit }
    };
    let burst: Vec<_> = (0..9).map(|i| h.submit(i % 3 + 1, rename(i))).collect();
    let applied = burst.into_iter().filter(|id| matches!(h.reply(*id), Some(Reply::Edited(_)))).count();
    assert_eq!((applied, summary(&mut h, 1, "a").data_bytes), (1, full_bytes));
}

#[test]
fn a_collection_and_its_history_stay_within_twice_the_quota() {
    let mut h = ring();
    administer(&mut h, 1, AdminStep::SetQuota { quota_bytes: Some(50_000) }).expect("it is set");
    for _ in 0..100 {
        write(&mut h, put_in("a", "k", 5000));
        write(&mut h, put_in("b", "k", 5000));
        h.advance_ms(200);
        assert!(summary(&mut h, 1, "a").bytes <= 100_000);
    }
    assert!(summary(&mut h, 1, "b").bytes > 500_000);
}

#[test]
fn a_restored_lease_runs_from_the_end_of_the_restore() {
    let mut h = ring();
    let restore = load_leased_key(&mut h);
    h.advance_ms(20_000);
    assert_eq!(summary(&mut h, 1, "a").keys, 0);
    administer(&mut h, 3, AdminStep::FinishRestore { restore, may_overwrite: false }).expect("it ends");
    h.advance_ms(4500);
    assert_eq!(summary(&mut h, 1, "a").keys, 1);
    h.advance_ms(1500);
    assert_eq!(summary(&mut h, 1, "a").keys, 0);
}

#[test]
fn an_abandoned_restore_is_discarded_also_by_a_later_leader() {
    for has_failover in [false, true] {
        let mut h = ring();
        let restore = load_leased_key(&mut h);
        let leader = summary(&mut h, 1, "a").leader.expect("it has answered").id;
        if has_failover {
            h.cluster.crash(leader);
        }
        let is_staged = |h: &Hosts| {
            let mut replicas = h.cluster.processes().flat_map(|p| p.machine.partitions());
            replicas.any(|p| p.records.collections().is_staged(&key("a"), restore))
        };
        h.advance_ms(55_000);
        assert!(is_staged(&h));
        h.until("the staged copy is discarded", |h| !is_staged(h));
    }
}

#[test]
fn a_listing_has_the_quota_the_leader_and_the_rate_of_all_nodes() {
    let mut h = ring();
    administer(&mut h, 1, AdminStep::SetQuota { quota_bytes: Some(50_000) }).expect("it is set");
    for _ in 0..120 {
        (1..=3).for_each(|host| _ = h.submit(host, put_in("b", "k", 1)));
        h.advance_ms(100);
    }
    let leader = summary(&mut h, 1, "a").leader;
    for host in 1..=3 {
        let Reply::Collections(listing) = h.call(host, Request::ListCollections) else { panic!() };
        let [a, b] = &listing.collections[..] else { panic!("{listing:?}") };
        assert_eq!((a.quota.bytes, a.leader, a.operations_per_second), (Some(50_000), leader, 0));
        assert!((28..=34).contains(&b.operations_per_second), "{b:?}");
    }
}

#[test]
fn a_first_write_that_changes_nothing_does_not_compact_revision_1() {
    let mut h = ring();
    let from_start = Query::Changes { after: 0, include_previous: false };
    assert_eq!(write(&mut h, delete_below("a", "z", false)), Some(1));
    assert!(query(&mut h, 2, "a", from_start.clone()).is_ok());
    write(&mut h, put_in("a", "k", 1));
    assert!(query(&mut h, 2, "a", from_start).is_ok());
    let at_1 = RangeQuery { revision: 1, ..RangeQuery::of(KeyRange::all()) };
    assert!(
        query(&mut h, 2, "a", Query::Page(at_1.clone(), PageBudget { keys_max: 9, bytes_max: 99 })).is_ok()
    );
    let edit = CollectionEdit::Txn(Txn::unconditional(Op::Range(at_1)));
    assert!(write(&mut h, Request::Edit { collection: key("a"), edit }).is_some());
}
