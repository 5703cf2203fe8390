//! A node with little memory beside nodes with much.

use dht::Config;
use messages::{Failure, Reply, Request};
use sim::hosts::Hosts;
use sim::topology::Topology;
use sim::workload::keys_in;
use store::{Change, Condition, Key, Value};

const SMALL_BYTES: usize = 1 << 20;
const VALUE_BYTES: usize = 8 << 10;

/// A ring whose host 1 has an eighth of the others' memory.
fn ring(count: u16) -> Hosts {
    let config = Config { memory_bytes_max: SMALL_BYTES, shed_above_per_mille: 1000, ..Config::default() };
    let mut h = Hosts::with(1, Config { partitions: 32, ..config });
    h.cluster.set_topology(Topology { zones: Vec::new(), sizes: vec![8, 1, 8, 8, 8, 8] });
    h.cluster.set_records_check_interval(4096);
    let mut h = h.formed(count);
    h.advance_ms(3000);
    h
}

fn put(key: &str) -> Request {
    let change = Change::Put { value: Value::bytes(&[1; VALUE_BYTES]), condition: Condition::Always };
    Request::Change { key: Key::new(key.as_bytes()), change }
}

/// Writes the keys through the large nodes, eight at a time. Returns the number of refusals for lack of
/// memory.
fn load(h: &mut Hosts, keys: &[String]) -> usize {
    let mut refused = 0;
    for some in keys.chunks(8) {
        let ids: Vec<_> =
            some.iter().zip([2, 3].repeat(4)).map(|(key, host)| h.submit(host, put(key))).collect();
        refused += ids.into_iter().filter(|id| h.reply(*id) == Some(Reply::Failed(Failure::Full))).count();
    }
    refused
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_bulk_load_fills_a_small_node_up_to_its_limit_and_no_further() {
    for count in [3, 5] {
        let mut h = ring(count);
        // With keys in all partitions, a large node could be full first.
        let (held, config) = (Vec::from_iter(h.node(1).partitions().map(|p| p.id)), &*h.cluster.config_mut());
        let keys = (0..400)
            .zip(held.iter().cycle())
            .filter_map(|(n, id)| keys_in(config, *id, format!("key {n}")).next());
        let keys = Vec::from_iter(keys.map(|key| String::from_utf8_lossy(key.as_bytes()).into_owned()));
        let refused = load(&mut h, &keys);
        let bytes = h.node(1).memory_usage().live_bytes;
        let expected = SMALL_BYTES * 9 / 10..SMALL_BYTES + 8 * VALUE_BYTES;
        assert!(refused > 0 && expected.contains(&bytes), "{count} nodes: {bytes} bytes, {refused} refusals");
    }
}

#[test]
fn overwrites_use_up_no_room_of_a_small_node() {
    let mut h = ring(3);
    let (began, keys) = (h.cluster.now(), Vec::from_iter((0..400).map(|n| format!("key {}", n % 64))));
    assert_eq!(load(&mut h, &keys), 0);
    assert!(h.cluster.now().since(began).as_secs() < 3, "the writes have waited for reports");
}
