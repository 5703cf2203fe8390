//! A copy and its source are one witness, so damage that was copied never outvotes the last good replica.
//!
//! The simulator fails every run in which a node blames a replica that the script has not corrupted.

use super::divergence::{ONLY, assert_repaired, corrupt, filled, reports, sliced, verify};
use super::support::{ALL, assert_has_all, write_keys};
use dht::Config;
use messages::verify::{ComparisonState, Provenance};
use messages::{Reply, Request};
use sim::hosts::Hosts;
use std::assert_matches;

/// The key that is damaged. It is the last one, and stays so.
pub(super) const KEY: &str = "x last";

pub(super) fn fill(mut h: Hosts) -> Hosts {
    write_keys(&mut h, 1, "key", 20);
    h.write(1, KEY);
    h.advance_ms(1000);
    verify(&mut h, 1);
    h.advance_ms(100);
    h
}

fn memory_ring(seed: u64) -> Hosts {
    fill(Hosts::with(seed, sliced()).with_own_logs().formed(3))
}

fn provenance(h: &Hosts, host: u16) -> Option<Provenance> {
    h.replica(host).map(|p| p.provenance)
}

/// Restarts a memory-only node, and stops at the instant at which it has its copy.
fn restart_empty(h: &mut Hosts, host: u16, seed: u16) {
    h.crash(host);
    h.start(host, &[seed], false);
    h.step_until("it has a copy", |h| h.replica(host).is_some());
}

fn settle(h: &mut Hosts, nodes: usize) {
    h.until("the ring has settled", |h| h.is_fully_replicated(nodes));
}

/// Demands a dispute in which no replica is discarded and no node is blamed.
pub(super) fn assert_disputed(h: &mut Hosts, good: u16) {
    let discarded = h.stats(good).totals.replicas_diverged;
    for _ in 0..2 {
        let report = verify(h, good);
        assert_eq!((report.states, report.diverged), (vec![Some(ComparisonState::Disputed)], Vec::new()));
        h.advance_ms(1000);
    }
    assert_eq!(h.status(good).availability.disputed, [ONLY]);
    assert!(h.has_applied(good, KEY) && h.stats(good).totals.replicas_diverged == discarded);
}

fn choose(h: &mut Hosts, host: u16) -> Reply {
    h.call(host, Request::KeepReplica { partition: ONLY, node: h.at(host) })
}

/// Ends the dispute in favour of a host, and demands that all replicas get its data.
fn keep(h: &mut Hosts, good: u16, nodes: usize) {
    assert_eq!(choose(h, good), Reply::Ok);
    assert_eq!(verify(h, good).states, [Some(ComparisonState::Equal)]);
    assert_repaired(h, nodes);
    assert!(h.has(good, KEY) && h.has_applied(good, KEY));
    assert_eq!(h.status(good).availability.disputed, []);
}

#[test]
fn a_restarted_node_that_copies_damage_does_not_outvote_the_good_replica() {
    let mut copied = 0;
    for seed in 0..4 {
        let mut h = memory_ring(seed);
        let [bad, fresh, good] = h.roles();
        corrupt(&mut h, bad, KEY);
        restart_empty(&mut h, fresh, good);
        copied += u32::from(!h.has_applied(fresh, KEY));
        settle(&mut h, 3);
        assert_disputed(&mut h, good);
        assert_matches!(&reports(&mut h, good)[..], [r] if r.items.len() == 2 && !r.has_discarded());
        keep(&mut h, good, 3);
        let blamed = h.status(good).availability.diverged;
        assert_eq!(blamed.iter().map(|(_, node)| node.id).collect::<Vec<_>>(), [h.at(bad)]);
    }
    assert!(copied > 0);
}

#[test]
fn a_chain_of_copies_is_one_witness_after_its_origin_is_gone() {
    let mut chains = 0;
    for seed in 0..8 {
        let mut h = memory_ring(seed);
        let [bad, fresh, good] = h.roles();
        corrupt(&mut h, bad, KEY);
        for host in [fresh, bad] {
            restart_empty(&mut h, host, good);
            settle(&mut h, 3);
        }
        if !h.has_applied(bad, KEY) {
            chains += 1;
            assert_disputed(&mut h, good);
            keep(&mut h, good, 3);
        }
    }
    assert!(chains > 0);
}

#[test]
fn a_replacement_that_copies_damage_does_not_outvote_the_good_replica() {
    let mut copied = 0;
    for seed in 0..4 {
        let mut h = fill(Hosts::with(seed, sliced()).formed_durable(4));
        let mut hosts = [1, 2, 3, 4];
        // Host 1 stays, because the helpers use it.
        hosts.sort_by_key(|host| (!h.leads(*host), h.replica(*host).is_none(), *host));
        let [bad, good, leaver, spare] = hosts;
        corrupt(&mut h, bad, KEY);
        h.leave(leaver);
        settle(&mut h, 3);
        if !h.has_applied(spare, KEY) {
            copied += 1;
            assert_disputed(&mut h, good);
            keep(&mut h, good, 3);
        }
    }
    assert!(copied > 0);
}

#[test]
fn a_node_that_joins_does_not_decide_a_dispute_between_two() {
    let mut h = fill(Hosts::with(1, sliced()).formed_durable(2));
    let (bad, good) = if h.leads(1) { (1, 2) } else { (2, 1) };
    corrupt(&mut h, bad, KEY);
    h.start_durable(3, &[1]);
    settle(&mut h, 3);
    assert_disputed(&mut h, good);
    keep(&mut h, good, 3);
}

