//! Directories at a feature level below the oldest one that this release takes for granted.

use super::support::{ALL, assert_has_all, node_record, ring, write_keys};
use dht::Config;
use messages::api::{AddressReport, Phase, RemoveOutcome};
use messages::compat::Level;
use messages::storage::{WalRecord, WriteBatch};
use messages::{Event, Failure, Reply, Request};
use ring::layout::PlacementRule;
use sim::hosts::{self, Hosts, durable_config};
use sim::network::address;
use sim::release::Release;
use sim::volume::{DATA_DIR, DiskSettings, Exit};
use std::assert_matches;
use std::path::Path;
use std::sync::Arc;
use storage::DataDir;
use storage::memory_disk::{Loss, MemoryDisk};

const LOW: Level = Level::from_number(2);

fn open(disk: MemoryDisk) -> DataDir {
    DataDir::open(Arc::new(disk), Path::new(DATA_DIR)).expect("the directory opens")
}

fn batches(h: &mut Hosts, volume: u16) -> Vec<WriteBatch> {
    let mut all = Vec::new();
    let dir = open(h.copy(volume));
    let replayed = dir.replay(|batch, _, _| {
        all.push(batch);
        Ok::<(), String>(())
    });
    replayed.expect("the directory is intact");
    all
}

/// Makes the directory of a stopped node look as if a ring at this level had written it.
fn store_level(h: &mut Hosts, volume: u16, level: Level) {
    let mut record = node_record(h, volume);
    record.feature_level = level;
    h.cluster.on_level_stored(record.id, level);
    let ring = record.ring.as_mut().expect("the node is a member");
    ring.layouts = ring.layouts.filter(|_| level.includes(Level::L5)).map(|(mut founding, _)| {
        founding.rule = PlacementRule::Scattered;
        (founding, founding)
    });
    let last = batches(h, volume).pop().expect("the node has written a batch");
    let records = vec![WalRecord::Node(Box::new(record))];
    let batch = WriteBatch { number: last.number + 1, retain_from: last.retain_from, records };
    let dir = open(h.volume(volume).disk().clone());
    let replayed = dir.replay(|_, _, _| Ok::<(), String>(()));
    let wal = replayed.and_then(|replayed| replayed.into_wal(DiskSettings::default().segment_bytes));
    wal.and_then(|mut wal| wal.append(&batch)).expect("the record is written");
}

/// A ring on hosts 1 to `count` that has lost power, with its keys. Its hosts have this release installed.
fn stopped_ring(seed: u64, count: u16, level: Level) -> (Hosts, Vec<String>) {
    let all = Vec::from_iter(1..=count);
    let mut h = Hosts::with(seed, Config { partitions: 8, ..durable_config() });
    h.install(&all, Release::Previous);
    let mut h = ring(h, count);
    let keys = write_keys(&mut h, 1, "stored", 12);
    h.cut_all_power();
    all.iter().for_each(|volume| store_level(&mut h, *volume, level));
    h.install(&all, Release::Current);
    (h, keys)
}

fn serves(h: &Hosts, hosts: &[u16]) -> bool {
    hosts.iter().all(|host| h.node(*host).phase() == Phase::Member)
}

/// What the server of a node asks for once it has converted the users' grants.
fn raise_to_oldest(h: &mut Hosts, host: u16) {
    let reply = h.call(host, Request::FinishUpgrade { level: Level::OLDEST, is_dry_run: false });
    assert_matches!(&reply, Reply::Upgrade(report) if report.level == Level::OLDEST);
}

#[test]
fn a_stopped_ring_serves_at_level_6_until_its_server_raises_it_to_the_oldest() {
    for (level, rule) in [(LOW, PlacementRule::Successors), (Level::L5, PlacementRule::Scattered)] {
        let (mut h, keys) = stopped_ring(1, 3, level);
        h.restart(&ALL);
        assert_eq!(h.node(1).phase(), Phase::LevelWait);
        let took = h.until("all serve", |h| serves(h, &ALL));
        assert!(took.as_millis() < 500, "with all members present, it has waited for {took:?}");
        assert_has_all(&mut h, 2, &keys);
        assert_eq!(h.node(2).feature_level(), Level::L6);
        raise_to_oldest(&mut h, 2);
        h.until("the ring is whole", |h| h.is_fully_replicated(3) && h.are_disks_idle());
        for host in ALL {
            assert_eq!(node_record(&mut h, host).feature_level, Level::OLDEST);
            assert_eq!(h.node(host).layout().rule, rule, "from level {level}");
        }
    }
}

