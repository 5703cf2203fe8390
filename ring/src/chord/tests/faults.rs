//! The ring must converge after node failures, message loss and network partitions.

use super::net::Net;
use crate::chord::{ChordConfig, Peer};
use core::time::Duration;

/// The number of random schedules per run. Thousands take a minute or two.
const SEEDS: u64 = 100;
const SECOND: Duration = Duration::from_secs(1);

/// A converged ring with short successor lists, so that a few nodes are enough to exercise fingers and gaps.
fn ring(seed: u64, nodes: usize) -> Net {
    let mut net = Net::new(seed, ChordConfig { successors: 6, ..ChordConfig::default() });
    let position = net.random_position();
    net.start(position);
    for _ in 1..nodes {
        let position = net.random_position();
        net.join(position, 0);
    }
    assert!(
        net.run_until_converged(SECOND * 60).is_some(),
        "seed {seed}: {:?} of {nodes} wrong",
        net.count_wrong()
    );
    net
}

#[test]
fn concurrent_joins_through_one_host_converge() {
    for nodes in 1..40 {
        ring(nodes, usize::try_from(nodes).expect("small"));
    }
}

#[test]
fn nodes_can_share_a_position() {
    let mut net = ring(1, 4);
    let position = net.machines[2].chord.me().position;
    net.join(position, 0);
    net.join(position, 1);
    assert!(net.run_until_converged(SECOND * 10).is_some(), "{:?}", net.count_wrong());
}

#[test]
fn the_ring_recovers_when_adjacent_nodes_fail() {
    for nodes in [2, 3, 5, 7, 8, 30] {
        for dead in 1..6.min(nodes) {
            let mut net = ring(3, nodes);
            net.run(SECOND * 30);
            let order = net.order();
            for peer in &order[..dead] {
                let nth = net.machines.iter().position(|m| m.chord.me() == *peer).expect("it is there");
                net.crash(nth);
            }
            let took = net.run_until_converged(SECOND * 60);
            assert!(took.is_some(), "{dead} of {nodes}: {:?}", net.count_wrong());
        }
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn lookups_route_around_failed_nodes() {
    let mut net = ring(5, 200);
    net.run(SECOND * 60);
    for nth in 0..200 {
        if net.random(5) == 0 {
            net.crash(nth);
        }
    }
    let order = net.order();
    for _ in 0..500 {
        let from = order[net.random(order.len())];
        let nth = net.machines.iter().position(|m| m.chord.me() == from).expect("it is there");
        let position = net.random_position();
        net.with(nth, |chord, now| chord.lookup(now, position));
    }
    net.run(SECOND * 5);
    assert_eq!((net.found.len(), net.failed), (500, 0));
    let is_right = |(_, position, successors, _): &&(u64, u128, Vec<Peer>, u32)| {
        let live = order.iter().min_by_key(|p| p.rank_from(*position)).expect("a live node");
        successors.iter().find(|p| order.contains(p)) == Some(live)
    };
    let right = net.found.iter().filter(is_right).count();
    assert!(right >= 490, "{right} of 500 lookups return the first live successor");
}

#[test]
fn a_graceful_leave_updates_the_neighbours_immediately() {
    for nodes in [2, 3, 8, 30] {
        let mut net = ring(4, nodes);
        net.run(SECOND * 30);
        net.with(1, |chord, _| chord.leave());
        net.run(SECOND / 10);
        net.crash(1);
        assert_eq!(net.count_wrong().0, 0, "{nodes}");
        assert!(net.run_until_converged(SECOND * 10).is_some(), "{nodes}: {:?}", net.count_wrong());
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_ring_merges_after_a_network_partition() {
    for nodes in [2, 3, 4, 5, 6, 7, 8, 12, 40, 100] {
        for seed in 0..4 {
            let mut net = ring(seed, nodes);
            for nth in 0..nodes {
                net.machines[nth].side = u8::from(net.random(2) == 1);
            }
            net.machines[0].side = 0;
            net.machines[1].side = 1;
            net.run(SECOND * 60);
            for machine in &mut net.machines {
                machine.side = 0;
            }
            let took = net.run_until_converged(SECOND * 120);
            assert!(took.is_some(), "{nodes} nodes, seed {seed}: {:?}", net.count_wrong());
        }
    }
}

#[test]
fn separate_rings_merge_after_one_introduction() {
    for nodes in [2, 4, 7, 20, 60] {
        for seed in 0..6 {
            let mut net = ring(seed, nodes);
            let position = net.random_position();
            let founder = net.start(position);
            for _ in 0..net.random(nodes) {
                let position = net.random_position();
                net.join(position, founder);
            }
            net.run(SECOND * 30);
            let peer = net.machines[founder].chord.me();
            net.with(0, |chord, now| chord.introduce(now, peer));
            let took = net.run_until_converged(SECOND * 120);
            assert!(took.is_some(), "{nodes} nodes, seed {seed}: {:?}", net.count_wrong());
        }
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn the_ring_converges_once_faults_stop() {
    for seed in 0..SEEDS {
        let mut net = Net::new(seed, ChordConfig { successors: 6, ..ChordConfig::default() });
        net.loss = [0, 50, 200, 300][net.random(4)];
        net.delay = SECOND * [0, 1, 20][net.random(3)];
        let position = net.random_position();
        net.start(position);
        let most = 3 + net.random(40);
        for _ in 0..most * 3 {
            let pause = net.random(2000);
            net.run(Duration::from_millis(u64::try_from(pause).expect("small")));
            let up: Vec<usize> = (0..net.machines.len()).filter(|n| net.machines[*n].is_up).collect();
            let one = up[net.random(up.len())];
            match net.random(7) {
                0 if one > 0 => net.crash(one),
                1 if one > 0 => {
                    net.with(one, |chord, _| chord.leave());
                    net.crash(one);
                }
                2 => {
                    let other = up[net.random(up.len())];
                    let lost = net.machines[other].chord.me().node.id;
                    net.with(one, |chord, now| chord.peer_lost(now, lost));
                }
                // Partition the network, or heal it.
                3 => {
                    let sides = 1 + net.random(2);
                    for nth in 1..net.machines.len() {
                        net.machines[nth].side = u8::from(net.random(sides) == 1);
                    }
                }
                _ if up.len() < most => {
                    let position = net.random_position();
                    net.join(position, one);
                }
                _ => {}
            }
        }
        (net.loss, net.delay) = (0, Duration::ZERO);
        net.machines.iter_mut().for_each(|m| m.side = 0);
        let took = net.run_until_converged(SECOND * 180);
        assert!(took.is_some(), "seed {seed}: {:?} of {} wrong", net.count_wrong(), net.order().len());
    }
}
