//! A client's snapshot shows one instant or is lost, and takes little time and no memory from writes.

use super::sweeps::in_snapshot;
use core::time::Duration;
use dht::Config;
use messages::api::layout::LayoutChange;
use messages::api::{TxOutcome, TxRequest};
use messages::cut::{
    CUTS_MAX, ClientSnapshotId, ClientSnapshotReply, ClientSnapshotRequest, ClientSnapshotTerms, CutObstacle,
};
use messages::scan::ScanSpace;
use messages::tx::Step;
use messages::{Failure, Reply, Request};
use ring::layout::PlacementRule;
use sim::hosts::{Hosts, PARTITIONS};
use sim::network::NetworkConditions;
use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use store::collection::{Op, Put, Txn};
use store::{Change, CollectionEdit, Condition, Key, LeaseId, Value};

const OPEN: Request = open_as(None);
const LOST: Result<Entries, Reply> = Err(Reply::ClientSnapshot(ClientSnapshotReply::Lost));

type Entries = BTreeMap<Key, Value>;

const fn open_as(user: Option<u64>) -> Request {
    Request::ClientSnapshot(ClientSnapshotRequest::Open(ClientSnapshotTerms {
        ttl: Duration::from_mins(1),
        user,
    }))
}

fn key(number: i64) -> Key {
    Key::new(format!("k/{number}").as_bytes())
}

fn put(value: Value) -> Change {
    Change::Put { value, condition: Condition::Always }
}

fn set(number: i64, value: Value) -> Request {
    Request::Change { key: key(number), change: put(value) }
}

/// A transaction that gives six keys the same value.
fn set_all(value: i64) -> Request {
    let steps = (0..6).map(|n| Step { key: key(n), change: Some(put(Value::int(value))) }).collect();
    Request::Transact(Box::new(TxRequest { steps, commit: true, ..TxRequest::default() }))
}

fn is_commit(reply: &Reply) -> bool {
    matches!(reply, Reply::Transacted(done) if matches!(done.outcome, TxOutcome::Committed(_)))
}

fn opened(reply: Option<Reply>) -> ClientSnapshotId {
    let Some(Reply::ClientSnapshot(ClientSnapshotReply::Opened(id))) = reply else {
        panic!("no snapshot: {reply:?}")
    };
    id
}

fn open(h: &mut Hosts, host: u16) -> ClientSnapshotId {
    opened(Some(h.call(host, OPEN)))
}

fn release(h: &mut Hosts, id: ClientSnapshotId) {
    h.submit(1, Request::ClientSnapshot(ClientSnapshotRequest::Release(id)));
}

fn read(h: &mut Hosts, host: u16, id: ClientSnapshotId, space: ScanSpace) -> Result<Entries, Reply> {
    let reply = h.call(host, in_snapshot(id, space));
    let Reply::Swept(swept) = reply else { return Err(reply) };
    assert!(swept.missing.is_empty() && swept.page.next.is_none());
    Ok(swept.page.found.into_iter().map(|f| (f.item.key, f.item.value.expect("it is resolved"))).collect())
}

fn scan(h: &mut Hosts, host: u16, id: ClientSnapshotId) -> Result<Entries, Reply> {
    read(h, host, id, ScanSpace::Plain)
}

fn get(h: &mut Hosts, host: u16, id: ClientSnapshotId, count: i64) -> Result<Entries, Reply> {
    read(h, host, id, ScanSpace::Named((0..count).map(key).collect()))
}

fn all(count: i64, value: i64) -> Result<Entries, Reply> {
    Ok((0..count).map(|n| (key(n), Value::int(value))).collect())
}

fn fill(h: &mut Hosts, host: u16, count: i64, value: &Value) {
    (0..count).for_each(|n| assert_matches!(h.call(host, set(n, value.clone())), Reply::Changed { .. }));
}

fn cut_bytes(h: &Hosts) -> usize {
    h.cluster.processes().flat_map(|p| p.machine.partitions()).map(|p| p.records.cut_bytes()).sum()
}

