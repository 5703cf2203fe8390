//! Chains of backups: what a delta has and costs, what a probe finds, and what ends a chain.

use super::divergence::{assert_repaired, corrupt, filled, verify};
use super::support::{
    back_up, backup_step, edit, empty_ring, populate, restore, revision, step_to_reply, write_keys,
};
use core::time::Duration;
use dht::Config;
use messages::api::backup::{BackupError, BackupReply, BackupRequest, CutPosition};
use messages::api::layout::LayoutChange;
use messages::collections::Query;
use messages::cut::{CUTS_MAX, ClientSnapshotReply, ClientSnapshotRequest, ClientSnapshotTerms};
use messages::{Failure, Reply, Request, RequestId};
use ring::layout::PlacementRule;
use ring::{Partitions, Space, Time};
use sim::cluster::SimTimer;
use sim::deltas::ChainState;
use sim::hosts::Hosts;
use sim::network::NetworkConditions;
use std::assert_matches;
use std::collections::BTreeMap;
use store::admin::AdminStep;
use store::collection::{Op, Put, Txn};
use store::delta::BackupChange;
use store::key::RING_COLLECTION;
use store::{Change, CollectionEdit, Condition, Key, LeaseId, Value};

const OPEN_SNAPSHOT: Request = Request::ClientSnapshot(ClientSnapshotRequest::Open(ClientSnapshotTerms {
    ttl: Duration::from_mins(1),
    user: None,
}));

type Script = fn(&mut Hosts);

fn begin_request(since: Option<&ChainState>) -> BackupRequest {
    BackupRequest::BeginChainLink { since: since.map(|chain| chain.position.clone()) }
}

fn read_base(h: &mut Hosts, host: u16, begun: BackupReply) -> ChainState {
    let BackupReply::ChainLinkBegun { backup, position, partitions, founding_replicas, .. } = begun else {
        panic!("it began with {begun:?}")
    };
    let partitions = Space::new(founding_replicas).and_then(|space| Partitions::new(space, partitions));
    let mut all = Vec::new();
    loop {
        let page = backup_step(h, host, BackupRequest::Next { backup });
        let Ok(BackupReply::Entries { entries, is_last, .. }) = page else { panic!("a base has {page:?}") };
        all.extend(entries);
        if is_last {
            return ChainState::new(partitions.expect("they are the ring's"), position, all);
        }
    }
}

fn base(h: &mut Hosts, host: u16) -> ChainState {
    let begun = backup_step(h, host, begin_request(None)).expect("it begins");
    read_base(h, host, begun)
}

/// Adds a delta that has begun to the chain, and returns its changes.
fn read_delta(h: &mut Hosts, host: u16, chain: &mut ChainState, begun: BackupReply) -> Vec<BackupChange> {
    let BackupReply::ChainLinkBegun { backup, position, .. } = begun else {
        panic!("it began with {begun:?}")
    };
    let mut all = Vec::new();
    loop {
        let page = backup_step(h, host, BackupRequest::Next { backup });
        let Ok(BackupReply::Changes { changes, is_last, .. }) = page else { panic!("a delta has {page:?}") };
        all.extend(changes);
        if is_last {
            chain.apply(position, all.clone()).expect("the delta is valid");
            return all;
        }
    }
}

fn delta(h: &mut Hosts, host: u16, chain: &mut ChainState) -> Vec<BackupChange> {
    let begun = backup_step(h, host, begin_request(Some(chain))).expect("it begins");
    read_delta(h, host, chain, begun)
}

fn probe(h: &mut Hosts, host: u16, chain: &ChainState) -> Result<bool, BackupError> {
    match backup_step(h, host, BackupRequest::Probe { since: chain.position.clone() })? {
        BackupReply::Probed { has_changed } => Ok(has_changed),
        other => panic!("a probe was answered {other:?}"),
    }
}

fn assert_equals_backup(h: &mut Hosts, chain: &ChainState) {
    let mut entries = Vec::from_iter(chain.entries.values().cloned());
    entries.sort_by_cached_key(|entry| format!("{entry:?}"));
    assert_eq!(back_up(h, 1), Ok(entries));
}