#[test]
fn a_copy_made_by_a_repair_is_no_witness_even_after_a_restart() {
    let mut h = fill(filled());
    let [leader, victim, good] = h.roles();
    corrupt(&mut h, victim, "item");
    h.mute(&[victim], &[good], "SnapshotRequest");
    let fault = h.mute(&[victim], &[leader], "SnapshotRequest");
    verify(&mut h, leader);
    corrupt(&mut h, leader, KEY);
    h.reconnect(fault);
    h.until("the copy is stored", |h| h.replica(victim).is_some() && h.are_disks_idle());
    assert_eq!(provenance(&h, victim), Some(Provenance::CopyOf(h.at(leader))));
    h.heal();
    h.cut_power(victim);
    h.restart(&[victim]);
    assert!(provenance(&h, victim) == Some(Provenance::Unknown) && !h.has_applied(victim, KEY));
    h.advance_ms(2000);
    assert_disputed(&mut h, good);
    keep(&mut h, good, 3);
}

#[test]
fn independent_replicas_stay_so_when_all_nodes_restart() {
    let mut h = fill(filled());
    h.cut_all_power();
    h.restart(&ALL);
    corrupt(&mut h, 2, "item");
    settle(&mut h, 3);
    assert_eq!(verify(&mut h, 1).states, [Some(ComparisonState::Equal)]);
    assert_repaired(&mut h, 3);
}

#[test]
fn a_copy_and_a_third_replica_outvote_a_source_that_was_damaged_later() {
    let mut h = memory_ring(1);
    let [leader, fresh, other] = h.roles();
    restart_empty(&mut h, fresh, leader);
    let source = if provenance(&h, fresh) == Some(Provenance::CopyOf(h.at(leader))) { leader } else { other };
    corrupt(&mut h, source, KEY);
    settle(&mut h, 3);
    assert_eq!(verify(&mut h, 1).states, [Some(ComparisonState::Equal)]);
    assert!(h.has_applied(source, KEY));
}

#[test]
fn copies_become_witnesses_soon_after_a_rolling_restart() {
    let mut h = memory_ring(1);
    for host in ALL {
        restart_empty(&mut h, host, host % 3 + 1);
        settle(&mut h, 3);
    }
    h.advance_ms(15_000);
    assert_eq!(ALL.map(|host| provenance(&h, host)), [Some(Provenance::Independent); 3]);
    corrupt(&mut h, 1, KEY);
    assert_eq!(verify(&mut h, 1).states, [Some(ComparisonState::Equal)]);
    assert!(h.has_applied(1, KEY));
}

#[test]
fn a_copy_is_not_confirmed_by_its_source_while_the_third_member_is_down() {
    let mut h = fill(filled());
    let [leader, victim, absent] = h.roles();
    corrupt(&mut h, victim, "item");
    let fault = h.mute(&[victim], &ALL, "SnapshotRequest");
    verify(&mut h, leader);
    h.cut_power(absent);
    h.reconnect(fault);
    h.until("it has a copy", |h| h.replica(victim).is_some());
    h.advance_ms(10_000);
    assert_eq!(verify(&mut h, leader).states, [Some(ComparisonState::Incomplete)]);
    assert_eq!(provenance(&h, victim), Some(Provenance::CopyOf(h.at(leader))));
}

#[test]
fn a_choice_among_three_different_replicas_loses_no_write() {
    for nth in 0..3 {
        let mut h = fill(filled());
        let mut hosts = h.roles();
        hosts.rotate_left(nth);
        let [good, second, third] = hosts;
        corrupt(&mut h, second, KEY);
        corrupt(&mut h, third, "item");
        assert_disputed(&mut h, good);
        assert_eq!(choose(&mut h, good), Reply::Ok);
        let mut keys = Vec::new();
        for round in 0..30 {
            h.call(good, Request::Verify { run: 7 });
            keys.extend(write_keys(&mut h, second, &format!("later {round}"), 1));
            h.advance_ms(200);
        }
        assert_eq!(verify(&mut h, good).states, [Some(ComparisonState::Equal)]);
        assert_repaired(&mut h, 3);
        keys.push(KEY.to_owned());
        assert_has_all(&mut h, third, &keys);
    }
}

#[test]
fn a_choice_ends_a_dispute_in_a_ring_of_two_whichever_leads() {
    for (bad, good) in [(1, 2), (2, 1)] {
        let mut h = fill(Hosts::with(1, sliced()).formed_durable(2));
        corrupt(&mut h, bad, KEY);
        assert_disputed(&mut h, good);
        keep(&mut h, good, 2);
    }
}

#[test]
fn a_choice_without_a_dispute_has_no_later_effect() {
    let mut h = fill(Hosts::with(1, sliced()).formed_durable(2));
    choose(&mut h, 1);
    h.advance_ms(100);
    corrupt(&mut h, 1, KEY);
    assert_disputed(&mut h, 2);
}

#[test]
fn two_independent_replicas_of_five_outvote_two_that_differ_from_each_other() {
    let config = Config { replication_factor: 5, ..sliced() };
    let mut h = fill(Hosts::with(1, config).formed(5));
    let mut hosts = [1, 2, 3, 4, 5];
    hosts.sort_by_key(|host| !h.leads(*host));
    let [leader, fresh, ..] = hosts;
    restart_empty(&mut h, fresh, leader);
    let is_source = |h: &Hosts, host| provenance(h, fresh) == Some(Provenance::CopyOf(h.at(host)));
    let others: Vec<u16> = hosts.into_iter().filter(|host| *host != fresh && !is_source(&h, *host)).collect();
    corrupt(&mut h, others[0], KEY);
    corrupt(&mut h, others[1], "write");
    settle(&mut h, 5);
    verify(&mut h, leader);
    assert_repaired(&mut h, 5);
}
