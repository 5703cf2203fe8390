//! Rings whose nodes are full or nearly so, and that grow or shrink. All nodes get a part of the room that
//! there is.

use crate::nodes::placement::memberships;
use dht::Config;
use messages::{Failure, Reply, Request};
use sim::hosts::Hosts;
use sim::network::host;
use sim::workload::key_per_partition;
use std::assert_matches;
use store::{Change, Condition, Key, Value};

const MEMORY_BYTES: usize = 256 << 10;
const VALUE_BYTES: usize = 600;
const BATCH: usize = 20;

/// A ring, and the keys that it has accepted.
struct Filled {
    h: Hosts,
    config: Config,
    keys: Vec<String>,
    tried: usize,
}

fn put(key: Key) -> Request {
    let change = Change::Put { value: Value::bytes(&[7; VALUE_BYTES]), condition: Condition::Always };
    Request::Change { key, change }
}

/// A node gives away whole replicas, so a new node can only relieve as many others as it takes replicas.
fn config(nodes: u16) -> Config {
    let partitions = if nodes <= 8 { 64 } else { 256 };
    Config { partitions, memory_bytes_max: MEMORY_BYTES, ..Config::default() }
}

impl Filled {
    fn new(seed: u64, nodes: u16) -> Filled {
        Filled::of(Hosts::with(seed, config(nodes)).formed(nodes), config(nodes))
    }

    fn of(mut h: Hosts, config: Config) -> Filled {
        h.advance_ms(6000);
        Filled { h, config, keys: Vec::new(), tried: 0 }
    }

    fn hosts(&self) -> Vec<u16> {
        self.h.cluster.serving().iter().map(|n| host(n.addr)).collect()
    }

    /// The used share of each node's memory, the lowest first.
    fn percents(&self) -> Vec<usize> {
        let used = self.h.cluster.processes().map(|p| p.machine.memory_usage().live_bytes);
        let mut percents: Vec<usize> = used.map(|bytes| bytes * 100 / MEMORY_BYTES).collect();
        percents.sort_unstable();
        percents
    }

    /// Writes a batch of new keys, and returns how many were accepted.
    fn write_batch(&mut self) -> usize {
        let keys: Vec<String> = (self.tried..self.tried + BATCH).map(|n| format!("key {n}")).collect();
        let ids: Vec<_> = keys.iter().map(|key| self.h.submit(1, put(Key::new(key.as_bytes())))).collect();
        let before = self.keys.len();
        for (key, id) in keys.into_iter().zip(ids) {
            if matches!(self.h.reply(id), Some(Reply::Changed { .. })) {
                self.keys.push(key);
            }
        }
        self.tried += BATCH;
        self.keys.len() - before
    }

    /// Writes until the data would take this share of the memory of so many nodes.
    fn fill_to(&mut self, percent: usize, nodes: usize) {
        while self.percents().iter().sum::<usize>() < percent * nodes {
            assert_eq!(self.write_batch(), BATCH);
        }
        self.h.advance_ms(3000);
    }

    /// Writes until nearly all writes are refused, even after the nodes have had time to shed partitions.
    fn fill_up(&mut self) {
        loop {
            let before = self.keys.len();
            while self.write_batch() > 1 {
                // These nodes are so small that they fill faster than gossip reports it. A ring that has
                // overshot its limit by more than one node's memory cannot be relieved by one node.
                if self.percents().iter().any(|percent| *percent >= 90) {
                    self.h.advance_ms(50);
                }
            }
            if self.keys.len() - before <= 1 {
                break;
            }
            self.h.advance_ms(4000);
        }
        assert!(self.refusing_partitions() > 0, "{:?}", self.percents());
    }

    /// Writes to each partition and deletes the key again. Returns how many partitions are full.
    fn refusing_partitions(&mut self) -> usize {
        let (mut refusing, pause_ms) = (0, if self.h.at(1).is_durable() { 30 } else { 0 });
        for (_, key) in key_per_partition(&self.config, "probe") {
            match self.h.call(1, put(key.clone())) {
                Reply::Changed { .. } => {
                    let change = Change::Delete { condition: Condition::Always };
                    assert_matches!(self.h.call(1, Request::Change { key, change }), Reply::Changed { .. });
                }
                Reply::Failed(Failure::Full) => refusing += 1,
                other => panic!("a write was answered {other:?}"),
            }
            // Durable followers apply a deletion only after their leader's next tick, so faster writes would
            // fill them.
            self.h.advance_ms(pause_ms);
        }
        refusing
    }

