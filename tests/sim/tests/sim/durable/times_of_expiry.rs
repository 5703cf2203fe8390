//! A TTL that is not renewed ends at its time, although the ring was down or had no leader.

use super::support::{ALL, backup_step, config, revision};
use dht::Config;
use messages::api::backup::{BackupReply, BackupRequest};
use messages::collections::{Query, QueryData};
use messages::{Reply, Request};
use sim::hosts::Hosts;
use sim::settings::CLOCK_ORIGIN_MS;
use std::assert_matches;
use store::backup::BackupPosition;
use store::collection::{GrantingTxn, KeyRange, Op, PageBudget, Put, RangeQuery, Txn};
use store::{Change, CollectionEdit, Condition, Key, LeaseId, Value};

/// A lease that its holder would renew.
const HELD: LeaseId = LeaseId(7);

fn key(name: &str) -> Key {
    Key::new(name.as_bytes())
}

fn ttl_lease(ttl_s: u64) -> LeaseId {
    LeaseId((LeaseId::TTL_MARK | ttl_s).cast_signed())
}

fn ring() -> Hosts {
    let mut h =
        Hosts::with(1, Config { clock_origin_ms: Some(CLOCK_ORIGIN_MS), ..config() }).formed_durable(3);
    h.advance_ms(3000);
    h
}

fn put_item(h: &mut Hosts, name: &str, lease: LeaseId, ttl_s: u64) {
    let put = Put { key: key(name), value: Some(Value::int(1)), lease: Some(lease), include_previous: false };
    let granting =
        GrantingTxn { txn: Txn::unconditional(Op::Put(put)), leases: vec![(lease, ttl_s)], is_joint: false };
    revision(h.call(
        1,
        Request::Edit { collection: key("c"), edit: CollectionEdit::GrantingTxn(Box::new(granting)) },
    ));
}

/// Writes a plain key and a key of a collection with this name and TTL.
fn put_both(h: &mut Hosts, name: &str, ttl_s: u64) {
    put_item(h, name, ttl_lease(ttl_s), ttl_s);
    let change = Change::PutFor { value: Value::int(1), condition: Condition::Always, ttl_ms: ttl_s * 1000 };
    assert_matches!(h.call(1, Request::Change { key: key(name), change }), Reply::Changed { .. });
}

fn query(h: &mut Hosts, query: Query) -> QueryData {
    let reply = h.call(1, Request::Query { collection: key("c"), query });
    let Reply::Queried(result) = reply else { panic!("{reply:?}") };
    result.expect("the query is valid").data
}

fn has_item(h: &mut Hosts, name: &str) -> bool {
    let range = RangeQuery::of(KeyRange::one(key(name)));
    let data = query(h, Query::Page(range, PageBudget { keys_max: 9, bytes_max: 999 }));
    matches!(data, QueryData::Page(page) if page.count == 1)
}

fn has_both(h: &mut Hosts, name: &str) -> [bool; 2] {
    [h.has(1, name), has_item(h, name)]
}

/// Writes enough to replace the WAL's entries with a checkpoint.
fn cause_checkpoints(h: &mut Hosts) {
    (0..400).for_each(|_| h.write(1, "filler"));
}

fn power_cut(h: &mut Hosts, millis: u64) {
    h.cut_all_power();
    h.advance_ms(millis);
    h.restart(&ALL);
}

#[test]
fn the_first_read_after_a_power_cut_finds_no_key_that_has_expired_meanwhile() {
    for has_checkpoints in [false, true] {
        let mut h = ring();
        put_item(&mut h, "held", HELD, 20);
        put_both(&mut h, "long", 60);
        put_both(&mut h, "brief", 20);
        let written_at = h.cluster.now();
        h.advance_ms(15_000);
        if has_checkpoints {
            cause_checkpoints(&mut h);
        }
        assert_eq!(has_both(&mut h, "brief"), [true; 2]);
        power_cut(&mut h, 6000);
        assert_eq!(has_both(&mut h, "brief"), [false; 2]);
        assert!(has_item(&mut h, "held"), "its holder could not renew it");

        let elapsed_ms = u64::try_from(h.cluster.now().since(written_at).as_millis()).expect("it is short");
        h.advance_ms(59_000 - elapsed_ms);
        assert_eq!(has_both(&mut h, "long"), [true; 2]);
        h.advance_ms(2000);
        assert_eq!(has_both(&mut h, "long"), [false; 2]);
    }
}

