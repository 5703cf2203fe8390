//! The rules of the history, and the history of a plain key.

use super::{document, expect_at};
use crate::common::folder::Folder;
use crate::common::launch::{self, Requests, TIMEOUT, eventually, wait};
use client::v1::change_event::Cause;
use client::v1::plain_history_response::Start;
use client::{Client, Condition, Patch, Value, v1};
use harness::process::Node;
use serde_json::{Value as Json, json};
use std::time::Duration;
use tokio::task::JoinSet;

#[track_caller]
fn expect(node: &Node, line: &str, code: i32, part: &str) -> String {
    expect_at(node, &Vec::from_iter(line.split(' ')), code, part)
}

#[track_caller]
fn json_of(node: &Node, line: &str) -> Json {
    serde_json::from_str(&expect(node, &format!("{line} -o json"), 0, "")).unwrap()
}

async fn connect(node: &Node) -> Client {
    Client::builder([node.endpoint()]).deadline(TIMEOUT).connect().await.unwrap()
}

fn rule(prefix: &str) -> v1::HistoryRule {
    v1::HistoryRule { prefix: prefix.to_owned(), ..Default::default() }
}

#[test]
fn the_command_adds_changes_lists_and_removes_rules() {
    let node = launch::node();
    expect(&node, "keep-history", 0, "no history is kept");
    expect(&node, "history user/1", 4, "kvnode keep-history user/1 --for 1h");
    expect(
        &node,
        "keep-history user/ --for 2h",
        0,
        "prefix \"user/\" for 2h, in at most 256MiB at each node",
    );
    expect(&node, "put user/1 a", 0, "");
    expect(&node, "keep-history user/ --max-bytes 1MiB", 0, "for 2h, in at most 1MiB");
    expect(&node, "keep-history --collections user/", 0, "the collections with the prefix \"user/\" for 1h");
    for line in ["put k 1 --collection user/a", "put k 2 --collection user/a", "put k 1 --collection other"] {
        expect(&node, line, 0, "");
    }
    expect(&node, "keep-history", 0, "user/\tkeys\t2h\t1048576\t1\t168\t");
    let listed = json_of(&node, "keep-history");
    let of_collections = &listed["rules"][1];
    assert!(of_collections["collections"] == true && of_collections["events"] == 2, "{listed}");
    assert!(of_collections["partitions_pending"] == 0 && listed["partitions_unreachable"] == 0, "{listed}");
    let metrics = node.http_get("/metrics").unwrap().body;
    for sample in ["rules{kind=\"plain\"} 1", "events{kind=\"collection\"} 2", "bytes{kind=\"plain\"} 168"] {
        assert!(metrics.contains(&format!("\nkvnode_history_{sample}\n")), "{sample} is not in {metrics}");
    }

    for nested in ["user/a", "us"] {
        expect(&node, &format!("keep-history {nested}"), 4, "KV-HIST-002");
    }
    for invalid in
        ["--for 10ms", "--for 0s", "--for 9999d", "--max-bytes 1KiB", "--max-bytes 0", "--remove --for 1h"]
    {
        expect(&node, &format!("keep-history other/ {invalid}"), 2, "");
    }
    expect(&node, &format!("keep-history {}", "p".repeat(2000)), 2, "1024 bytes");
    expect(&node, "keep-history user --remove", 3, "KV-HIST-004");
    expect(&node, "keep-history user/ --remove", 0, "no longer keeping");
    expect(&node, "history user/1", 4, "KV-HIST-001");
    expect(&node, "keep-history user/", 0, "for 1h, in at most 256MiB");
    expect(&node, "history user/1", 3, "before the rule was added");
}