    /// Demands that every partition takes writes, and that each node has a third of an even part of one
    /// node's memory.
    fn assert_relieved(&mut self) {
        let (percents, refusing) = (self.percents(), self.refusing_partitions());
        println!("{percents:?}");
        assert_eq!(refusing, 0, "{percents:?}");
        assert!(percents.iter().all(|percent| (100 - percent) * percents.len() * 3 >= 100), "{percents:?}");
    }

    /// Demands that the moves end, that no node reports a lack of room, and that no key is lost.
    fn assert_at_rest(&mut self) {
        let (hosts, mut before) = (self.hosts(), memberships(&self.h));
        for round in 0.. {
            assert!(round < 6, "replicas keep moving");
            self.h.advance_ms(10_000);
            if memberships(&self.h) == before {
                break;
            }
            before = memberships(&self.h);
        }
        assert!(self.h.is_fully_replicated(hosts.len()));
        for host in hosts {
            let status = self.h.status(host);
            assert_eq!(status.availability.replicas_refused, [], "{:?}", self.percents());
            assert_eq!((status.partitions_awaited, self.h.stats(host).partitions_misplaced), (0, 0));
        }
        for keys in self.keys.chunks(BATCH) {
            self.h.time_to_read(1, keys);
        }
        assert!(memberships(&self.h) == before, "replicas move again");
    }
}

fn one_node_relieves(nodes: u16) {
    let mut ring = Filled::new(nodes.into(), nodes);
    ring.fill_up();
    ring.h.start(nodes + 1, &[1], false);
    ring.h.advance_ms(20_000);
    ring.assert_relieved();
    ring.assert_at_rest();
}

#[test]
fn one_node_relieves_a_full_ring_of_seven() {
    one_node_relieves(7);
}

#[test]
#[ignore = "slow, but in the gate"]
fn one_node_relieves_a_full_ring_of_four_or_ten() {
    [4, 10].into_iter().for_each(one_node_relieves);
}

#[test]
#[ignore = "slow"]
fn one_node_relieves_a_full_ring_of_any_size() {
    (4..=20).for_each(one_node_relieves);
}

#[test]
#[ignore = "slow"]
fn one_node_relieves_a_full_durable_ring() {
    let mut ring = Filled::of(Hosts::with(1, config(10)).formed_durable(10), config(10));
    ring.fill_up();
    ring.h.start_durable(11, &[1]);
    ring.h.advance_ms(20_000);
    ring.assert_relieved();
    ring.assert_at_rest();
}

#[test]
#[ignore = "slow"]
fn a_full_ring_is_relieved_although_a_node_pauses_meanwhile() {
    // The shortest pause ends before the node is declared dead. Host 11 is the new node.
    for (paused, after_ms, pause_ms) in [(4, 300, 700), (7, 2000, 5000), (11, 1500, 3000)] {
        let mut ring = Filled::new(paused.into(), 10);
        ring.fill_up();
        ring.h.start(11, &[1], false);
        ring.h.advance_ms(after_ms);
        let node = ring.h.at(paused);
        ring.h.cluster.pause(node);
        ring.h.advance_ms(pause_ms);
        ring.h.cluster.resume(node).unwrap();
        ring.h.advance_ms(25_000);
        ring.assert_relieved();
        ring.assert_at_rest();
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_ring_that_shrinks_to_80_percent_ends_without_a_finding() {
    let mut ring = Filled::new(1, 10);
    ring.fill_to(80, 7);
    [3, 4, 8].into_iter().for_each(|host| ring.h.leave(host));
    ring.h.advance_ms(15_000);
    assert_eq!(ring.h.status(1).availability.replicas_refused, [], "{:?}", ring.percents());
    ring.assert_at_rest();
    assert_eq!(ring.refusing_partitions(), 0);
}

#[test]
#[ignore = "slow"]
fn after_many_leaves_no_node_stays_far_below_the_full_ones() {
    let mut ring = Filled::new(1, 20);
    ring.fill_to(30, 10);
    // Those that remain are close together, so their arcs are very unequal.
    let mut by_position: Vec<u16> = ring.hosts();
    by_position.sort_by_key(|host| ring.h.member(1, *host).info.position);
    let first = by_position.iter().position(|host| *host == 1).unwrap();
    by_position.rotate_left(first);
    by_position[10..].iter().for_each(|host| ring.h.leave(*host));
    ring.h.advance_ms(3000);
    let uneven = ring.percents();
    assert!(uneven[0] * 4 < uneven[9] * 3, "{uneven:?}");

    while ring.write_batch() == BATCH {}
    ring.h.advance_ms(15_000);
    let percents = ring.percents();
    assert!(percents[9] - percents[0] <= 8, "{uneven:?} has become {percents:?}");
    ring.fill_up();
    assert!(ring.percents()[0] >= 95, "{:?}", ring.percents());
}
