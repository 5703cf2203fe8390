//! Bootstrap: how soon simultaneously started nodes accept a write, and which of them bootstraps the ring.

use core::time::Duration;
use messages::{Reply, Request, RequestId};
use sim::hosts::Hosts;
use sim::network::NetworkConditions;
use std::collections::BTreeSet;

/// The time from the start of three processes, the first of which names itself, to a write through the
/// second.
fn first_write(seed: u64) -> Duration {
    let mut h = Hosts::new(seed);
    h.cluster.network().set_conditions(NetworkConditions::reliable(Duration::from_millis(1)));
    let began = h.cluster.now();
    (1..=3).for_each(|host| {
        h.start(host, &[1], false);
    });
    loop {
        let id = h.put(2, "key");
        if let Some(Reply::Changed { .. }) = h.reply(id) {
            return h.cluster.now().since(began);
        }
        h.advance_ms(20);
    }
}

#[test]
fn three_nodes_started_at_once_take_a_write_within_a_second() {
    let mut all: Vec<(Duration, u64)> = (1..=200).map(|seed| (first_write(seed), seed)).collect();
    all.sort_unstable();
    println!("min {:?} median {:?} 95 % {:?} max {:?}", all[0], all[100], all[190], all[199]);
    assert!(all[199].0 <= Duration::from_secs(1), "the slowest, and its seed: {:?}", all[199]);
}

/// A ring whose joiners were just admitted and may have no replica yet.
fn just_bootstrapped(seed: u64) -> Hosts {
    let mut h = Hosts::new(seed);
    (1..=3).for_each(|host| {
        h.start(host, &[1, 2, 3], host == 1);
    });
    h.advance_ms(150);
    expect_one_ring(&h, seed);
    h
}

fn expect_one_ring(h: &Hosts, seed: u64) {
    let rings = h.rings();
    assert!(rings.len() == 1 && !rings.contains(&None), "seed {seed}: {rings:?}");
}

/// With one join list for all nodes, as the operations manual advises, exactly one ring is bootstrapped.
#[test]
fn nodes_that_name_themselves_and_each_other_bootstrap_one_ring() {
    for seed in crate::sample(1..61) {
        let mut h = Hosts::new(seed);
        let pause = [0, 1, 30, 200, 450, 890][usize::try_from(seed % 6).expect("it is small")];
        for host in 1..=5 {
            h.start(host, &[1, 2, 3], false);
            h.advance_ms(pause);
        }
        let mut seen = BTreeSet::new();
        for _ in 0..125 {
            h.advance_ms(10);
            seen.extend(h.rings());
        }
        seen.remove(&None);
        assert_eq!(seen.len(), 1, "seed {seed}: there was a second ring for a while");
        assert_eq!(h.rings(), seen, "seed {seed}: some nodes have not joined soon after the last start");
    }
}

#[test]
fn two_empty_rings_of_one_become_one_whichever_knows_the_other() {
    for seed in crate::sample(1..21) {
        let mut h = Hosts::new(seed);
        h.start(1, &[1], true);
        h.start(2, &[1], true);
        h.advance_ms(1000);
        assert_eq!(h.rings().len(), 1, "seed {seed}");
    }
}

/// The founder admits other nodes, crashes immediately and is restarted. No write was acknowledged, so the
/// ring must become writable without an operator.
#[test]
fn a_founder_that_dies_at_once_and_comes_back_needs_no_operator() {
    for seed in crate::sample(1..61) {
        let mut h = Hosts::new(seed);
        let known: &[u16] = if seed % 2 == 0 { &[1] } else { &[1, 2, 3] };
        h.start(1, known, true);
        h.start(2, known, false);
        h.start(3, known, false);
        h.until("the others have joined", |h| h.cluster.processes().all(|p| p.ring.is_some()));
        h.advance_ms(seed * 17 % 1000);
        h.crash(1);
        h.advance_ms([0, 20, 300, 1500][usize::try_from(seed / 2 % 4).expect("small")]);
        h.start(1, known, false);
        h.until("the ring is fully replicated", |h| h.is_fully_replicated(3));
        h.write(2, "key");
        assert!(h.has(1, "key"), "seed {seed}");
    }
}

