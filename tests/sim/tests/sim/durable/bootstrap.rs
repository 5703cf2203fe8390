//! Creating a durable ring, under crashes, slow disks and lost messages.

use super::support::{ALL, config, hosts, node_record, ring};
use core::time::Duration;
use dht::Config;
use messages::api::Phase;
use messages::{Event, Reply, Request};
use sim::hosts::{Hosts, put};
use sim::network::{NetworkConditions, address};
use sim::rng::{RngStream, SimRng};
use std::assert_matches;

#[test]
fn a_wiped_node_that_starts_first_waits_for_the_ring_that_its_join_addresses_have() {
    let mut h = ring(hosts(), 3);
    let original = h.cluster.ring();
    h.cut_all_power();
    h.cluster.wipe(1);
    h.start_durable(1, &ALL);
    h.advance_ms(10_000);
    assert!(h.events(1).iter().any(|e| matches!(e, Event::AwaitingSeeds(_))));
    assert_matches!(h.call(1, put("second ring")), Reply::Failed(_));
    h.restart(&[2, 3]);
    assert!(h.has(1, "first"));
    assert_eq!(h.status(1).ring, original);
}

#[test]
fn a_node_with_data_creates_no_ring_even_with_the_create_flag() {
    let mut h = ring(hosts(), 3);
    let original = h.cluster.ring();
    h.cut_all_power();
    h.create_durable(1, &[1]).expect("the node starts");
    assert_matches!(h.call(1, put("second ring")), Reply::Failed(_));
    assert_eq!(h.status(1).ring, original);
    h.restart(&[2]);
    assert!(h.has(1, "first"));
}

#[test]
fn an_empty_ring_with_an_absent_durable_member_is_not_created_again() {
    let mut h = hosts().formed_durable(2);
    let original = h.cluster.ring();
    h.advance_ms(2000);
    h.cut_power(2);
    h.restart(&[1]);
    h.start_durable(3, &[1]);
    h.advance_ms(40_000);
    assert!(!node_record(&mut h, 1).ring.expect("it is a member").info.has_data);
    assert_eq!(h.rings().into_iter().collect::<Vec<_>>(), [original]);
    h.restart(&[2]);
    h.until("the ring is whole", |h| h.is_fully_replicated(3));
}

#[test]
fn a_founder_that_restarts_before_it_has_stored_its_admission_gets_its_replicas() {
    let mut h = hosts();
    h.start_durable(1, &[1]);
    [2, 3].into_iter().for_each(|host| _ = h.start_durable(host, &[1]));
    h.step_until("the founder creates its replica", |h| h.replica(3).is_some());
    h.cut_power(3);
    assert_eq!(node_record(&mut h, 3).ring, None);
    h.write(1, "key");
    assert_eq!((h.log(1).members().index, h.log(1).members().nodes.len()), (0, 3));

    h.start_durable(3, &[1]);
    h.until("it catches up", |h| h.is_fully_replicated(3) && h.has_applied(3, "key"));
}

#[test]
fn a_power_cut_at_any_step_of_the_first_start_leaves_one_ring() {
    let start = |h: &mut Hosts| ALL.into_iter().for_each(|host| _ = h.start_durable(host, &ALL));
    let mut cuts_with_a_ring = 0;
    for steps in 0.. {
        let mut h = hosts();
        start(&mut h);
        h.step_until("a node creates the ring", |h| {
            ALL.iter().any(|host| h.node(*host).phase() == Phase::Member)
        });
        (0..steps).for_each(|_| h.step());
        if h.is_fully_replicated(3) {
            break;
        }
        h.cut_all_power();
        cuts_with_a_ring += u32::from(ALL.iter().any(|v| node_record(&mut h, *v).ring.is_some()));
        start(&mut h);
        h.until(&format!("one ring after a cut at step {steps}"), |h| h.is_fully_replicated(3));
        h.write(1, "key");
    }
    assert!(cuts_with_a_ring >= 10, "only {cuts_with_a_ring} cuts hit a stored ring");
}

fn resume_disk(h: &mut Hosts, host: u16) {
    h.cluster.stall_disk(host, false);
    h.cluster.slow_down(h.at(host), None).expect("nothing is violated");
    h.cluster.resume(h.at(host)).expect("nothing is violated");
}

/// Stalls disks, and pauses and slows down processes, as an overloaded machine does.
fn overload(h: &mut Hosts, draw: &mut SimRng, rounds: u32) {
    for _ in 0..rounds {
        for host in ALL {
            if !h.is_running(host) {
                continue;
            }
            resume_disk(h, host);
            let node = h.at(host);
            h.cluster.stall_disk(host, draw.chance(400));
            if draw.chance(200) {
                h.cluster.pause(node);
            } else if draw.chance(300) {
                h.cluster.slow_down(node, Some(draw.millis(1, 20))).expect("nothing is violated");
            }
        }
        let millis_max = draw.pick(&[20, 200, 1500, 2500]).expect("there is a choice");
        h.advance_ms(draw.between(1, millis_max));
    }
}

