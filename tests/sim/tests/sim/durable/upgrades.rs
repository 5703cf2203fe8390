//! Upgrades from the previous release, which the names here call *old*.

use super::support::{ALL, assert_has_all, config, hosts, node_record, ring, write_keys};
use core::time::Duration;
use dht::Config;
use messages::compat::Level;
use messages::storage::{NodeRecord, WalRecord, WriteBatch};
use messages::{Event, Reply, Request};
use sim::hosts::{Hosts, durable_config};
use sim::network::NetworkConditions;
use sim::release::Release;
use sim::volume::{DATA_DIR, DiskSettings, Exit};
use std::path::Path;
use std::sync::Arc;
use storage::DataDir;

fn start_old(h: &mut Hosts, host: u16, seeds: &[u16]) {
    h.install(&[host], Release::Previous);
    h.start(host, seeds, false);
}

fn old_ring(mut h: Hosts) -> Hosts {
    h.install(&[1], Release::Previous);
    h.start(1, &[1], true);
    h.write(1, "first");
    [2, 3].into_iter().for_each(|host| start_old(&mut h, host, &[1]));
    h.until("the ring formed", |h| h.is_fully_replicated(3));
    h
}

/// Replaces the process of each host in a ring of three.
fn roll<T>(h: &mut Hosts, hosts: &[u16], start: impl Fn(&mut Hosts, u16) -> T) {
    for host in hosts {
        h.leave(*host);
        start(h, *host);
        h.until("the node is back", |h| h.is_fully_replicated(3));
    }
}

fn upgrade(h: &mut Hosts, hosts: &[u16]) {
    h.install(hosts, Release::Current);
    roll(h, hosts, |h, host| h.start(host, &[1, 2, 3, 4], false));
}

#[test]
fn an_old_node_is_refused_once_the_upgrade_is_finished() {
    let mut h = ring(hosts(), 1);
    h.start(2, &[1], false);
    h.until("the memory-only node joins", |h| h.is_fully_replicated(2));
    start_old(&mut h, 3, &ALL);
    h.advance_ms(5000);
    assert!([1, 2].iter().any(|host| h.events(*host).iter().any(|e| matches!(e, Event::OldNodeRefused(_)))));
    assert_eq!(h.status(1).members_alive, 2);
    assert!(!h.events(3).iter().any(|e| matches!(e, Event::Joined { .. })), "it creates no ring either");
}

#[test]
fn a_fully_upgraded_ring_can_be_rolled_back_until_the_upgrade_is_finished() {
    let mut h = old_ring(hosts());
    upgrade(&mut h, &ALL);
    h.advance_ms(5000);
    assert_eq!(h.finish_upgrade(1, true).level, Level::OLDEST);
    roll(&mut h, &[2], |h, host| start_old(h, host, &ALL));
    let report = h.finish_upgrade(1, false);
    assert_eq!((report.level, report.old.len()), (Level::OLDEST, 1));
    roll(&mut h, &[1, 3], |h, host| start_old(h, host, &ALL));
    assert!(h.has(1, "first"));
}

#[test]
fn a_node_does_not_start_at_a_feature_level_that_it_does_not_know() {
    let mut h = ring(hosts(), 1);
    h.cut_power(1);
    let record = NodeRecord {
        feature_level: Level::from_number(Level::NEWEST.number() + 1),
        ..node_record(&mut h, 1)
    };
    let mut batch =
        WriteBatch { number: 0, retain_from: 0, records: vec![WalRecord::Node(Box::new(record))] };
    let dir = DataDir::open(Arc::new(h.volume(1).disk().clone()), Path::new(DATA_DIR)).expect("it opens");
    let replayed = dir.replay(|last, _, _| {
        (batch.number, batch.retain_from) = (last.number + 1, last.retain_from);
        Ok::<(), String>(())
    });
    let wal = replayed.and_then(|r| r.into_wal(DiskSettings::default().segment_bytes));
    wal.and_then(|mut wal| wal.append(&batch)).expect("a newer release writes its level");
    drop(dir);

    let contents = |h: &mut Hosts| {
        let disk = h.copy(1);
        disk.files().into_iter().map(|(path, _)| disk.contents(&path)).collect::<Vec<_>>()
    };
    let before = contents(&mut h);
    assert_eq!(h.start_from(1, 1, &[]), Err(Exit::FeatureLevel));
    assert!(contents(&mut h) == before, "the directory was modified");
}

/// Restarts durable members one by one with another release.
fn reinstall(h: &mut Hosts, hosts: &[u16], release: Release) {
    for host in hosts {
        let id = h.at(*host);
        h.stop(*host);
        h.install(&[*host], release);
        assert_eq!(h.start_durable(*host, &[]), id);
        h.until("the node is back", |h| h.is_fully_replicated(3));
        h.advance_ms(1000);
    }
}

