//! A memory-only ring is split at its first node, which restarts and creates a second ring. That one yields,
//! and the keys of the older ring survive any order of restarts.

use messages::api::backup::{BackupError, BackupReply, BackupRequest};
use messages::api::{Closure, Phase};
use messages::partition_set::PartitionSet;
use messages::{Failure, Reply, Request};
use ring::RingId;
use sim::hosts::{Hosts, get, put};
use sim::network::FaultId;
use std::assert_matches;

const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];
const ORDERS: [[u16; 3]; 6] = [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]];

/// Hosts 2 and 3 have the older ring, which this returns. Host 1 is cut off, and has a second ring with a
/// key.
fn split(seed: u64) -> (Hosts, RingId, FaultId) {
    let mut h = Hosts::ring(seed, 3);
    KEYS.iter().for_each(|key| h.write(2, key));
    let older = h.cluster.ring().expect("it formed");
    let cut = h.separate(&[1], &[2, 3, 4]);
    h.start(1, &[1], false);
    h.write(1, "accidental");
    h.advance_ms(3000);
    assert_eq!(h.rings().len(), 2, "seed {seed}");
    (h, older, cut)
}

/// Like `Hosts::until`, for a condition that asks the nodes.
fn wait(h: &mut Hosts, what: &str, condition: impl Fn(&mut Hosts) -> bool) {
    for _ in 0..600 {
        if condition(h) {
            return;
        }
        h.advance_ms(100);
    }
    panic!("{what}: not within a minute");
}

fn wait_yielded(h: &mut Hosts, host: u16, to: RingId) {
    wait(h, "it yields", |h| h.status(host).availability.closure == Some(Closure::Yielded { to }));
}

fn stop(h: &mut Hosts, host: u16) {
    let id = h.submit(host, Request::Stop);
    assert_matches!(h.reply(id), Some(Reply::Stopped(_)));
    h.advance_ms(100);
}

/// Restarts a host as an orchestrator does, which goes on when the node is ready.
fn restart(h: &mut Hosts, host: u16, is_graceful: bool) {
    if is_graceful {
        stop(h, host);
    }
    h.start(host, &[1], false);
    wait(h, "the restarted node is ready", |h| {
        let status = h.status(host);
        status.is_serving() && status.is_filled()
    });
}

fn assert_survived(h: &mut Hosts, older: RingId, hosts: &[u16], case: &str) {
    for host in hosts {
        assert_eq!(h.status(*host).ring, Some(older), "{case}: host {host}");
        assert!(KEYS.iter().all(|key| h.has(*host, key)), "{case}: host {host}");
    }
}

fn restart_in_every_order(is_graceful: bool) {
    for seed in crate::sample(1..6) {
        for (order, has_files) in ORDERS.into_iter().flat_map(|order| [(order, false), (order, true)]) {
            let (mut h, older, cut) = split(seed);
            h.reconnect(cut);
            // With members files, the first restart may even come before the rings have met.
            if !has_files {
                wait_yielded(&mut h, 1, older);
            }
            for host in order {
                let members = h.cluster.processes().filter(|p| has_files && p.ring == Some(older));
                h.cluster.config_mut().former_members = members.map(|p| p.me).collect();
                restart(&mut h, host, is_graceful);
            }
            let case = format!("seed {seed}, order {order:?}, files: {has_files}");
            assert_survived(&mut h, older, &[1, 2, 3], &case);
        }
    }
}

#[test]
fn the_older_ring_survives_kills_in_every_order() {
    restart_in_every_order(false);
}

#[test]
fn the_older_ring_survives_stops_in_every_order() {
    restart_in_every_order(true);
}

#[test]
fn the_older_ring_survives_restarts_that_begin_before_the_network_heals() {
    for is_graceful in [false, true] {
        let (mut h, older, cut) = split(1);
        [2, 3].into_iter().for_each(|host| restart(&mut h, host, is_graceful));
        h.reconnect(cut);
        wait_yielded(&mut h, 1, older);
        [3, 2].into_iter().for_each(|host| restart(&mut h, host, is_graceful));
        assert_survived(&mut h, older, &[2, 3], &format!("graceful: {is_graceful}"));
    }
}

