//! `--await-restore`, a new ring that finds backups, `kvnode open`, and the refusal of a ring that a client
//! has reached first.

use crate::common::folder::Folder;
use crate::common::launch::{self, Requests, wait};
use crate::common::rooted::ROOT_TOKEN;
use crate::dns::{SERVFAIL, look_up};
use client::{Client, v1};
use harness::address::{address, addresses};
use harness::process::Node;
use std::fs;

const HEARTBEAT: (&str, &str, &str) = ("PUT", "/v1/kvnode/heartbeat", r#"{"address": "10.2.1.7"}"#);

fn call(node: &Node, token: &str, (method, path, body): (&str, &str, &str)) -> (u16, String) {
    let bearer = format!("Bearer {token}");
    let headers =
        [("authorization", &*bearer), ("content-type", "application/json"), ("x-kvnode-agent", "host-1")];
    let response = node.http(method, path, &headers, body);
    (response.status, response.body)
}

#[test]
#[ignore = "slow"]
fn clients_of_every_protocol_are_told_to_retry_until_their_keys_and_users_are_restored() {
    let folder = Folder::new("awaited");
    let old = folder.rooted_nodes(&[address()]).start_node().unwrap();
    let token = folder.root(&old, "user add app --write ''").ok();
    folder.root(&old, "put k saved").ok();
    folder.root(&old, "backup ring.backup").ok();

    let [first, second] = addresses().map(|ip| folder.rooted_nodes(&[ip]));
    let first = first.flags(&["--await-restore"]).start_node().unwrap();
    let second = launch::ready(second.flags(&["--dns-listen", "{ip}:5300"]).join(&[first.ip()]).unwrap());
    let get = ("POST", "/kvnode/v1/kv/get", r#"{"key": "k"}"#);
    for request in [
        get,
        ("POST", "/kvnode/v1/kv/put", r#"{"key": "k", "value": "early"}"#),
        ("POST", "/v3/kv/put", r#"{"key": "aw=="}"#),
        ("POST", "/v3/kv/range", r#"{"key": "aw==", "serializable": true}"#),
        ("POST", "/v3/lease/grant", r#"{"TTL": 60}"#),
        ("PUT", "/v1/kv/k", "early"),
        ("GET", "/v1/kv/k?stale", ""),
        ("GET", "/v1/health/service/web?stale", ""),
        HEARTBEAT,
    ] {
        for (node, token) in [(&first, ROOT_TOKEN), (&second, ROOT_TOKEN), (&second, &token)] {
            let (status, body) = call(node, token, request);
            assert!(
                status == 503 || status == 500 && body.contains("KV-NODE-001"),
                "{request:?}: {status} {body}"
            );
        }
    }
    let read = r#"{"jsonrpc": "2.0", "id": 1, "method": "read", "params": ["k"]}"#;
    let (_, body) = call(&second, ROOT_TOKEN, ("POST", "/jsonrpc.yaws", read));
    assert!(body.contains("KV-NODE-001"), "{body}");
    assert_eq!(look_up((second.ip(), 5300).into(), "web.service.kvnode"), (SERVFAIL, 0));
    for line in ["ls", "collection list", "user add early --monitor", "get --stale k"] {
        folder.root(&second, &format!("{line} --timeout 2s")).fails(5, "awaits a restore");
    }
    let status = folder.root(&second, "status");
    assert!(status.code == Some(8) && status.out.contains("the ring awaits a restore"), "{status:?}");

    std::thread::scope(|scope| {
        scope.spawn(|| folder.root(&first, "restore ring.backup").ok());
        wait("the application carries on", || {
            let (status, body) = call(&second, &token, get);
            assert!(status == 503 || body.contains("saved"), "{status} {body}");
            status == 200
        });
    });
    assert!(!folder.root(&second, "status").out.contains("awaits"));
    wait("unknown tokens are refused", || call(&second, "unknown", get).0 == 401);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_restart_during_the_restore_does_not_refuse_the_tokens_of_the_backup() {
    let folder = Folder::new("awaited-restart");
    let ring = folder.rooted_nodes(&addresses::<3>()).flags(&["--await-restore", "--data-dir", "data-{ip}"]);
    let nodes = ring.spawn_nodes().unwrap();
    wait("the ring has formed", || folder.root(&nodes[0], "status").out.contains("can lose 1 node"));
    let root = Client::builder([nodes[0].endpoint()]).token(ROOT_TOKEN).connect().await.unwrap();
    let begin = v1::BeginRestoreRequest { fingerprint: 1, first_version: 1000, ..Default::default() };
    root.begin_restore(begin).await.unwrap();
    assert_eq!(folder.root(&nodes[0], "ls --timeout 2s").code, Some(5), "the ring is closed");
    for node in nodes {
        node.kill().unwrap();
    }

    let (nodes, get) = (ring.spawn_nodes().unwrap(), ("POST", "/kvnode/v1/kv/get", r#"{"key": "k"}"#));
    for node in &nodes {
        wait("the node has read the ring's users", || folder.root(node, "user list").code == Some(0));
        assert_eq!(call(node, "of-the-backup", get).0, 503);
    }
    wait("the ring is opened", || folder.root(&nodes[0], "open").out.starts_with("opened"));
    wait("unknown tokens are refused", || nodes.iter().all(|node| call(node, "of-the-backup", get).0 == 401));
}

#[test]
fn a_ring_is_opened_without_data_and_then_names_what_keeps_a_restore_out() {
    let folder = Folder::new("opened");
    let node = folder.rooted_nodes(&[address()]).flags(&["--await-restore"]).start_node().unwrap();
    assert!(folder.root(&node, "open").ok().starts_with("opened ring r-"));
    folder.root(&node, "put greeting hello").ok();
    assert!(folder.root(&node, "open").ok().ends_with("nothing was changed"));
    folder.root(&node, "put job 1 --collection jobs").ok();
    assert_eq!(call(&node, ROOT_TOKEN, HEARTBEAT).0, 200);
    folder.root(&node, "backup ring.backup").ok();
    let refused = folder.root(&node, "restore ring.backup");
    for part in
        [r#"the plain key "greeting""#, r#""jobs" (1 key)"#, r#"the host "host-1""#, "--await-restore"]
    {
        refused.fails(4, part);
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_new_ring_that_finds_backups_awaits_their_restore_even_if_the_destination_appears_late() {
    let folder = Folder::new("former-backups");
    let start = || folder.rooted_nodes(&[address()]).flags(&["--backup-to", "saved"]).start_node().unwrap();
    fs::create_dir(folder.path("saved")).unwrap();
    let old = start();
    folder.root(&old, "put balance 100").ok();
    folder.root(&old, "backup --now").ok();
    old.kill().unwrap();

    let prompt = start();
    fs::rename(folder.path("saved"), folder.path("unmounted")).unwrap();
    let late = start();
    late.wait_log("stays closed until it can look for backups", launch::TIMEOUT).unwrap();
    fs::rename(folder.path("unmounted"), folder.path("saved")).unwrap();
    for node in [&prompt, &late] {
        node.wait_log("because the destination has backups", launch::TIMEOUT).unwrap();
        folder.root(node, "get balance --timeout 1s").fails(5, "awaits a restore");
    }
    folder.root(&late, "restore saved").ok();
    assert_eq!(folder.root(&late, "get balance").ok(), "100");
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_new_ring_opens_by_itself_once_it_sees_that_the_destination_is_empty() {
    let folder = Folder::new("no-former-backups");
    let node = folder.rooted_nodes(&[address()]).flags(&["--backup-to", "saved"]).start_node().unwrap();
    wait("the status says why the ring is closed", || {
        let status = folder.root(&node, "status").out;
        status.contains("awaits a restore") && status.contains("check that the directory exists")
    });
    folder.root(&node, "put k v --timeout 1s").fails(5, "correct a --backup-to");
    fs::create_dir(folder.path("saved")).unwrap();
    wait("the ring opens", || folder.root(&node, "put k v").code == Some(0));
}

#[tokio::test]
async fn open_finds_closed_partitions_that_the_status_does_not_show() {
    let folder = Folder::new("half-open");
    let node = folder.rooted_nodes(&[address()]).start_node().unwrap();
    let root = Client::builder([node.endpoint()]).token(ROOT_TOKEN).connect().await.unwrap();
    root.begin_restore(v1::BeginRestoreRequest { first_version: 1000, ..Default::default() }).await.unwrap();
    assert!(!root.status().await.unwrap().awaits_restore);
    assert!(folder.root(&node, "open").ok().starts_with("opened ring r-"));
    folder.root(&node, "put greeting hello").ok();
}

#[tokio::test]
#[ignore = "slow"]
async fn no_backup_is_attempted_during_a_restore_that_the_status_does_not_show() {
    let folder = Folder::new("restoring");
    // The missing directory makes every attempt visible.
    let node = folder.rooted_nodes(&[address()]).flags(&["--backup-to", "missing"]).start_node().unwrap();
    let has_attempted = || folder.root(&node, "status").out.contains("the last backup failed");
    let root = Client::builder([node.endpoint()]).token(ROOT_TOKEN).connect().await.unwrap();
    root.begin_restore(v1::BeginRestoreRequest { first_version: 1000, ..Default::default() }).await.unwrap();
    folder.root(&node, "user add restored --monitor").ok();
    assert_eq!(folder.root(&node, "ls k --timeout 3s").code, Some(5), "the ring is closed");
    assert!(!has_attempted());
    folder.root(&node, "open").ok();
    wait("the schedule begins", has_attempted);
}
