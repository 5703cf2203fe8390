//! Batches to store.

use messages::compat::Level;
use messages::greeting::BootMark;
use messages::message::RingInfo;
use messages::storage::{NodeRecord, RingRecord, WalRecord, WriteBatch};
use paxos::{Ballot, Entry, EntryPayload, LogSnapshot, LogUpdate, Membership};
use ring::members::{MemberInfo, MemberState};
use ring::{NodeId, NodeRef, PartitionId, RingId};
use std::sync::{Arc, LazyLock};
use store::{Action, Change, Command, Condition, Data, Key, Record, SessionSeq, SnapshotChunk, Value};

pub(crate) const NODE: NodeId = NodeId(0x1122_3344_5566_7788);

pub(crate) fn ballot(round: u64) -> Ballot {
    Ballot { round, node: NodeId(round + 1000) }
}

pub(crate) fn node_ref(id: u64, addr: &str) -> NodeRef {
    NodeRef { id: NodeId(id), addr: addr.parse().expect("an address") }
}

pub(crate) fn put(seq: SessionSeq, key: &str, value: Vec<u8>) -> Command {
    let change = Change::Put { value: Value::encode(&Data::Bytes(value)), condition: Condition::Always };
    let action = Action::Change { key: Key::new(key.as_bytes()), change, value_bytes_max: u64::MAX };
    Command::Execute { seq, action }
}

pub(crate) fn log_record(value: Vec<u8>) -> WalRecord {
    let command = EntryPayload::Apply(put(SessionSeq::default(), "key", value));
    let entries = vec![(ballot(1), Arc::new(Entry { created_by: ballot(1), command }))];
    let update =
        LogUpdate { promised: ballot(1), chosen: 2, chosen_by_all: 1, accepted_up_to: 3, after: 2, entries };
    WalRecord::Log { partition: PartitionId(1), update }
}

pub(crate) fn chunk_record(partition: u32, value: Vec<u8>) -> WalRecord {
    let record = Record { version: 4, value: Some(Value::encode(&Data::Bytes(value))) };
    let records = vec![(Key::new(b"key"), Some(record)), (Key::new(b"deleted"), None)];
    let chunk = SnapshotChunk { number: 0, records, histories: Vec::new(), metadata: None };
    WalRecord::Chunk { partition: PartitionId(partition), stream: 5, chunk }
}

/// A node record in which no two numbers are equal, so that swapped fields show.
pub(crate) fn node_record() -> NodeRecord {
    let states = [MemberState::Alive, MemberState::Leaving, MemberState::Left, MemberState::Dead];
    let member = |(state, id): (MemberState, u64)| MemberInfo {
        node: node_ref(id, "[fe80::1%2]:14195"),
        client_addr: (id == 20).then(|| node_ref(0, "192.0.2.1:8000").addr),
        incarnation: 30,
        state,
        position: u128::MAX - 31,
        replicas: 32,
        keys: 33,
        bytes: 34,
        is_full: id == 21,
        scheduling_delay_ms: 35,
        packet_bytes_max: 36,
        profile: None,
        load: ring::Load::default(),
        health: None,
        leadership: None,
        layout: None,
    };
    let info = RingInfo {
        ring: RingId(10),
        replaced: vec![RingId(11)],
        replication_factor: 3,
        partitions: 16,
        has_data: true,
    };
    NodeRecord {
        id: NODE,
        boots: vec![BootMark { boot: 4, token: 5, batch: 6 }],
        is_outdated: true,
        has_left: false,
        feature_level: Level::from_number(1),
        ring: Some(RingRecord {
            info,
            position: (12 << 64) + 13,
            founders: vec![(14, node_ref(15, "192.0.2.2:14195"))],
            founder_profiles: Vec::new(),
            members: states.into_iter().zip(20..).map(member).collect(),
            peer_marks: vec![(NodeId(40), BootMark { boot: 41, token: 42, batch: 43 })],
            removed_at: vec![(PartitionId(2), 44)],
            independent: messages::partition_set::PartitionSet::default(),
            layouts: None,
            first_version: 0,
        }),
        bootstrapped: vec![RingId(7)],
        dead: vec![NodeId(8)],
        retired: vec![NodeId(9)],
        machine_zone: None,
    }
}

/// One record of every kind.
pub(crate) fn every_record() -> Vec<WalRecord> {
    let nodes = vec![node_ref(50, "192.0.2.3:14195")];
    let entry = |accepted, created, command| {
        (ballot(accepted), Arc::new(Entry { created_by: ballot(created), command }))
    };
    let entries =
        vec![entry(52, 51, EntryPayload::Reconfigure(nodes.clone())), entry(53, 53, EntryPayload::NewLeader)];
    let update = LogUpdate {
        promised: ballot(53),
        chosen: 61,
        chosen_by_all: 59,
        accepted_up_to: 62,
        after: 60,
        entries,
    };
    let snapshot = LogSnapshot { index: 60, members: Membership { index: 54, nodes }, led_by: ballot(49) };
    vec![
        WalRecord::Node(Box::new(node_record())),
        chunk_record(3, b"chunk".to_vec()),
        WalRecord::Checkpoint { partition: PartitionId(3), stream: 5, snapshot, update },
        log_record(b"entry".to_vec()),
        WalRecord::Remove { partition: PartitionId(4) },
        WalRecord::Clear,
    ]
}

/// Batches 1 to 12. They are empty, small, full of zeros or larger than a segment, and obsolete the older
/// ones.
pub(crate) static BATCHES: LazyLock<Vec<WriteBatch>> = LazyLock::new(|| {
    let records = |number: u8| match number % 6 {
        1 => every_record(),
        2 => vec![log_record(vec![number; 20])],
        3 => vec![log_record(vec![number; 3000])],
        4 => vec![chunk_record(7, vec![number; 600]), chunk_record(8, vec![number; 10])],
        5 => Vec::new(),
        _ => vec![log_record(vec![0; 1200])],
    };
    let batch =
        |n: u8| WriteBatch { number: n.into(), retain_from: n.saturating_sub(4).into(), records: records(n) };
    (1..=12).map(batch).collect()
});