#[test]
fn nodes_that_join_under_overload_get_all_replicas() {
    for seed in crate::sample(1..21) {
        let mut draw = SimRng::new(seed, RngStream::Nemesis);
        let latency = Duration::from_millis(draw.pick(&[2, 20, 100]).expect("there is a choice"));
        let mut h = Hosts::with_sync_latency(seed, Config { partitions: 16, ..config() }, latency);
        h.create_durable(1, &ALL).expect("the node starts");
        // A ring with data sends snapshots. An empty one is created again with the new nodes.
        if seed % 4 != 0 {
            h.write(1, "key");
        }
        let loss_per_mille = draw.pick(&[0, 0, 100]).expect("there is a choice");
        let calm = NetworkConditions::reliable(Duration::from_millis(1));
        h.cluster.network().set_conditions(NetworkConditions { loss_per_mille, ..calm });
        for host in [2, 3] {
            h.start_durable(host, &ALL);
            let rounds = draw.pick(&[0, 0, 2]).expect("there is a choice");
            overload(&mut h, &mut draw, rounds);
        }
        overload(&mut h, &mut draw, 20);
        ALL.into_iter().for_each(|host| resume_disk(&mut h, host));
        h.heal();
        h.until(&format!("seed {seed} is fully replicated"), |h| h.is_fully_replicated(3));
        h.advance_ms(2000);
        assert_eq!(h.status(1).durability.absent, [], "seed {seed}");
    }
}

/// Host 1 creates a ring with host 2, which is slow to confirm that, and then replaces it by a ring with
/// host 3. Returns with both rings running and out of contact.
fn replace_a_ring_behind_its_founders_back(seed: u64) -> Hosts {
    let mut h = Hosts::with(seed, config());
    h.create_durable(1, &[1]).expect("the node starts");
    h.start_durable(2, &[1]);
    h.step_until("the founder creates its replica", |h| h.replica(2).is_some());
    h.isolate(2);
    // A member that has never answered may be far, and is suspected late.
    h.advance_ms(4500);
    h.start_durable(3, &[1]);
    h.until("the second ring has a leader", |h| h.leads(1) || h.leads(3));
    assert_eq!(h.rings().len(), 2);
    h
}

#[test]
fn a_founder_does_not_leave_its_ring_for_the_one_that_it_replaced() {
    let mut older_wins = 0;
    for seed in crate::sample(1..9) {
        let mut h = replace_a_ring_behind_its_founders_back(seed);
        let ids = ALL.map(|host| h.at(host));
        // Of two empty rings, the one with the higher id gives way.
        older_wins += u32::from(h.status(2).ring < h.status(3).ring);
        h.heal();
        let cut = h.separate(&[1], &[2]);
        h.call(2, Request::Seeds(vec![address(3)]));
        h.advance_ms(2000);
        h.reconnect(cut);
        h.until("there is one ring", |h| h.is_fully_replicated(3));
        assert_eq!(ALL.map(|host| h.at(host)), ids, "no node needed a new id");
    }
    assert!(older_wins > 0, "the replaced ring never had the lower id");
}

/// Hosts 1 to 3 form an empty ring, and hosts 4 and 5 another.
fn two_empty_rings(seed: u64) -> Hosts {
    let mut h = Hosts::with(seed, config()).formed_durable(3);
    [4, 5].into_iter().for_each(|host| _ = h.start_durable(host, &[4]));
    h.advance_ms(5000);
    assert_eq!(h.rings().len(), 2);
    h
}

#[test]
fn a_founder_that_returns_as_a_new_node_retires_its_old_id() {
    let mut returns = 0;
    for seed in crate::sample(1..7) {
        let mut h = two_empty_rings(seed);
        let (old_id, first_ring) = (h.at(2), h.status(1).ring);
        let cut = h.separate(&[1, 3], &[2, 4, 5]);
        h.call(2, Request::Seeds(vec![address(4)]));
        h.advance_ms(3000);
        // Of two empty rings, the one with the higher id gives way.
        if h.status(2).ring == first_ring {
            continue;
        }
        returns += 1;
        h.write(1, "key");
        h.reconnect(cut);
        h.advance_ms(10_000);
        assert_ne!(h.at(2), old_id);
        assert_eq!(h.status(2).ring, first_ring);
        assert_eq!(h.status(1).durability.absent, [], "seed {seed}");
    }
    assert!(returns > 0, "the founder never left");
}
