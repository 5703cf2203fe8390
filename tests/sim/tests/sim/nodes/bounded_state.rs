//! What a replica keeps and sends is bounded in bytes: cached results, snapshot chunks, entries and replies.

use super::memory::put_in;
use dht::Config;
use messages::api::TxRequest;
use messages::api::backup::{BackupReply, BackupRequest};
use messages::collections::{Query, QueryData};
use messages::tx::Step;
use messages::{Failure, Reply, Request};
use sim::hosts::Hosts;
use std::assert_matches;
use store::backup::BackupEntry;
use store::collection::{KeyRange, Op, Put, RangeQuery, Txn};
use store::restore::FIRST_VERSION_MAX;
use store::{Change, ChangeRefusal, CollectionEdit, Condition, Key, LeaseId, StoreError, Value};

fn key(text: &str) -> Key {
    Key::new(text.as_bytes())
}

fn text(bytes: usize) -> Value {
    Value::string(&"v".repeat(bytes))
}

fn put(name: &str, value: Value, condition: Condition) -> Request {
    Request::Change { key: key(name), change: Change::Put { value, condition } }
}

fn txn(success: Vec<Op>) -> Request {
    Request::Edit { collection: key("c"), edit: CollectionEdit::Txn(Txn { success, ..Txn::default() }) }
}

/// The deletion makes it a log entry, whose result the session caches.
fn read_all() -> Request {
    let delete = Op::Delete { span: KeyRange::one(key("missing")), include_previous: false };
    txn(vec![Op::Range(RangeQuery::of(KeyRange::all())), delete])
}

fn one_partition() -> Config {
    Config { partitions: 1, ..Config::default() }
}

/// Four nodes and one partition. Returns its leader, and the node without a replica.
fn ring_with_gateway(config: Config) -> (Hosts, u16, u16) {
    let mut h = Hosts::with(1, config).formed(4);
    h.advance_ms(3000);
    let leader = (1..=4).find(|host| h.leads(*host)).expect("a leader");
    let gateway = (1..=4).find(|host| h.replica(*host).is_none()).expect("a node without a replica");
    (h, leader, gateway)
}

fn cached_bytes(h: &Hosts, host: u16) -> usize {
    h.replica(host).expect("a replica").records.sessions().results_bytes()
}

#[test]
fn a_refusal_whose_reply_was_lost_still_reaches_the_client_with_its_value() {
    let (mut h, leader, gateway) = ring_with_gateway(one_partition());
    let value = text(100_000);
    assert_matches!(h.call(gateway, put("k", value.clone(), Condition::Always)), Reply::Changed { .. });
    let fault = h.mute(&[leader], &[gateway], "AttemptReply");
    let before = h.log(leader).chosen();
    let request = h.submit(gateway, put("k", Value::int(1), Condition::Absent));
    h.until("the put was refused", |h| h.log(leader).chosen() > before);
    h.advance_ms(100);
    assert!(cached_bytes(&h, leader) < 1000);
    h.reconnect(fault);
    let reply = h.reply(request);
    assert_matches!(reply, Some(Reply::Refused { refusal: ChangeRefusal::Exists, value: Some(v), .. }) if v == value);
}

#[test]
fn results_that_never_reached_the_gateway_fill_memory_only_until_it_acknowledges_them() {
    let (mut h, leader, gateway) = ring_with_gateway(Config { memory_bytes_max: 1 << 20, ..one_partition() });
    assert_matches!(h.call(gateway, put_in("c", "k", 100_000)), Reply::Edited(_));
    let fault = h.mute(&[leader], &[gateway], "AttemptReply");
    let requests: Vec<_> = (0..12).map(|_| h.submit(gateway, read_all())).collect();
    h.advance_ms(100);
    assert_eq!(h.call(leader, put("k", text(1000), Condition::Always)), Reply::Failed(Failure::Full));
    for request in requests {
        assert_matches!(h.reply(request), Some(Reply::Failed(Failure::Unknown { .. })));
    }
    // The first acknowledgement is lost too.
    let cut = h.mute(&[gateway], &[1, 2, 3, 4], "Attempt");
    h.advance_ms(8000);
    assert!(cached_bytes(&h, leader) > 1 << 20);
    h.reconnect(cut);
    h.reconnect(fault);
    h.until("the results are dropped", |h| cached_bytes(h, leader) < 1000);
    h.advance_ms(3000);
    assert_matches!(h.call(leader, put("k", text(1000), Condition::Always)), Reply::Changed { .. });
}