/// All nodes join through host 1. It rejoined through a node that is now gone, so it bootstraps again.
#[test]
fn a_stranded_founder_bootstraps_again() {
    for seed in crate::sample(1..21) {
        let mut h = Hosts::new(seed);
        h.start(1, &[1], false);
        h.start(2, &[1], false);
        h.advance_ms(3000);
        h.start(1, &[1], false);
        h.advance_ms(1000);
        h.start(2, &[1], false);
        h.advance_ms(5000);
        expect_one_ring(&h, seed);
        h.write(2, "key");
        assert!(h.has(1, "key"), "seed {seed}");
    }
}

/// A joined node is asked to leave while the founder is down, and lingers for a pending request. It must not
/// admit new nodes to a ring that has no replicas.
#[test]
fn an_empty_leaving_node_admits_no_joiner_while_the_founder_is_down() {
    for seed in crate::sample(1..21) {
        let mut h = just_bootstrapped(seed);
        h.crash(1);
        h.put(2, "a");
        h.advance_ms(300);
        let leave = h.submit(2, Request::Leave);
        h.advance_ms(2000);
        h.start(1, &[1, 2, 3], false);
        for _ in 0..1300 {
            h.advance_ms(10);
            if h.take(leave).is_some() {
                h.start(2, &[1, 2, 3], false);
            }
        }
        h.until("one ring", |h| h.rings().len() == 1 && !h.rings().contains(&None));
        h.write(1, "new");
        assert!(h.has(3, "new"), "seed {seed}");
    }
}

/// All nodes are asked to stop, and a supervisor restarts each.
#[test]
fn all_nodes_restarted_at_once_are_a_new_ring_soon() {
    for seed in crate::sample(1..31) {
        let mut h = Hosts::ring(seed, 3);
        h.write(1, "old");
        h.advance_ms(seed * 7 % 100);
        let mut leaving: Vec<(u16, RequestId)> =
            (1..=3).map(|host| (host, h.submit(host, Request::Leave))).collect();
        (0..20).for_each(|i| {
            h.put(1 + u16::try_from(seed % 3).expect("small"), &format!("late-{i}"));
        });
        for _ in 0..900 {
            h.advance_ms(10);
            leaving.retain(|(host, id)| {
                let has_left = matches!(h.take(*id), Some(Some(Reply::Left { .. })));
                if has_left {
                    h.start(*host, &[1], false);
                }
                !has_left
            });
        }
        // Kill the nodes that have not stopped by themselves.
        for (host, _) in leaving {
            h.start(host, &[1], false);
        }
        h.until("a new ring", |h| h.is_fully_replicated(3));
        h.write(1, "new");
        assert!(h.has(2, "new"), "seed {seed}");
    }
}

/// The second node may learn of the third's membership before the founder does; those two are then a quorum.
#[test]
fn a_founder_that_is_cut_off_while_a_third_node_joins_bootstraps_no_second_ring() {
    let members = |h: &Hosts, host: u16| {
        let at = h.cluster.processes().filter(|p| p.me.id == h.at(host));
        at.flat_map(|p| p.machine.partitions()).map(|p| p.log.members().nodes.len()).sum::<usize>()
    };
    let mut behind = 0;
    for seed in crate::sample(0..8) {
        let mut h = Hosts::with(seed, dht::Config { partitions: 1, ..dht::Config::default() })
            .with_own_logs()
            .formed(2);
        h.start(3, &[1], false);
        while members(&h, 2) < 3 {
            h.step();
        }
        behind += usize::from(members(&h, 1) == 2);
        let cuts = [h.cut(&[1], &[2, 3]), h.cut(&[2, 3], &[1])];
        h.write(2, "key");
        h.advance_ms(5000);
        assert_eq!(h.rings().len(), 1, "seed {seed}");
        cuts.into_iter().for_each(|cut| h.cluster.network().end(cut));
        assert!(h.has(1, "key"), "seed {seed}");
    }
    assert!(behind > 0, "the founder was never the last to know");
}

#[test]
fn a_new_node_that_is_cut_off_from_an_empty_ring_creates_no_second_one() {
    let mut h = Hosts::ring(1, 3);
    h.start(4, &[1], false);
    while h.cluster.serving().len() < 4 {
        h.step();
    }
    let cuts = [h.cut(&[4], &[1, 2, 3]), h.cut(&[1, 2, 3], &[4])];
    h.write(1, "key");
    h.advance_ms(60_000);
    assert_eq!(h.rings().len(), 1);
    cuts.into_iter().for_each(|cut| h.cluster.network().end(cut));
    assert!(h.has(4, "key"));
}