#[test]
fn the_first_read_after_a_lost_quorum_finds_no_key_that_has_expired_meanwhile() {
    for survivor in ALL {
        let mut h = ring();
        put_both(&mut h, "k", 10);
        h.advance_ms(1000);
        let others: Vec<u16> = ALL.into_iter().filter(|host| *host != survivor).collect();
        others.iter().for_each(|host| h.cut_power(*host));
        h.advance_ms(15_000);
        h.restart(&others);
        assert!(!h.has(survivor, "k"), "host {survivor}");
        assert_eq!(has_both(&mut h, "k"), [false; 2]);
    }
}

#[test]
fn the_last_write_before_a_power_cut_expires_during_it() {
    let mut h = ring();
    put_both(&mut h, "last", 5);
    power_cut(&mut h, 6000);
    assert_eq!(has_both(&mut h, "last"), [false; 2]);
}

#[test]
fn a_long_ttl_ends_at_its_time_after_logged_checkpoints_and_two_restarts() {
    let mut h = ring();
    put_both(&mut h, "long", 500);
    h.advance_ms(320_000);
    for _ in 0..2 {
        power_cut(&mut h, 70_000);
        assert_eq!(has_both(&mut h, "long"), [true; 2]);
        cause_checkpoints(&mut h);
    }
    power_cut(&mut h, 45_000);
    assert_eq!(has_both(&mut h, "long"), [false; 2]);
}

#[test]
fn a_new_leader_continues_a_ttl_after_a_crash() {
    let mut h = ring();
    put_both(&mut h, "k", 20);
    h.advance_ms(15_000);
    let [leader, ..] = h.roles();
    h.cut_power(leader);
    h.advance_ms(4000);
    h.restart(&[leader]);
    h.advance_ms(2500);
    assert_eq!(has_both(&mut h, "k"), [false; 2]);
}

#[test]
fn a_ttl_lease_that_was_renewed_lasts_from_its_renewal() {
    let mut h = ring();
    put_both(&mut h, "k", 20);
    for _ in 0..2 {
        h.advance_ms(15_000);
        let renewed = query(&mut h, Query::Renew(vec![ttl_lease(20)]));
        assert_eq!(renewed, QueryData::Renewed(vec![(ttl_lease(20), Some(20))]));
    }
    power_cut(&mut h, 12_000);
    assert_eq!(has_both(&mut h, "k"), [false, true]);
    power_cut(&mut h, 9000);
    assert!(!has_item(&mut h, "k"));
}

#[test]
fn a_backup_says_what_is_left_of_each_ttl_lease_even_if_it_has_ended_since_the_cut() {
    let mut h = ring();
    put_item(&mut h, "held", HELD, 60);
    for (name, ttl_s) in [("expired", 5), ("replaced", 40), ("running", 60)] {
        put_item(&mut h, name, ttl_lease(ttl_s), ttl_s);
    }
    let Ok(BackupReply::Begun { backup, .. }) = backup_step(&mut h, 1, BackupRequest::Begin) else {
        panic!()
    };
    put_item(&mut h, "replaced", ttl_lease(90), 90);
    h.advance_ms(10_000);
    let Ok(BackupReply::Entries { left_ms, .. }) = backup_step(&mut h, 1, BackupRequest::Next { backup })
    else {
        panic!("there is no page")
    };
    let left_ms = [HELD, ttl_lease(5), ttl_lease(40), ttl_lease(60)]
        .map(|id| left_ms.get(&BackupPosition::Lease(key("c"), id)).copied());
    assert_matches!(left_ms, [None, Some(0), Some(29_000..=30_100), Some(49_000..=50_000)]);
}
