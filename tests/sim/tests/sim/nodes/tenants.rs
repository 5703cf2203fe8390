//! Transactions that count a prefix, the reservation of a prefix, and quotas in keys.

use super::memory::put_in;
use super::txn_support::*;
use dht::Config;
use messages::api::backup::BackupRequest;
use messages::collections::{Query, QueryData};
use messages::commit::PointRequest;
use messages::{Reply, Request};
use sim::hosts::Hosts;
use std::assert_matches;
use store::admin::AdminStep;
use store::collection::{KeyRange, Op, PageBudget, Projection, RangeGuard, RangeQuery};
use store::transaction::once::{CollectionPart, Guard};
use store::{Collection, LeaseId, StoreError, Value};

const LIMIT: u64 = 5;
const BUDGET: PageBudget = PageBudget { keys_max: 1000, bytes_max: 1 << 20 };

fn ring(seed: u64) -> Hosts {
    Hosts::with(seed, Config { partitions: 1, ..Config::default() }).formed(3)
}

fn seats() -> KeyRange {
    KeyRange::prefix(b"seat/")
}

fn counting() -> RangeQuery {
    RangeQuery { projection: Projection::Count, ..RangeQuery::of(seats()) }
}

fn taken(collection: &Collection) -> u64 {
    collection.page(&counting(), BUDGET).expect("it reads the latest revision").count
}

/// The most seats that any replica has.
fn most_taken(h: &Hosts) -> u64 {
    let replicas = h.cluster.processes().flat_map(|p| p.machine.partitions());
    replicas.map(|p| taken(&p.records.collections().get(&control()))).max().unwrap_or(0)
}

/// Lets the ring run, and returns the most seats that a replica had after any step.
fn observe(h: &mut Hosts, steps: u64) -> u64 {
    let after_step = |_| {
        h.step();
        most_taken(h)
    };
    (0..steps).map(after_step).max().unwrap_or(0)
}

/// Counts the seats, as a transaction does.
fn count(h: &mut Hosts, host: u16) -> Option<u64> {
    let reply =
        h.call(host, Request::Query { collection: control(), query: Query::Page(counting(), BUDGET) });
    let Reply::Queried(result) = reply else { return None };
    let QueryData::Page(page) = result.expect("it has no errors").data else { panic!("it is no page") };
    Some(page.count)
}

fn booking(seat: &str, counted: Option<u64>) -> CollectionPart {
    let guard = |keys| Guard::Range(Box::new(RangeGuard { span: seats(), keys, revision: None }));
    let part = part(vec![put_item(seat, Value::int(1), LeaseId::NONE)]);
    CollectionPart { guards: counted.map(guard).into_iter().collect(), ..part }
}

fn set_key_quota(h: &mut Hosts, quota_keys: u64) {
    let step = AdminStep::SetKeyQuota { quota_keys: Some(quota_keys) };
    let reply =
        h.call(1, Request::Backup(Box::new(BackupRequest::Administer { collection: control(), step })));
    assert_matches!(&reply, Reply::Backup(result) if result.is_ok());
}