#[test]
fn a_ring_with_more_nodes_than_copies_keeps_its_scattered_placement() {
    let (mut h, keys) = stopped_ring(2, 5, LOW);
    h.restart(&[1, 2, 3, 4, 5]);
    h.until("the ring is whole", |h| serves(h, &[1, 2, 3, 4, 5]) && h.is_fully_replicated(5));
    assert_has_all(&mut h, 5, &keys);
    assert_eq!(h.node(5).layout().rule, PlacementRule::Scattered);
}

#[test]
fn a_minority_keeps_waiting_through_restarts_and_writes_only_its_node_record() {
    let (mut h, keys) = stopped_ring(3, 3, LOW);
    let last = batches(&mut h, 1).pop().expect("it has a batch").number;
    // The silent members outlast their grace period, after which they are stored as absent.
    for millis in [70_000, 5000] {
        h.restart(&[1]);
        h.advance_ms(millis);
        let refusal = Reply::Failed(Failure::NotReady { phase: Phase::LevelWait });
        assert_eq!(h.call(1, hosts::put("new")), refusal);
        assert_eq!(h.call(1, Request::Leave), refusal);
        h.cut_power(1);
    }
    let awaited = h.events(1).iter().rev().find_map(|event| match event {
        Event::LevelWait { level: LOW, silent } => Some(silent.len()),
        _ => None,
    });
    assert_eq!(awaited, Some(2), "{:?}", h.events(1));
    assert_eq!(node_record(&mut h, 1).feature_level, LOW);
    let written = batches(&mut h, 1).into_iter().filter(|batch| batch.number > last);
    let records = Vec::from_iter(written.flat_map(|batch| batch.records));
    assert!(!records.is_empty() && records.iter().all(|r| matches!(r, WalRecord::Node(_))), "{records:?}");

    h.restart(&[1, 2]);
    h.advance_ms(1500);
    assert_eq!(h.node(1).phase(), Phase::LevelWait, "the third member may still answer");
    h.until("a majority serves", |h| serves(h, &[1, 2]));
    assert_has_all(&mut h, 1, &keys);
    raise_to_oldest(&mut h, 1);
    h.restart(&[3]);
    h.until("the third member adopts the level", |h| serves(h, &[3]) && h.is_fully_replicated(3));
}

/// The member at the other end may lack the ring's token, and level 7 would lock it out.
#[test]
fn a_node_keeps_waiting_while_it_reaches_a_member_only_through_a_relay() {
    let (mut h, keys) = stopped_ring(9, 3, Level::L6);
    let cut = h.cut(&[1], &[3]);
    h.restart(&ALL);
    h.advance_ms(10_000);
    assert_eq!(ALL.map(|host| h.node(host).phase()), [Phase::LevelWait, Phase::Member, Phase::LevelWait]);
    h.reconnect(cut);
    h.until("all serve", |h| serves(h, &ALL));
    assert_has_all(&mut h, 3, &keys);
}

#[test]
fn a_node_that_is_cut_off_keeps_waiting_until_it_hears_from_the_others() {
    let (mut h, keys) = stopped_ring(4, 3, LOW);
    let cut = h.isolate(3);
    h.restart(&ALL);
    h.advance_ms(10_000);
    assert!(serves(&h, &[1, 2]));
    assert_eq!((h.node(3).phase(), h.node(3).feature_level()), (Phase::LevelWait, LOW));
    h.reconnect(cut);
    h.until("it serves", |h| serves(h, &[3]));
    assert_has_all(&mut h, 3, &keys);
}

