//! `kvnode backup`, `backup verify`, `restore` and `raise-revision` on real processes.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod awaited;
mod chains;
mod collection_admin;
mod collection_faults;
mod collection_restore;
mod continuous;
mod destinations;
mod last_nodes;
mod released;
mod released_features;
mod retention;
mod scheduled;
mod secured;
mod standby;

use crate::common::folder::Folder;
use crate::common::launch::{self, wait};
use crate::data_commands::{error_code, run};
use client::{Client, Condition, Data, Edit, Error, Span, Value, v1};
use harness::process::Node;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value as Json;
use std::assert_matches;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;
use tokio::time::timeout;
use v1::collections_client::CollectionsClient;

const HOUR: Duration = Duration::from_hours(1);
const TIMEOUT: Duration = Duration::from_secs(30);
const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../server/backup/tests/data");

fn endpoint(node: &Node) -> String {
    format!("--endpoint={}", node.ip())
}

async fn connect(node: &Node) -> Client {
    wait("the node is ready", || node.is_ready());
    Client::builder([node.endpoint()]).deadline(TIMEOUT).connect().await.unwrap()
}

/// The result of a command that must succeed.
fn done(node: &Node, args: &[&str]) -> Json {
    let (exit, json) = run(&[args, &[&endpoint(node), "--timeout=30s"]].concat());
    assert_eq!(exit, 0, "{args:?}: {json}");
    json
}

fn refused(node: &Node, args: &[&str]) -> String {
    error_code(&[args, &[&endpoint(node)]].concat())
}

fn path(folder: &Folder, name: &str) -> String {
    folder.path(name).to_str().unwrap().to_owned()
}

/// Bytes that do not compress.
fn noise(seed: u32, length: usize) -> Value {
    let mut bytes = vec![0; length];
    SmallRng::seed_from_u64(seed.into()).fill(&mut bytes[..]);
    Value::bytes(&bytes)
}

fn values() -> Vec<Value> {
    let list = Data::List(vec![Data::Null, Data::String("x".into())]);
    let object = Data::Object([("a".to_owned(), list.clone())].into());
    let large_integer = Data::Int("123456789012345678901234567890".parse().unwrap());
    let data = [Data::Null, Data::Bool(true), large_integer, Data::Double(-0.5), list, object];
    let bytes = [Value::string("grüße"), noise(1, 700 << 10), noise(2, 700 << 10), noise(3, 2 << 20)];
    data.iter().map(Value::encode).chain(bytes).collect()
}

/// Checks that a watch from this revision ends because the revision is compacted.
async fn assert_compacted(kv: &Client, collection: &str, from: u64) {
    let watched = async { kv.collection(collection).watch(Span::all(), Some(from)).await?.next().await };
    let error = timeout(TIMEOUT, watched).await.unwrap().unwrap_err();
    assert_eq!(error.detail().unwrap().code, "KV-COL-001", "{error}");
}

