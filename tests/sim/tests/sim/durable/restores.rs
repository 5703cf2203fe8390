//! A restore is complete or invisible, can be repeated, and never issues a version twice.

use super::support::{
    ALL, FIRST_VERSION, assert_no_stale_answer, back_up, backup_step, begin_restore, empty_ring, load,
    populate, put_item, restore, revision, write_keys,
};
use dht::Config;
use messages::api::backup::{BackupError, BackupReply, BackupRequest};
use messages::api::layout::LayoutChange;
use messages::collections::{Query, QueryData, QueryResult};
use messages::message::PartitionOp;
use messages::stale::StaleTarget;
use messages::{Failure, Message, Reply, Request};
use sim::hosts::{Hosts, durable_config, get, put};
use std::assert_matches;
use std::sync::LazyLock;
use store::backup::BackupEntry;
use store::collection::{
    CollectionItem, Compare, CompareOperand, KeyRange, PageBudget, RangeQuery, Relation, Txn,
};
use store::key::RING_COLLECTION;
use store::restore::RestoreState;
use store::{CollectionEdit, Key, LeaseId, StoreError, Value};

static BACKUP: LazyLock<Vec<BackupEntry>> = LazyLock::new(|| {
    let mut h = empty_ring(1, 3, 3);
    populate(&mut h);
    back_up(&mut h, 1).expect("an idle ring is backed up")
});

fn watch(after: u64) -> Request {
    Request::Query {
        collection: Key::new(b"items"),
        query: Query::Changes { after, include_previous: false },
    }
}

fn is_compacted(reply: Option<Reply>) -> bool {
    matches!(reply, Some(Reply::Queried(result)) if matches!(*result, Err(StoreError::Compacted(_))))
}

fn version(reply: Reply) -> u64 {
    let Reply::Changed { version, .. } = reply else { panic!("a write was answered {reply:?}") };
    version
}

#[test]
fn a_restored_ring_has_every_entry_and_continues_above_the_first_version() {
    for (nodes, replicas) in [(1, 1), (3, 3), (5, 5)] {
        let mut h = empty_ring(2, nodes, replicas);
        let old_watcher = h.submit(1, watch(1000));
        // Keys come before their lease.
        restore(&mut h, 1, &BACKUP);
        assert!(is_compacted(h.reply(old_watcher)));
        assert_eq!(back_up(&mut h, nodes).as_ref(), Ok(&*BACKUP));
        assert!(version(h.call(1, put("key 000"))) > FIRST_VERSION);
        assert!(revision(h.call(1, put_item("items", "new"))) > FIRST_VERSION);
        assert!(revision(h.call(1, put_item("another collection", "new"))) > FIRST_VERSION);

        h.advance_ms(15_000);
        assert_eq!(back_up(&mut h, 1).map(|all| all.len()), Ok(BACKUP.len() + 2), "something expired early");
        h.advance_ms(7000);
        assert_eq!(
            back_up(&mut h, 1).map(|all| all.len()),
            Ok(BACKUP.len() - 1),
            "a TTL or lease did not expire"
        );
    }
}

/// etcd issue 16028 and Consul issue 6991.
#[test]
fn an_interrupted_restore_stays_closed_through_restarts_and_is_repeated() {
    let mut h = empty_ring(2, 3, 3);
    let (first, _) = begin_restore(&mut h, 1, 1).expect("the ring is empty");
    load(&mut h, 1, first, &BACKUP).expect("it loads");
    h.cut_all_power();
    h.restart(&ALL);
    h.start_durable(4, &[1]);
    h.until("the new node has its replicas", |h| h.is_fully_replicated(4));
    for request in [get("key 000"), put("key 000"), put_item("items", "new"), watch(1)] {
        assert_matches!(h.call(4, request), Reply::Failed(_));
    }
    assert_eq!(back_up(&mut h, 1), Err(BackupError::Restoring));
    h.advance_ms(30_000);

    // Another backup takes over, and nothing of the first is left.
    let (second, is_loaded) = begin_restore(&mut h, 2, 2).expect("it takes over");
    assert!(!is_loaded);
    assert_eq!(load(&mut h, 1, first, &BACKUP), Err(BackupError::Superseded));
    let part = &BACKUP[20..];
    (0..2).for_each(|_| load(&mut h, 3, second, part).expect("a load can be repeated"));
    (0..2).for_each(|_| {
        _ = backup_step(&mut h, 4, BackupRequest::FinishRestore { restore: second }).expect("so can this")
    });
    for _ in 0..2 {
        assert_eq!(back_up(&mut h, 1).as_deref(), Ok(part));
        h.cut_all_power();
        h.restart(&[1, 2, 3, 4]);
        h.advance_ms(2000);
    }
}