#[test]
fn a_gateway_holds_back_operations_while_one_that_waits_keeps_it_from_acknowledging_results() {
    let (mut h, leader, gateway) = ring_with_gateway(Config { value_bytes_max: 200_000, ..one_partition() });
    assert_matches!(h.call(gateway, put_in("c", "k", 50_000)), Reply::Edited(_));
    let fault = h.mute(&[gateway], &[leader], "Attempt");
    let waiting = h.put(gateway, "late");
    h.advance_ms(20);
    h.reconnect(fault);
    let mut peak = 0;
    for _ in 0..20 {
        assert_matches!(h.call(gateway, read_all()), Reply::Edited(edited) if edited.is_ok());
        peak = peak.max(cached_bytes(&h, leader));
    }
    assert_matches!(h.reply(waiting), Some(Reply::Changed { .. }));
    assert!((150_000..300_000).contains(&peak), "{peak}");
}

/// Limits of about a thousandth of the real ones.
fn small_messages() -> Config {
    Config {
        message_bytes_max: 63 << 10,
        batch_bytes_max: 4 << 10,
        value_bytes_max: 16 << 10,
        snapshot_chunk_bytes_max: 1 << 10,
        ..one_partition()
    }
}

fn put_op(name: &str, bytes: usize, lease: LeaseId) -> Op {
    Op::Put(Put { key: key(name), value: Some(text(bytes)), lease: Some(lease), include_previous: true })
}

fn backup_step(h: &mut Hosts, request: BackupRequest) -> BackupReply {
    match h.call(1, Request::Backup(Box::new(request))) {
        Reply::Backup(result) => result.expect("the step succeeds"),
        other => panic!("a step of a backup was answered {other:?}"),
    }
}

fn restore(h: &mut Hosts, first_version: u64, entries: Vec<BackupEntry>) {
    let begun = backup_step(h, BackupRequest::BeginRestore { backup: 1, first_version });
    let BackupReply::RestoreBegun { restore, .. } = begun else { panic!("it began with {begun:?}") };
    backup_step(h, BackupRequest::Load { restore, entries });
    backup_step(h, BackupRequest::FinishRestore { restore });
}

#[test]
fn a_write_whose_entry_would_not_fit_into_a_message_is_refused() {
    for partitions in [1, 2] {
        let mut h = Hosts::with(1, Config { partitions, ..small_messages() }).formed(3);
        let names = || (0..20).map(|n| format!("key {n}"));
        let change = Some(Change::Put { value: text(15_000), condition: Condition::Always });
        let steps = names().map(|name| Step { key: key(&name), change: change.clone() }).collect();
        let commit = TxRequest { steps, commit: true, ..TxRequest::default() };
        // After a conflict, a transaction locks its keys before it knows its writes.
        let retry = TxRequest { conflicts: 1, ..commit.clone() };
        let edit = txn(names().map(|name| put_op(&name, 15_000, LeaseId::NONE)).collect());
        for request in [Request::Transact(Box::new(commit)), Request::Transact(Box::new(retry)), edit] {
            let reply = h.call(1, request);
            assert_matches!(reply, Reply::Failed(Failure::ValueTooLong { .. }));
        }
        h.advance_ms(100);
        let mut replicas = h.cluster.processes().flat_map(|p| p.machine.partitions());
        assert!(replicas.all(|p| p.records.is_empty()), "no key and no lock is left");
    }
}

#[test]
fn the_check_of_a_lease_returns_only_its_first_key_outside_the_prefixes() {
    let (mut h, _, gateway) = ring_with_gateway(small_messages());
    let lease = LeaseId(1);
    h.call(
        gateway,
        Request::Edit { collection: key("c"), edit: CollectionEdit::Grant { lease, ttl_s: 600 } },
    );
    h.call(gateway, txn(["a/1", "a/2", "a0", "b/1", "b/2"].map(|name| put_op(name, 1, lease)).into()));
    for (prefixes, outside) in [("", None), ("a a/ b/", None), ("a/ b/", Some("a0")), ("b/", Some("a/1"))] {
        let query = Query::LeaseOutside(lease, prefixes.split(' ').map(key).collect());
        let Reply::Queried(result) = h.call(gateway, Request::Query { collection: key("c"), query }) else {
            panic!()
        };
        let QueryData::Lease(Some(view)) = result.expect("it is small").data else { panic!() };
        assert_eq!(view.keys, Vec::from_iter(outside.map(key)), "{prefixes}");
    }
}