async fn lease(node: &Node, collection: &str, lease: i64) -> v1::Lease {
    let address = tonic::transport::Endpoint::from_shared(format!("http://{}:8000", node.ip())).unwrap();
    let mut collections = CollectionsClient::new(address.connect().await.unwrap());
    let request = v1::LeasesRequest { collection: collection.to_owned(), lease, ..Default::default() };
    collections.leases(request).await.unwrap().into_inner().leases.remove(0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn everything_is_restored_into_a_ring_of_another_size() {
    let folder = Folder::new("backup-round-trip");
    let (file, again) = (path(&folder, "ring.backup"), path(&folder, "again.backup"));
    let source = launch::node_with(&["--replication-factor", "1"]);
    let targets = launch::ring::<2>();
    let old = connect(&source).await;
    let (jobs, mut versions) = (old.collection("jobs"), Vec::new());
    for (i, value) in values().into_iter().enumerate() {
        jobs.put(&format!("k{i}"), &value).await.unwrap();
        versions.push(old.put(&format!("k{i}"), value).await.unwrap());
    }
    let id = jobs.grant(HOUR).await.unwrap();
    let revision = jobs.edit(Edit::new().put_with("k0", &Value::int(7), id)).await.unwrap().revision;
    old.put_for("expiring", Value::int(1), Condition::Always, HOUR).await.unwrap();
    old.put("deleted", Value::int(1)).await.unwrap();
    old.delete("deleted").await.unwrap();
    let items = jobs.list(Span::all()).await.unwrap().items;

    let saved = done(&source, &["backup", &file]);
    assert!(saved["keys"] == 11 && saved["collection_keys"] == 10 && saved["leases"] == 1, "{saved}");
    assert_eq!(saved["ring"], old.status().await.unwrap().ring);
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(run(&["backup", "verify", &file]), (0, saved));
    let later = jobs.put("later", &Value::int(1)).await.unwrap();
    assert_eq!(refused(&source, &["restore", &file]), "KV-BAK-010");
    assert!(jobs.get("later").await.unwrap().is_some());

    let (_, new) = (connect(&targets[0]).await, connect(&targets[1]).await);
    let restored = done(&targets[0], &["restore", &file]);
    let ring = done(&targets[0], &["status"])["ring"].as_str().unwrap().to_owned();
    assert_eq!(restored["target"], format!("ring {ring} at {}", targets[0].endpoint()));
    let first = restored["first_version"].as_u64().unwrap();
    assert!(first > later && first < 10_u64.pow(14));
    for (i, (value, version)) in values().into_iter().zip(versions).enumerate() {
        assert!(new.get(&format!("k{i}")).await.unwrap() == Some(client::Entry { value, version }), "k{i}");
    }
    assert_eq!(new.get("deleted").await.unwrap(), None);
    assert!(new.collection("jobs").list(Span::all()).await.unwrap().items == items);
    let restored = lease(&targets[1], "jobs", id).await;
    assert_eq!((restored.ttl_seconds, restored.keys), (3600, vec!["k0".to_owned()]));
    assert_compacted(&new, "jobs", revision + 1).await;

    // A backup of the restored ring has the same entries, with what was left of the TTLs.
    done(&targets[1], &["backup", &again]);
    let [(before, full_ms), (after, left_ms)] = [&file, &again].map(|file| {
        let (expiring, lasting): (Vec<_>, Vec<_>) =
            entries(file).into_iter().partition(|e| e.expiring().is_some());
        (lasting, Vec::from_iter(expiring.iter().filter_map(|entry| Some(entry.expiring()?.2))))
    });
    assert!(before == after && full_ms == [3_600_000]);
    assert_matches!(left_ms[..], [3_000_000..=3_600_000]);
    assert!(new.put("k0", Value::int(1)).await.unwrap() >= first);
    assert!(new.collection("jobs").put("k0", &Value::int(1)).await.unwrap() >= first);
    assert!(new.collection("unused").put("k", &Value::int(1)).await.unwrap() >= first);

    let above = first + 1_000_000;
    let raised = done(&targets[0], &["raise-revision", "jobs", "--above", &above.to_string()]);
    assert!(raised["revision"].as_u64().unwrap() > above);
    assert!(new.collection("jobs").put("k0", &Value::int(2)).await.unwrap() > above);
    assert_compacted(&new, "jobs", above).await;
    assert_eq!(
        refused(&targets[0], &["raise-revision", "jobs", "--above", &u64::MAX.to_string()]),
        "KV-BAK-012"
    );
}

fn blocks(file: &str) -> Vec<backup::Block> {
    let mut file = fs::File::open(file).unwrap();
    let mut reader = backup::Reader::open(&mut file, "etcd").unwrap();
    std::iter::from_fn(|| reader.next_block().unwrap()).collect()
}

/// The entries of a file, in a fixed order.
fn entries(file: &str) -> Vec<store::backup::BackupEntry> {
    let mut entries: Vec<_> = blocks(file).iter().flat_map(|block| block.entries().unwrap()).collect();
    entries.sort_by_cached_key(|entry| format!("{entry:?}"));
    entries
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_files_change_nothing_and_an_interrupted_restore_is_repeated() {
    let folder = Folder::new("backup-interrupted");
    let (good, bad) = (format!("{GOLDEN}/format-1.backup"), path(&folder, "bad"));
    let node = launch::node_with(&["--value-bytes-max", "64", "--operation-deadline", "1s"]);
    let kv = connect(&node).await;
    let bytes = fs::read(&good).unwrap();
    let mut altered = bytes.clone();
    altered[100] ^= 1;
    let newer = [&bytes[..8], &(backup::FORMAT + 1).to_le_bytes()].concat();
    for (content, code) in [
        (b"key,value\n".to_vec(), "KV-BAK-001"),
        ([&newer[..], &crc32fast::hash(&newer).to_le_bytes()].concat(), "KV-BAK-002"),
        (bytes[..bytes.len() - 1].to_vec(), "KV-BAK-003"),
        (altered, "KV-BAK-004"),
        ([&bytes[..], b"\n"].concat(), "KV-BAK-005"),
    ] {
        fs::write(&bad, content).unwrap();
        assert_eq!(error_code(&["backup", "verify", &bad]), code);
        assert_eq!(refused(&node, &["restore", &bad]), code);
    }
    assert_eq!(refused(&node, &["restore", &good]), "KV-VAL-001");
    let snapshot = format!("{GOLDEN}/etcdctl-3b00043.snapshot");
    assert_eq!(refused(&node, &["restore", &snapshot, "--above", &u64::MAX.to_string()]), "KV-BAK-012");
    assert_eq!(kv.get("string").await.unwrap(), None, "the ring is open and empty");

    // A restore of the same keys into another collection ends after its only block.
    let begin = v1::BeginRestoreRequest { fingerprint: 1, first_version: 1000, ..Default::default() };
    let restore = kv.begin_restore(begin).await.unwrap().restore;
    let load = v1::LoadBlockRequest { restore, block: blocks(&snapshot)[0].bytes().clone() };
    kv.load_block(load.clone()).await.unwrap();
    let garbage = v1::LoadBlockRequest { restore, block: load.block.slice(1..) };
    assert_eq!(kv.load_block(garbage).await.unwrap_err().detail().unwrap().code, "KV-BAK-004");
    let impatient = Client::builder([node.endpoint()]).deadline(Duration::from_millis(300));
    let read = impatient.connect().await.unwrap().collection("etcd").get("/a").await;
    assert_matches!(read, Err(Error::Unavailable(_) | Error::Unknown(_)));
    assert_eq!(refused(&node, &["backup", &bad]), "KV-BAK-009");

    let restored =
        done(&node, &["restore", &snapshot, "--collection", "other", "--above", "9000000000000000"]);
    assert_eq!(restored["kind"], "etcd_snapshot");
    assert_eq!(kv.load_block(load).await.unwrap_err().detail().unwrap().code, "KV-BAK-011");
    assert_eq!(kv.collection("etcd").get("/a").await.unwrap(), None);
    let other = kv.collection("other");
    assert_eq!(other.get("/a").await.unwrap().unwrap().value, Some(Value::string("second")));
    let leased = other.get("/leased").await.unwrap().unwrap();
    assert_eq!(lease(&node, "other", leased.lease).await.ttl_seconds, 60);
    assert!(other.put("/a", &Value::int(1)).await.unwrap() > 9_000_000_000_000_000);
}
