//! Listings, additions, checks and watches of whole transactions, while a ring of the previous release is
//! upgraded.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::folder::Folder;
use crate::common::launch::{Requests, TIMEOUT, wait};
use crate::common::report_skip;
use crate::json_api::{assert_error, call_with};
use client::{ChangeWatch, Client, Error, Transaction, Value};
use harness::address::addresses;
use harness::process::Node;
use harness::release::{FEATURE_LEVEL, previous_program};
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use tokio::time::timeout;

/// The state of the node that gets the calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Previous,
    Upgraded,
    Finished,
}

impl Stage {
    /// The result of a call that must work after the upgrade is finished, and be refused before.
    #[track_caller]
    fn after_the_finish<T>(self, result: Result<T, Error>) -> Option<T> {
        let code = result.as_ref().err().map(|error| error.detail().unwrap().code.as_str());
        let expected = (self != Stage::Finished).then_some(errors::UPGRADE_UNFINISHED.code);
        assert_eq!(code, expected, "{self:?}: {:?}", result.as_ref().err());
        result.ok()
    }
}

fn number(value: &Value) -> i64 {
    formats::json::to_json(&value.decode()).as_i64().unwrap()
}

/// Moves 1 from `w/from` to `w/to`, in each way that the node knows. `moved` is the total.
async fn transfer_through(node: &Node, stage: Stage, moved: &mut i64) {
    let builder = Client::builder([node.endpoint()]).route_to_leader(false);
    let kv = builder.deadline(TIMEOUT).connect().await.unwrap();
    let watch = kv.watch_changes("w/").whole_transactions().with_values();
    let watch = stage.after_the_finish(watch.start().await);
    let transfer = |tx: Transaction| async move {
        tx.incr("w/from", &Value::int(-1)).await?;
        tx.incr("w/to", &Value::int(1)).await
    };

    kv.transaction(transfer).await.unwrap();
    let mixed = |tx: Transaction| async move {
        tx.collection("c").incr(&node.endpoint(), &Value::int(1)).await?;
        transfer(tx).await
    };
    let tally = async || kv.keys(Some("c")).get(&node.endpoint()).await.unwrap();
    let before = tally().await.map_or(0, |entry| number(&entry.value));
    kv.transaction(mixed).await.unwrap();
    assert_eq!(number(&tally().await.unwrap().value), before + 1, "{stage:?}");
    *moved += 2;

    let listing = |tx: Transaction| async move {
        transfer(tx.clone()).await?;
        Ok((tx.ls_keys("w/", None, None).await?, tx.count("w/").await?))
    };
    if let Some((keys, count)) = stage.after_the_finish(kv.transaction(listing).await) {
        assert_eq!((keys.join(" ").as_str(), count), ("w/from w/to", 2));
        *moved += 1;
    }

    let version = kv.get("w/to").await.unwrap().unwrap().version;
    *moved += i64::from(transfer_in_one_request(node, stage, version).await);

    for (key, expected) in [("w/from", -*moved), ("w/to", *moved)] {
        assert_eq!(number(&kv.get(key).await.unwrap().unwrap().value), expected, "{stage:?}");
    }
    if let Some(watch) = watch {
        timeout(TIMEOUT, follow(watch, *moved)).await.unwrap();
    }
}

/// Transfers on the condition that `w/to` has its current `version`. Returns whether the node knows checks.
async fn transfer_in_one_request(node: &Node, stage: Stage, version: u64) -> bool {
    let execute = async |serial: u32| {
        let operations = json!([
            { "check": { "key": "w/to", "version": version.to_string() } },
            { "add_on_number": { "key": "w/from", "by": -1 } },
            { "add_on_number": { "key": "w/to", "by": 1 } },
        ]);
        let digits = format!("{version:016x}");
        let id = format!("{serial:08x}-0000-4000-{}-{}", &digits[..4], &digits[4..]);
        let request = json!({ "operations": operations, "commit": true, "commit_id": id });
        call_with(node.client_addr(), "transactions/execute", &[], &request.to_string()).await
    };
    if stage == Stage::Previous {
        let error = assert_error(execute(1).await, (400, errors::REQUEST_MALFORMED.code));
        assert!(error["cause"].as_str().unwrap().contains("check: unknown field"), "{error}");
        return false;
    }
    for _ in 0..2 {
        let (_, response) = execute(1).await;
        assert_eq!(response["committed"], true, "{stage:?}: {response}");
    }
    assert_error(execute(2).await, (409, errors::TRANSACTION_CONFLICT.code));
    true
}

/// Reads until a marked copy has all transfers. Each marked copy must be balanced.
async fn follow(mut watch: ChangeWatch, moved: i64) {
    let mut copy = BTreeMap::new();
    loop {
        let batch = watch.next().await.unwrap();
        copy.extend(batch.events.into_iter().map(|event| (event.key, number(&event.value.unwrap()))));
        assert!(!batch.is_consistent || copy.values().sum::<i64>() == 0, "{copy:?}");
        if batch.is_consistent && copy.get("w/to") == Some(&moved) {
            return;
        }
    }
}

fn wait_settled(nodes: &[Node]) {
    wait("all serve", || nodes.iter().all(Node::is_ready));
    nodes.iter().try_for_each(Node::wait_fully_replicated).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn only_listings_and_whole_transactions_wait_for_the_end_of_an_upgrade() {
    let Ok(previous) = previous_program().inspect_err(|reason| report_skip(reason)) else { return };
    let (folder, ips) = (Folder::new("upgraded-transactions"), addresses::<3>());
    let new = folder.durable_nodes(&ips);
    let old = folder.with_program(new.clone(), &previous);
    let mut nodes = [0, 1, 2].map(|index| old.spawn_node(index).unwrap());
    wait_settled(&nodes);
    wait("the history is kept", || nodes[0].run_cli(&["keep-history", "w/", "--for", "1h"]).0 == Some(0));

    let mut moved = 0;
    for upgraded in [0, 1, 2] {
        nodes[upgraded].signal("TERM").unwrap();
        nodes[upgraded].wait_exit(TIMEOUT).unwrap();
        nodes[upgraded] = new.spawn_node(upgraded).unwrap();
        wait_settled(&nodes);
        for (index, node) in nodes.iter().enumerate() {
            let stage = if index <= upgraded { Stage::Upgraded } else { Stage::Previous };
            transfer_through(node, stage, &mut moved).await;
        }
    }

    wait("the upgrade is finished", || nodes[0].run_cli(&["upgrade", "finish"]).0 == Some(0));
    let has_level = |node: &Node| {
        let status = serde_json::from_str::<Json>(&node.run_cli(&["status", "-o", "json"]).1);
        status.is_ok_and(|status| status["durability"]["feature_level"] == FEATURE_LEVEL)
    };
    wait("all have the new level", || nodes.iter().all(has_level));
    for node in &nodes {
        transfer_through(node, Stage::Finished, &mut moved).await;
    }
}
