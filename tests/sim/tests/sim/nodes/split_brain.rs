//! Split brain prevention: restarted nodes rejoin their ring even while peers are unreachable.

use core::time::Duration;
use messages::{Reply, Request};
use ring::RingId;
use sim::hosts::{Hosts, get};
use sim::network::address;
use std::assert_matches;
use std::collections::BTreeSet;

/// A fully replicated ring with one key.
fn written(seed: u64, count: u16) -> (Hosts, RingId) {
    let mut h = Hosts::ring(seed, count);
    h.write(1, "key");
    let ring = h.cluster.ring().expect("it formed");
    (h, ring)
}

/// Advances time and asserts that no second ring appears.
fn advance_expecting_one_ring(h: &mut Hosts, ring: RingId, millis: u64, seed: u64) {
    for _ in 0..millis / 10 {
        h.advance_ms(10);
        assert!(h.rings().iter().flatten().all(|r| *r == ring), "seed {seed}: a second ring");
    }
}

/// Two of three members that restart together were a quorum, and may have acknowledged writes that the third
/// lacks. Only an operator may decide to continue.
fn salvage_partitions_without_quorum(h: &mut Hosts) {
    let id = h.submit(3, Request::ForceRecovery { is_dry_run: false });
    let reply = h.reply(id);
    assert_matches!(reply, Some(Reply::Recovered(_)));
    h.until("the ring is fully replicated", |h| h.is_fully_replicated(3));
}

/// A node that lists only itself gets a rejoin probe during its probation, however many others were lost.
#[test]
#[ignore = "slow, but in the gate"]
fn a_restarted_first_node_rejoins_after_many_nodes_were_lost() {
    for seed in crate::sample(1..11) {
        let (mut h, ring) = written(seed, 16);
        for host in 4..=16 {
            h.crash(host);
            h.advance_ms(1000);
        }
        h.start(1, &[1], false);
        // It must not serve its own ring even briefly, because it would report existing keys as absent.
        advance_expecting_one_ring(&mut h, ring, 5000, seed);
        assert_eq!(h.rings(), BTreeSet::from([Some(ring)]), "seed {seed}");
    }
}

#[test]
fn a_node_that_restarts_cut_off_from_its_other_join_addresses_waits_for_its_ring() {
    let (mut h, ring) = written(1, 3);
    let cut = h.isolate(1);
    h.start(1, &[1, 2, 3], false);
    advance_expecting_one_ring(&mut h, ring, 10_000, 1);
    assert_matches!(h.call(1, get("key")), Reply::Failed(_));
    h.reconnect(cut);
    h.until("it rejoins", |h| h.is_fully_replicated(3));
    assert!(h.has(1, "key"));
}

#[test]
fn a_silent_node_with_the_only_replica_of_an_empty_ring_is_not_replaced() {
    let config = dht::Config { partitions: 1, replication_factor: 1, ..dht::Config::default() };
    let mut h = Hosts::with(1, config).formed(2);
    h.advance_ms(2000);
    let ring = h.cluster.ring().expect("it formed");
    let (holder, other) = if h.node(1).partitions().next().is_some() { (1, 2) } else { (2, 1) };
    assert!(h.node(other).partitions().next().is_none());
    let cut = h.isolate(holder);
    h.write(holder, "key");
    advance_expecting_one_ring(&mut h, ring, 40_000, 1);
    h.reconnect(cut);
    assert!(h.has(other, "key"));
}

#[test]
fn founders_that_restart_together_rejoin() {
    for seed in crate::sample(1..21) {
        let (mut h, ring) = written(seed, 5);
        h.start(1, &[1, 2], false);
        h.start(2, &[1, 2], false);
        advance_expecting_one_ring(&mut h, ring, 3000, seed);
        assert_eq!(h.rings(), BTreeSet::from([Some(ring)]), "seed {seed}");
    }
}