#[test]
fn the_limits_on_history_spare_what_an_open_snapshot_reads() {
    let history_retention = Duration::from_secs(2);
    let config = Config { partitions: 1, history_retention, history_revisions_max: 10, ..Config::default() };
    let mut h = Hosts::with(1, config).formed(3);
    let write = |h: &mut Hosts| {
        let put = Put {
            key: key(0),
            value: Some(Value::int(1)),
            lease: Some(LeaseId::NONE),
            include_previous: false,
        };
        let edit = CollectionEdit::Txn(Txn::unconditional(Op::Put(put)));
        assert_matches!(h.call(1, Request::Edit { collection: key(0), edit }), Reply::Edited(_));
    };
    let compacted =
        |h: &Hosts| h.replica(1).expect("a replica").records.collections().get(&key(0)).compacted();
    h.advance_ms(5000);
    write(&mut h);
    let id = open(&mut h, 1);
    let pinned = h.log(h.roles()[0]).chosen();
    (0..30).for_each(|_| write(&mut h));
    h.advance_ms(10_000);
    assert_eq!(compacted(&h), pinned);
    release(&mut h, id);
    h.advance_ms(5000);
    assert!(compacted(&h) >= pinned + 30);
}

#[test]
fn every_node_reads_the_same_instant_after_keys_have_changed() {
    let mut h = Hosts::durable_ring(1, 5);
    h.advance_ms(5000);
    let empty = open(&mut h, 1);
    fill(&mut h, 1, 30, &Value::int(1));
    let id = open(&mut h, 2);
    fill(&mut h, 1, 10, &Value::int(2));
    h.call(1, set(35, Value::int(2)));
    h.call(1, Request::Change { key: key(20), change: Change::Delete { condition: Condition::Always } });
    for host in 1..=5 {
        assert_eq!((scan(&mut h, host, id), get(&mut h, host, id, 40)), (all(30, 1), all(30, 1)));
        assert_eq!(scan(&mut h, host, empty), all(0, 0));
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_snapshot_has_each_acknowledged_transaction_and_no_part_of_another() {
    let (mut locked, mut read) = (0, 0);
    for seed in 1..=4 {
        let mut h = if seed <= 2 { Hosts::ring(seed, 5) } else { Hosts::durable_ring(seed, 5) };
        h.advance_ms(5000);
        let (reliable, duplicate_per_mille) = (NetworkConditions::reliable(Duration::from_millis(2)), 200);
        h.cluster.network().set_conditions(NetworkConditions { duplicate_per_mille, ..reliable });
        for round in 0..30 {
            assert!(is_commit(&h.call(1, set_all(2 * round))));
            h.advance_ms(500);
            let second = h.submit(2, set_all(2 * round + 1));
            h.advance_ms(round.unsigned_abs());
            let early = h.take(second);
            locked +=
                usize::from((1..=5).any(|host| h.node(host).partitions().any(|p| !p.records.has_no_locks())));
            let id = open(&mut h, 3);
            let seen = scan(&mut h, 4, id);
            assert!(
                seen == all(6, 2 * round + 1) || early.is_none() && seen == all(6, 2 * round),
                "{seen:?}"
            );
            read += usize::from(seen == all(6, 2 * round));
            assert!(early.unwrap_or_else(|| h.reply(second)).as_ref().is_some_and(is_commit));
            assert_eq!(get(&mut h, 5, id, 6), seen);
            release(&mut h, id);
        }
    }
    assert!(locked > 0 && read > 0, "{locked} cuts met locks, and {read} came before the commit");
}

#[test]
fn a_cut_whose_holds_have_expired_does_not_miss_a_write() {
    let mut h = Hosts::new(1).with_own_logs().formed(3);
    h.advance_ms(5000);
    fill(&mut h, 1, 20, &Value::int(0));
    for (host, other) in [(1, 2), (2, 3), (3, 1)] {
        // The paused node pins late, when the others have gone on writing.
        let (paused, value) = (h.at(host), Value::int(host.into()));
        h.cluster.pause(paused);
        let first = h.submit(other, OPEN);
        h.advance_ms(10);
        let writes: Vec<_> = (0..20).map(|n| (n, h.submit(other, set(n, value.clone())))).collect();
        h.advance_ms(120);
        let acknowledged: Vec<_> = writes.into_iter().filter(|(_, id)| h.take(*id).is_some()).collect();
        let second = h.submit(other, OPEN);
        h.advance_ms(10);
        h.cluster.resume(paused).expect("no invariant is violated");
        opened(h.reply(first));
        let id = opened(h.reply(second));
        let seen = scan(&mut h, other, id).expect("the snapshot is open");
        assert!(!acknowledged.is_empty() && acknowledged.iter().all(|(n, _)| seen[&key(*n)] == value));
        h.advance_ms(5000);
        // This shortens the next hold again.
        open(&mut h, other);
        h.advance_ms(500);
    }
}

#[test]
fn a_stall_and_then_a_crash_delay_snapshots_for_only_seconds() {
    let time_to_open = |(host, other): (u16, u16)| {
        let mut h = Hosts::ring(1, 3);
        h.advance_ms(5000);
        let stalled = h.at(host);
        h.cluster.pause(stalled);
        let slow = h.submit(other, OPEN);
        h.advance_ms(450);
        h.cluster.resume(stalled).expect("no invariant is violated");
        opened(h.reply(slow));
        h.advance_ms(150);
        h.crash(host);
        let began = h.cluster.now();
        let is_open = |reply| matches!(reply, Reply::ClientSnapshot(ClientSnapshotReply::Opened(_)));
        assert!((0..12).any(|_| is_open(h.call(other, OPEN))));
        h.cluster.now().since(began)
    };
    let longest = [(1, 2), (2, 3), (3, 1)].map(time_to_open).into_iter().max().expect("three runs");
    assert!(longest > Duration::from_secs(2), "no cut has waited for the crashed node: {longest:?}");
    assert!(longest < Duration::from_secs(8), "{longest:?}");
}

#[test]
fn concurrent_requests_share_a_cut_that_ends_with_its_last_snapshot() {
    let mut h = Hosts::ring(1, 3);
    h.advance_ms(5000);
    open(&mut h, 1);
    let requests = [1, 2, 3].map(|host| h.submit(host, OPEN));
    let [first, second, third] = requests.map(|id| opened(h.reply(id)));
    assert!(first.cut == second.cut && second.cut == third.cut);
    let bytes = cut_bytes(&h);
    [first, first, second].into_iter().for_each(|id| release(&mut h, id));
    h.advance_ms(20);
    assert_eq!((scan(&mut h, 2, first), scan(&mut h, 2, third)), (LOST, all(0, 0)));
    release(&mut h, third);
    h.advance_ms(20);
    assert_eq!(cut_bytes(&h), bytes / 2);
}

#[test]
fn endless_requests_at_all_nodes_hold_writes_back_for_a_twentieth_of_the_time() {
    let count_writes = |readers: &[u16]| {
        let mut h = Hosts::ring(1, 3);
        h.delay(&[1, 2, 3], Duration::from_millis(2));
        h.advance_ms(5000);
        let mut opening: Vec<_> = readers.iter().map(|host| (*host, h.submit(*host, OPEN))).collect();
        let mut writing: Vec<_> = (0..8).map(|n| (n, h.submit(1, set(n, Value::int(0))))).collect();
        let (mut writes, mut cuts) = (0, BTreeSet::new());
        for _ in 0..4000 {
            h.advance_ms(1);
            for (n, request) in &mut writing {
                if h.take(*request).is_some() {
                    (writes, *request) = (writes + 1, h.submit(1, set(*n, Value::int(0))));
                }
            }
            for (host, request) in &mut opening {
                if let Some(id) = h.take(*request).map(opened) {
                    cuts.insert(id.cut);
                    release(&mut h, id);
                    *request = h.submit(*host, OPEN);
                }
            }
        }
        (writes, cuts.len())
    };
    let ((alone, _), (beside, cuts)) = (count_writes(&[]), count_writes(&[1, 2, 3]));
    assert!(cuts >= 10 && beside * 100 >= alone * 95, "{beside} of {alone} writes beside {cuts} cuts");
}

#[test]
fn snapshots_that_are_not_released_are_limited_and_expire() {
    let mut h = Hosts::ring(1, 3);
    h.advance_ms(5000);
    let ids: Vec<_> = (0..CUTS_MAX).map(|_| open(&mut h, 1)).collect();
    assert_eq!(h.call(2, OPEN), Reply::ClientSnapshot(ClientSnapshotReply::Postponed(CutObstacle::TooMany)));
    assert_eq!(scan(&mut h, 1, ids[0]), all(0, 0));
    let backup = h.call(1, Request::Backup(Box::new(messages::api::backup::BackupRequest::Begin)));
    assert_matches!(backup, Reply::Backup(begun) if begun.is_ok(), "a backup has a pin of its own");
    h.advance_ms(60_000);
    assert_eq!((cut_bytes(&h), scan(&mut h, 1, ids[0])), (0, LOST));
    open(&mut h, 2);
}

#[test]
fn a_user_who_releases_no_snapshot_leaves_cuts_and_waiting_places_to_others() {
    let mut h = Hosts::ring(1, 3);
    h.advance_ms(5000);
    let mut take_share = |user, share| {
        let hosts = (1..=3).cycle().take(share);
        let ids: Vec<_> = hosts.map(|host| opened(Some(h.call(host, open_as(Some(user)))))).collect();
        let refusal = Reply::ClientSnapshot(ClientSnapshotReply::Postponed(CutObstacle::ShareUsed));
        assert_eq!(h.call(2, open_as(Some(user))), refusal);
        ids
    };
    let (first, second) = (take_share(1, CUTS_MAX / 2), take_share(2, CUTS_MAX / 4));
    release(&mut h, second[0]);
    opened(Some(h.call(3, open_as(Some(2)))));
    for _ in 0..11 {
        (0..100).for_each(|_| _ = h.submit(2, open_as(Some(1))));
        h.advance_ms(10);
    }
    opened(Some(h.call(2, open_as(Some(3)))));
    assert_eq!(scan(&mut h, 1, first[0]), all(0, 0));
}

#[test]
fn a_snapshot_ends_before_its_memory_refuses_a_write() {
    let config = Config { partitions: PARTITIONS, memory_bytes_max: 4 << 20, ..Config::default() };
    let mut h = Hosts::with(1, config).formed(3);
    let large = |byte| Value::bytes(&vec![byte; (32 << 10) - 32]);
    fill(&mut h, 1, 110, &large(1));
    h.advance_ms(5000);
    let id = open(&mut h, 1);
    fill(&mut h, 1, 2, &large(2));
    assert!(cut_bytes(&h) > 64 << 10 && get(&mut h, 1, id, 1) == Ok([(key(0), large(1))].into()));
    fill(&mut h, 1, 110, &large(3));
    assert!(scan(&mut h, 1, id) == LOST);

    assert!((110..200).any(|n| h.call(1, set(n, large(4))) == Reply::Failed(Failure::Full)));
    let id = open(&mut h, 1);
    assert!(get(&mut h, 1, id, 1) == Ok([(key(0), large(3))].into()), "a full ring can be exported");
}

#[test]
fn a_snapshot_survives_a_change_of_leaders_but_not_a_restart() {
    let mut h = Hosts::with(1, sim::hosts::durable_config()).with_own_logs().formed_durable(3);
    fill(&mut h, 1, 30, &Value::int(1));
    h.advance_ms(5000);
    let id = open(&mut h, 1);
    h.isolate(3);
    fill(&mut h, 1, 30, &Value::int(2));
    h.heal();
    h.advance_ms(2000);
    assert_eq!((get(&mut h, 2, id, 30), scan(&mut h, 2, id)), (all(30, 1), all(30, 1)));
    h.cut_power(3);
    h.advance_ms(10_000);
    assert_eq!(scan(&mut h, 1, id), LOST);
    let without_node = open(&mut h, 2);
    h.restart(&[3]);
    h.advance_ms(20_000);
    assert_eq!((get(&mut h, 3, id, 30), get(&mut h, 3, without_node, 30)), (LOST, all(30, 2)));
}

#[test]
fn a_node_without_a_quorum_opens_no_snapshot_and_keeps_no_pin() {
    let mut h = Hosts::durable_ring(1, 3);
    h.isolate(1);
    assert_eq!(h.call(1, OPEN), Reply::ClientSnapshot(ClientSnapshotReply::Postponed(CutObstacle::NoLeader)));
    h.advance_ms(3000);
    assert_eq!(cut_bytes(&h), 0);
}

#[test]
fn a_snapshot_is_read_over_long_and_narrow_links() {
    let mut h = Hosts::with(1, sim::hosts::durable_config()).with_own_logs().formed_durable(3);
    fill(&mut h, 1, 100, &Value::bytes(&[1; 5000]));
    h.delay(&[1, 2, 3], Duration::from_millis(300));
    h.limit_rate(&[2, 3], &[1], 250_000);
    h.advance_ms(60_000);
    h.submit(2, set(100, Value::int(1)));
    let id = open(&mut h, 1);
    assert!(scan(&mut h, 1, id).expect("the snapshot is open").len() >= 100);
    assert_eq!(h.cluster.coverage().reached()["message SweepReply"], 2, "a page was sent twice");
}

const SIX: [u16; 6] = [1, 2, 3, 4, 5, 6];

fn scatter(h: &mut Hosts) {
    h.change_layout(1, LayoutChange { copies: None, rule: Some(PlacementRule::Scattered) });
}

fn misplaced(h: &mut Hosts) -> usize {
    SIX.into_iter().map(|host| h.stats(host).partitions_misplaced).sum()
}

#[test]
fn a_snapshot_is_read_from_replicas_that_have_moved_away_and_then_frees_them() {
    let mut h = Hosts::ring(1, 6);
    fill(&mut h, 1, 60, &Value::int(1));
    h.advance_ms(5000);
    let (id, other) = (open(&mut h, 1), open(&mut h, 2));
    let pins = |h: &Hosts| {
        let replicas = h.cluster.processes().flat_map(|p| p.machine.partitions());
        replicas.filter(|p| p.records.at_cut(id.cut).is_some()).count()
    };
    let before = pins(&h);
    fill(&mut h, 1, 20, &Value::int(2));
    scatter(&mut h);
    h.advance_ms(10_000);
    assert!(pins(&h) < before, "no pinned replica has moved");
    fill(&mut h, 1, 70, &Value::int(3));
    release(&mut h, other);
    h.advance_ms(100);
    assert_eq!((scan(&mut h, 3, id), get(&mut h, 4, id, 70)), (all(60, 1), all(60, 1)));
    let pinned_bytes = |h: &Hosts| {
        let usage = SIX.map(|host| h.node(host).memory_usage());
        usage.iter().map(|usage| usage.reclaimable_bytes - usage.history_bytes).sum::<usize>()
    };
    assert!(pinned_bytes(&h) > cut_bytes(&h));
    release(&mut h, id);
    h.advance_ms(100);
    assert_eq!(pinned_bytes(&h), 0);
}

#[test]
#[ignore = "slow"]
fn endless_snapshots_and_endless_moves_on_slow_links_both_make_progress() {
    let mut h = Hosts::with(1, Config { partitions: 128, ..Config::default() }).formed(6);
    fill(&mut h, 1, 256, &Value::bytes(&[0; 80_000]));
    h.delay(&SIX, Duration::from_millis(40));
    SIX.into_iter().for_each(|host| h.limit_rate(&[host], &SIX, 250_000));
    h.advance_ms(2000);
    scatter(&mut h);
    h.advance_ms(3000);
    let (began, mut left) = (h.cluster.now(), Vec::new());
    while misplaced(&mut h) > 0 {
        assert!(h.cluster.now().since(began) < Duration::from_mins(5), "the moves starve: {left:?}");
        if let Reply::ClientSnapshot(ClientSnapshotReply::Opened(id)) = h.call(1, OPEN) {
            assert_eq!(get(&mut h, 2, id, 1).map(|found| found.len()), Ok(1));
            left.push((h.cluster.now().since(began), misplaced(&mut h)));
            release(&mut h, id);
        }
        h.advance_ms(500);
    }
    let is_early = |(after, misplaced): &(Duration, usize)| after.as_secs() < 20 && *misplaced > 32;
    assert!(left.first().is_some_and(is_early), "the snapshots have waited for the moves: {left:?}");
}
