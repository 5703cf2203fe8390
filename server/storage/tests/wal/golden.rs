//! The directory `tests/format-1` was written by the first release with storage. Never regenerate it: every
//! later release must read it to the same contents.

use crate::samples::{NODE, ballot, every_record, node_record, node_ref, put};
use crate::support::{disk_with, image, replay};
use messages::storage::{RecordTimes, WalRecord, WriteBatch};
use paxos::shared::{TableRow, log_id};
use paxos::{Entry, EntryPayload, LogSnapshot, LogUpdate, Membership, Part, Replica, SharedOp};
use ring::PartitionId;
use ring::layout::{Layout, PlacementRule};
use std::path::Path;
use std::sync::Arc;
use storage::{DataDir, OsDisk, codec};
use store::expiry::starts::TtlAges;
use store::ttl::KeyAge;
use store::{Command, Data, Key, Records, SessionSeq, Value};

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../server/storage/tests/format-1");
const SEGMENT_BYTES: u64 = 2560;

/// Every kind of record. Then a replica with a snapshot at index 2, a decided entry and an undecided one.
fn batches() -> Vec<WriteBatch> {
    let partition = PartitionId(9);
    let write = |seq, key, value| put(SessionSeq { session: 1, seq, acked_up_to: 0 }, key, value);
    let mut state = Records::default();
    state.apply(1, &Command::OpenSession { gateway: NODE, nonce: 1 });
    state.apply(2, &write(1, "in-snapshot", vec![1; 600]));
    state.begin_snapshot(6);
    let chunk = state.next_chunk(6, usize::MAX).expect("a chunk");
    let members = Membership { index: 0, nodes: vec![node_ref(NODE.0, "192.0.2.4:14195")] };
    let snapshot = LogSnapshot { index: 2, members, led_by: ballot(1) };
    let update = |chosen, accepted_up_to, commands: Vec<Command>| {
        let entry = |command| Entry { created_by: ballot(1), command: EntryPayload::Apply(command) };
        let entries = commands.into_iter().map(|command| (ballot(1), Arc::new(entry(command)))).collect();
        LogUpdate { promised: ballot(1), chosen, chosen_by_all: 2, accepted_up_to, after: 2, entries }
    };
    let commands = vec![write(2, "decided", vec![2]), write(3, "undecided", vec![3])];
    let records = [
        every_record(),
        vec![
            WalRecord::Chunk { partition, stream: 6, chunk },
            WalRecord::Checkpoint { partition, stream: 6, snapshot, update: update(2, 2, Vec::new()) },
        ],
        vec![WalRecord::Log { partition, update: update(3, 4, commands) }],
    ];
    (1..).zip(records).map(|(number, records)| WriteBatch { number, retain_from: 1, records }).collect()
}

#[test]
fn format_1_replays_to_its_pinned_contents() {
    let dir = DataDir::open_read_only(Arc::new(OsDisk::default()), Path::new(GOLDEN)).unwrap();
    assert_eq!(dir.node_id().unwrap(), Some(NODE));
    assert_eq!(replay(&dir).unwrap().0, batches());

    let mut state = dht::Replay::default();
    let replayed = dir.replay(|batch, end_position, _| state.apply(batch, end_position)).unwrap();
    assert_eq!((replayed.report().segments, replayed.report().end_position), (2, 2560));
    let summary = state.summary();
    assert_eq!((summary.node, summary.replicas, summary.keys), (Some(node_record()), 1, 2));
    let partition = state.partitions().next().unwrap();
    assert_eq!((partition.id, partition.log.chosen()), (PartitionId(9), 3));
    for (key, version, value) in [("in-snapshot", 2, vec![1; 600]), ("decided", 3, vec![2])] {
        let record = store::Record { version, value: Some(Value::encode(&Data::Bytes(value))) };
        let found = partition.records.lookup(&Key::new(key.as_bytes())).record;
        assert_eq!(found.map(store::RecordRef::to_record), Some(record), "{key}");
    }
}

/// A node that is rolled back must be able to read what this release wrote.
#[test]
fn this_release_writes_format_1_byte_for_byte() {
    let written = image(&disk_with(&batches(), SEGMENT_BYTES));
    assert_eq!(written.len(), 3);
    for (path, bytes) in written {
        let golden = Path::new(GOLDEN).join(path.file_name().unwrap());
        assert!(std::fs::read(&golden).ok() == bytes, "{} differs", golden.display());
    }
}