/// The founder of an empty ring admitted a node that joined another ring at the same time.
#[test]
fn a_founder_rejoins_when_its_only_joiner_joined_another_ring() {
    for seed in crate::sample(1..21) {
        let (mut h, ring) = written(seed, 3);
        h.start(4, &[], true);
        let links = [(address(4), address(5))].into();
        let late = h.cluster.network().clog(links, Duration::from_millis(100));
        h.start(5, &[4, 1], false);
        h.advance_ms(300);
        h.cluster.network().end(late);
        h.advance_ms(3000);
        assert_eq!(h.rings(), BTreeSet::from([Some(ring)]), "seed {seed}");
    }
}

/// Two of three nodes restart while the third, which has the only copy, is paused. No second ring may be
/// bootstrapped, and all data must be there when the third resumes.
#[test]
fn peers_restart_while_the_last_replica_is_paused() {
    for seed in crate::sample(1..41) {
        let (mut h, ring) = written(seed, 3);
        let last = h.at(3);
        h.cluster.pause(last);
        let pause_ms = [0, 100, 700, 2000][usize::try_from(seed % 4).expect("small")];
        h.advance_ms(pause_ms);
        h.start(1, &[1, 2, 3], false);
        // If both restart at once, no running node remembers the ring.
        let were_together = seed % 3 == 0;
        h.advance_ms([0, 300, 1500][usize::try_from(seed % 3).expect("small")]);
        h.start(2, &[1, 2, 3], false);
        h.advance_ms(5000);
        let had = h.submit(1, get("key"));
        h.put(2, "new");
        h.advance_ms(10_000);
        let had = h.take(had);
        let is_denied = matches!(had, Some(Some(Reply::Value { value: None, .. })));
        assert!(!is_denied, "seed {seed}: an unreachable key was reported as absent");
        assert!(h.rings().iter().flatten().all(|r| *r == ring), "seed {seed}: a second ring");
        let have_rejoined = h.cluster.processes().all(|p| p.ring == Some(ring));
        assert!(
            were_together || have_rejoined,
            "seed {seed}: a node knew the ring, and did not reclaim the other"
        );
        h.cluster.resume(last).expect("no invariant is violated");
        h.advance_ms(5000);
        assert_eq!(h.rings(), BTreeSet::from([Some(ring)]), "seed {seed}");
        salvage_partitions_without_quorum(&mut h);
        // After a long pause, the partitions have dropped the third node, so the other two had the only
        // copies.
        let were_all_copies_lost = were_together && pause_ms == 2000;
        assert!(were_all_copies_lost || h.has(1, "key"), "seed {seed}");
    }
}

/// Two of three replicas restart empty, and the third is unreachable for a while.
#[test]
fn empty_nodes_stay_in_the_ring_while_the_last_replica_is_unreachable() {
    for seed in crate::sample(1..21) {
        let (mut h, ring) = written(seed, 3);
        h.start(1, &[1], false);
        h.start(2, &[1], false);
        advance_expecting_one_ring(&mut h, ring, 3000, seed);
        assert_eq!(h.rings(), BTreeSet::from([Some(ring)]), "seed {seed}: they rejoin");
        let cuts = [h.cut(&[3], &[1, 2]), h.cut(&[1, 2], &[3])];
        h.advance_ms([0, 700, 2000][usize::try_from(seed % 3).expect("small")]);
        h.start(1, &[1], false);
        advance_expecting_one_ring(&mut h, ring, 3000, seed);
        cuts.into_iter().for_each(|c| h.cluster.network().end(c));
        h.advance_ms(3000);
        assert_eq!(h.rings(), BTreeSet::from([Some(ring)]), "seed {seed}");
        salvage_partitions_without_quorum(&mut h);
        assert!(h.has(1, "key"), "seed {seed}");
    }
}