#[test]
fn the_survivor_of_a_lost_majority_can_remove_it_and_salvage_the_ring() {
    let (mut h, keys) = stopped_ring(5, 3, LOW);
    h.restart(&[1]);
    h.advance_ms(5000);
    for volume in [2, 3] {
        assert_eq!(h.node(1).phase(), Phase::LevelWait);
        let lost = node_record(&mut h, volume).id;
        let outcome = h.remove(1, lost);
        assert_matches!(outcome, RemoveOutcome::Pending(_));
        h.advance_ms(100);
    }
    assert!(serves(&h, &[1]));
    h.call(1, Request::ForceRecovery { is_dry_run: false });
    assert_has_all(&mut h, 1, &keys);
}

#[test]
fn a_member_that_is_too_old_stops_a_waiting_node_but_no_serving_one() {
    let (mut h, keys) = stopped_ring(6, 3, LOW);
    let old = node_record(&mut h, 3).id;
    h.restart(&[1, 2]);
    h.advance_ms(300);
    h.cluster.report_address(3, AddressReport::TooOld(old));
    h.until("both have stopped", |h| !h.is_running(1) && !h.is_running(2));
    for host in [1, 2] {
        let is_named = |event: &Event| matches!(event, Event::MemberTooOld(node) if node.addr == address(3));
        assert!(h.events(host).iter().any(is_named), "{:?}", h.events(host));
        assert_eq!((h.exit(host), node_record(&mut h, host).feature_level), (Some(Exit::FeatureLevel), LOW));
    }

    h.restart(&[1, 2]);
    h.until("they serve without it", |h| serves(h, &[1, 2]));
    h.cluster.report_address(3, AddressReport::TooOld(old));
    h.advance_ms(1000);
    assert_has_all(&mut h, 1, &keys);
}

#[test]
fn a_new_node_neither_joins_a_waiting_ring_nor_founds_another() {
    let (mut h, keys) = stopped_ring(7, 3, LOW);
    h.restart(&[1]);
    h.start(4, &[1, 4], false);
    h.advance_ms(10_000);
    assert!(!h.events(4).iter().any(|event| matches!(event, Event::Joined { .. })), "{:?}", h.events(4));
    h.restart(&[2, 3]);
    h.until("it joins", |h| h.is_fully_replicated(4) && h.rings().len() == 1);
    assert_has_all(&mut h, 4, &keys);
}

/// Cuts the power of some nodes after each number of events, from their start until all have stored the new
/// level.
fn crash_at_every_step(stride: usize) {
    let mut phases = Vec::new();
    for (round, steps) in (0..).step_by(stride).enumerate() {
        let (mut h, keys) = stopped_ring(8, 3, LOW);
        h.restart(&ALL);
        (0..steps).for_each(|_| h.step());
        let waiting = ALL.iter().filter(|host| h.node(**host).phase() == Phase::LevelWait).count();
        let is_stored =
            ALL.iter().all(|host| node_record(&mut h, *host).feature_level == Level::L6) && waiting == 0;
        phases.push(waiting);
        let victims = [&ALL[..], &[1], &[2, 3], &[3]][round % 4];
        victims.iter().for_each(|volume| h.cluster.cut_power(*volume, Loss::All));
        h.restart(victims);
        h.until(&format!("the ring recovers from a crash after {steps} events"), |h| {
            serves(h, &ALL) && h.is_fully_replicated(3)
        });
        assert_has_all(&mut h, 1, &keys);
        raise_to_oldest(&mut h, 3);
        h.write(2, "after");
        h.advance_ms(2000);
        for host in ALL {
            let state = (h.node(host).feature_level(), h.node(host).layout().rule);
            assert_eq!(state, (Level::OLDEST, PlacementRule::Successors), "{steps} events, host {host}");
        }
        if is_stored {
            break;
        }
    }
    assert!(
        phases.contains(&3) && phases.contains(&0),
        "the crashes met these numbers of waiting nodes: {phases:?}"
    );
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_ring_recovers_from_crashes_while_it_waits_or_is_raised() {
    crash_at_every_step(7);
}

#[test]
#[ignore = "slow"]
fn a_ring_recovers_from_a_crash_after_any_event_of_its_level_wait() {
    crash_at_every_step(1);
}