#[test]
fn the_command_shows_the_changes_of_a_plain_key_in_pages() {
    let node = launch::node();
    expect(&node, "keep-history k", 0, "");
    for line in ["put k one", "del k", "put k two", "put k2 other", "ttl k 300ms"] {
        expect(&node, line, 0, "");
    }
    wait("the key expires", || node.run_cli(&["get", "k"]).0 == Some(3));
    wait("the expiry is applied", || expect(&node, "history k", 0, "").contains("expire"));
    let (_, printed) = node.run_cli(&["history", "k"]);
    let lines: Vec<(&str, &str)> = printed.lines().map(|line| line.split_once('\t').unwrap()).collect();
    assert_eq!(
        Vec::from_iter(lines.iter().map(|line| line.1)),
        ["expire", "ttl\ttwo", "put\ttwo", "del", "put\tone"]
    );
    expect(&node, "history k --limit 2", 0, &format!("add --before {}", lines[1].0));
    let older = json_of(&node, &format!("history k --before {} --limit 3", lines[1].0));
    assert!(older["is_more"] == false && older["versions"][1]["deleted"] == true, "{older}");
    assert!(older["versions"][2]["value"] == "one" && older["start"] == "rule", "{older}");
    for line in ["history", "history k --prefix"] {
        expect(&node, line, 2, "--collection");
    }
    let answer =
        node.http("POST", "/kvnode/v1/documents/plain_history", &[], r#"{"key": "k", "limit": 2}"#).body;
    let answer: Json = serde_json::from_str(&answer).unwrap();
    let event = &answer["changes"][1]["event"];
    assert!(event["value"] == "two" && event["cause"] == "TTL" && answer["is_more"] == true, "{answer}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn every_write_after_the_rule_is_kept_whichever_node_takes_it() {
    let nodes = launch::ring::<3>();
    let (admin, kv) = (connect(&nodes[0]).await, connect(&nodes[2]).await);
    assert!(!admin.keep_history(&rule("k/")).await.unwrap().existed);
    let keys = Vec::from_iter((0..64).map(|n| format!("k/{n}")));
    for key in &keys {
        kv.patch(key, &Patch::Merge(document(json!({"n": 1})))).await.unwrap();
    }
    expect_at(&nodes[1], &["txn", "put k/0 a", "put k/1 b", "put k/2 c"], 0, "");
    let newest = async |key: &str| admin.plain_history(key, None, 1).await.unwrap().changes.remove(0);
    for key in &keys[..3] {
        eventually("the transaction is applied", async || newest(key).await.transaction.is_some()).await;
        assert_eq!(newest(key).await.transaction, newest("k/0").await.transaction);
    }
    kv.put_for("k/3", Value::int(1), Condition::Always, Duration::from_secs(99)).await.unwrap();
    let timed = newest("k/3").await;
    assert_eq!(
        (timed.cause, timed.ttl, timed.transaction),
        (Cause::Write, Some(Duration::from_secs(99)), None)
    );
    assert_eq!(admin.history_rules().await.unwrap().histories[0].events, 68);
    expect_at(&nodes[1], &["verify"], 0, "");

    admin.keep_history(&v1::HistoryRule { retention_milliseconds: 1000, ..rule("k/") }).await.unwrap();
    eventually("all are trimmed", async || admin.history_rules().await.unwrap().histories[0].bytes == 0)
        .await;
    assert_eq!(admin.plain_history("k/3", None, 0).await.unwrap().start, Start::Age);
}

#[tokio::test(flavor = "multi_thread")]
async fn of_nested_rules_that_are_added_at_once_only_one_succeeds() {
    let node = launch::node();
    let (kv, mut calls) = (connect(&node).await, JoinSet::new());
    for length in 1..=8 {
        let kv = kv.clone();
        calls.spawn(async move { kv.keep_history(&rule(&"p".repeat(length))).await });
    }
    let codes: Vec<String> =
        calls.join_all().await.into_iter().filter_map(|r| Some(r.err()?.detail()?.code.clone())).collect();
    assert_eq!(codes, ["KV-HIST-002"; 7]);
    assert_eq!(kv.history_rules().await.unwrap().histories.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn large_values_are_paged_and_cost_history_at_the_limit() {
    let node = launch::node();
    let kv = connect(&node).await;
    kv.keep_history(&v1::HistoryRule { max_bytes: 8 << 20, ..rule("") }).await.unwrap();
    let mut versions = Vec::new();
    for byte in 0..20 {
        versions.push(kv.put("large", Value::bytes(&vec![byte; 600 << 10])).await.unwrap());
    }
    let first = kv.plain_history("large", None, 0).await.unwrap();
    assert!(first.changes.len() == 2 && first.is_more && first.start == Start::Bytes);
    let listed = json_of(&node, "history large");
    let listed =
        Vec::from_iter(listed["versions"].as_array().unwrap().iter().map(|v| v["version"].as_u64().unwrap()));
    assert!(
        (9..=13).contains(&listed.len()) && versions.iter().rev().take(listed.len()).eq(&listed),
        "{listed:?}"
    );
    expect(&node, "keep-history", 0, "was cut short at its limit in bytes in 1 partition; raise --max-bytes");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_search_continues_past_many_changes_of_other_keys() {
    let ring = launch::new_ring_at(&[harness::address::address()]).env(&[("WIRE_TEST_PARTITIONS", "1")]);
    let node = ring.start_node().unwrap();
    let (kv, mut writers) = (connect(&node).await, JoinSet::new());
    kv.keep_history(&rule("")).await.unwrap();
    let old = kv.put("quiet", Value::int(1)).await.unwrap();
    for _ in 0..100 {
        let kv = kv.clone();
        writers.spawn(async move {
            for n in 0..400 {
                kv.put("busy", Value::int(n)).await.unwrap();
            }
        });
    }
    writers.join_all().await;
    let new = kv.put("quiet", Value::int(2)).await.unwrap();
    let all = kv.plain_history("quiet", None, 0).await.unwrap();
    assert_eq!(
        (Vec::from_iter(all.changes.iter().map(|change| change.version)), all.is_more),
        (vec![new, old], false)
    );
    let first = kv.plain_history("quiet", None, 1).await.unwrap();
    assert_eq!((first.changes.len(), first.is_more), (1, true));
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_restore_brings_back_the_rules_and_no_change() {
    let (folder, source, target) = (Folder::new("history-restore"), launch::node(), launch::node());
    let file = folder.path("ring.backup");
    let file = file.to_str().unwrap();
    for line in ["keep-history k/ --for 2h --max-bytes 1MiB", "keep-history --collections c", "put k/1 old"] {
        expect(&source, line, 0, "");
    }
    expect_at(&source, &["backup", file], 0, "");
    expect_at(&source, &["backup", "verify", file], 0, "2 rules, without their changes");
    expect_at(&target, &["restore", file], 0, "");
    expect(&target, "put k/1 new", 0, "");
    expect(&target, "keep-history", 0, "k/\tkeys\t2h\t1048576\t1\t");
    expect(&target, "keep-history", 0, "c\tcollections\t1h\t");
    assert!(!expect(&target, "history k/1", 0, "before the last restore").contains("\told"));
}

#[test]
#[ignore = "slow"]
fn a_rule_is_refused_without_a_quorum() {
    let [node, b, c] = launch::ring::<3>();
    expect(&node, "keep-history a/", 0, "");
    drop((b, c));
    expect(&node, "keep-history b/ --timeout 3s", 5, "");
}