#[test]
fn a_reply_that_would_not_fit_into_a_message_is_not_sent() {
    let (mut h, _, gateway) = ring_with_gateway(small_messages());
    let lease = LeaseId(1);
    h.call(
        gateway,
        Request::Edit { collection: key("c"), edit: CollectionEdit::Grant { lease, ttl_s: 600 } },
    );
    let names = || (0..40).map(|n| format!("{n:02000}"));
    for name in names() {
        assert_matches!(h.call(gateway, txn(vec![put_op(&name, 15_000, lease)])), Reply::Edited(_));
    }
    let keys = h.call(gateway, Request::Query { collection: key("c"), query: Query::Lease(lease) });
    assert_eq!(keys, Reply::Queried(Box::new(Err(StoreError::TooLarge))));
    let previous = h.call(gateway, txn(names().take(10).map(|name| put_op(&name, 1, lease)).collect()));
    assert_matches!(previous, Reply::Failed(Failure::Unknown { waited }) if waited.as_millis() < 100);
}

#[test]
fn a_new_member_gets_more_ttls_than_fit_into_a_message_and_keeps_them_through_a_restart() {
    let mut h = Hosts::with(1, Config { wal_slack_bytes: 16 << 10, ..small_messages() }).formed_durable(2);
    for n in 0..100 {
        let change = Change::PutFor { value: Value::int(1), condition: Condition::Always, ttl_ms: 600_000 };
        h.call(1, Request::Change { key: key(&format!("{n:02000}")), change });
    }
    h.start_durable(3, &[1]);
    h.until("the new member has its replica", |h| h.is_fully_replicated(3));
    // Enough writes for a checkpoint at every member.
    for _ in 0..100 {
        h.call(1, put("k", text(15_000), Condition::Always));
    }
    h.cut_all_power();
    h.restart(&[1, 2, 3]);
    assert!(h.has(3, "k"));
    assert!((1..=3).all(|host| h.replica(host).is_some_and(|p| p.records.expiring().len() == 100)));
}

#[test]
fn a_restore_is_split_into_entries_that_fit_into_a_message() {
    let mut h = Hosts::with(1, small_messages()).formed(3);
    h.advance_ms(2000);
    let [leader, ..] = h.roles();
    let before = h.log(leader).last();
    let entry =
        |n| BackupEntry::Key { key: key(&format!("{n}")), value: text(15_000), version: 1, ttl_ms: None };
    restore(&mut h, 1000, (0..20).map(entry).collect());
    assert!(h.log(leader).last() >= before + 20);
    assert_eq!(h.replica(leader).map(|p| p.records.len()), Some(20));
}

#[test]
fn a_backup_restores_after_the_highest_raise_of_a_revision() {
    let mut h = Hosts::with(1, one_partition()).formed(1);
    h.advance_ms(2000);
    backup_step(&mut h, BackupRequest::RaiseRevision { collection: key("c"), above: FIRST_VERSION_MAX - 1 });
    h.write(1, "k");
    let BackupReply::Begun { backup, version_max, .. } = backup_step(&mut h, BackupRequest::Begin) else {
        panic!("the backup did not begin")
    };
    let BackupReply::Entries { entries, .. } = backup_step(&mut h, BackupRequest::Next { backup }) else {
        panic!("the backup has no page")
    };
    assert!(version_max > FIRST_VERSION_MAX);

    let mut h = Hosts::with(2, one_partition()).formed(1);
    h.advance_ms(2000);
    restore(&mut h, version_max + (1 << 52), entries);
    assert!(h.has(1, "k"));
    let written = h.call(1, put("k", Value::int(1), Condition::Always));
    assert_matches!(written, Reply::Changed { version, .. } if version > version_max + (1 << 52));
}
