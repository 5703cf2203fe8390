//! TTLs and leases against a node's clock, to the millisecond: one node, driven directly.

use core::time::Duration;
use dht::{Config, DhtNode};
use messages::{Request, RequestId};
use ring::{NodeId, NodeRef, Time};
use sim::network::address;
use store::{Change, CollectionEdit, Condition, Key, LeaseId, Value};

const TTL: Duration = Duration::from_secs(5);

struct SingleNode {
    node: DhtNode,
    clock: Time,
}

impl SingleNode {
    /// A node with one key and one lease, both with the same TTL from now.
    fn new(config: Config) -> SingleNode {
        let me = NodeRef { id: NodeId(1), addr: address(1) };
        let node = DhtNode::new(Config { partitions: 4, ..config }, me, None, 1, Time(0));
        let mut single = SingleNode { node, clock: Time(0) };
        single.submit(Request::Start { seeds: Vec::new(), skip_probation: true, replication_factor: None });
        single.run(Duration::from_secs(30));
        let change = Change::PutFor { value: Value::int(1), condition: Condition::Always, ttl_ms: 5000 };
        single.submit(Request::Change { key: Key::new(b"k"), change });
        let edit = CollectionEdit::Grant { lease: LeaseId(7), ttl_s: TTL.as_secs() };
        single.submit(Request::Edit { collection: Key::new(b"c"), edit });
        single
    }

    fn submit(&mut self, request: Request) {
        self.node.handle_request(self.clock, RequestId(1), request);
        while self.node.poll_effect().is_some() {}
    }

    fn fire_timer(&mut self) {
        if self.node.next_timeout().is_some_and(|at| at <= self.clock) {
            self.node.handle_timeout(self.clock);
            while self.node.poll_effect().is_some() {}
        }
    }

    /// Real time passes, and every timer fires on time.
    fn run(&mut self, time: Duration) {
        for _ in 0..time.as_millis() {
            self.clock = self.clock + Duration::from_millis(1);
            self.fire_timer();
        }
    }

    /// The clock moves without the node being called.
    fn jump(&mut self, by: Duration) {
        self.clock = self.clock + by;
        self.fire_timer();
    }

    fn keys_and_leases(&self) -> (usize, usize) {
        let keys = self.node.partitions().map(|p| p.records.len()).sum();
        (keys, self.node.partitions().map(|p| p.records.collections().lease_count()).sum())
    }
}

#[test]
fn clock_jumps_take_nothing_from_a_ttl_or_a_lease() {
    let rare_pings = Config { ping_interval: Duration::from_secs(5), ..Config::default() };
    for (config, jumps, by_s) in
        [(Config::default(), 1, 3600), (Config::default(), 20, 1), (rare_pings, 1, 2)]
    {
        let mut single = SingleNode::new(config);
        let pause = Duration::from_millis(2);
        for _ in 0..jumps {
            single.jump(Duration::from_secs(by_s));
            single.run(pause);
        }
        single.run(TTL - pause * jumps - Duration::from_millis(1));
        assert_eq!(single.keys_and_leases(), (1, 1), "1 ms before the TTL, after {jumps} jumps of {by_s} s");
        // The time between the last call and each jump is not counted.
        single.run(pause * jumps);
        assert_eq!(single.keys_and_leases(), (0, 0), "just after the TTL, after {jumps} jumps of {by_s} s");
    }
}

#[test]
fn keys_and_leases_expire_on_a_node_whose_every_timer_is_late() {
    let mut single = SingleNode::new(Config::default());
    for _ in 0..200 {
        single.jump(Duration::from_secs(1));
    }
    assert_eq!(single.keys_and_leases(), (0, 0));
}