/// Release 0.7 adds this field to format 1. Earlier releases skip it.
#[test]
fn the_independent_replicas_keep_their_bytes() {
    let mut node = node_record();
    node.ring.as_mut().unwrap().independent = [1, 9, 10].map(PartitionId).into_iter().collect();
    assert_node_record(node, include_str!("../independent-replicas.txt"));
}

/// A ring at feature level 5 stores these fields.
#[test]
fn the_layouts_keep_their_bytes() {
    let mut node = node_record();
    let layout = |version, copies: u32, rule| Layout { version, copies: copies.try_into().unwrap(), rule };
    let layouts = (layout(0, 3, PlacementRule::Scattered), layout(2, 5, PlacementRule::Successors));
    node.ring.as_mut().unwrap().layouts = Some(layouts);
    assert_node_record(node, include_str!("../layouts.txt"));
}

fn assert_node_record(node: messages::storage::NodeRecord, golden: &str) {
    assert_records(&[WalRecord::Node(Box::new(node))], golden);
}

fn assert_records(records: &[WalRecord], golden: &str) {
    let golden = golden.trim_end();
    let byte = |at| u8::from_str_radix(&golden[at..at + 2], 16).expect("hexadecimal digits");
    let written: String = codec::encode(records).records.iter().map(|b| format!("{b:02x}")).collect();
    assert_eq!(written, golden);
    let bytes: Vec<u8> = (0..golden.len()).step_by(2).map(byte).collect();
    assert_eq!(codec::decode(bytes.into(), &[]).expect("a record").records, records);
}

/// Release 0.10 adds this field to format 1. Earlier releases skip it.
#[test]
fn the_times_of_a_record_keep_their_bytes() {
    let versions = vec![KeyAge { up_to: 5, age_ms: 9 }, KeyAge { up_to: 6, age_ms: 8 }];
    let ages = TtlAges { versions, keys_logged_ms: 1, leases_logged_ms: 2, renewed_ms: 3 };
    let update = LogUpdate {
        promised: ballot(1),
        chosen: 2,
        chosen_by_all: 2,
        accepted_up_to: 2,
        after: 2,
        entries: Vec::new(),
    };
    let times = WalRecord::Times(Box::new(RecordTimes { unix_ms: 1_800_000_000_000, ages }));
    assert_records(
        &[times, WalRecord::Log { partition: PartitionId(9), update }],
        include_str!("../times.txt"),
    );
}

/// Release 0.10 adds these records and entries to format 1, from feature level 8 on. The log's id and first
/// index are a hash of its members, which must not change either.
#[test]
fn the_records_of_a_shared_log_keep_their_bytes() {
    let nodes = vec![node_ref(NODE.0, "192.0.2.4:14195"), node_ref(7, "192.0.2.5:14195")];
    let (log, snapshot) = (log_id(&nodes), Replica::<Command>::shared_by(nodes).snapshot());
    let (one, other) = (PartitionId(9), PartitionId(700));
    let update = |after, payloads: Vec<EntryPayload<Command>>| {
        let entry = |command| (ballot(1), Arc::new(Entry { created_by: ballot(1), command }));
        let entries: Vec<_> = payloads.into_iter().map(entry).collect();
        let accepted_up_to = after + ring::to_u64(entries.len());
        LogUpdate { promised: ballot(1), chosen: after, chosen_by_all: 0, accepted_up_to, after, entries }
    };
    let ops = [
        SharedOp::Adopt(vec![(one, 5)]),
        SharedOp::Parts(vec![Part::new(one, 6, Command::KeepFirstRevision)]),
        SharedOp::Release(vec![one]),
        SharedOp::Cancel(vec![(other, 41)]),
    ];
    let rows = [
        (PartitionId(1), TableRow { index: 8, is_joined: true }),
        (other, TableRow { index: 30, is_joined: false }),
    ];
    let update_of_log = update(snapshot.index, ops.map(EntryPayload::Shared).into());
    assert_records(
        &[
            WalRecord::Log { partition: one, update: update(4, vec![EntryPayload::Join]) },
            WalRecord::SharedCheckpoint {
                log,
                snapshot,
                table: rows.into_iter().collect(),
                update: update_of_log,
            },
        ],
        include_str!("../shared-log.txt"),
    );
}