fn assert_ended(h: &mut Hosts, host: u16, chain: &ChainState) {
    assert_ne!(probe(h, host, chain), Ok(false));
    assert_eq!(backup_step(h, host, begin_request(Some(chain))), Err(BackupError::PositionInvalid));
    h.advance_ms(100);
    assert!(!has_pins(h));
    let mut next = base(h, host);
    h.write(host, "next");
    delta(h, host, &mut next);
    assert_eq!(probe(h, host, &next), Ok(false));
}

fn has_pins(h: &Hosts) -> bool {
    h.cluster.processes().flat_map(|p| p.machine.partitions()).any(|p| p.records.has_backup_pins())
}

fn sent(h: &mut Hosts, kind: &str) -> u64 {
    h.cluster.coverage().reached().get(format!("message {kind}").as_str()).copied().unwrap_or(0)
}

fn change(h: &mut Hosts, key: &str, change: Change) {
    let reply = h.call(1, Request::Change { key: Key::new(key.as_bytes()), change });
    assert_matches!(reply, Reply::Changed { .. });
}

fn delete(h: &mut Hosts, key: &str) {
    change(h, key, Change::Delete { condition: Condition::Always });
}

fn administer(h: &mut Hosts, collection: &str, step: AdminStep) {
    let collection = Key::new(collection.as_bytes());
    backup_step(h, 1, BackupRequest::Administer { collection, step }).expect("the step is valid");
}

fn put_op(key: &str) -> CollectionEdit {
    let (key, value) = (Key::new(key.as_bytes()), Some(Value::int(1)));
    CollectionEdit::Txn(Txn::unconditional(Op::Put(Put {
        key,
        value,
        lease: Some(LeaseId::NONE),
        include_previous: false,
    })))
}

#[test]
fn a_probe_finds_each_kind_of_change_and_the_delta_has_little_else() {
    let mut h = empty_ring(1, 5, 3);
    populate(&mut h);
    let mut chain = base(&mut h, 1);
    let steps: [(usize, Script); 8] = [
        (1, |h| h.write(1, "key 007")),
        (1, |h| delete(h, "key 008")),
        (1, |h| change(h, "key 009", Change::SetTtl { ttl_ms: Some(99_000), condition: Condition::Always })),
        (1, |h| _ = edit(h, 1, "items", put_op("item 01"))),
        (1, |h| _ = edit(h, 1, "items", CollectionEdit::Grant { lease: LeaseId(8), ttl_s: 99 })),
        (1, |h| _ = edit(h, 1, "items", CollectionEdit::Revoke { lease: LeaseId(8) })),
        (3, |h| administer(h, "items", AdminStep::SetQuota { quota_bytes: Some(1 << 20) })),
        (3, |h| administer(h, "items", AdminStep::Delete)),
    ];
    for ((changes, step), host) in steps.into_iter().zip((1..=5).cycle()) {
        assert_eq!(probe(&mut h, host, &chain), Ok(false));
        step(&mut h);
        assert!((1..=5).all(|host| probe(&mut h, host, &chain) == Ok(true)));
        let delta = delta(&mut h, host, &mut chain);
        assert_eq!(delta.len(), changes, "{delta:?}");
        assert_equals_backup(&mut h, &chain);
    }
}

