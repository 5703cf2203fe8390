//! The memory that a node needs to read its data directory.

use super::process::Process;
use crate::common::folder::Folder;
use client::{Client, Value};
use dht::Replay;
use harness::address::address;
use messages::storage::{WalRecord, WriteBatch};
use std::path::Path;
use std::sync::Arc;
use storage::{DataDir, OsDisk, SEGMENT_BYTES_DEFAULT};

const DATA_MIB: u64 = 64;
const KEYS: u64 = DATA_MIB * 8;

#[tokio::main(flavor = "current_thread")]
async fn fill(node: &Process<'_>) {
    let client = Client::builder([node.node.endpoint()]).connect().await.unwrap();
    let (large, value) = (client.collection("large"), Value::bytes(&vec![7; 128 << 10]));
    for key in 0..KEYS {
        large.put(&key.to_string(), &value).await.unwrap();
    }
}

/// Appends a stream of every replica, as a node leaves it that is killed just before or after the checkpoint.
fn append_streams(path: &Path, id: u64, is_complete: bool) {
    let dir = DataDir::open(Arc::new(OsDisk::default()), path).unwrap();
    let (mut replay, mut number, mut retain_from) = (Replay::default(), 0, 0);
    let replayed = dir.replay(|batch, end_position, _| {
        (number, retain_from) = (batch.number, batch.retain_from);
        replay.apply(batch, end_position)
    });
    let mut wal = replayed.unwrap().into_wal(SEGMENT_BYTES_DEFAULT).unwrap();
    let start = wal.end_position();
    for mut record in replay.into_recovered().flat_map(|batch| batch.records) {
        let is_written = is_complete || matches!(record, WalRecord::Chunk { .. });
        if let WalRecord::Chunk { stream, .. } | WalRecord::Checkpoint { stream, .. } = &mut record
            && is_written
        {
            (*stream, number) = (id, number + 1);
            wal.append(&WriteBatch { number, retain_from, records: vec![record] }).unwrap();
        }
    }
    assert!(wal.end_position() - start > DATA_MIB << 20);
}

#[test]
#[ignore = "slow"]
fn a_start_after_a_kill_in_a_checkpoint_holds_a_collection_once() {
    let (folder, ip) = (Folder::new("start-memory"), address());
    let start = || {
        // `append_streams` writes no checkpoint of a shared log.
        let node = Process::spawn(&folder, "a", ip, &[], &["--shared-logs=false"]);
        node.wait_ready();
        node
    };
    let peak_mib = || {
        let node = start();
        node.ok(&["get", &(KEYS - 1).to_string(), "--collection", "large"]);
        node.node.peak_resident_mib().unwrap()
    };
    fill(&start());
    let quiet_mib = peak_mib();
    for (id, is_complete) in [(2, false), (4, true)] {
        append_streams(&folder.path("a"), id, is_complete);
        let mib = peak_mib();
        assert!(mib < quiet_mib + DATA_MIB / 2, "{mib} MiB after {quiet_mib}; complete: {is_complete}");
    }
}
