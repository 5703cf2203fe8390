//! Backups and listings of collections, while a change of the layout moves replicas.

use super::support::{
    back_up, backup_step, empty_ring, populate, put_item, read_backup, revision, write_keys,
};
use core::time::Duration;
use dht::Config;
use messages::api::backup::{BackupReply, BackupRequest};
use messages::api::layout::LayoutChange;
use messages::message::Message;
use messages::{Reply, Request};
use ring::layout::PlacementRule;
use ring::{PartitionId, to_u64};
use sim::hosts::Hosts;
use sim::workload::key_per_partition;
use std::assert_matches;
use std::collections::BTreeSet;
use store::{Change, Condition, Key, Value};

const HOSTS: [u16; 6] = [1, 2, 3, 4, 5, 6];

fn scatter(h: &mut Hosts) {
    h.change_layout(1, LayoutChange { copies: None, rule: Some(PlacementRule::Scattered) });
}

/// Each host with the partitions that it leads.
fn leaders(h: &Hosts) -> BTreeSet<(u16, PartitionId)> {
    let led = |host| h.node(host).partitions().filter(|p| p.log.is_leader()).map(move |p| (host, p.id));
    HOSTS.into_iter().flat_map(led).collect()
}

fn has_moved_away(h: &Hosts, (host, id): (u16, PartitionId)) -> bool {
    h.node(host).partitions().all(|p| p.id != id)
}

/// The memory that the hosts count beyond that of their replicas.
fn bytes_of_former_replicas(h: &mut Hosts) -> u64 {
    let surplus = |host| {
        let records = h.node(host).partitions().map(|p| &p.records);
        let own: usize = records.map(|r| r.bytes() + r.pinned_bytes() + r.overhead_bytes()).sum();
        h.status(host).bytes - to_u64(own)
    };
    HOSTS.into_iter().map(surplus).sum()
}

#[test]
fn a_backup_is_read_from_replicas_that_have_moved_away_and_then_frees_them() {
    let mut h = empty_ring(1, 6, 3);
    populate(&mut h);
    let (expected, pinned) = (back_up(&mut h, 1), leaders(&h));
    let begun = backup_step(&mut h, 1, BackupRequest::Begin).expect("it begins");
    scatter(&mut h);
    h.advance_ms(5000);
    assert!(pinned.iter().any(|replica| has_moved_away(&h, *replica)));
    let kept_bytes = bytes_of_former_replicas(&mut h);
    write_keys(&mut h, 2, "key", 60);
    assert_eq!(read_backup(&mut h, 1, begun, |_| ()), expected);
    h.advance_ms(100);
    assert!(kept_bytes > 0 && bytes_of_former_replicas(&mut h) == 0, "{kept_bytes} bytes were kept");
}

#[test]
fn an_abandoned_backup_frees_the_replicas_that_have_moved_away() {
    let mut h = empty_ring(1, 6, 3);
    write_keys(&mut h, 1, "key", 60);
    backup_step(&mut h, 1, BackupRequest::Begin).expect("it begins");
    scatter(&mut h);
    h.advance_ms(5000);
    assert!(bytes_of_former_replicas(&mut h) > 0);
    h.advance_ms(90_000);
    assert_eq!(bytes_of_former_replicas(&mut h), 0);
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_full_node_sheds_no_replica_that_a_backup_has_pinned() {
    let config = Config { partitions: 64, memory_bytes_max: 1 << 20, ..Config::default() };
    let mut h = Hosts::with(1, config).formed(6);
    h.advance_ms(6000);
    backup_step(&mut h, 1, BackupRequest::Begin).expect("it begins");
    let led_by_first = leaders(&h).into_iter().filter(|(host, _)| *host == 1);
    let keys = key_per_partition(h.cluster.config_mut(), "key");
    let led: Vec<PartitionId> = led_by_first.map(|(_, id)| id).collect();
    for (_, key) in keys.into_iter().filter(|(id, _)| led.contains(id)) {
        let change =
            Change::Put { value: Value::bytes(&vec![0; 720_000 / led.len()]), condition: Condition::Always };
        assert_matches!(h.call(1, Request::Change { key, change }), Reply::Changed { .. });
    }
    h.advance_ms(15_000);
    assert!(h.status(1).bytes > 720_000, "the node is not short of memory");
    assert!(led.iter().all(|id| !has_moved_away(&h, (1, *id))));
    h.advance_ms(90_000);
    assert!(
        led.iter().any(|id| has_moved_away(&h, (1, *id))),
        "nothing is shed after the backup has expired"
    );
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_cut_succeeds_while_replicas_move_without_a_break() {
    let mut h = Hosts::with(1, Config { partitions: 128, ..Config::default() }).formed(6);
    for n in 0..256 {
        let change = Change::Put { value: Value::bytes(&[0; 80_000]), condition: Condition::Always };
        let key = Key::new(format!("key {n}").as_bytes());
        assert_matches!(h.call(1, Request::Change { key, change }), Reply::Changed { .. });
    }
    h.delay(&HOSTS, Duration::from_millis(40));
    HOSTS.into_iter().for_each(|host| h.limit_rate(&[host], &HOSTS, 250_000));
    h.advance_ms(2000);
    scatter(&mut h);
    h.advance_ms(1000);
    let request = h.submit(1, Request::Backup(Box::new(BackupRequest::Begin)));
    let Some(Reply::Backup(begun)) = h.reply(request) else { panic!("the backup has no reply") };
    let misplaced: usize = HOSTS.into_iter().map(|host| h.stats(host).partitions_misplaced).sum();
    let begun = begun.expect("the cut succeeds");
    assert!(misplaced > 32, "the cut has waited for the moves, of which {misplaced} are left");
    let BackupReply::Begun { backup, .. } = begun else { panic!("it began with {begun:?}") };
    let mut keys = 0;
    while keys < 256 {
        match backup_step(&mut h, 1, BackupRequest::Next { backup }) {
            Ok(BackupReply::Entries { entries, .. }) => keys += entries.len(),
            other => panic!("after {keys} keys, at {:?}: {other:?}", h.cluster.now()),
        }
    }
    h.until("the moves go on", |h| h.is_fully_replicated(HOSTS.len()));
}

#[test]
fn a_listing_has_the_collections_of_a_replica_that_moves_away_before_its_leader_replies() {
    const COLLECTIONS: usize = 100;
    let mut h = empty_ring(1, 6, 3);
    (0..COLLECTIONS).for_each(|n| _ = revision(h.call(1, put_item(&format!("collection {n}"), "key"))));
    let led = leaders(&h);
    let late = h.hold(&[1], &[2, 3, 4], |message| matches!(message, Message::ListCollections { .. }));
    let listing = h.submit(1, Request::ListCollections);
    scatter(&mut h);
    h.advance_ms(600);
    assert!(led.iter().any(|replica| (2..=4).contains(&replica.0) && has_moved_away(&h, *replica)));
    h.cluster.release(late);
    let Some(Reply::Collections(listing)) = h.reply(listing) else { panic!("there is no listing") };
    assert_eq!((listing.is_complete, listing.collections.len()), (true, COLLECTIONS));
}
