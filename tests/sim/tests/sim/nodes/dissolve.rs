//! Split brain between two rings with data: both report it, and an operator dissolves one of them. Concurrent
//! forced recoveries must not cause it.

use messages::{Reply, Request};
use sim::hosts::{Hosts, put};
use std::assert_matches;
use std::collections::BTreeMap;

/// Hosts 1 to 3 are one ring, hosts 4 and 5 another one whose founder knows the first, each with a key of its
/// own.
fn two_rings(seed: u64) -> Hosts {
    let mut h = Hosts::new(seed);
    h.start(1, &[1], true);
    h.write(1, "first");
    h.start(2, &[1], false);
    h.start(3, &[1], false);
    h.start(4, &[1], true);
    h.write(4, "second");
    h.start(5, &[4], false);
    h.until("both rings formed", |h| sizes(h) == [3, 2]);
    h.advance_ms(2000);
    h
}

/// The number of serving nodes in each ring, largest first.
fn sizes(h: &Hosts) -> Vec<usize> {
    let mut rings: BTreeMap<_, usize> = BTreeMap::new();
    for p in h.cluster.processes().filter(|p| p.is_serving()) {
        *rings.entry(p.ring).or_default() += 1;
    }
    let mut sizes: Vec<usize> = rings.into_values().collect();
    sizes.sort_unstable_by(|a, b| b.cmp(a));
    sizes
}

fn dissolve(h: &mut Hosts, host: u16, is_dry: bool) -> messages::api::DissolveReport {
    let node = h.at(host);
    let ring = h.cluster.processes().find(|p| p.me.id == node).and_then(|p| p.ring);
    let id = h.submit(host, Request::Dissolve { ring: ring.filter(|_| !is_dry) });
    match h.reply(id) {
        Some(Reply::Dissolved(report)) => *report,
        other => panic!("{other:?}"),
    }
}

fn status(h: &mut Hosts, host: u16) -> messages::api::NodeStatus {
    let id = h.submit(host, Request::Status);
    match h.reply(id) {
        Some(Reply::Status(status)) => *status,
        other => panic!("{other:?}"),
    }
}

#[test]
fn members_of_a_dissolved_ring_join_the_other_ring() {
    for seed in crate::sample(1..20) {
        let mut h = two_rings(seed);
        let report = dissolve(&mut h, 4, true);
        assert_eq!((report.members, report.keys), (2, 1), "seed {seed}: {report:?}");
        let (other, at) = report.other.expect("the first ring is reachable");
        assert_ne!(Some(other), report.ring);
        h.advance_ms(2000);
        assert_eq!(sizes(&h), [3, 2], "a dry run changes nothing");

        assert_eq!(dissolve(&mut h, 4, false).other.map(|o| o.0), Some(other), "{at}");
        h.until("one ring of five", |h| h.is_fully_replicated(5));
        for host in 1..=5 {
            assert!(h.has(host, "first"), "seed {seed}: every node serves the other ring's data");
            assert!(!h.has(host, "second"), "seed {seed}: the dissolved ring's data is gone");
            assert!(status(&mut h, host).is_fully_replicated, "seed {seed}, host {host}");
        }
        h.advance_ms(10_000);
        assert_eq!(status(&mut h, 4).foreign_ring, None, "the other ring is not foreign any more");
    }
}

#[test]
fn dissolve_requires_a_reachable_other_ring() {
    let mut h = two_rings(1);
    (1..=3).for_each(|host| h.crash(host));
    h.advance_ms(11_000);
    assert_eq!(dissolve(&mut h, 4, false).other, None);
    h.advance_ms(2000);
    assert_eq!(sizes(&h), [2], "the ring keeps serving");
    assert!(h.has(4, "second"));
}

/// Every request submitted before the dissolve gets a reply, including a pending leave.
#[test]
fn dissolve_answers_pending_requests() {
    let mut h = two_rings(3);
    let leave = h.submit(5, Request::Leave);
    let change = h.submit(5, put("second"));
    dissolve(&mut h, 4, false);
    h.until("one ring of five", |h| sizes(h) == [5]);
    assert_eq!(h.reply(leave), Some(Reply::Left { is_clean: false }));
    let changed = h.reply(change);
    assert_matches!(changed, Some(Reply::Failed(_) | Reply::Changed { .. }));
}

/// Two operators force recovery concurrently at different nodes. All nodes must then see the same data.
#[test]
fn two_salvages_at_once_leave_one_ring() {
    for seed in crate::sample(1..41) {
        let mut h = Hosts::ring(seed, 5);
        let keys: Vec<String> = (0..12).map(|i| format!("{seed}-{i}")).collect();
        keys.iter().for_each(|k| h.write(1, k));
        // No key lost all of its replicas, and some have one left.
        h.crash(4);
        h.crash(5);
        h.advance_ms(5000);
        let requests = [1, 2].map(|host| h.submit(host, Request::ForceRecovery { is_dry_run: false }));
        for id in requests {
            let reply = h.reply(id);
            assert_matches!(reply, Some(Reply::Recovered(_)));
        }
        h.until("the survivors are fully replicated", |h| h.is_fully_replicated(3));
        for key in &keys {
            assert!(h.has(3, key), "seed {seed}: {key} is lost though a replica was left");
            for (writer, reader) in [(1, 2), (2, 1)] {
                h.write(writer, &format!("{key} by {writer}"));
                assert!(h.has(reader, &format!("{key} by {writer}")), "seed {seed}: {key} is in two places");
            }
        }
    }
}