#[test]
fn a_durable_ring_of_the_previous_release_can_be_rolled_back_until_the_upgrade_is_finished() {
    let (previous, level) = (Release::Previous, Level::OLDEST);
    let mut h = hosts();
    h.install(&ALL, previous);
    let mut h = ring(h, 3);
    reinstall(&mut h, &ALL, Release::Current);
    let mut keys = write_keys(&mut h, 1, "upgraded", 5);
    assert_eq!(h.status(1).durability.feature_level, level);

    reinstall(&mut h, &[2], previous);
    let report = h.finish_upgrade(1, false);
    assert_eq!((report.level, report.old.len()), (level, 1));
    keys.extend(write_keys(&mut h, 2, "rolled back", 5));

    reinstall(&mut h, &[2], Release::Current);
    assert_eq!(h.finish_upgrade(1, false).level, Level::NEWEST);
    h.until("the level is stored", Hosts::are_disks_idle);
    h.stop(3);
    h.install(&[3], previous);
    assert_eq!(h.start_from(3, 3, &[]), Err(Exit::FeatureLevel));
    assert_has_all(&mut h, 2, &keys);
}

/// etcd #19557 and #20793.
#[test]
fn member_changes_on_the_old_release_hold_after_the_upgrade_and_a_restart() {
    let mut h = old_ring(Hosts::with(1, Config { partitions: 4, ..config() }));
    start_old(&mut h, 4, &ALL);
    h.until("the fourth node joins", |h| h.is_fully_replicated(4));
    h.leave(1);
    let keys = write_keys(&mut h, 2, "key", 10);
    let members = [2, 3, 4];
    upgrade(&mut h, &members);
    assert_eq!(h.finish_upgrade(2, false).level, Level::NEWEST);
    roll(&mut h, &members, |h, host| h.start_durable(host, &members));
    let mut ids = members.map(|host| h.at(host));
    ids.sort_unstable();

    h.cut_all_power();
    h.restart(&members);
    assert_has_all(&mut h, 2, &keys);
    h.until("the ring is back", |h| h.is_fully_replicated(3));
    for host in members {
        let Reply::Members(views) = h.call(host, Request::Members) else { panic!("there are no members") };
        let mut known: Vec<_> = views.iter().map(|m| m.info.node.id).collect();
        known.sort_unstable();
        assert_eq!(known, ids, "at host {host}");
    }
}

/// TigerBeetle pull requests 2745 and 2763. The simulator compares the replicas' states at equal indexes.
#[test]
fn an_old_node_catches_up_from_a_new_one_and_its_late_messages_do_no_harm() {
    let mut h = old_ring(Hosts::with(1, Config { log_bytes_max: 0, ..config() }));
    upgrade(&mut h, &[1, 2]);
    let installed = h.stats(3).totals.snapshots_installed;
    let cut = h.isolate(3);
    let mut keys = write_keys(&mut h, 1, "missed", 40);
    h.reconnect(cut);
    h.cluster.network().set_conditions(NetworkConditions {
        replay_per_mille: 300,
        replay_delay_max: Duration::from_secs(20),
        ..NetworkConditions::reliable(Duration::from_millis(1))
    });
    h.until("the old node catches up", |h| h.is_fully_replicated(3) && h.has_applied(3, "missed 039"));
    assert!(h.stats(3).totals.snapshots_installed > installed);

    upgrade(&mut h, &[3]);
    h.heal();
    assert_eq!(h.finish_upgrade(1, false).level, Level::NEWEST);
    keys.extend(write_keys(&mut h, 3, "later", 5));
    h.advance_ms(20_000);
    assert_has_all(&mut h, 3, &keys);
    assert!(h.is_fully_replicated(3) && h.cluster.network().tally().replayed > 10);
    assert_eq!(h.cluster.check_all_records(), Ok(()));
}

#[test]
fn nodes_with_hidden_machines_share_a_zone_only_once_the_upgrade_is_finished() {
    let machine_zone = ring::Zone::of_machine("a1");
    let mut h = Hosts::with(9, Config { machine_zone, is_machine_hidden: true, ..durable_config() });
    h.install(&[1, 2, 3], Release::Previous);
    let mut h = h.formed_durable(3);
    for host in [1, 2, 3] {
        h.stop(host);
        h.install(&[host], Release::Current);
        h.restart(&[host]);
        h.until("the ring is whole", |h| h.is_fully_replicated(3));
    }
    let stored_zones = |h: &mut Hosts| {
        h.advance_ms(3000);
        [1, 2, 3].map(|host| node_record(h, host).machine_zone.unwrap().to_string())
    };
    assert_eq!(stored_zones(&mut h), ["machine:a1"; 3]);
    assert_eq!(h.finish_upgrade(1, false).level, Level::NEWEST);
    assert_eq!(stored_zones(&mut h), ["machine:unknown"; 3]);
}
