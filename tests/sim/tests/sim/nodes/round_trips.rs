//! The round trips of each operation, between three nodes that are 80 ms apart. `docs/performance.md` lists
//! them.

use core::time::Duration;
use messages::api::{TxOutcome, TxRequest};
use messages::tx::Step;
use messages::{Reply, Request};
use ring::{Partitions, Space};
use sim::hosts::{Hosts, PARTITIONS, durable_config, get, put};
use sim::network::NetworkConditions;
use store::{Change, Key, Value};

const ROUND_TRIP: Duration = Duration::from_millis(80);

/// One key of each partition.
fn keys() -> Vec<String> {
    let partitions = Partitions::new(Space::new(3).expect("valid"), PARTITIONS).expect("valid");
    let key_in = |id| (0..).map(|i| format!("key-{i}")).find(|key| partitions.locate(key.as_bytes()).0 == id);
    partitions.all().filter_map(key_in).collect()
}

/// Sends the requests from each host, one at a time, and returns the most round trips that any of them took.
fn round_trips_max(h: &mut Hosts, requests: impl Fn() -> Vec<Request>) -> u128 {
    h.cluster.network().set_conditions(NetworkConditions::reliable(Duration::from_micros(2)));
    h.delay(&[1, 2, 3], ROUND_TRIP / 2);
    let mut most = 0;
    for host in 1..=3 {
        // The previous host acknowledges its decisions meanwhile. A read would wait for those entries.
        h.advance_ms(11_000);
        for request in requests() {
            h.advance_ms(300);
            let (began, id) = (h.cluster.now(), h.submit(host, request));
            match h.reply(id) {
                Some(Reply::Changed { .. } | Reply::Value { .. }) => {}
                Some(Reply::Transacted(t)) if matches!(t.outcome, TxOutcome::Committed(_)) => {}
                other => panic!("{other:?}"),
            }
            // Syncs and timers add less than a quarter of a round trip.
            let took = h.cluster.now().since(began).saturating_sub(ROUND_TRIP / 4);
            most = most.max(took.as_micros().div_ceil(ROUND_TRIP.as_micros()));
        }
    }
    most
}

fn writes() -> Vec<Request> {
    keys().iter().map(|key| put(key)).collect()
}

fn reads() -> Vec<Request> {
    keys().iter().map(|key| get(key)).collect()
}

/// Transactions that add to two numbers. No two of them share a partition.
fn transfers() -> Vec<Request> {
    let add = |key: &String| Step {
        key: Key::new(key.as_bytes()),
        change: Some(Change::AddOnNumber { by: Value::int(1) }),
    };
    let transfer = |pair: &[String]| TxRequest {
        steps: pair.iter().map(add).collect(),
        commit: true,
        ..TxRequest::default()
    };
    keys().chunks(2).map(|pair| Request::Transact(Box::new(transfer(pair)))).collect()
}

/// A node's first write to a partition, a later one, a read, a first transaction and a later one.
fn count(ring: fn(u64, u16) -> Hosts) -> [u128; 5] {
    let (mut plain, mut transactional) = (ring(1, 3), ring(2, 3));
    [
        round_trips_max(&mut plain, writes),
        round_trips_max(&mut plain, writes),
        round_trips_max(&mut plain, reads),
        round_trips_max(&mut transactional, transfers),
        round_trips_max(&mut transactional, transfers),
    ]
}

#[test]
fn memory_only_nodes_take_one_round_trip_even_for_a_first_write_and_two_for_a_later_transaction() {
    assert_eq!(count(|seed, count| Hosts::new(seed).with_own_logs().formed(count)), [1, 1, 1, 3, 2]);
}

#[test]
fn durable_nodes_take_as_many_round_trips_as_memory_only_ones() {
    // The time of a sync has a heavy tail, which must not pass for a round trip.
    let ring = |seed, count| {
        Hosts::with_sync_latency(seed, durable_config(), Duration::from_micros(100))
            .with_own_logs()
            .formed_durable(count)
    };
    assert_eq!(count(ring), [1, 1, 1, 3, 2]);
}

#[test]
fn a_later_transaction_takes_one_round_trip_in_a_shared_log() {
    // The partitions join while the nodes are still near each other.
    assert_eq!(count(|seed, count| Hosts::new(seed).formed(count)), [1, 1, 1, 2, 1]);
}
