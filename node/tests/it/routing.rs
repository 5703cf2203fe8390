//! The Rust client sends each call to its key's leader, and to another node if it cannot.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::folder::Folder;
use crate::common::launch::{self, Requests, eventually};
use client::{Client, Operation, Value};
use harness::address::address;
use harness::poll::ensure;
use harness::process::Node;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const KEYS: u64 = 60;
const EACH_NODE_LEADS: &str = "--shared-logs=false";

/// A client that knows only this node.
async fn connect(node: &Node) -> Client {
    Client::connect([node.endpoint()]).await.unwrap()
}

/// The sum of the node's samples of a metric that have this label.
pub(crate) fn count(node: &Node, metric: &str, label: &str) -> u64 {
    let page = node.http_get("/metrics").unwrap().body;
    let samples = page.lines().filter(|line| line.starts_with(metric) && line.contains(label));
    samples.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

/// Waits until all partitions of a ring of up to three share a log, and returns the index of its leader.
pub(crate) fn shared_leader<'a>(nodes: impl Iterator<Item = &'a Node> + Clone) -> usize {
    launch::wait_for("one node leads all partitions in a shared log", || {
        let has_all =
            |node: &Node, metric: &str| count(node, metric, "") == count(node, "kvnode_partitions ", "");
        ensure(nodes.clone().all(|node| has_all(node, "kvnode_partitions_joined ")), || {
            "some have not joined".to_owned()
        })?;
        let leader = nodes.clone().position(|node| has_all(node, "kvnode_partitions_led "));
        leader.ok_or_else(|| "no node leads them all".to_owned())
    })
}

/// A ring of three, whose first node leads all partitions.
pub(crate) fn ring_with_leader_first() -> [Node; 3] {
    let mut nodes = launch::ring::<3>();
    let leader = shared_leader(nodes.iter());
    nodes.swap(0, leader);
    nodes
}

async fn add_to_each_key(kv: &Client) {
    for key in 0..KEYS {
        kv.add_on_number(&format!("key-{key}"), Value::int(1)).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_go_to_their_leaders_and_survive_a_stale_route() {
    let mut nodes = Vec::from(ring_with_leader_first());
    // The client is given a follower, and later loses the leader.
    nodes.reverse();
    let kv = connect(&nodes[0]).await;
    let forwarded = |nodes: &[Node]| -> u64 {
        nodes.iter().map(|node| count(node, "kvnode_peer_messages_sent_total", "\"operation\"")).sum()
    };
    let (began, mut rounds) = (Instant::now(), 0);
    loop {
        let before = forwarded(&nodes);
        add_to_each_key(&kv).await;
        rounds += 1;
        // Without routing, all are forwarded. The nodes' own probes account for a few messages.
        if forwarded(&nodes) - before < KEYS / 4 {
            break;
        }
        assert!(began.elapsed() < Duration::from_secs(30), "writes are still forwarded");
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    nodes.pop();
    // The client has to see the connection close. A write that races with that has an unknown outcome.
    tokio::time::sleep(Duration::from_millis(500)).await;
    add_to_each_key(&kv).await;
    for key in 0..KEYS {
        assert_eq!(kv.get(&format!("key-{key}")).await.unwrap().unwrap().value, Value::int(rounds + 1));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_leader_that_the_client_cannot_reach_is_served_through_the_others() {
    let ([first, second], ip) = (launch::ring(), address());
    let flags = ["--http-advertise", &format!("{ip}:28000"), EACH_NODE_LEADS];
    let unreachable = launch::spawn(ip, &[first.ip()], &flags);
    let nodes = [first, second, launch::ready(unreachable)];
    launch::wait_fully_replicated(&nodes);
    let kv = connect(&nodes[0]).await;
    let writes = |node: &Node| count(node, "kvnode_operations_total", "\"change\"");
    let began = Instant::now();
    while writes(&nodes[1]) == 0 {
        assert!(began.elapsed() < Duration::from_secs(30), "the second node is not used");
        add_to_each_key(&kv).await;
    }
    add_to_each_key(&kv).await;
    assert_eq!(writes(&nodes[2]), 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn batches_transactions_and_listings_of_an_ordinary_user_reach_every_node() {
    let folder = Folder::new("routing");
    let nodes: [Node; 3] = folder.rooted_ring(&[EACH_NODE_LEADS]);
    let token = folder.root(&nodes[0], "user add shop --write key-").ok();
    let kv = Client::builder([nodes[0].endpoint()]).token(token).connect().await.unwrap();
    for kind in ["change", "transaction"] {
        let calls =
            || nodes.each_ref().map(|node| count(node, "kvnode_operations_total", &format!("\"{kind}\"")));
        eventually(kind, async || {
            let before = calls();
            for key in 0..KEYS {
                let add = [Operation::add_on_number(&format!("key-{key}"), &Value::int(1))];
                if kind == "change" {
                    kv.batch(&add).await.unwrap();
                } else {
                    kv.commit(&add).await.unwrap();
                }
            }
            calls().iter().zip(before).all(|(now, before)| now - before > 3)
        })
        .await;
    }
    // No metric counts listings, but a refusal names its node.
    let (too_long, mut asked) = ("key-".repeat(20_000), BTreeSet::new());
    eventually("listings are spread", async || {
        asked.insert(kv.list_keys(&too_long, None, 1).await.unwrap_err().detail().unwrap().endpoint.clone());
        asked.len() == nodes.len()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn an_idle_client_outlives_the_replacement_of_every_node() {
    let mut node = launch::node();
    let kv = connect(&node).await;
    kv.put("k", Value::int(1)).await.unwrap();
    for _ in 0..2 {
        let next = launch::joining(&node);
        tokio::time::sleep(Duration::from_secs(12)).await;
        std::mem::replace(&mut node, next).leave().unwrap();
    }
    assert_eq!(kv.get("k").await.unwrap().unwrap().value, Value::int(1));
}
