//! Watches of plain keys, and watches with a filter.

use super::document;
use crate::common::launch::{self, Requests, TIMEOUT, kvnode};
use client::{Client, Filter, KeyWatch, Mirror, Span, Start, Value};
use harness::process::Node;
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Duration;
use tokio::time::timeout;

/// The next event, as its key and whether it has a value.
async fn next(watch: &mut KeyWatch) -> Vec<(String, bool)> {
    let events = async {
        loop {
            let events = watch.next().await.unwrap().events;
            if !events.is_empty() {
                break events.into_iter().map(|(key, entry)| (key, entry.is_some())).collect();
            }
        }
    };
    timeout(TIMEOUT, events).await.unwrap()
}

async fn until_keys(mirror: &mut Mirror, keys: &[String]) {
    let equal = async {
        while !mirror.entries().keys().eq(keys) {
            drop(mirror.changed().await);
        }
    };
    timeout(TIMEOUT, equal).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_reports_writes_transactions_deletions_and_expiry() {
    let node = launch::node();
    let (kv, one) = (Client::connect([node.endpoint()]).await.unwrap(), Value::int(1));
    kv.put("w/old", one.clone()).await.unwrap();
    let mut watch = kv.watch_keys("w/", None, Start::WithValues).await.unwrap();
    let event = |key: &str, exists| [(key.to_owned(), exists)];
    assert_eq!(next(&mut watch).await, event("w/old", true));
    kv.put("x", one.clone()).await.unwrap();
    kv.delete("w/old").await.unwrap();
    assert_eq!(next(&mut watch).await, event("w/old", false));
    super::expect_at(&node, &["txn", "put w/t 1", "put x/1 1", "put x/2 1"], 0, "");
    assert_eq!(next(&mut watch).await, event("w/t", true));
    super::expect_at(&node, &["put", "w/brief", "1", "--ttl", "2s"], 0, "");
    assert_eq!(next(&mut watch).await, event("w/brief", true));
    assert_eq!(next(&mut watch).await, event("w/brief", false));

    while !watch.next().await.unwrap().has_new_position && watch.position().is_empty() {}
    let position = Start::Position(watch.position().to_vec());
    drop(watch);
    kv.put("w/missed", one).await.unwrap();
    let mut resumed = kv.watch_keys("w/", None, position.clone()).await.unwrap();
    while !next(&mut resumed).await.contains(&event("w/missed", true)[0]) {}
    let other_prefix = kv.watch_keys("x", None, position).await.unwrap_err();
    assert_eq!(other_prefix.detail().unwrap().code, "KV-COL-001");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_document_that_stops_matching_is_reported_as_gone() {
    let node = launch::node();
    let (kv, filter) = (Client::connect([node.endpoint()]).await.unwrap(), Filter::new("state == `failed`"));
    let (jobs, state) = (kv.collection("jobs"), |state: &str| document(json!({"state": state})));
    let mut plain = kv.watch_keys("job/", Some(filter.clone()), Start::Now).await.unwrap();
    let mut ordered = jobs.watch_matching(Span::all(), None, filter).await.unwrap();
    jobs.put("job/0", &state("done")).await.unwrap();
    for (name, matches) in [("failed", true), ("done", false)] {
        kv.put("job/1", state(name)).await.unwrap();
        assert_eq!(next(&mut plain).await, [("job/1".to_owned(), matches)]);
        let revision = jobs.put("job/1", &state(name)).await.unwrap();
        let seen = ordered.next().await.unwrap();
        assert_eq!((seen.revision, seen.events[0].item.value.is_some()), (revision, matches));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filtered_watch_reports_as_gone_only_the_keys_that_its_client_may_hold() {
    let node = launch::node();
    let (kv, filter) = (Client::connect([node.endpoint()]).await.unwrap(), Filter::new("owner == `me`"));
    let put = async |key: &str, owner: &str| kv.put(key, document(json!({"owner": owner}))).await.unwrap();
    let event = |key: &str, exists| [(key.to_owned(), exists)];
    put("listed", "me").await;
    let mut listing = kv.watch_keys("", Some(filter.clone()), Start::WithValues).await.unwrap();
    assert_eq!(next(&mut listing).await, event("listed", true));
    // The client of this one may have listed the keys by itself.
    let mut other = kv.watch_keys("", Some(filter), Start::Now).await.unwrap();
    for (key, owner, is_reported) in [
        ("never", "you", false),
        ("listed", "you", true),
        ("listed", "them", false),
        ("new", "me", true),
        ("new", "you", true),
    ] {
        put(key, owner).await;
        assert_eq!(next(&mut other).await, event(key, owner == "me"));
        if is_reported {
            assert_eq!(next(&mut listing).await, event(key, owner == "me"));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crowd_of_watchers_shares_its_reads_and_none_goes_back_in_time() {
    const WATCHERS: usize = 20;
    let node = launch::node();
    let kv = Client::connect([node.endpoint()]).await.unwrap();
    let reads = || {
        let page = node.http("GET", "/metrics", &[], "").body;
        let lines =
            page.lines().filter(|l| l.starts_with("kvnode_operations_total") && l.contains("\"get\""));
        lines.map(|line| line.rsplit(' ').next().unwrap().parse::<usize>().unwrap()).sum::<usize>()
    };
    let mut watches = Vec::new();
    for _ in 0..WATCHERS {
        watches.push(kv.watch_keys("k", None, Start::Now).await.unwrap());
        // Each watcher starts at another position.
        kv.put("other", Value::int(0)).await.unwrap();
    }
    let before = reads();
    for n in 0..30 {
        kv.put("k", Value::int(n)).await.unwrap();
        for watch in &mut watches {
            assert_eq!(next(watch).await, [("k".to_owned(), true)]);
        }
    }
    let spent = reads() - before;
    assert!((30..30 * WATCHERS / 4).contains(&spent), "{spent} reads");

    // Under a stream of writes, watchers fall behind the crowd and join it again.
    let mut following = tokio::task::JoinSet::new();
    for mut watch in watches {
        following.spawn(async move {
            let (mut version, mut is_last) = (0, false);
            while !is_last {
                for entry in watch.next().await.unwrap().events.into_iter().filter_map(|(_, entry)| entry) {
                    assert!(entry.version >= version);
                    (version, is_last) = (entry.version, entry.value == Value::int(299));
                }
            }
        });
    }
    for n in 100..300 {
        kv.put("k", Value::int(n)).await.unwrap();
    }
    timeout(TIMEOUT, following.join_all()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_outlasts_its_node() {
    let nodes = launch::ring::<3>();
    let builder = Client::builder(nodes.each_ref().map(Node::endpoint));
    let (kv, [first, second, _third]) = (builder.route_to_leader(false).connect().await.unwrap(), nodes);
    let (mut mirror, writer) =
        (kv.mirror("m/", None).await.unwrap(), Client::connect([second.endpoint()]).await.unwrap());
    let (keys, mut first): (Vec<String>, _) = ((10..60).map(|n| format!("m/{n}")).collect(), Some(first));
    for half in [25, 50] {
        for key in &keys[half - 25..half] {
            while writer.put(key, Value::int(1)).await.is_err() {}
        }
        until_keys(&mut mirror, &keys[..half]).await;
        drop(first.take());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_lists_again_in_another_ring() {
    let node = launch::node();
    let kv = Client::builder([node.endpoint()]).deadline(Duration::from_secs(2)).connect().await.unwrap();
    kv.put("before", Value::int(1)).await.unwrap();
    let mut mirror = kv.mirror("", None).await.unwrap();
    assert_eq!(mirror.entries().len(), 1);
    let node = launch::recreate(node);
    super::expect_at(&node, &["put", "after", "1"], 0, "");
    until_keys(&mut mirror, &["after".to_owned()]).await;
}

#[test]
fn the_command_prints_the_current_values_and_then_the_changes() {
    let node = launch::node();
    for space in [&[][..], &["--collection", "c"]] {
        let write = |args: &[&str]| super::expect_at(&node, &[args, space].concat(), 0, "");
        write(&["put", "cfg/a", "1"]);
        let mut command = kvnode();
        command
            .args(["watch", "cfg/", "--initial", "--events", "2", "--endpoint", &node.endpoint()])
            .args(space);
        let mut watch = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert_eq!(lines.next().unwrap(), "put cfg/a 1");
        write(&["del", "cfg/a"]);
        assert_eq!(lines.collect::<Vec<_>>(), ["del cfg/a"]);
        assert!(watch.wait().unwrap().success());
    }
}

#[test]
fn a_script_that_resumes_from_the_last_position_gets_each_event_once() {
    let node = launch::node();
    let watch = |flags: &[&str]| {
        let (_, out) = node.run_cli(&[&["watch", "-o", "json"], flags].concat());
        let lines: Vec<Json> = out.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let events = lines.iter().flat_map(|line| line["events"].as_array().unwrap());
        assert!(lines.len() == 1 || lines[0]["events"] != json!([]), "events come first: {out}");
        (events.count(), lines.last().unwrap()["position"].as_str().unwrap().to_owned())
    };
    let (_, mut position) = watch(&["--events", "0"]);
    // Ten keys take several batches.
    for (round, keys) in [1, 10, 1].into_iter().enumerate() {
        (0..keys).for_each(|n| _ = super::expect_at(&node, &["put", &format!("{round}/{n}"), "v"], 0, ""));
        let (events, next) = watch(&["--events", "1", "--position", &position]);
        assert_eq!(events, keys);
        position = next;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_watch_that_resumes_without_a_quorum_says_so_from_its_start() {
    let [node, second, third] = launch::ring();
    let kv = Client::builder([node.endpoint()]).route_to_leader(false).connect().await.unwrap();
    let mut watch = kv.watch_keys("", None, Start::Now).await.unwrap();
    drop((second, third));
    launch::eventually("the outage is noticed", async || {
        watch.next().await.is_ok_and(|c| c.partitions_unreachable == 16)
    })
    .await;
    let mut resumed = kv.watch_keys("", None, Start::Position(watch.position().to_vec())).await.unwrap();
    assert_eq!(resumed.partitions_unreachable(), 16);
    assert_eq!(resumed.next().await.unwrap().partitions_unreachable, 16);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn large_values_after_many_small_ones_take_little_of_a_watchers_memory() {
    let node = launch::node_with(&["--max-memory", "128MiB"]);
    let kv = Client::connect([node.endpoint()]).await.unwrap();
    let position = kv.watch_keys("", None, Start::Now).await.unwrap().position().to_vec();
    // Changes are read by partition and then by key, so small values make the batches grow before large ones
    // follow.
    for (prefix, keys, bytes) in [("a", 2400, 1), ("b", 80, 1 << 20)] {
        for n in 0..keys {
            kv.put(&format!("{prefix}{n}"), Value::bytes(&vec![7; bytes])).await.unwrap();
        }
    }
    let (mut watch, mut seen) =
        (kv.watch_keys("", None, Start::Position(position)).await.unwrap(), BTreeSet::new());
    while seen.len() < 2480 {
        seen.extend(next(&mut watch).await);
        let page = node.http("GET", "/metrics", &[], "").body;
        let held =
            page.lines().find_map(|line| line.strip_prefix(r#"kvnode_memory_class_bytes{class="events"} "#));
        assert!(held.unwrap().parse::<u64>().unwrap() < 9 << 19, "{held:?}");
    }
}
