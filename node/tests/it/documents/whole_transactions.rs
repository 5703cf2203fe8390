//! Watches of whole transactions.

use super::expect_at;
use crate::common::faulty::FaultyNode;
use crate::common::launch::{self, Requests, TIMEOUT};
use crate::routing::ring_with_leader_first;
use client::{ChangeBatch, ChangeWatch, Client, Error, Operation, Value, WatchChanges};
use futures_util::future::join_all;
use harness::process::Node;
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use tokio::time::timeout;

const ACCOUNTS: usize = 12;

/// A client of a ring that keeps the history of `w/`.
async fn keeping(nodes: &[Node]) -> Client {
    expect_at(&nodes[0], &["keep-history", "w/", "--for", "1h"], 0, "");
    Client::connect(nodes.iter().map(Node::endpoint)).await.unwrap()
}

fn whole(kv: &Client) -> WatchChanges {
    kv.watch_changes("w/").whole_transactions()
}

async fn next(watch: &mut ChangeWatch) -> ChangeBatch {
    timeout(TIMEOUT, watch.next()).await.unwrap().unwrap()
}

/// Moves amounts between accounts, and counts the transfers under `w/count` and under a key without a
/// history.
async fn transfer(kv: Client, numbers: impl Iterator<Item = usize>) {
    for n in numbers {
        let add = |key: &str, by| Operation::add_on_number(key, &Value::int(by));
        let (from, to) = (format!("w/{}", n % ACCOUNTS), format!("w/{}", (n * 5 + 1) % ACCOUNTS));
        let amount = i64::try_from(n).unwrap() + 1;
        let operations =
            [add(&from, -amount), add(&to, amount), add("w/count", 1), add(&format!("other/{n}"), 1)];
        launch::eventually("a commit succeeds", async || kv.commit(&operations).await.is_ok()).await;
    }
}

/// The numbers under `w/`.
#[derive(Default)]
struct Ledger(BTreeMap<String, i64>);

