//! Commits with a point: how long their ids are kept, and what happens to them at a limit.

use super::memory::{put_in, write};
use super::txn_support::*;
use dht::Config;
use messages::api::backup::BackupRequest;
use messages::api::{Denial, TxOutcome, TxRequest};
use messages::commit::{CommitPoint, PointRequest};
use messages::tx::Step;
use messages::{Failure, Reply, Request};
use sim::hosts::Hosts;
use std::assert_matches;
use std::time::Duration;
use store::admin::AdminStep;
use store::collection::{KeyRange, Op};
use store::transaction::once::{CollectionPart, Guard};
use store::{CollectionEdit, LeaseId, Value};

const RETENTION_MS: u64 = 1000;
const FORGOTTEN: Reply = Reply::Failed(Failure::CommitUnknown);
const LEASE: LeaseId = LeaseId(7);

fn config() -> Config {
    Config { partitions: 1, commit_id_retention: Duration::from_millis(RETENTION_MS), ..Config::default() }
}

fn ring() -> Hosts {
    Hosts::with(1, config()).formed(3)
}

fn plain_point(h: &mut Hosts, key: &str) -> CommitPoint {
    point(h, PointRequest::new(name(key), false))
}

fn control_point(h: &mut Hosts) -> CommitPoint {
    point(h, PointRequest::new(control(), true))
}

/// Commits once in each period, so that the partition of `busy` keeps recording and forgetting ids.
fn keep_busy(h: &mut Hosts, periods: u64, period_ms: u64) {
    for _ in 0..periods {
        let (point, id) = (plain_point(h, "busy"), h.cluster.timestamp().0 + 1000);
        commit(h, 2, once(id, point, vec![add("busy", 1)], None));
        h.advance_ms(period_ms);
    }
}

fn edit(h: &mut Hosts, edit: CollectionEdit) -> u64 {
    write(h, Request::Edit { collection: control(), edit }).expect("the ring has room")
}

fn delete_item(key: &str) -> Op {
    Op::Delete { span: KeyRange::one(name(key)), include_previous: false }
}

fn denial(reply: &Reply) -> Option<&Denial> {
    let Reply::Transacted(response) = reply else { return None };
    if let TxOutcome::Denied(denial) = &response.outcome { Some(denial) } else { None }
}

#[test]
fn the_point_of_a_large_commit_postpones_forgetting_within_a_bound() {
    let mut h = ring();
    let small = plain_point(&mut h, "k");
    keep_busy(&mut h, 1, 10);
    // No link would carry this within the bound of ten retention times.
    let large = point(&mut h, PointRequest { commit_bytes: u64::MAX, ..PointRequest::new(name("k"), false) });
    keep_busy(&mut h, 20, RETENTION_MS / 2);
    assert_eq!(call(&mut h, 1, once(1, small, vec![add("k", 1)], None)), FORGOTTEN);
    commit(&mut h, 1, once(2, large, vec![add("k", 1)], None));
    keep_busy(&mut h, 7, RETENTION_MS / 2);
    assert_eq!(call(&mut h, 1, once(2, large, vec![add("k", 1)], None)), FORGOTTEN);
    assert_eq!(value(&mut h, "k"), Some(Value::int(1)));
    h.until("all ids are forgotten", |h| h.cluster.transaction_residue().is_none());
}

