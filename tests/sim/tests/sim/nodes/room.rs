//! Replicas that do not fit into the memory of the node that should take them.

mod relief;
mod small_members;

use dht::Config;
use messages::{Message, Reply, Request};
use paxos::{PaxosBody, PaxosMessage};
use ring::PartitionId;
use sim::hosts::Hosts;
use std::assert_matches;
use store::{Change, Condition, Key, SnapshotChunk, Value};

pub(crate) const MEMORY_BYTES: usize = 1 << 20;

pub(crate) fn config(replication_factor: u8) -> Config {
    Config {
        partitions: 64,
        replication_factor,
        memory_bytes_max: MEMORY_BYTES,
        shed_above_per_mille: 1000,
        snapshot_chunk_bytes_max: 4 << 10,
        ..Config::default()
    }
}

fn data_bytes(h: &Hosts, host: u16) -> usize {
    h.node(host).partitions().map(|p| p.records.bytes()).sum()
}

/// Writes until some node has used this share of its memory, and returns the keys.
pub(crate) fn fill(h: &mut Hosts, percent: usize) -> Vec<String> {
    let mut keys = Vec::new();
    let fullest_bytes = |h: &Hosts| {
        h.cluster
            .processes()
            .map(|p| p.machine.partitions().map(|p| p.records.bytes()).sum())
            .max()
            .unwrap_or(0)
    };
    while fullest_bytes(h) < MEMORY_BYTES * percent / 100 {
        keys.push(format!("key {}", keys.len()));
        let change = Change::Put { value: Value::string(&"x".repeat(2000)), condition: Condition::Always };
        let reply = h.call(1, Request::Change { key: Key::new(keys[keys.len() - 1].as_bytes()), change });
        assert_matches!(reply, Reply::Changed { .. });
    }
    h.advance_ms(2000);
    keys
}

#[test]
#[ignore = "slow, but in the gate"]
fn the_replacement_of_a_dead_node_fills_no_other_and_status_says_why() {
    let mut h = Hosts::with(1, config(3)).formed(4);
    fill(&mut h, 72);
    h.crash(4);
    h.advance_ms(15_000);
    for host in 1..=3 {
        let (bytes, status) = (data_bytes(&h, host), h.status(host));
        assert!((MEMORY_BYTES * 78 / 100..=MEMORY_BYTES * 87 / 100).contains(&bytes), "{bytes} bytes");
        assert_eq!((status.partitions_awaited, status.tolerated_failures), (0, 0));
        assert!(!status.is_fully_replicated && !status.availability.replicas_refused.is_empty());
    }
    h.write(1, "small");

    h.start(5, &[1], false);
    h.until("the new node has taken the rest", |h| h.is_fully_replicated(4));
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_leave_fails_and_its_node_stays_if_the_others_have_no_room() {
    let mut h = Hosts::with(1, config(3)).formed(4);
    fill(&mut h, 72);
    assert_eq!(h.call(4, Request::Leave), Reply::Left { is_clean: false });
    h.until("the node is a member again", |h| h.node(4).phase() == messages::api::Phase::Member);
    h.until("it has its replicas back", |h| h.node(4).partitions().count() >= 46);
    h.write(4, "small");
}

#[test]
fn a_last_copy_is_never_refused() {
    let mut h = Hosts::with(1, config(1)).formed(2);
    let keys = fill(&mut h, 48);
    h.leave(2);
    assert!(data_bytes(&h, 1) > MEMORY_BYTES * 87 / 100);
    assert!(keys.iter().all(|key| h.has(1, key)));
}

#[test]
fn a_lagging_member_drops_its_records_to_make_room_for_a_snapshot() {
    let config = Config { partitions: 1, log_bytes_max: 4 << 10, ..config(3) };
    let mut h = Hosts::with(1, config).formed_durable(3);
    fill(&mut h, 70);
    let [leader, lagging, _] = h.roles();
    h.isolate(lagging);
    (0..200).for_each(|n| h.write(leader, &format!("later {n}")));
    h.heal();
    h.step_until("the stale records are dropped", |h| h.replica(lagging).is_none());
    h.until("the member has caught up", |h| h.has_applied(lagging, "later 199"));
    // The member may have become the leader, which stores its decided index only after a tick.
    h.advance_ms(1000);
    h.cut_power(lagging);
    h.restart(&[lagging]);
    assert!(h.has_applied(lagging, "later 199"));
}

/// A ring of three with one partition, whose records take 40 % of each node's memory.
fn ring_with_one_partition() -> Hosts {
    let config = Config { partitions: 1, log_bytes_max: 4 << 10, ..config(3) };
    let mut h = Hosts::with(1, config).with_own_logs().formed(3);
    fill(&mut h, 40);
    h
}

/// A chunk that is not the last of its transfer.
fn empty_chunk(number: u32) -> Message {
    let chunk = SnapshotChunk { number, records: Vec::new(), histories: Vec::new(), metadata: None };
    Message::SnapshotChunk { partition: PartitionId(0), transfer: 1, chunk, snapshot: None }
}

#[test]
fn a_member_keeps_its_records_while_it_receives_a_last_copy_that_it_has_not_asked_for() {
    let mut h = ring_with_one_partition();
    let [leader, member, _] = h.roles();
    h.cluster.withhold_memory(h.at(member), MEMORY_BYTES * 3 / 4);
    h.inject(leader, member, Message::LastCopy { partition: PartitionId(0) });
    h.inject(leader, member, empty_chunk(0));
    assert!(h.has_applied(member, "key 0"));
    assert_eq!(h.stats(member).snapshots_incoming, 1);
}

#[test]
fn a_member_that_cannot_drop_its_records_forgets_the_transfer_that_it_refuses() {
    let mut h = ring_with_one_partition();
    let [leader, sender, _] = h.roles();
    // The hint makes the leader ask for a snapshot, and a leader never drops its records.
    let ahead = h.log(leader).chosen() + 1;
    let body = PaxosBody::CatchUpHint { chosen: ahead, truncated: ahead };
    let message = PaxosMessage { membership: h.log(leader).members().index, body };
    h.inject(sender, leader, Message::Log { partition: PartitionId(0), message });
    h.inject(sender, leader, empty_chunk(0));
    assert_eq!(h.stats(leader).snapshots_incoming, 1);

    h.cluster.withhold_memory(h.at(leader), MEMORY_BYTES * 3 / 4);
    h.inject(sender, leader, empty_chunk(1));
    assert_eq!(h.stats(leader).snapshots_incoming, 0);
    assert!(h.has_applied(leader, "key 0"));
}
