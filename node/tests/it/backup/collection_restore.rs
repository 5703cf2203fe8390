//! The backup and restore of one collection while the ring serves.

use super::{GOLDEN, HOUR, TIMEOUT, connect, done, endpoint, lease, path, refused};
use crate::common::folder::{Folder, on_terminal};
use crate::common::launch;
use client::{Edit, Span, Value};
use serde_json::json;
use std::fs;
use tokio::time::timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs script"]
async fn one_collection_is_restored_and_its_neighbour_notices_nothing() {
    let (folder, nodes) = (Folder::new("collection-restore"), launch::ring::<3>());
    let (whole, single, node) = (path(&folder, "ring.backup"), path(&folder, "jobs.backup"), &nodes[0]);
    let kv = connect(&nodes[1]).await;
    let (jobs, other) = (kv.collection("jobs"), kv.collection("other"));
    let id = jobs.grant(HOUR).await.unwrap();
    jobs.edit(Edit::new().put_with("leased", &Value::int(1), id)).await.unwrap();
    jobs.put("k", &Value::int(1)).await.unwrap();
    other.put("foreign", &Value::int(1)).await.unwrap();
    kv.put("jobs", Value::int(1)).await.unwrap();
    kv.set_quota("jobs", Some(1 << 20)).await.unwrap();
    assert_eq!(refused(node, &["backup", &single, "--collection", "missing"]), "KV-COL-009");
    done(node, &["backup", &whole]);
    let saved = done(node, &["backup", &single, "--collection", "jobs"]);
    assert_eq!(
        saved["collections"],
        json!([{ "name": "jobs", "keys": 2, "leases": 1, "quota_bytes": 1 << 20, "quota_keys": null }])
    );
    assert!(saved["only_collection"] == "jobs" && saved["keys"] == 0 && saved["format"] == 2, "{saved}");

    let mistake = jobs.put("k", &Value::int(2)).await.unwrap();
    let mut watch = jobs.watch(Span::all(), None).await.unwrap();
    let mut neighbour = other.watch(Span::all(), None).await.unwrap();
    assert_eq!(refused(node, &["restore", &single]), "KV-COL-010");
    assert_eq!(refused(node, &["restore", &whole, "--overwrite"]), "KV-CFG-001");
    for file in [&whole, &single] {
        let args = ["restore", file, "--collection", "missing", "--as", "jobs", "--overwrite"];
        assert_eq!(refused(node, &args), "KV-COL-009");
    }
    let (exit, text) = on_terminal(&format!("restore '{single}' --overwrite {}", endpoint(node)), "no\n");
    assert!(exit == Some(2) && text.contains("replaces the collection \"jobs\" in ring r-"), "{text}");
    assert_eq!(jobs.get("k").await.unwrap().unwrap().changed, mistake);

    let revision = done(node, &["restore", &single, "--overwrite"])["revision"].as_u64().unwrap();
    assert!(revision > mistake && revision < mistake + 1000, "its own backup needs no jump");
    let restored = jobs.get("k").await.unwrap().unwrap();
    assert!(restored.value == Some(Value::int(1)) && restored.changed > mistake);
    assert_eq!(lease(node, "jobs", id).await.keys, ["leased"]);
    let ended = timeout(TIMEOUT, watch.next()).await.unwrap().unwrap_err();
    assert_eq!(ended.detail().unwrap().code, "KV-COL-001");

    let renamed = done(node, &["restore", &whole, "--collection", "jobs", "--as", "twin"]);
    assert!(renamed["revision"].as_u64().unwrap() > 1 << 40);
    let twin = kv.describe_collection("twin").await.unwrap();
    assert_eq!((twin.keys, twin.leases, twin.quota_bytes), (2, 1, Some(1 << 20)));

    let snapshot = format!("{GOLDEN}/etcdctl-3b00043.snapshot");
    assert_eq!(refused(node, &["restore", &snapshot, "--collection", "twin"]), "KV-COL-010");
    done(node, &["restore", &snapshot, "--collection", "twin", "--overwrite"]);
    done(node, &["restore", &snapshot]);
    for name in ["twin", "etcd"] {
        assert_eq!(kv.describe_collection(name).await.unwrap().keys, 4);
    }
    let written = other.put("later", &Value::int(1)).await.unwrap();
    assert_eq!(timeout(TIMEOUT, neighbour.next()).await.unwrap().unwrap().revision, written);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn keep_counts_the_ring_and_each_collection_separately() {
    let (folder, node) = (Folder::new("collection-keep"), launch::node());
    let (kv, directory) = (connect(&node).await, path(&folder, "backups"));
    fs::create_dir(&directory).unwrap();
    // The files of these collections have the same names.
    for name in ["a/b", "a_b"] {
        kv.collection(name).put("k", &Value::int(1)).await.unwrap();
    }
    let save = |flags: &[&str]| done(&node, &[&["backup", &directory, "--keep", "1"], flags].concat());
    let kinds: [&[&str]; 3] = [&[], &["--collection", "a/b"], &["--collection", "a_b"]];
    let first = kinds.map(save);
    assert!(first.iter().all(|saved| saved["deleted"] == json!([])), "{first:?}");
    for (flags, earlier) in kinds.into_iter().zip(first) {
        let name = earlier["file"].as_str().unwrap().rsplit('/').next().unwrap();
        assert_eq!(save(flags)["deleted"], json!([name]));
    }
    kv.set_quota("a_b", Some(1 << 20)).await.unwrap();
    kv.collection("a_b").delete(Span::all()).await.unwrap();
    assert_eq!(save(kinds[2])["deleted"], json!([]), "a quota alone is no data");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_leaves_a_lock_with_its_present_holder() {
    let (folder, node) = (Folder::new("restored-locks"), launch::node());
    let (file, jobs) = (path(&folder, "jobs.backup"), connect(&node).await.collection("jobs"));
    let queue = async || {
        let lease = jobs.grant(HOUR).await.unwrap();
        let key = format!("planner/{lease:x}");
        jobs.edit(Edit::new().put_with(&key, &Value::int(1), lease)).await.unwrap();
        (jobs.get(&key).await.unwrap().unwrap().created, key)
    };
    let (_, former) = queue().await;
    done(&node, &["backup", &file, "--collection", "jobs"]);
    jobs.delete(Span::key(&former)).await.unwrap();
    let (token, present) = queue().await;

    done(&node, &["restore", &file, "--overwrite"]);
    assert!(jobs.get(&former).await.unwrap().is_none());
    assert_eq!(jobs.get(&present).await.unwrap().unwrap().created, token);
}