#[test]
#[ignore = "slow, but in the gate"]
fn many_ids_are_forgotten_in_slices_and_none_is_left() {
    const IDS: usize = 10_000;
    let mut h = Hosts::with(1, Config { commit_id_retention: Duration::from_secs(20), ..config() }).formed(3);
    h.cluster.set_records_check_interval(4096);
    let ([leader, ..], point) = (h.roles(), plain_point(&mut h, "k"));
    for batch in (0..ring::to_u64(IDS)).step_by(100) {
        let request = |id| Request::Transact(Box::new(once(id, point, vec![add("k", 1)], None)));
        let open: Vec<_> = (batch..batch + 100).map(|id| h.submit(leader, request(id))).collect();
        assert!(open.into_iter().all(|id| h.reply(id).as_ref().is_some_and(is_committed)));
    }
    let ids = |h: &Hosts, host| h.replica(host).expect("it has one").records.commit_ids_len();
    let (mut counts, end) = (vec![ids(&h, leader)], h.cluster.now() + Duration::from_secs(45));
    while ids(&h, leader) > 0 && h.cluster.now() < end {
        h.step();
        counts.push(ids(&h, leader));
        counts.dedup();
    }
    assert_eq!((counts[0], counts.last()), (IDS, Some(&0)));
    assert!(counts.windows(2).all(|pair| pair[0] - pair[1] <= 4097), "{counts:?}");
    let is_clean = |h: &Hosts, host| h.replica(host).is_some_and(|p| p.records.has_no_transaction_state());
    h.until("no replica has an id", |h| (1..=3).all(|host| is_clean(h, host)));
}

#[test]
fn a_transaction_of_three_minutes_commits_among_commits_with_points() {
    let mut h = Hosts::with(1, Config { partitions: 1, ..Config::default() }).formed(3);
    let (log, old) = (open(&mut h, vec![get("a")]), plain_point(&mut h, "a"));
    keep_busy(&mut h, 18, 10_000);
    let with_point = |id, point| TxRequest { log: log.clone(), ..once(id, point, vec![add("b", 1)], None) };
    assert_eq!(call(&mut h, 1, with_point(1, old)), FORGOTTEN);
    commit(&mut h, 1, with_id(2, log.clone(), vec![add("b", 1)]));
    let refreshed = plain_point(&mut h, "b");
    commit(&mut h, 1, with_point(3, refreshed));
    assert_eq!(value(&mut h, "b"), Some(Value::int(2)));
}

#[test]
fn a_commit_that_has_waited_at_a_paused_node_is_not_applied_after_its_id_is_forgotten() {
    let mut h = ring();
    let [leader, _, paused] = h.roles();
    let request = once(1, plain_point(&mut h, "k"), vec![add("k", 1)], None);
    h.cluster.pause(h.at(paused));
    let waiting = h.submit(paused, Request::Transact(Box::new(request.clone())));
    commit(&mut h, leader, request);
    h.until("the id is forgotten", |h| h.cluster.transaction_residue().is_none());
    h.cluster.resume(h.at(paused)).expect("no invariant is violated");
    assert_eq!(h.reply(waiting), Some(FORGOTTEN));
    assert_eq!(value(&mut h, "k"), Some(Value::int(1)));
}

#[test]
fn a_commit_that_only_releases_ends_the_reservation_and_logs_nothing() {
    let mut h = ring();
    let [leader, ..] = h.roles();
    write(&mut h, put_in("control", "k", 1));
    h.advance_ms(3000);
    let end = h.log(leader).last();
    let reserved = point(&mut h, reserving(vec![name("k")], 1));
    let next = h.submit(2, Request::Point(Box::new(reserving(vec![name("k")], 1))));
    h.advance_ms(50);
    assert_eq!(h.take(next), None);
    commit(&mut h, 3, once(1, reserved, Vec::new(), None));
    h.advance_ms(50);
    assert_matches!(h.take(next), Some(Some(Reply::Point { .. })));
    assert_eq!(h.log(leader).last(), end);
}

#[test]
fn a_write_waits_for_a_reservation_but_neither_a_revocation_nor_an_expiry_does() {
    let mut h = ring();
    let keys = ["written", "revoked", "expired"];
    edit(&mut h, CollectionEdit::Grant { lease: LEASE, ttl_s: 60 });
    edit(&mut h, CollectionEdit::Grant { lease: LeaseId(8), ttl_s: 1 });
    let leased = |(key, lease)| put_item(key, Value::int(1), lease);
    edit(&mut h, edit_of(keys.into_iter().zip([LeaseId::NONE, LEASE, LeaseId(8)]).map(leased).collect()));
    h.advance_ms(500);
    // With this many keys, the reservation lasts for a second.
    let others = (0..1000).map(|i| name(&format!("other-{i}")));
    point(&mut h, reserving(keys.map(name).into_iter().chain(others).collect(), 1));
    let waiting = h.submit(2, put_in("control", "written", 1));
    edit(&mut h, CollectionEdit::Revoke { lease: LEASE });
    let leases =
        |h: &Hosts| h.replica(1).expect("it has one").records.collections().get(&control()).lease_count();
    h.until("both leases have ended", |h| leases(h) == 0);
    assert_eq!(h.take(waiting), None);
    assert_matches!(h.reply(waiting), Some(Reply::Edited(_)));
}