#[test]
fn a_restore_that_has_opened_some_partitions_only_opens_the_rest() {
    let mut h = ring_with_three_leaders();
    let (restore, _) = begin_restore(&mut h, 1, 1).expect("the ring is empty");
    load(&mut h, 1, restore, &BACKUP).expect("it loads");
    h.mute(&[1], &[2], "Attempt");
    assert!(backup_step(&mut h, 1, BackupRequest::FinishRestore { restore }).is_err());
    h.heal();
    let closed = |h: &Hosts| h.node(2).partitions().filter(|p| p.records.is_restoring()).count();
    assert!((1..32).contains(&closed(&h)));

    assert_eq!(begin_restore(&mut h, 2, 2), Err(BackupError::NotEmpty), "another backup cannot complete it");
    assert_eq!(begin_restore(&mut h, 2, 1), Ok((restore, true)));
    backup_step(&mut h, 2, BackupRequest::FinishRestore { restore }).expect("it finishes");
    assert_eq!(back_up(&mut h, 3).as_ref(), Ok(&*BACKUP));
    assert_eq!(begin_restore(&mut h, 2, 1), Err(BackupError::NotEmpty));
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_write_that_races_with_a_restore_is_either_refused_or_kept() {
    let (mut kept, mut refused) = (0, 0);
    for delay_ms in 0..24 {
        let mut h = empty_ring(2, 3, 3);
        let request = BackupRequest::BeginRestore { backup: 1, first_version: FIRST_VERSION };
        let begin = h.submit(1, Request::Backup(Box::new(request)));
        h.advance_ms(delay_ms);
        let write = h.put(2, "racing");
        let (begun, written) = (h.reply(begin), h.reply(write));
        if matches!(written, Some(Reply::Changed { .. })) {
            kept += 1;
            assert_eq!(begun, Some(Reply::Backup(Box::new(Err(BackupError::NotEmpty)))));
            assert!(h.has(3, "racing"));
            h.advance_ms(500);
            assert!(h.node(1).partitions().all(|p| p.records.restore_state() == RestoreState::None));
        } else {
            refused += 1;
            assert_matches!(begun, Some(Reply::Backup(result)) if result.is_ok());
        }
    }
    assert!(kept > 0 && refused > 0, "{kept} kept, {refused} refused");
}

#[test]
fn restored_versions_outlive_checkpoints_and_the_loss_of_whole_partitions() {
    let mut h = empty_ring(2, 2, 1);
    restore(&mut h, 1, &BACKUP);
    let keys = write_keys(&mut h, 1, "more", 300);
    h.cut_all_power();
    h.restart(&[1, 2]);
    assert!(h.has(1, "key 000"));
    let versions =
        |h: &mut Hosts| keys[..40].iter().map(|key| version(h.call(1, put(key)))).collect::<Vec<_>>();
    let before = versions(&mut h);
    assert!(before.iter().all(|version| *version > FIRST_VERSION));

    let lost = h.at(2);
    h.cluster.wipe(2);
    h.advance_ms(10_000);
    h.remove(1, lost);
    h.call(1, Request::ForceRecovery { is_dry_run: false });
    h.advance_ms(1000);
    assert!(versions(&mut h).iter().zip(before).all(|(after, before)| *after > before));
    assert_eq!(h.node(1).partitions().count(), 32);
    assert!(h.node(1).partitions().all(|p| p.records.version_at(0) > FIRST_VERSION / 2));
}

#[test]
fn a_raised_collection_keeps_its_keys_and_compacts_earlier_watchers() {
    let mut h = empty_ring(1, 3, 3);
    populate(&mut h);
    let before = back_up(&mut h, 1);
    let request = BackupRequest::RaiseRevision { collection: Key::new(b"items"), above: 5_000_000 };
    assert_eq!(backup_step(&mut h, 2, request), Ok(BackupReply::Revision(5_000_001)));
    assert_eq!(back_up(&mut h, 1), before);
    h.cut_all_power();
    h.restart(&ALL);
    h.advance_ms(2000);
    assert!(is_compacted(Some(h.call(1, watch(4_999_000)))));
    let current = h.submit(3, watch(5_000_001));
    assert!(revision(h.call(1, put_item("items", "new"))) > 5_000_001);
    assert_matches!(h.reply(current), Some(Reply::Queried(result)) if result.is_ok());
}

#[test]
fn a_ring_that_was_written_before_a_restore_had_closed_it_is_opened_again() {
    let mut h = ring_with_three_leaders();
    let request = BackupRequest::BeginRestore { backup: 1, first_version: FIRST_VERSION };
    h.hold(&[1], &[2], |m| matches!(m, Message::Attempt { op: PartitionOp::Execute(..), .. }));
    let begin = h.submit(1, Request::Backup(Box::new(request)));
    let closed = |h: &Hosts| h.node(3).partitions().filter(|p| p.records.is_restoring()).count();
    assert_matches!(h.reply(begin), Some(Reply::Backup(result)) if result.is_err());
    assert!((1..32).contains(&closed(&h)));
    let is_written = |i| matches!(h.call(3, put(&format!("key {i}"))), Reply::Changed { .. });
    assert!((0..30).any(is_written));

    assert_eq!(begin_restore(&mut h, 2, 1), Err(BackupError::NotEmpty));
    h.advance_ms(500);
    assert_eq!(closed(&h), 0);
    assert_eq!(back_up(&mut h, 1).map(|all| all.len()), Ok(1));
}

#[test]
fn a_half_restored_ring_answers_no_stale_read() {
    let mut h = empty_ring(1, 3, 3);
    let (restore, _) = begin_restore(&mut h, 1, 1).expect("the ring is empty");
    let entry = BackupEntry::Key { key: Key::new(b"loaded"), value: Value::int(1), version: 5, ttl_ms: None };
    load(&mut h, 1, restore, &[entry]).expect("it loads");
    h.advance_ms(1000);
    for key in ["loaded", "missing"] {
        assert_no_stale_answer(&mut h, 2, key);
    }
}

fn put_own(key: &str) -> Request {
    let Request::Edit { edit, .. } = put_item("", key) else { panic!() };
    Request::Edit { collection: Key::new(RING_COLLECTION), edit }
}

/// The number of keys in the ring's own collection, by a linearizable and by a stale read.
fn own_keys(h: &mut Hosts, host: u16) -> [usize; 2] {
    let (collection, range) = (Key::new(RING_COLLECTION), RangeQuery::of(KeyRange::all()));
    let budget = PageBudget { keys_max: 100, bytes_max: 1 << 20 };
    let target = Box::new(StaleTarget::Page(collection.clone(), range.clone(), budget));
    let reads = [
        Request::Query { collection, query: Query::Page(range, budget) },
        Request::ReadStale { target, staleness: Default::default() },
    ];
    reads.map(|read| {
        let reply = h.call(host, read);
        let Reply::Queried(result) = reply.without_age() else { panic!("{reply:?}") };
        let Ok(QueryResult { data: QueryData::Page(page), .. }) = &**result else { panic!("{reply:?}") };
        page.items.len()
    })
}

#[test]
fn the_rings_own_collection_is_no_data_of_clients_and_serves_throughout_a_restore() {
    let mut h = empty_ring(2, 3, 3);
    let after = revision(h.call(1, put_own("before")));
    assert_eq!((h.status(1).keys, back_up(&mut h, 1)), (0, Ok(Vec::new())));
    let listed = h.call(1, Request::ListCollections);
    assert_matches!(&listed, Reply::Collections(l) if l.collections.is_empty());

    let (first, _) = begin_restore(&mut h, 1, 1).expect("the ring counts as empty");
    let query = Query::Changes { after, include_previous: false };
    let watcher = h.submit(3, Request::Query { collection: Key::new(RING_COLLECTION), query });
    revision(h.call(2, put_own("during")));
    let seen = h.reply(watcher);
    assert_matches!(&seen, Some(Reply::Queried(r)) if r.as_ref().as_ref().is_ok_and(|r| r.revision > after));
    h.advance_ms(500);
    ALL.into_iter().for_each(|host| assert_eq!(own_keys(&mut h, host), [2, 2]));
    let forged = BackupEntry::Quota { collection: Key::new(RING_COLLECTION), quota_bytes: 1 };
    assert_eq!(load(&mut h, 1, first, &[forged]), Err(BackupError::Failed(Failure::KeyReserved)));

    restore(&mut h, 1, &BACKUP);
    h.cut_all_power();
    h.restart(&ALL);
    h.advance_ms(2000);
    assert_eq!((own_keys(&mut h, 2), back_up(&mut h, 3).as_ref()), ([2, 2], Ok(&*BACKUP)));
}

fn awaiting_hosts() -> Hosts {
    Hosts::with(1, Config { awaits_restore: true, ..durable_config() })
}

fn is_awaiting(h: &mut Hosts, host: u16) -> bool {
    h.call(host, get("key 000")) == Reply::Failed(Failure::AwaitingRestore)
}

#[test]
fn a_ring_awaits_its_restore_through_restarts_and_never_afterwards() {
    let mut h = awaiting_hosts().formed_durable(3);
    for has_begun in [false, true] {
        if has_begun {
            begin_restore(&mut h, 1, 1).expect("the ring is empty");
        }
        h.cut_all_power();
        h.restart(&ALL);
        h.advance_ms(5000);
        assert_eq!(ALL.map(|host| is_awaiting(&mut h, host)), [true; 3]);
    }
    restore(&mut h, 2, &BACKUP);
    h.advance_ms(2000);
    assert_eq!(ALL.map(|host| is_awaiting(&mut h, host)), [false; 3]);
    h.cut_all_power();
    h.restart(&[1]);
    h.advance_ms(2000);
    assert!(!is_awaiting(&mut h, 1), "a node without a quorum waits again");
}

#[test]
fn a_change_of_the_layout_opens_no_awaiting_ring_and_outlasts_its_restore() {
    let mut h = awaiting_hosts().formed_durable(4);
    let copies = |number: u32| LayoutChange { copies: number.try_into().ok(), rule: None };
    assert!(h.change_layout(1, copies(4)).is_changed);
    h.advance_ms(3000);
    h.start_gateway(5, &[1]);
    h.advance_ms(2000);
    assert!(is_awaiting(&mut h, 5), "the layout is no data, which would be taken for a restored backup");
    restore(&mut h, 1, &BACKUP);
    h.advance_ms(2000);
    assert_eq!(h.change_layout(5, LayoutChange::default()).before.copies.get(), 4);
    assert!(h.change_layout(5, copies(3)).is_changed);
}

#[test]
fn a_node_without_replicas_learns_that_the_awaited_restore_is_finished() {
    let mut h = awaiting_hosts().formed_durable(3);
    h.start_gateway(4, &[1]);
    h.advance_ms(2000);
    begin_restore(&mut h, 4, 1).expect("the ring is empty");
    h.advance_ms(3000);
    assert!(is_awaiting(&mut h, 4));
    restore(&mut h, 1, &BACKUP);
    h.advance_ms(2000);
    assert!(h.has(4, "key 000"));
}

#[test]
fn a_stray_ring_that_awaits_a_restore_gives_way_to_the_ring_with_data() {
    let mut h = awaiting_hosts().formed(3);
    restore(&mut h, 1, &BACKUP);
    h.crash(1);
    h.start(1, &[1], true);
    assert_eq!(h.call(1, put("early")), Reply::Failed(Failure::AwaitingRestore));
    h.until("there is one ring", |h| h.rings().len() == 1 && h.is_fully_replicated(3));
    assert!(h.has(1, "key 000"));
}

#[test]
fn a_long_comparison_that_arrives_during_a_restore_sees_all_restored_keys() {
    // A slice compares 64 keys.
    let config = Config { partitions: 1, slice_work_bytes: 1024, ..Config::default() };
    let (mut h, collection) = (Hosts::with(1, config).formed(3), Key::new(b"c"));
    let item = |number: u32, version| BackupEntry::Item {
        collection: collection.clone(),
        item: CollectionItem {
            key: Key::new(&number.to_be_bytes()),
            value: Some(Value::int(0)),
            create_revision: 2,
            mod_revision: 3,
            version,
            lease: LeaseId::NONE,
        },
    };
    let (restore, _) = begin_restore(&mut h, 1, 1).expect("the ring is empty");
    let entries = (1..20_000).map(|number| item(number, 1)).collect();
    backup_step(&mut h, 1, BackupRequest::Load { restore, entries }).expect("it loads");

    let target = CompareOperand::Version(1);
    let compares = vec![Compare { span: KeyRange::all(), relation: Relation::Equal, target }];
    let edit = CollectionEdit::Txn(Txn { compares, ..Txn::default() });
    let id = h.submit(2, Request::Edit { collection: collection.clone(), edit });
    h.advance_ms(20);
    load(&mut h, 1, restore, &[item(0, 2)]).expect("it loads");
    backup_step(&mut h, 1, BackupRequest::FinishRestore { restore }).expect("it finishes");
    let Some(Reply::Edited(edited)) = h.reply(id) else { panic!("the transaction has failed") };
    assert_eq!(edited.expect("it applies").txn.map(|txn| txn.succeeded), Some(false));
}

#[test]
fn later_pages_of_leases_show_the_instant_of_the_first_in_a_restored_ring() {
    let (mut h, collection) = (empty_ring(2, 3, 3), Key::new(b"c"));
    let restored = |id| BackupEntry::Lease { collection: collection.clone(), lease: LeaseId(id), ttl_s: 60 };
    restore(&mut h, 1, &[restored(1), restored(2)]);
    let grant = |h: &mut Hosts, id| {
        let edit = CollectionEdit::Grant { lease: LeaseId(id), ttl_s: 60 };
        revision(h.call(1, Request::Edit { collection: collection.clone(), edit }));
    };
    let page = |h: &mut Hosts, after| {
        let reply =
            h.call(2, Request::Query { collection: collection.clone(), query: Query::LeasesAfter(after) });
        let Reply::Queried(result) = reply else { panic!("{reply:?}") };
        let Ok(QueryResult { data: QueryData::LeasePage { index, leases, .. }, .. }) = *result else {
            panic!("{result:?}")
        };
        (index, leases)
    };
    grant(&mut h, 3);
    let (index, _) = page(&mut h, None);
    grant(&mut h, 4);
    assert_eq!(page(&mut h, Some((index, LeaseId(1)))).1, [LeaseId(2), LeaseId(3)]);
}

/// An empty ring in which a broken link keeps a step of a restore from only some partitions.
fn ring_with_three_leaders() -> Hosts {
    Hosts::with(2, dht::Config { partitions: 32, ..sim::hosts::durable_config() })
        .with_own_logs()
        .formed_durable(3)
}
