//! Many transactions of the Rust client on one key.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::commits::id;
use crate::common::launch;
use crate::json_api::call;
use client::{Client, Value};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// The commits of each crowd. In the larger one, every client commits twice.
const COMMITS: u64 = 2000;
/// The clients share this many connections to each node, because a process may not have a thousand files
/// open.
const CONNECTIONS: usize = 16;

/// Has each client increment a key for its share of [`COMMITS`]. Returns the commits per second, and the runs
/// per commit.
async fn crowd(connections: &[Client], collection: Option<&'static str>, clients: u64) -> (u128, u64) {
    let (key, each, began) = (format!("crowd/{clients}"), COMMITS / clients, Instant::now());
    let (runs, mut tasks) = (Arc::new(AtomicU64::new(0)), tokio::task::JoinSet::new());
    for (_, kv) in (0..clients).zip(connections.iter().cycle()) {
        let (keys, key, runs) = (kv.keys(collection), key.clone(), Arc::clone(&runs));
        tasks.spawn(async move {
            let (key, runs) = (&key, &runs);
            for _ in 0..each {
                let increment = keys.transaction(|tx| async move {
                    let count = tx.get(key).await?.map_or(0, |entry| number(&entry.value));
                    runs.fetch_add(1, Ordering::Relaxed);
                    tx.put(key, &Value::int(count + 1)).await
                });
                increment.await.expect("no client starves");
            }
        });
    }
    tasks.join_all().await;
    let (commits, took) = (each * clients, began.elapsed());
    let count = number(&connections[0].keys(collection).get(&key).await.unwrap().unwrap().value);
    assert_eq!(count.unsigned_abs(), commits);
    (u128::from(commits) * 1000 / took.as_millis().max(1), runs.load(Ordering::Relaxed).div_ceil(commits))
}

fn number(value: &Value) -> i64 {
    formats::json::to_json(&value.decode()).as_i64().unwrap()
}

/// The node reads such a key itself, so no client knows that it has to be reserved.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn a_retried_commit_that_writes_a_hot_key_twice_gets_a_turn() {
    let node = launch::node();
    let kv = Client::builder([node.endpoint()]).connect().await.unwrap();
    let mut writers = tokio::task::JoinSet::new();
    for _ in 0..64 {
        let keys = kv.keys(Some("c"));
        writers.spawn(async move {
            while keys.transaction(|tx| async move { tx.put("hot", &Value::int(0)).await }).await.is_ok() {}
        });
    }
    let add = json!({ "item": { "operation": { "add_on_number": { "key": "hot", "by": 1 } } } });
    let (addr, mut commits) = (node.client_addr(), 0);
    for number in 0..20 {
        let point = call(addr, "transactions/point", json!({ "collection": "c" })).await["point"].take();
        let commit = json!({
            "commit_id": id(number), "point": point, "collection": "c", "conflicts": 3, "operations": [add, add],
        });
        commits += u32::from(call(addr, "transactions/commit", commit).await["committed"] == true);
    }
    assert!(writers.try_join_next().is_none(), "a writer has failed");
    // A turn can expire on a busy machine.
    assert!(commits >= 15, "only {commits} of 20 retries have committed");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_thousand_clients_on_one_key_all_commit_without_wasting_runs() {
    let nodes = launch::ring::<3>();
    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS {
        let builder =
            Client::builder(nodes.iter().map(|node| node.endpoint())).deadline(Duration::from_mins(2));
        connections.push(builder.connect().await.unwrap());
    }
    for collection in [None, Some("c")] {
        for clients in [64, 1000] {
            let (rate, runs) = crowd(&connections, collection, clients).await;
            println!("{clients} clients in {collection:?}: {rate} commits/s, at most {runs} runs for each");
            // A commit takes one run that conflicts, and one in its turn. A collapsed queue takes hundreds.
            assert!(runs <= 4, "{clients} clients in {collection:?} needed {runs} runs for each commit");
        }
    }
}