/// Takes a lock and writes keys, reaches a limit, and checks what commits. Then lifts the limit.
fn assert_limit_denies_only_growth(failure: Failure, set_limit: impl Fn(&mut Hosts, bool)) {
    // Of the plain keys, some share the collection's partition and some do not.
    let keys = ["a", "b", "c", "d", "e", "f"];
    let config = Config { partitions: 2, memory_bytes_max: 1 << 20, ..Config::default() };
    let mut h = Hosts::with(1, config).formed(3);
    edit(&mut h, CollectionEdit::Grant { lease: LEASE, ttl_s: 600 });
    let token =
        edit(&mut h, edit_of(["lock", "claim"].map(|key| put_item(key, Value::int(1), LEASE)).into()));
    let point = control_point(&mut h);
    let guarded = |id, steps: Vec<Step>, ops| {
        let guards = vec![Guard::Lock { key: name("lock"), token }, Guard::Lease(LEASE)];
        once(id, point, steps, Some(CollectionPart { guards, ..part(ops) }))
    };
    let growth = |id| {
        guarded(
            id,
            keys.map(|key| add(key, 1)).into(),
            vec![put_item(&format!("new {id}"), Value::int(1), LEASE)],
        )
    };
    commit(&mut h, 1, growth(1));
    set_limit(&mut h, true);
    h.advance_ms(2000);
    assert_eq!(denial(&call(&mut h, 2, growth(2))), Some(&Denial::Failure(failure.clone())));
    // The verdict on an earlier sending comes before the limit.
    commit(&mut h, 3, growth(1));
    for (id, key) in (10..).zip(keys) {
        // A deletion in the collection does not exempt a plain key from the memory limit, and a quota does
        // not cover that key.
        let reply = call(&mut h, 1, guarded(id, vec![put(key, Value::int(1))], vec![delete_item("none")]));
        assert_eq!(
            denial(&reply),
            (failure == Failure::Full).then_some(&Denial::Failure(Failure::Full)),
            "{key}"
        );
    }
    commit(&mut h, 1, guarded(3, vec![get("a")], Vec::new()));
    commit(
        &mut h,
        2,
        guarded(4, keys[1..].iter().map(|key| delete(key)).collect(), vec![delete_item("claim")]),
    );
    set_limit(&mut h, false);
    h.advance_ms(2000);
    assert!(is_conflict(&call(&mut h, 3, growth(2))), "a denial outlasts its reason");
    set_limit(&mut h, true);
    h.advance_ms(2000);
    commit(&mut h, 3, guarded(5, Vec::new(), vec![delete_item("lock")]));
    edit(&mut h, CollectionEdit::Revoke { lease: LEASE });
    assert_eq!([value(&mut h, "a"), value(&mut h, "b")], [Some(Value::int(1)), None]);
}

#[test]
fn a_full_ring_denies_a_commit_but_allows_deletes_and_releases() {
    assert_limit_denies_only_growth(Failure::Full, |h, is_reached| h.cluster.set_memory_taken(is_reached));
}

#[test]
fn a_quota_denies_a_commit_but_allows_deletes_and_releases() {
    assert_limit_denies_only_growth(Failure::QuotaExceeded, |h, is_reached| {
        let step = AdminStep::SetQuota { quota_bytes: is_reached.then_some(1) };
        let reply =
            h.call(1, Request::Backup(Box::new(BackupRequest::Administer { collection: control(), step })));
        assert_matches!(&reply, Reply::Backup(result) if result.is_ok());
    });
}