/// Crowds book seats below the limit, while seats are freed and nodes are replaced. Returns the most seats at
/// any time.
fn most_seats_of_crowds(seed: u64, has_guards: bool, has_quota: bool) -> u64 {
    let (mut h, mut most) = (ring(seed), 0);
    if has_quota {
        set_key_quota(&mut h, LIMIT);
    }
    for round in 0..12_u64 {
        let point = point(&mut h, PointRequest::new(control(), true));
        for (client, host) in (0..9_u64).zip((1..=3).cycle()) {
            let Some(counted) = count(&mut h, host).filter(|counted| *counted < LIMIT) else { continue };
            // The next client counts while this commit is under way, or all have counted the same.
            let part = booking(&format!("seat/{client}/{round}"), has_guards.then_some(counted));
            let request =
                Request::Transact(Box::new(once(100 * round + client + 1, point, Vec::new(), Some(part))));
            for host in [host, host % 3 + 1] {
                h.submit(host, request.clone());
            }
            if client % 3 == round % 3 {
                for extra in 0..LIMIT {
                    let part =
                        booking(&format!("seat/{client}/{round}/{extra}"), has_guards.then_some(counted));
                    let id = 100 * round + 10 * (client + 1) + extra + 10_000;
                    h.submit(host, Request::Transact(Box::new(once(id, point, Vec::new(), Some(part)))));
                }
            }
            most = most.max(observe(&mut h, (seed + client + round) % 7));
        }
        if round % 4 == 3 {
            // The new node gets the keys and the quota in a snapshot.
            let host = 2 + u16::from(round == 7);
            h.crash(host);
            most = most.max(observe(&mut h, 200));
            h.start(host, &[1], false);
            h.until("the node is replaced", |h| h.is_fully_replicated(3));
        }
        most = most.max(observe(&mut h, 200));
        if round % 2 == 1 {
            let freed = Op::Delete { span: KeyRange::prefix(b"seat/"), include_previous: false };
            h.submit(1, Request::Edit { collection: control(), edit: edit_of(vec![freed]) });
        }
    }
    most
}

#[test]
#[ignore = "slow, but in the gate"]
fn concurrent_transactions_that_count_a_prefix_never_exceed_their_limit() {
    for seed in 1..=4 {
        assert_eq!(most_seats_of_crowds(seed, true, false), LIMIT, "seed {seed}");
    }
    assert!(most_seats_of_crowds(1, false, false) > LIMIT, "without guards, the crowds must pass the limit");
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_quota_in_keys_is_never_passed() {
    for seed in 1..=4 {
        assert_eq!(most_seats_of_crowds(seed, false, true), LIMIT, "seed {seed}");
    }
}

#[test]
fn a_burst_fills_a_quota_in_keys_exactly_and_every_gateway_lists_the_quota() {
    let mut h = ring(1);
    set_key_quota(&mut h, LIMIT);
    let burst: Vec<_> =
        (0..60).map(|i| h.submit(i % 3 + 1, put_in("control", &format!("seat/{i}"), 1))).collect();
    let refusal = Some(Reply::Edited(Box::new(Err(StoreError::KeyQuotaReached(LIMIT)))));
    let refused = burst.into_iter().filter(|id| h.reply(*id) == refusal).count();
    assert_eq!((refused, most_taken(&h)), (55, LIMIT));
    for host in 1..=3 {
        let Reply::Collections(listing) = h.call(host, Request::ListCollections) else {
            panic!("no listing")
        };
        assert_eq!(Vec::from_iter(listing.collections.iter().map(|c| c.quota.keys)), [Some(LIMIT)]);
    }
}

#[test]
fn a_retry_that_has_reserved_a_prefix_commits_before_new_keys_there() {
    let mut h = ring(1);
    let reserving = || PointRequest { reserved_prefixes: vec![name("seat/")], ..reserving(Vec::new(), 1) };
    let point = point(&mut h, reserving());
    h.advance_ms(20);
    let inside = h.submit(2, put_in("control", "seat/new", 1));
    let outside = h.submit(2, put_in("control", "seat0", 1));
    assert_matches!(h.reply(outside), Some(Reply::Edited(_)));
    h.advance_ms(20);
    let nested = PointRequest { reserved_prefixes: vec![name("seat/a/")], ..reserving() };
    let rivals = [reserving(), nested].map(|request| h.submit(3, Request::Point(Box::new(request))));
    h.advance_ms(50);
    assert_eq!([inside, rivals[0], rivals[1]].map(|id| h.take(id)), [None, None, None]);

    commit(&mut h, 1, once(1, point, Vec::new(), Some(booking("seat/mine", Some(0)))));
    assert_matches!(h.reply(inside), Some(Reply::Edited(_)));
    for id in rivals {
        assert_matches!(h.reply(id), Some(Reply::Point { .. }));
    }
    assert_eq!(count(&mut h, 1), Some(2));
}