impl Ledger {
    /// Applies a batch, and returns whether it is consistent with this many transfers.
    fn apply(&mut self, batch: ChangeBatch, transfers: usize) -> bool {
        for event in batch.events {
            let number = formats::json::to_json(&event.value.unwrap().decode());
            self.0.insert(event.key, number.as_i64().unwrap());
        }
        let count = self.0.get("w/count").copied().unwrap_or(0);
        assert!(!batch.is_consistent || self.0.values().sum::<i64>() == count, "{:?}", self.0);
        batch.is_consistent && usize::try_from(count) == Ok(transfers)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_is_balanced_whenever_it_is_marked_through_a_listing_and_resumes() {
    const TRANSFERS: usize = 60;
    for flag in ["--shared-logs=true", "--shared-logs=false"] {
        let nodes = [launch::node_with(&[flag])];
        let kv = keeping(&nodes).await;
        transfer(kv.clone(), 0..6).await;
        let writers = [0, 1, 2].map(|first| transfer(kv.clone(), (6 + first..TRANSFERS).step_by(3)));
        let (mut ledger, mut watch) =
            (Ledger::default(), whole(&kv).with_values().limit(4).start().await.unwrap());
        let consumer = async {
            let mut batches = 0_usize;
            while !ledger.apply(next(&mut watch).await, TRANSFERS) {
                batches += 1;
                if batches.is_multiple_of(5) {
                    watch = whole(&kv).limit(4).resume([watch.position()]).start().await.unwrap();
                }
            }
        };
        tokio::join!(join_all(writers), consumer);
        let page = nodes[0].http("GET", "/metrics", &[], "").body;
        assert!(
            page.contains("kvnode_watches_inconsistent ") && page.contains("kvnode_watch_buffer_bytes "),
            "{page}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn a_copy_is_balanced_whenever_it_is_marked_while_a_node_is_killed() {
    const TRANSFERS: usize = 150;
    let nodes = ring_with_leader_first();
    let kv = keeping(&nodes).await;
    let (mut ledger, mut watch) = (Ledger::default(), whole(&kv).start().await.unwrap());
    let writers = [0, 1, 2].map(|first| transfer(kv.clone(), (first..TRANSFERS).step_by(3)));
    let [first, _second, _third] = nodes;
    let mut first = Some(first);
    let consumer = async {
        while !ledger.apply(next(&mut watch).await, TRANSFERS) {
            if ledger.0.get("w/count").is_some_and(|count| *count > 40) {
                drop(first.take());
            }
        }
    };
    tokio::join!(join_all(writers), consumer);
    assert!(first.is_none());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn a_transaction_that_is_too_large_spans_batches_without_the_mark() {
    const KEYS: usize = 9000;
    let nodes = [launch::node()];
    let kv = keeping(&nodes).await;
    let mut watch = whole(&kv).start().await.unwrap();
    while !next(&mut watch).await.is_consistent {}
    let adds = (0..KEYS).map(|n| Operation::add_on_number(&format!("w/{n}"), &Value::int(1)));
    kv.commit(&Vec::from_iter(adds)).await.unwrap();
    let (mut events, mut batches) = (0, 0);
    while events < KEYS {
        let batch = next(&mut watch).await;
        if !batch.events.is_empty() {
            (events, batches) = (events + batch.events.len(), batches + 1);
            assert_eq!(batch.is_consistent, events == KEYS);
            assert!(batch.events.iter().all(|event| event.is_partial == (events < KEYS)));
        }
    }
    assert!(events == KEYS && batches > 1, "{events} events in {batches} batches");
}

#[test]
fn the_command_continues_an_ordinary_position_and_prints_the_mark() {
    let node = launch::node();
    expect_at(&node, &["keep-history", "w/", "--for", "1h"], 0, "");
    let last_line = |flags: &[&str]| -> Json {
        let (_, out) = node.run_cli(&[&["watch", "w/", "--every-change", "-o", "json"], flags].concat());
        serde_json::from_str(out.lines().last().unwrap()).unwrap()
    };
    let ordinary = last_line(&["--events", "0"]);
    assert_eq!(ordinary.get("is_consistent"), None);
    expect_at(&node, &["txn", "put w/a 1", "put w/b 1", "put w/c 1", "put x 2"], 0, "");
    let line = last_line(&[
        "--whole-transactions",
        "--events",
        "1",
        "--position",
        ordinary["position"].as_str().unwrap(),
    ]);
    assert_eq!(
        (line["events"].as_array().unwrap().len(), &line["is_consistent"]),
        (3, &json!(true)),
        "{line}"
    );

    let position = line["position"].as_str().unwrap();
    expect_at(&node, &["watch", "w/", "--position", position], 2, "it is from a watch of whole transactions");
    let other = launch::node();
    expect_at(&other, &["keep-history", "w/", "--for", "1h"], 0, "");
    let resume = ["watch", "w/", "--every-change", "--whole-transactions", "--position", position];
    expect_at(&other, &resume, 4, "kvnode watch --every-change --whole-transactions w/ --initial");
    expect_at(&node, &["watch", "w/", "--whole-transactions"], 2, "--every-change");
    expect_at(
        &node,
        &["watch", "w/", "--every-change", "--whole-transactions", "--share", "1/2"],
        2,
        "--share",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn shares_collections_and_an_unfinished_upgrade_are_refused() {
    let node = FaultyNode::at_oldest_level().await;
    let kv = Client::connect([node.addr.to_string()]).await.unwrap();
    for (options, code, cause) in [
        (whole(&kv).share(1, 2), errors::REQUEST_MALFORMED, "share"),
        (whole(&kv).collections(), errors::REQUEST_MALFORMED, "collections"),
        (whole(&kv), errors::UPGRADE_UNFINISHED, "upgrade"),
    ] {
        let error: Error = options.start().await.unwrap_err();
        assert!(
            error.detail().is_some_and(|detail| detail.code == code.code && detail.cause.contains(cause)),
            "{error}"
        );
    }
}