/// The last replica is unreachable until its member entry expires; the fact that there is data must remain.
#[test]
#[ignore = "slow"]
fn a_ring_that_had_keys_is_remembered_longer_than_its_members() {
    let (mut h, ring) = written(1, 3);
    h.start(1, &[1], false);
    h.start(2, &[1], false);
    // They have rejoined but hold no replica yet.
    h.until("they rejoin", |h| h.rings() == BTreeSet::from([Some(ring)]));
    let cuts = [h.cut(&[3], &[1, 2]), h.cut(&[1, 2], &[3])];
    h.advance_ms(2 * 3_600_000);
    assert_eq!(h.rings(), BTreeSet::from([Some(ring)]));
    h.start(1, &[1], false);
    h.advance_ms(3000);
    assert_eq!(h.rings(), BTreeSet::from([Some(ring)]), "a second ring");
    cuts.into_iter().for_each(|c| h.cluster.network().end(c));
    h.advance_ms(5000);
    assert_eq!(h.rings(), BTreeSet::from([Some(ring)]));
    salvage_partitions_without_quorum(&mut h);
    assert!(h.has(1, "key"));
}

/// The founder pauses before it has replicated anything, with a write acknowledged or about to be. The others
/// share one join list, so each could bootstrap a ring, and one of them restarts meanwhile.
#[test]
#[ignore = "slow, but in the gate"]
fn a_paused_founder_causes_no_second_ring() {
    for seed in crate::sample(1..161) {
        let mut h = Hosts::new(seed);
        let all = [1, 2, 3];
        let founder = h.start(1, &all, true);
        h.advance_ms(50);
        h.start(2, &all, false);
        h.start(3, &all, false);
        h.advance_ms(20);
        let put = h.put(1, if seed % 2 == 0 { "early" } else { "late" });
        h.advance_ms(if seed % 2 == 0 { 10 } else { 0 });
        let is_done = matches!(h.take(put), Some(Some(Reply::Changed { .. })));
        h.cluster.pause(founder);
        // The pauses include ones after which the founder is suspected but not yet declared dead.
        h.advance_ms(100 + seed / 4 * 25);
        if seed % 4 < 2 {
            h.start(3, &all, false);
        }
        h.advance_ms([1500, 8000, 20_000][usize::try_from(seed % 3).expect("small")]);
        h.put(2, "other");
        h.advance_ms(500);
        h.cluster.resume(founder).expect("no invariant is violated");
        h.advance_ms(5);
        h.write(1, "late");
        h.until("one ring", |h| h.is_fully_replicated(3));
        assert!(seed % 2 != 0 || !is_done || h.has(2, "early"), "seed {seed}: an acknowledged write is lost");
        assert!(h.has(2, "late"), "seed {seed}");
    }
}

#[test]
fn an_unknown_empty_founder_joins_the_ring_that_it_probes() {
    for seed in crate::sample(1..21) {
        let (mut h, ring) = written(seed, 3);
        let cuts = [h.cut(&[1], &[4]), h.cut(&[4], &[1])];
        h.start(4, &[4, 1], true);
        h.advance_ms(2000);
        assert_eq!(h.rings().len(), 2, "seed {seed}: it was told to bootstrap a ring");
        cuts.into_iter().for_each(|c| h.cluster.network().end(c));
        h.advance_ms(2000);
        assert_eq!(h.rings(), BTreeSet::from([Some(ring)]), "seed {seed}");
    }
}

/// A ring sends rejoin probes but never admits the node: its last member died, or it is unreachable.
#[test]
fn a_founder_keeps_serving_while_it_cannot_rejoin() {
    for seed in crate::sample(1..21) {
        let (mut h, ring) = written(seed, 3);
        let cut = h.cut(&[1], &[2, 3]);
        let back = h.cut(&[2, 3], &[1]);
        let founder = h.start(1, &[1], false);
        h.advance_ms(2000);
        h.cluster.network().end(back);
        h.advance_ms(2000);
        let serves = h.cluster.serving().iter().any(|n| n.id == founder);
        assert!(serves && h.rings().len() == 2, "seed {seed}: it has a ring until it is in the other one");
        h.cluster.network().end(cut);
        h.advance_ms(2000);
        assert_eq!(h.rings(), BTreeSet::from([Some(ring)]), "seed {seed}");
    }
}
