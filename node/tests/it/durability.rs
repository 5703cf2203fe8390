//! Real processes with `--data-dir`: restarts, new addresses, stopping and leaving.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod bad_directories;
mod catching_up;
mod divergence;
mod identity;
mod loading;
mod lower_levels;
mod process;
mod released;
mod rot;
mod start_memory;

use crate::common::folder::{Folder, TLS_FLAGS, run};
use crate::common::launch::{Requests, wait_for};
use client::{Client, Edit, Span, Value};
use harness::address::{address, addresses};
use process::Process;
use std::time::Duration;

/// Longer than writing the samples and killing the ring take. It starts again at a restart.
const TTL: Duration = Duration::from_secs(6);

/// Writes one of each kind of data, and returns the revision of the collection's last write.
#[tokio::main(flavor = "current_thread")]
async fn write_samples(node: &Process<'_>) -> u64 {
    node.ok(&["put", "plain", "v"]);
    let client = Client::builder([format!("{}:8000", node.ip)]).connect().await.unwrap();
    let jobs = client.collection("jobs");
    let (long, short) = (jobs.grant(TTL * 100).await.unwrap(), jobs.grant(TTL).await.unwrap());
    let one = Value::int(1);
    jobs.edit(Edit::new().put_with("long", &one, long).put_with("short", &one, short)).await.unwrap();
    node.ok(&["put", "expiring", "v", "--ttl", &format!("{}s", TTL.as_secs())]);
    jobs.put("kept", &one).await.unwrap()
}

/// Checks that the samples are there, that those with a TTL still expire, and that revisions continue.
#[tokio::main(flavor = "current_thread")]
async fn check_samples(node: &Process<'_>, revision: u64) {
    assert_eq!(node.ok(&["get", "expiring"]), "v\n");
    let client = Client::builder([format!("{}:8000", node.ip)]).connect().await.unwrap();
    let jobs = client.collection("jobs");
    assert_eq!(jobs.list(Span::all()).await.unwrap().count, 3);
    assert_eq!(node.ok(&["get", "plain"]), "v\n");
    assert!(jobs.put("later", &Value::int(2)).await.unwrap() > revision);
    for get in [&["get", "expiring"][..], &["get", "short", "--collection", "jobs"]] {
        wait_for("it expires", || match node.cli(get) {
            (Some(3), _) => Ok(()),
            (_, text) => Err(text),
        });
    }
    assert!(jobs.get("long").await.unwrap().is_some());
}