#[test]
fn a_ring_that_only_keeps_its_own_records_and_renews_leases_has_not_changed() {
    let mut h = empty_ring(1, 3, 3);
    write_keys(&mut h, 1, "key", 20);
    edit(&mut h, 1, "items", CollectionEdit::Grant { lease: LeaseId(7), ttl_s: 600 });
    change(&mut h, "key 001", Change::SetTtl { ttl_ms: Some(900_000), condition: Condition::Always });
    let mut chain = base(&mut h, 1);
    let cut_messages = sent(&mut h, "Cut");
    for host in (1..=3).cycle().take(8) {
        h.advance_ms(10_000);
        revision(h.call(
            host,
            Request::Edit { collection: Key::new(RING_COLLECTION), edit: put_op("backup/chain") },
        ));
        h.call(
            host,
            Request::Query { collection: Key::new(b"items"), query: Query::Renew(vec![LeaseId(7)]) },
        );
        // Neither a refused write nor an edit of a missing collection changes anything.
        h.call(
            host,
            Request::Edit {
                collection: Key::new(b"none"),
                edit: CollectionEdit::Revoke { lease: LeaseId(1) },
            },
        );
        let change = Change::Put { value: Value::int(1), condition: Condition::Absent };
        h.call(host, Request::Change { key: Key::new(b"key 002"), change });
        assert_eq!(probe(&mut h, host, &chain), Ok(false));
    }
    assert_eq!(sent(&mut h, "Cut"), cut_messages, "a probe takes no cut");
    assert_eq!(delta(&mut h, 2, &mut chain), []);
}