#[test]
fn a_node_that_has_yielded_serves_nobody_and_keeps_its_keys_until_it_is_dissolved() {
    let (mut h, older, cut) = split(1);
    h.reconnect(cut);
    wait_yielded(&mut h, 1, older);
    let closed = Failure::Closed(Closure::Yielded { to: older });
    let cut = h.isolate(1);
    h.advance_ms(40_000);
    for request in [get("a"), get("accidental"), put("a")] {
        assert_eq!(h.call(1, request), Reply::Failed(closed.clone()));
    }
    let status = h.status(1);
    assert!(!status.is_serving() && status.keys == 1, "{status:?}");
    let mut backup = |request| h.call(1, Request::Backup(Box::new(request)));
    assert_eq!(backup(BackupRequest::Begin), Reply::Backup(Box::new(Err(BackupError::Failed(closed)))));
    let partial = backup(BackupRequest::BeginPartial { skipped: PartitionSet::default() });
    assert_matches!(&partial, Reply::Backup(result) if result.is_ok());

    h.reconnect(cut);
    h.start(4, &[1], false);
    wait(&mut h, "a new node is sent to the older ring", |h| h.status(4).ring == Some(older));
    wait(&mut h, "the rings are in contact", |h| h.status(1).foreign_ring == Some(older));
    h.submit(1, Request::Dissolve { ring: status.ring });
    h.until("one ring of four", |h| h.is_fully_replicated(4));
    assert_survived(&mut h, older, &[1, 4], "dissolved");
}

#[test]
fn a_node_that_joins_just_before_the_older_ring_is_heard_yields_too() {
    let (mut h, older, cut) = split(1);
    h.start(5, &[1], false);
    wait(&mut h, "it joins the second ring", |h| h.status(5).is_filled());
    h.reconnect(cut);
    [1, 5].into_iter().for_each(|host| wait_yielded(&mut h, host, older));
    [2, 3, 5].into_iter().for_each(|host| restart(&mut h, host, false));
    assert_survived(&mut h, older, &[2, 3, 5], "late joiner");
}

#[test]
fn an_established_ring_does_not_yield() {
    let (mut h, older, cut) = split(1);
    h.start(5, &[1], false);
    h.advance_ms(40_000);
    h.reconnect(cut);
    h.advance_ms(5000);
    assert_eq!(h.status(1).foreign_ring, Some(older));
    assert!(h.has(1, "accidental") && h.has(5, "accidental"));
}

#[test]
fn a_lone_node_does_not_yield_to_a_ring_that_only_lists_its_address() {
    let mut h = Hosts::new(1);
    h.start(1, &[1], true);
    h.write(1, "first");
    let cut = h.isolate(1);
    h.start(2, &[1], true);
    h.write(2, "second");
    h.reconnect(cut);
    h.advance_ms(5000);
    for (host, key) in [(1, "first"), (2, "second")] {
        let status = h.status(host);
        assert!(status.phase == Phase::Member && status.foreign_ring.is_some(), "{status:?}");
        assert!(h.has(host, key));
    }
}

#[test]
fn a_restored_ring_does_not_yield_to_the_rest_of_its_predecessor() {
    let mut h = Hosts::ring(1, 3);
    h.write(2, "a");
    let older = h.cluster.ring();
    h.crash(2);
    let cut = h.isolate(1);
    h.start(1, &[1], false);
    wait(&mut h, "it creates a ring", |h| h.status(1).is_serving());
    h.advance_ms(1000);
    let mut step = |request| match h.call(1, Request::Backup(Box::new(request))) {
        Reply::Backup(result) => (*result).expect("the step succeeds"),
        other => panic!("{other:?}"),
    };
    let begun = step(BackupRequest::BeginRestore { backup: 1, first_version: 1 << 50 });
    let BackupReply::RestoreBegun { restore, .. } = begun else { panic!("{begun:?}") };
    step(BackupRequest::FinishRestore { restore });
    h.write(1, "restored");
    h.reconnect(cut);
    wait(&mut h, "the rings are in contact", |h| h.status(1).foreign_ring == older);
    h.advance_ms(5000);
    assert_eq!(h.status(1).availability.closure, None);
    assert!(h.has(1, "restored"));
}

#[test]
fn a_ring_that_has_yielded_opens_again_if_the_older_one_is_dissolved() {
    let (mut h, older, cut) = split(1);
    h.reconnect(cut);
    wait_yielded(&mut h, 1, older);
    let younger = h.status(1).ring;
    wait(&mut h, "the rings are in contact", |h| h.status(2).foreign_ring == younger);
    h.submit(2, Request::Dissolve { ring: Some(older) });
    h.until("one ring of three", |h| h.is_fully_replicated(3));
    assert!(h.status(1).is_serving() && h.has(2, "accidental") && !h.has(1, "a"));
}