#[test]
#[ignore = "slow"]
fn a_lone_node_keeps_its_data_and_its_virtual_nodes_hold_none() {
    let folder = Folder::new("lone");
    let node = Process::spawn(&folder, "a", address(), &[], &[]);
    node.wait_ready();
    let add = r#"{"jsonrpc":"2.0","id":0,"method":"add_nodes","params":[2]}"#;
    let added = node.node.http("POST", "/api/vm.yaws", &[], add).body;
    let members = node.ok(&["members", "-o", "json"]);
    assert_eq!(members.matches(r#""kind":"gateway""#).count(), 2, "{added}\n{members}");
    let (code, output) = node.cli(&["leave"]);
    assert!(code == Some(4) && output.contains("KV-NODE-008") && !output.contains("discard"), "{output}");

    let (id, revision) = (node.id(), write_samples(&node));
    drop(node);
    let node = Process::spawn(&folder, "a", address(), &[], &[]);
    check_samples(&node, revision);
    assert_eq!(node.id(), id);
    node.terminate();
    assert!(!node.exits_with(0).contains("data is gone"));
}

#[test]
#[ignore = "slow"]
fn a_killed_ring_returns_at_swapped_and_at_new_addresses() {
    let (folder, [first, second, third]) = (Folder::new("killed"), addresses());
    let ring = Process::ring(&folder, [first, second, third]);
    let (ids, revision) = (ring.each_ref().map(Process::id), write_samples(&ring[0]));
    drop(ring);

    let rotated = [second, third, first];
    let ring = [0, 1, 2].map(|i| Process::spawn(&folder, ["a", "b", "c"][i], rotated[i], &rotated, &[]));
    check_samples(&ring[1], revision);
    ring.iter().for_each(Process::wait_fully_replicated);

    // Two nodes swap addresses, and swap back, while the third has connections to both.
    let [mut a, mut b, c] = ring;
    for (at_a, at_b) in [(third, second), (second, third)] {
        drop((a, b));
        (a, b) = (Process::spawn(&folder, "a", at_a, &[], &[]), Process::spawn(&folder, "b", at_b, &[], &[]));
        [&a, &b, &c].into_iter().for_each(Process::wait_fully_replicated);
    }
    drop((a, b, c));

    let ring = Process::ring(&folder, addresses());
    assert_eq!(ring.each_ref().map(Process::id), ids);
    assert_eq!(ring[2].ok(&["get", "plain"]), "v\n");
}

#[test]
#[ignore = "slow"]
fn sigterm_keeps_a_member_and_leave_ends_it() {
    let (folder, at) = (Folder::new("stop"), addresses());
    let ring = Process::ring(&folder, at);
    ring[0].ok(&["put", "k", "v"]);
    let ids = ring.each_ref().map(Process::id);
    ring.iter().for_each(Process::terminate);
    for node in ring {
        let log = node.exits_with(0);
        assert!(log.contains("same data directory") && !log.contains("timed out"), "{log}");
    }

    let ring = Process::ring(&folder, at);
    assert_eq!(ring.each_ref().map(Process::id), ids);
    let [a, _b, c] = ring;
    c.ok(&["leave"]);
    c.terminate();
    c.exits_with(0);
    let c = Process::spawn(&folder, "c", at[2], &at, &[]);
    c.wait_fully_replicated();
    assert!(c.id() != ids[2] && !c.has_set_aside());
    assert_eq!(c.ok(&["get", "k"]), "v\n");

    let removed = c.id();
    c.terminate();
    c.exits_with(0);
    a.wait_status("it is absent", |s| s["durability"]["absent"].to_string().contains(&removed));
    a.ok(&["remove", &removed, "--yes"]);
    // It learns that from a peer first, and then from its own directory.
    for _ in 0..2 {
        assert!(Process::spawn(&folder, "c", at[2], &at, &[]).exits_with(12).contains("KV-DATA-009"));
    }
}

#[test]
fn the_last_durable_node_leaves_its_data_to_a_memory_only_node_only_if_forced() {
    let (folder, [durable_ip, memory_ip]) = (Folder::new("last-durable"), addresses());
    let durable = Process::spawn(&folder, "a", durable_ip, &[], &[]);
    durable.ok(&["put", "k", "v"]);
    let memory = folder.spawn(memory_ip, durable_ip, None, &[]);
    durable.wait_status("the memory-only node has joined", |s| s["members_alive"] == 2);

    let (code, output) = durable.cli(&["leave"]);
    assert!(code == Some(4) && output.contains("KV-NODE-008") && output.contains("--force"), "{output}");
    durable.wait_ready();
    durable.ok(&["leave", "--force"]);
    let read = run(folder.kvnode().args(["--endpoint", &memory.endpoint(), "get", "k"]));
    assert_eq!(read, (Some(0), "v\n".to_owned()));
}

#[test]
#[ignore = "slow"]
fn a_wiped_node_that_starts_first_creates_no_second_ring() {
    let (folder, at) = (Folder::new("wiped"), addresses::<3>());
    let first = Process::spawn(&folder, "a", at[0], &at, &["--create"]);
    first.ok(&["put", "k", "v"]);
    let others = [1, 2].map(|i| Process::spawn(&folder, ["a", "b", "c"][i], at[i], &at, &[]));
    others.iter().chain([&first]).for_each(Process::wait_fully_replicated);
    drop((first, others));

    let wiped = Process::spawn(&folder, "wiped", at[0], &at, &[]);
    wiped.wait_log("creating no ring");
    assert_ne!(
        run(folder.kvnode().args(["--endpoint", &wiped.ip, "--timeout", "1s", "put", "k", "lost"])).0,
        Some(0)
    );
    let _others = [1, 2].map(|i| Process::spawn(&folder, ["a", "b", "c"][i], at[i], &at, &[]));
    assert_eq!(wiped.ok(&["get", "k"]), "v\n");
}

#[test]
#[ignore = "slow"]
fn a_ring_with_tls_and_users_survives_being_killed_and_is_administered() {
    let at = addresses::<3>();
    let folder = Folder::of_ring("durable-tls", &at);
    let token = folder.user(&["add", "root", "--write", "", "--administer"]);
    let flags = [&TLS_FLAGS[..], &["--users", "users.toml"]].concat();
    let start = || [0, 1, 2].map(|i| Process::spawn(&folder, ["a", "b", "c"][i], at[i], &at, &flags));
    let as_root = ["--ca-file", "ca.pem", "--token", &token];
    let ring = start();
    ring[0].ok(&[&as_root[..], &["put", "k", "v"]].concat());
    drop(ring);
    let ring = start();
    assert_eq!(ring[2].ok(&[&as_root[..], &["get", "k"]].concat()), "v\n");
    assert_eq!(ring[2].cli(&["--ca-file", "ca.pem", "get", "k"]).0, Some(7));

    let [a, _b, c] = ring;
    let upgrade = a.ok(&[&as_root[..], &["upgrade", "finish"]].concat());
    assert!(upgrade.contains("no upgrade is in progress"), "{upgrade}");
    let lost = c.ip.clone();
    drop(c);
    assert_eq!(a.cli(&["--ca-file", "ca.pem", "remove", &lost, "--yes"]).0, Some(7));
    let removed = a.ok(&[&as_root[..], &["remove", &lost, "--yes"]].concat());
    assert!(removed.contains("was removed"), "{removed}");
    assert!(Process::spawn(&folder, "c", at[2], &at, &flags).exits_with(12).contains("KV-DATA-009"));
}
