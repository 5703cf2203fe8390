//! A watch of the Rust client and of `kvnode watch` delivers every event, or ends with an error.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::background::Background;
use crate::common::launch::{self, Requests, wait};
use client::{Client, Collection, Error, Span, Value};
use harness::process::Node;
use std::assert_matches;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;

const WATCHES: usize = 300;

async fn collection(node: &Node) -> Collection {
    Client::connect([node.endpoint()]).await.unwrap().collection("config")
}

async fn write(collection: &Collection, keys: i64) {
    for n in 0..keys {
        collection.put(&format!("k{n}"), &Value::int(n)).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_ends_when_the_ring_is_recreated_whatever_its_revision() {
    let mut node = launch::node();
    for new_keys in [0, 30] {
        let config = collection(&node).await;
        let mut watch = config.watch(Span::all(), None).await.unwrap();
        let mut command =
            Background::start(&node.ip().to_string(), &["kvnode", "watch", "--collection", "config"]);
        command.await_output("watching");
        write(&config, 10).await;
        for _ in 0..10 {
            watch.next().await.unwrap();
        }
        command.await_output("put k9");
        // Neither watch reconnects before the new ring has its keys.
        command.signal("STOP");
        node = launch::recreate(node);
        write(&collection(&node).await, new_keys).await;
        command.signal("CONT");

        assert!(command.exit_code() == Some(4) && command.output().contains("KV-COL-001"));
        for _ in 0..2 {
            let ended = timeout(Duration::from_secs(30), watch.next()).await.unwrap();
            assert_matches!(&ended, Err(Error::Rejected(e)) if e.code == "KV-COL-001");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn watches_leave_a_paused_node_before_its_connection_times_out() {
    let nodes = launch::ring::<3>();
    let put = |key: &str| nodes[1].run_cli(&["put", key, "v", "--collection", "config"]).0 == Some(0);
    let command =
        Background::start(&launch::endpoints(&nodes), &["kvnode", "watch", "--collection", "config"]);
    command.await_output("watching");
    // Many watches of one client fail over at the same moment.
    let client = Client::builder(nodes.iter().map(Node::endpoint)).route_to_leader(false);
    let config = client.connect().await.unwrap().collection("config");
    let mut watchers = JoinSet::new();
    for _ in 0..WATCHES {
        let mut watch = config.watch(Span::all(), None).await.unwrap();
        watchers.spawn(async move {
            for key in ["before", "after"] {
                assert_eq!(watch.next().await.unwrap().events[0].item.key, key);
            }
        });
    }
    assert!(put("before"));
    command.await_output("put before");
    nodes[0].signal("STOP").unwrap();
    let paused = std::time::Instant::now();
    wait("a write succeeds", || put("after"));
    command.await_output("put after");
    // The HTTP/2 keepalive would take 15 seconds.
    assert!(paused.elapsed() < Duration::from_secs(13), "{:?}", paused.elapsed());
    assert_eq!(command.output().matches("put before").count(), 1);
    timeout(Duration::from_secs(30), watchers.join_all()).await.unwrap();
}
