//! Routing by Chord lookups, and large rings.

use core::time::Duration;
use dht::Config;
use messages::{Message, Reply, Request};
use sim::hosts::{Hosts, PARTITIONS, durable_config, get, put};
use sim::network::{self, NetworkConditions};
use std::assert_matches;
use std::collections::BTreeSet;
use store::Key;

/// A ring with no leader cache and a successor list that covers little of it.
fn with_lookups() -> Config {
    Config { partitions: PARTITIONS, caches_leaders: false, successors: 6, ..Config::default() }
}

fn grow(h: &mut Hosts, count: u16, pause: u64) {
    for host in 1..=count {
        h.start(host, &[1.max(host / 2)], host == 1);
        h.advance_ms(pause);
    }
}

fn mute_chord(h: &mut Hosts) {
    h.cluster.network().mute_matching(|message| matches!(message, Message::Chord(_)));
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_ring_works_with_lookups_and_without_a_leader_cache() {
    for seed in crate::sample(3..5) {
        let mut h = Hosts::with(seed, with_lookups());
        grow(&mut h, 24, 100);
        let took = h.until("the ring formed", |h| h.is_fully_replicated(24));
        println!("seed {seed}: fully replicated {took:?} after the last join");
        h.advance_ms(3000);
        let keys: Vec<String> = (0..60).map(|i| format!("key-{i}")).collect();
        for (key, host) in keys.iter().zip((1..=24).cycle()) {
            h.write(host, key);
        }
        for host in [3, 11, 19] {
            h.crash(host);
            h.until("it was replaced", |h| h.cluster.replication_health(&BTreeSet::new()).is_settled());
        }
        (25..=28).for_each(|host| {
            h.start(host, &[2], false);
        });
        h.until("the new nodes have their replicas", |h| h.is_fully_replicated(25));
        for host in [1, 24, 28] {
            let took = h.time_to_read(host, &keys);
            println!("seed {seed}: host {host} read {} keys in {took:?}", keys.len());
        }
    }
}

/// While a partition has no leader, a restarted node cannot tell which members were replaced. It gives each
/// that has died meanwhile a new grace period, and expects partitions on those.
#[test]
#[ignore = "slow, but in the gate"]
fn only_a_lookup_routes_a_request_whose_holders_were_all_replaced() {
    let config = Config { partitions: 32, replace_after: Duration::from_secs(10), ..durable_config() };
    let mut h = Hosts::with(1, config).formed_durable(20);
    h.write(1, "key");
    let Reply::Located(location) = h.call(1, Request::Locate { key: Key::new(b"key") }) else {
        panic!("no location")
    };
    let holders: Vec<u16> =
        location.replicas.iter().filter_map(|(_, node)| Some(network::host((*node)?.addr))).collect();
    let gateway = (1..=20).find(|host| !holders.contains(host)).expect("some host has no replica");
    h.crash(gateway);
    for (left, host) in (16..19).rev().zip(holders) {
        h.crash(host);
        h.until("it was replaced", |h| h.is_fully_replicated(left));
    }
    let memberships = h.cluster.memberships();
    let needed = &memberships[&location.partition];
    let other = memberships.values().find(|m| m.nodes.iter().all(|n| !needed.contains(n.id)));
    let lost = other.expect("a partition has other members").nodes[..2].to_vec();
    lost.into_iter().for_each(|node| h.cluster.crash(node.id));
    h.advance_ms(3000);
    mute_chord(&mut h);
    h.restart(&[gateway]);
    h.advance_ms(2500);
    let id = h.submit(gateway, get("key"));
    h.advance_ms(1500);
    assert_eq!(h.take(id), None, "the member table has routed the request");
    h.heal();
    assert_matches!(h.reply(id), Some(Reply::Value { value: Some(_), .. }));
    let Reply::LookedUp(path) = h.call(gateway, Request::LookUp(location.partition)) else {
        panic!("no path")
    };
    assert!(h.cluster.memberships()[&location.partition].contains(path[path.len() - 1].id));
}

#[test]
fn a_target_member_without_its_replica_names_the_leader() {
    let config = Config { partitions: 64, replication_factor: 1, ..Config::default() };
    let mut h = Hosts::with(1, config).formed(1);
    h.write(1, "first");
    h.mute(&[1], &[2], "SnapshotChunk");
    h.mute(&[1], &[2], "LeaderHint");
    mute_chord(&mut h);
    h.start(2, &[1], false);
    h.advance_ms(3000);
    let reads: Vec<_> = (0..60).map(|i| h.submit(2, get(&format!("key-{i}")))).collect();
    assert!(reads.into_iter().all(|id| matches!(h.reply(id), Some(Reply::Value { .. }))));
}

#[test]
fn chord_rings_that_know_nothing_of_each_other_merge() {
    let mut h = Hosts::with(1, with_lookups());
    mute_chord(&mut h);
    grow(&mut h, 4, 1000);
    // Each node gives up its join, and then its first introductions.
    h.advance_ms(60_000);
    let successors = |h: &mut Hosts| [1, 2, 3, 4].map(|host| h.stats(host).chord.successors.len());
    assert_eq!(successors(&mut h), [0; 4]);
    h.heal();
    h.advance_ms(30_000);
    assert_eq!(successors(&mut h), [3; 4]);
}

struct Measurements {
    /// Time from the last join to full replication.
    converged_after: Duration,
    /// Messages per second that an idle node sends.
    idle_messages: f64,
    /// Messages per operation, with equal numbers of reads and writes.
    messages_per_op: f64,
}

/// Returns the reply to a request without advancing time beyond it.
fn at_once(h: &mut Hosts, host: u16, request: Request) -> Reply {
    let id = h.submit(host, request);
    loop {
        match h.take(id) {
            Some(reply) => return reply.expect("no node dies"),
            None => h.step(),
        }
    }
}

/// Measures a ring whose nodes all join within one minute.
fn measure(nodes: u16) -> Measurements {
    const OPERATIONS: u16 = 400;
    let f = |n: u64| f64::from(u32::try_from(n).expect("small"));
    // Keep the count low, because every replica is checked after every event.
    let partitions = u32::from(nodes).next_power_of_two().max(PARTITIONS);
    let mut h = Hosts::with(7, Config { partitions, ..Config::default() });
    grow(&mut h, nodes, 60_000 / u64::from(nodes));
    let joined_at = h.cluster.now();
    while !h.is_fully_replicated(usize::from(nodes)) {
        h.advance_ms(500);
        assert!(
            h.cluster.now().since(joined_at) < Duration::from_mins(1),
            "{:?}",
            h.cluster.replication_health(&BTreeSet::new())
        );
    }
    let whole_after = h.cluster.now().since(joined_at);
    h.advance_ms(20_000);
    let before = h.cluster.network().tally().sent;
    h.advance_ms(10_000);
    let idle = f(h.cluster.network().tally().sent - before) / 10.0 / f64::from(nodes);
    let kinds =
        ["Attempt", "AttemptReply", "Accept", "Accepted", "LeadershipCheck", "LeadershipCheckReply", "Chord"];
    let sent = |h: &mut Hosts| -> u64 {
        let counted = h.cluster.coverage().reached();
        kinds.iter().filter_map(|k| counted.get(format!("message {k}").as_str())).sum()
    };
    // Use near-zero latency, so that background messages are not attributed to the operations.
    h.cluster.network().set_conditions(NetworkConditions::reliable(Duration::from_micros(2)));
    h.advance_ms(1000);
    // The first pass is a warm-up, in which gateways find leaders and open client sessions.
    let work = |h: &mut Hosts| {
        for i in 0..OPERATIONS {
            let host = 1 + i % nodes.min(10);
            let key = format!("key-{}", i % 20);
            assert_matches!(at_once(h, host, put(&key)), Reply::Changed { .. });
            assert_matches!(at_once(h, host, get(&key)), Reply::Value { value: Some(_), .. });
        }
    };
    work(&mut h);
    let before = sent(&mut h);
    work(&mut h);
    let for_each = f(sent(&mut h) - before) / f(2 * u64::from(OPERATIONS));
    Measurements { converged_after: whole_after, idle_messages: idle, messages_per_op: for_each }
}

/// Prints the measurements of each size, and checks that they stay close to those of the first.
fn assert_messages_do_not_grow(sizes: &[u16]) {
    // In a small ring, the gateway is more often a member of the partition, which saves messages.
    const GROWTH_MAX: f64 = 1.25;
    println!("| nodes | fully replicated after | idle messages per node per second | per operation |");
    let mut smallest = None;
    for nodes in sizes {
        let Measurements { converged_after, idle_messages, messages_per_op } = measure(*nodes);
        println!("| {nodes} | {converged_after:.1?} | {idle_messages:.0} | {messages_per_op:.1} |");
        assert!(idle_messages < 150.0 && messages_per_op < 8.0, "{nodes} nodes send too many messages");
        let (idle_before, per_op_before) = *smallest.get_or_insert((idle_messages, messages_per_op));
        assert!(per_op_before > 0.0 && idle_before > 0.0, "no messages were counted");
        assert!(messages_per_op <= GROWTH_MAX * per_op_before, "an operation costs more with {nodes} nodes");
        assert!(idle_messages <= GROWTH_MAX * idle_before, "an idle node sends more among {nodes} nodes");
    }
}

#[test]
#[ignore = "slow"]
fn messages_per_operation_do_not_grow_with_the_ring() {
    assert_messages_do_not_grow(&[10, 60]);
}

/// A node that has promised other ballots since its last leadership check reply confirms a read with a vote.
/// Once that read is answered, the leader must stop asking for votes.
#[test]
fn no_node_is_asked_for_votes_once_a_read_is_answered() {
    for seed in crate::sample(0..5) {
        let mut h = Hosts::new(seed).with_own_logs().formed(3);
        let keys: Vec<String> = (0..20).map(|i| format!("key-{i}")).collect();
        keys.iter().for_each(|key| h.write(1, key));
        assert!(keys.iter().all(|key| h.has(1, key)));
        h.start(4, &[1], false);
        h.until("the ring is fully replicated", |h| h.is_fully_replicated(4));
        h.advance_ms(3000);
        let accepts = |h: &mut Hosts| h.cluster.coverage().reached().get("message Accept").copied();
        for key in &keys {
            h.write(1, key);
            h.advance_ms(1000);
            assert!(h.has(1, key));
            h.advance_ms(500);
            let before = accepts(&mut h);
            assert!(before.is_some());
            h.advance_ms(2000);
            assert_eq!(accepts(&mut h), before, "seed {seed}, {key}");
        }
    }
}

#[test]
#[ignore = "takes minutes: docs/design/testing.md has the command"]
fn three_hundred_nodes_join_within_a_minute() {
    assert_messages_do_not_grow(&[10, 100, 300]);
}

#[test]
#[ignore = "can take more than an hour: docs/design/testing.md has the command"]
fn a_thousand_nodes_join_within_a_minute() {
    assert_messages_do_not_grow(&[10, 1000]);
}
