//! While the replicas of a partition are disputed, any of them may be the only good one, so no move drops it.

use super::divergence::{ONLY, corrupt, sliced};
use super::witnesses::{KEY, assert_disputed, fill};
use core::time::Duration;
use dht::Config;
use messages::api::layout::LayoutChange;
use messages::{Reply, Request};
use ring::layout::{Copies, PlacementRule};
use sim::hosts::Hosts;
use sim::network::host;
use sim::topology::Topology;
use std::assert_matches;
use std::collections::BTreeSet;
use store::{Key, Value};

fn hosts(seed: u64) -> Hosts {
    Hosts::with(seed, Config { override_hold: Duration::from_secs(5), ..sliced() })
}

fn leader(h: &Hosts) -> u16 {
    h.cluster.serving().iter().map(|n| host(n.addr)).find(|host| h.leads(*host)).expect("a leader")
}

fn members(h: &Hosts) -> BTreeSet<u16> {
    h.log(leader(h)).members().nodes.iter().map(|n| host(n.addr)).collect()
}

/// Damages the replicas of all members but one, each in another way.
fn dispute(h: &mut Hosts, good: u16) {
    for (bad, text) in members(h).into_iter().filter(|host| *host != good).zip([KEY, "write"]) {
        corrupt(h, bad, text);
    }
    assert_disputed(h, good);
}

/// The members whose replicas have neither damage.
fn intact(h: &Hosts) -> Vec<u16> {
    let value = |host| h.replica(host)?.records.lookup(&Key::new(KEY.as_bytes())).record?.to_record().value;
    members(h).into_iter().filter(|host| value(*host) == Some(Value::string("write"))).collect()
}

/// Chooses a replica, and demands that the dispute ends with its data everywhere.
fn keep(h: &mut Hosts, good: u16) {
    assert_eq!(h.call(good, Request::KeepReplica { partition: ONLY, node: h.at(good) }), Reply::Ok);
    h.advance_ms(40_000);
    h.cluster.check_repaired().expect("all replicas are equal");
    assert_eq!(intact(h), Vec::from_iter(members(h)));
    assert_eq!(h.status(good).availability.disputed, []);
}

fn assert_ready(h: &mut Hosts) {
    for node in h.cluster.serving() {
        assert_eq!(h.status(host(node.addr)).partitions_awaited, 0, "{node} waits for the replica");
    }
}

#[test]
fn joins_move_a_disputed_partition_only_after_the_choice() {
    let mut h = fill(hosts(1).formed(3));
    let [_, good, _] = h.roles();
    dispute(&mut h, good);
    (4..=9).for_each(|host| _ = h.start(host, &[1], false));
    h.advance_ms(30_000);
    assert_eq!(members(&h), [1, 2, 3].into());
    assert_ready(&mut h);
    assert_eq!(h.status(9).availability.replicas_refused, []);
    assert_disputed(&mut h, good);
    keep(&mut h, good);
    assert_ne!(members(&h), [1, 2, 3].into());
}

#[test]
fn a_new_zone_gets_no_replica_of_a_disputed_partition() {
    let mut h = hosts(1);
    h.cluster.set_topology(Topology { zones: vec![Some(1), Some(0), Some(0), Some(0)], sizes: Vec::new() });
    let mut h = fill(h.formed(3));
    dispute(&mut h, 2);
    h.start(4, &[1], false);
    h.advance_ms(15_000);
    assert_eq!(members(&h), [1, 2, 3].into());
    assert_ready(&mut h);
    keep(&mut h, 2);
    assert!(members(&h).contains(&4));
}

#[test]
fn a_change_of_the_layout_waits_for_the_choice() {
    let mut h = fill(hosts(1).formed(6));
    let before = members(&h);
    let good = *before.iter().find(|host| !h.leads(**host)).unwrap();
    dispute(&mut h, good);
    let scattered = LayoutChange { copies: None, rule: Some(PlacementRule::Scattered) };
    let one_copy = LayoutChange { copies: Copies::try_from(1).ok(), rule: None };
    for change in [scattered, one_copy] {
        assert!(h.change_layout(1, change).is_changed);
        h.advance_ms(10_000);
        assert_eq!(members(&h), before);
        assert_ready(&mut h);
    }
    assert_eq!(h.change_layout(1, LayoutChange::default()).partitions_pending, 1);
    keep(&mut h, good);
    assert_eq!(members(&h).len(), 1);
}

#[test]
fn a_member_that_leaves_hands_over_its_own_replica() {
    for (is_durable, nth) in [false, true].into_iter().flat_map(|kind| [0, 1, 2].map(|nth| (kind, nth))) {
        let mut h = fill(if is_durable { hosts(1).formed_durable(4) } else { hosts(1).formed(4) });
        let before = members(&h);
        let (good, spare) =
            (Vec::from_iter(&before)[nth], (1..=4).find(|host| !before.contains(host)).unwrap());
        dispute(&mut h, *good);
        if is_durable {
            h.leave(*good);
        } else {
            assert!(h.stop(*good));
        }
        h.until("it is replaced", |h| h.is_fully_replicated(3));
        assert_eq!(intact(&h), [spare]);
        assert_disputed(&mut h, spare);
        keep(&mut h, spare);
    }
}

#[test]
fn all_members_that_stop_together_hand_over_their_own_replicas() {
    for seed in 0..3 {
        let mut h = fill(hosts(seed).formed(6));
        let before = members(&h);
        let good = *before.iter().find(|host| !h.leads(**host)).unwrap();
        dispute(&mut h, good);
        let stops: Vec<_> = before.iter().map(|host| h.submit(*host, Request::Stop)).collect();
        for id in stops {
            assert_matches!(h.reply(id), Some(Reply::Stopped(left)) if left.replicas == 0);
        }
        h.until("they are replaced", |h| h.is_fully_replicated(3));
        let [heir] = intact(&h)[..] else { panic!("{:?} are intact", intact(&h)) };
        assert_disputed(&mut h, heir);
        keep(&mut h, heir);
    }
}

#[test]
fn a_member_that_cannot_take_the_lead_is_still_replaced_when_it_stops() {
    let mut h = fill(hosts(1).formed(4));
    let (first, before) = (leader(&h), members(&h));
    let stopping = *before.iter().find(|host| **host != first).unwrap();
    dispute(&mut h, first);
    h.mute(&[1, 2, 3, 4], &[stopping], "TransferLeadership");
    assert!(h.stop(stopping));
    h.until("it is replaced", |h| h.is_fully_replicated(3));
    assert_disputed(&mut h, first);
}

#[test]
fn a_dead_member_is_replaced_and_the_others_stay() {
    for seed in 0..3 {
        let mut h = fill(hosts(seed).formed(6));
        let (dead, mut others) = (leader(&h), members(&h));
        others.remove(&dead);
        let good = *others.first().unwrap();
        dispute(&mut h, good);
        h.crash(dead);
        (7..=9).for_each(|host| _ = h.start(host, &[good], false));
        h.advance_ms(15_000);
        assert!(members(&h).is_superset(&others) && h.is_fully_replicated(8), "{:?}", members(&h));
        assert_disputed(&mut h, good);
    }
}