#[test]
fn a_base_outlives_moves_and_its_chain_goes_on_after_them_and_a_power_cut() {
    let mut h = empty_ring(1, 6, 3);
    write_keys(&mut h, 1, "key", 60);
    edit(&mut h, 1, "items", CollectionEdit::Grant { lease: LeaseId(7), ttl_s: 600 });
    let mut old = base(&mut h, 1);
    let begun = backup_step(&mut h, 1, begin_request(None)).expect("it begins");
    (0..30).for_each(|n| delete(&mut h, &format!("key {n:03}")));
    let (mut other, begun_delta) = (old.clone(), backup_step(&mut h, 2, begin_request(Some(&old))));
    h.change_layout(1, LayoutChange { copies: None, rule: Some(PlacementRule::Scattered) });
    h.advance_ms(5000);
    let pinned = h.cluster.processes().flat_map(|p| p.machine.partitions());
    assert!(pinned.filter(|p| p.records.has_backup_pins()).count() < 32, "no pinned replica has moved");
    let mut chain = read_base(&mut h, 1, begun);
    assert_eq!(chain.entries, old.entries);
    assert_eq!(read_delta(&mut h, 2, &mut other, begun_delta.expect("it begins")).len(), 30);
    delta(&mut h, 3, &mut old);
    assert_equals_backup(&mut h, &old);

    h.cut_all_power();
    h.restart(&[1, 2, 3, 4, 5, 6]);
    h.until("the ring is back", |h| h.is_fully_replicated(6));
    delta(&mut h, 4, &mut chain);
    assert_equals_backup(&mut h, &chain);
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_chain_keeps_the_change_logs_as_long_as_a_watcher_would() {
    let mut h = Hosts::ring(1, 3);
    let name = |n: usize| format!("{n:01000}");
    write_keys(&mut h, 1, "key", 50);
    let mut chain = base(&mut h, 1);
    (0..50).for_each(|n| delete(&mut h, &format!("key {n:03}")));
    (0..1500).for_each(|n| h.write(1, &name(n)));
    assert!(!delta(&mut h, 2, &mut chain).iter().any(|change| matches!(change, BackupChange::List(_))));
}

#[test]
fn other_bytes_and_the_position_of_another_ring_begin_no_delta() {
    let mut h = Hosts::ring(1, 3);
    let foreign = base(&mut Hosts::ring(2, 3), 1);
    assert_ended(&mut h, 1, &foreign);
    let mut damaged = base(&mut h, 1);
    for bytes in [&damaged.position.0[1..], &damaged.position.0[..20], &[]].map(<[u8]>::to_vec) {
        damaged.position = CutPosition(bytes);
        assert_eq!(probe(&mut h, 1, &damaged), Err(BackupError::PositionInvalid));
        assert_eq!(backup_step(&mut h, 1, begin_request(Some(&damaged))), Err(BackupError::PositionInvalid));
    }
}

#[test]
fn a_restore_into_the_same_ring_ends_its_chain() {
    let mut h = Hosts::ring(1, 3);
    h.write(1, "key");
    let entries = back_up(&mut h, 1).expect("it is backed up");
    delete(&mut h, "key");
    let chain = base(&mut h, 1);
    restore(&mut h, 1, &entries);
    assert_ended(&mut h, 2, &chain);
}

#[test]
fn a_lost_quorum_stops_a_chain_and_a_salvage_ends_it() {
    let mut h = Hosts::ring(1, 3);
    write_keys(&mut h, 1, "key", 20);
    let chain = base(&mut h, 1);
    h.crash(2);
    h.crash(3);
    h.advance_ms(20_000);
    let is_unavailable = |error| matches!(error, Some(BackupError::Failed(Failure::Unavailable { .. })));
    assert!(is_unavailable(probe(&mut h, 1, &chain).err()));
    assert!(is_unavailable(backup_step(&mut h, 1, begin_request(Some(&chain))).err()));
    h.call(1, Request::ForceRecovery { is_dry_run: false });
    h.advance_ms(5000);
    assert_ended(&mut h, 1, &chain);
}

#[test]
fn the_repair_of_a_replica_ends_the_chain_that_has_its_damage() {
    let mut h = filled();
    let [leader, other, _] = h.roles();
    corrupt(&mut h, leader, "item");
    let chain = base(&mut h, other);
    verify(&mut h, other);
    assert_repaired(&mut h, 3);
    assert_ended(&mut h, other, &chain);
}

#[test]
fn waiting_snapshots_join_a_link_and_too_many_do_not_stop_it() {
    let mut h = Hosts::ring(1, 3);
    h.advance_ms(5000);
    let mut chain = base(&mut h, 1);
    h.advance_ms(1000);
    let open = |h: &mut Hosts, id| match h.reply(id) {
        Some(Reply::ClientSnapshot(ClientSnapshotReply::Opened(snapshot))) => snapshot,
        other => panic!("no snapshot: {other:?}"),
    };
    // Both requests arrive in the pause after this cut.
    let first = h.submit(1, OPEN_SNAPSHOT);
    step_to_reply(&mut h, first);
    let (snapshot, link) =
        (h.submit(2, OPEN_SNAPSHOT), h.submit(3, Request::Backup(Box::new(begin_request(Some(&chain))))));
    let Some(Reply::Backup(begun)) = h.reply(link) else { panic!("no link") };
    let begun = begun.expect("it begins");
    let pin = messages::chain::chain_link_pin(open(&mut h, snapshot).cut);
    assert_matches!(begun, BackupReply::ChainLinkBegun { backup, .. } if backup == pin.backup);
    read_delta(&mut h, 3, &mut chain, begun);

    for _ in 2..CUTS_MAX {
        let id = h.submit(1, OPEN_SNAPSHOT);
        open(&mut h, id);
    }
    let refused = h.submit(2, OPEN_SNAPSHOT);
    h.write(1, "key");
    h.advance_ms(500);
    assert_eq!(delta(&mut h, 3, &mut chain).len(), 1);
    assert_matches!(h.reply(refused), Some(Reply::ClientSnapshot(ClientSnapshotReply::Postponed(_))));
}

#[test]
fn a_link_without_room_for_its_pins_is_refused_and_lets_snapshots_pass() {
    let mut h = Hosts::ring(1, 3);
    h.advance_ms(5000);
    (0..8).for_each(|_| _ = backup_step(&mut h, 1, begin_request(None)).expect("it begins"));
    let link = h.submit(2, Request::Backup(Box::new(begin_request(None))));
    h.advance_ms(500);
    assert_matches!(h.call(3, OPEN_SNAPSHOT), Reply::ClientSnapshot(ClientSnapshotReply::Opened(_)));
    assert_eq!(h.reply(link), Some(Reply::Backup(Box::new(Err(BackupError::Failed(Failure::Busy))))));
    h.advance_ms(91_000);
    assert!(!has_pins(&h));
}

/// Keeps a write in flight at each host for 20 ms, and sends a request to host 2 meanwhile. Returns the
/// longest write.
fn longest_write(h: &mut Hosts, nodes: u16, mut request: Option<Request>) -> Duration {
    let began = h.cluster.now();
    // Writers that ran in step would all meet the cut at the same point.
    let offset = |host: u16| Duration::from_millis(2) * u32::from(host) / u32::from(nodes);
    (1..=nodes).for_each(|host| h.cluster.schedule(offset(host), SimTimer::Wake));
    let (mut writes, mut longest) = (BTreeMap::<u16, (RequestId, Time)>::new(), Duration::ZERO);
    loop {
        h.step();
        let (now, elapsed) = (h.cluster.now(), h.cluster.now().since(began));
        for (_, (_, sent_at)) in writes.extract_if(.., |_, (id, _)| h.take(*id).is_some()) {
            longest = longest.max(now.since(sent_at));
        }
        if elapsed < Duration::from_millis(20) {
            for host in (1..=nodes).filter(|host| offset(*host) <= elapsed) {
                writes.entry(host).or_insert_with(|| (h.put(host, &format!("key {host}")), now));
            }
        } else if writes.is_empty() {
            return longest;
        }
        if let Some(request) = request.take_if(|_| elapsed >= Duration::from_millis(5)) {
            h.submit(2, request);
        }
    }
}

/// Measures one delta of a ring whose links take `DELAY` each way.
fn assert_delta_is_cheap(nodes: u16, partitions: u32) {
    const DELAY: Duration = Duration::from_micros(500);
    const KINDS: [&str; 5] = ["Cut", "LeadershipCheck", "LeadershipCheckReply", "Attempt", "AttemptReply"];
    let mut h = Hosts::with(1, Config { partitions, ..Config::default() });
    (1..=nodes).for_each(|host| _ = h.start(host, &[1], false));
    h.advance_ms(5000);
    h.until("the ring formed", |h| h.is_fully_replicated(nodes.into()));
    // The network's own delays have a long tail, which would hide the pause.
    h.cluster.network().set_conditions(NetworkConditions::reliable(Duration::from_micros(1)));
    h.delay(&Vec::from_iter(1..=nodes), DELAY);
    h.advance_ms(10_000);
    let mut chain = base(&mut h, 2);
    (0..2 * partitions).for_each(|n| _ = h.put(1, &format!("key {n}")));
    h.advance_ms(2000);

    let mut counts = vec![KINDS.map(|kind| sent(&mut h, kind))];
    let begun = backup_step(&mut h, 2, begin_request(Some(&chain))).expect("it begins");
    counts.push(KINDS.map(|kind| sent(&mut h, kind)));
    assert_eq!(u32::try_from(read_delta(&mut h, 2, &mut chain, begun).len()), Ok(2 * partitions));
    h.advance_ms(5);
    counts.push(KINDS.map(|kind| sent(&mut h, kind)));
    let [cut, pages] =
        [0, 1].map(|at| Vec::from_iter((0..KINDS.len()).map(|k| counts[at + 1][k] - counts[at][k])));
    let position_bytes = chain.position.0.len();
    println!(
        "{nodes} nodes, {KINDS:?}: {cut:?} for the cut, {pages:?} for pages and release; a position has {position_bytes} bytes"
    );
    let nodes_u64 = u64::from(nodes);
    assert!(
        cut[0] <= 4 * nodes_u64 && cut.iter().sum::<u64>() <= 12 * nodes_u64 && pages[3] <= 2 * nodes_u64
    );

    longest_write(&mut h, nodes, None);
    h.advance_ms(500);
    let alone = longest_write(&mut h, nodes, None);
    let beside = longest_write(&mut h, nodes, Some(Request::Backup(Box::new(begin_request(Some(&chain))))));
    println!("the longest write takes {alone:?} alone, and {beside:?} beside the cut");
    assert!(has_pins(&h) && alone < beside && beside <= alone + 5 * DELAY);
}

#[test]
fn a_delta_takes_a_few_messages_for_each_node_and_delays_writes_by_a_few_round_trips() {
    assert_delta_is_cheap(5, 64);
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_delta_among_27_nodes_is_as_cheap_for_each() {
    assert_delta_is_cheap(27, 1024);
}
