//! Transactions as joint entries, on three durable processes.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::launch::{self, Requests, eventually};
use client::{Client, Operation, Value};
use harness::Ring;
use harness::address::addresses;
use harness::process::Node;
use harness::ring::faults::Fault;
use std::time::Duration;
use tokio::task::{JoinSet, block_in_place};

const ACCOUNTS: [&str; 4] = ["a", "b", "c", "d"];
const CLIENTS: usize = 8;
const TRANSFERS: usize = 40;

fn joint_entries(node: &Node) -> f64 {
    let page = node.http_get("/metrics").map(|response| response.body).unwrap_or_default();
    let is_logged =
        |line: &&str| line.starts_with("kvnode_transaction_joint_commits_total") && line.contains("logged");
    page.lines().find(is_logged).and_then(|line| line.rsplit(' ').next()?.parse().ok()).unwrap_or(0.0)
}

fn add(key: &str, by: i64) -> Operation {
    Operation::add_on_number(key, &Value::int(by))
}

async fn balances(kv: &Client) -> Vec<i64> {
    let number = |value: Value| formats::json::to_json(&value.decode()).as_i64().unwrap();
    let entries = kv.get_many(ACCOUNTS).await.unwrap();
    entries.into_iter().map(|entry| entry.map_or(0, |entry| number(entry.value))).collect()
}

/// Each client moves 1 from `a` to another account again and again: half of them in one call, and half with
/// reads.
fn start_transfers(kv: &Client) -> JoinSet<()> {
    let transfers = |client: usize| {
        let (kv, to) = (kv.clone(), ACCOUNTS[1 + client % 3]);
        async move {
            for _ in 0..TRANSFERS {
                if client.is_multiple_of(2) {
                    kv.commit(&[add("a", -1), add(to, 1)]).await.unwrap();
                    continue;
                }
                let transfer = kv.transaction(|tx| async move {
                    tx.add_on_number("a", &Value::int(-1)).await?;
                    tx.add_on_number(to, &Value::int(1)).await
                });
                transfer.await.unwrap();
            }
        }
    };
    (0..CLIENTS).map(transfers).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow, but in the gate"]
async fn transfers_are_applied_once_while_their_leader_is_killed_and_after_all_nodes_are() {
    let start = || launch::new_ring_at(&addresses::<3>()).history(None).start_durable(&std::env::temp_dir());
    let mut ring: Ring = block_in_place(start).unwrap();
    let kv = ring.client(0..3).deadline(Duration::from_mins(2)).connect().await.unwrap();
    eventually("a commit is a joint entry", async || {
        kv.commit(&ACCOUNTS.map(|account| add(account, 0))).await.unwrap();
        ring.nodes().any(|node| joint_entries(node) > 0.0)
    })
    .await;
    let leader = ring.nodes().position(|node| joint_entries(node) > 0.0).unwrap();
    let clients = start_transfers(&kv);
    eventually("the transfers are under way", async || {
        assert_eq!(balances(&kv).await.iter().sum::<i64>(), 0);
        joint_entries(ring.node(leader).unwrap()) > 40.0
    })
    .await;
    ring.inject(Fault::Kill, leader).unwrap();
    clients.join_all().await;
    let expected = [-320, 120, 120, 80];
    assert_eq!(balances(&kv).await, expected);
    block_in_place(|| {
        ring.recover(Fault::Kill, leader)?;
        ring.kill_all()?;
        ring.start_missing()
    })
    .unwrap();
    assert_eq!(balances(&kv).await, expected);
}
