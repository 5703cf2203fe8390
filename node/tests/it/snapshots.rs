//! Snapshots of the plain keys, through the Rust client, JSON and the command line.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::launch::{self, kvnode};
use client::{Client, Condition, Document, Filter, Find, Operation, Range, Snapshot, Span, Ttl, Value, v1};
use harness::process::Node;
use serde_json::{Value as Json, json};
use std::assert_matches;
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Duration;

fn keys(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|n| format!("{prefix}{n:04}")).collect()
}

async fn put_all(kv: &Client, keys: &[String], value: &Value) {
    for part in keys.chunks(200) {
        let puts: Vec<_> = part.iter().map(|key| Operation::put(key, value, Condition::Always)).collect();
        assert!(kv.batch(&puts).await.unwrap().iter().all(Result::is_ok));
    }
}

async fn find_all(snapshot: &Snapshot, find: Find) -> Vec<Document> {
    let (mut next, mut all) = (Some(find), Vec::new());
    while let Some(find) = next {
        let page = snapshot.find(&find).await.unwrap();
        all.extend(page.documents);
        next = page.next;
    }
    all
}

#[tokio::test(flavor = "multi_thread")]
async fn gets_listings_and_indexed_finds_show_the_instant_of_the_snapshot() {
    let nodes = launch::ring::<3>();
    let kv = Client::connect(nodes.iter().map(Node::endpoint)).await.unwrap();
    let (old, names) = (Value::string(r#"{"n": 1}"#), keys("d/", 1200));
    kv.add_index(&v1::Index { prefix: "d/".into(), field: "n".into(), ..Default::default() }).await.unwrap();
    put_all(&kv, &names, &old).await;
    let snapshot = kv.snapshot().await.unwrap();
    put_all(&kv, &names[..600], &Value::string(r#"{"n": 2}"#)).await;
    put_all(&kv, &keys("d/-", 100), &old).await;
    kv.delete("d/0700").await.unwrap();

    let entries = snapshot.get_many(names.iter().chain(&names[..1])).await.unwrap();
    assert!(entries.len() == 1201 && entries.into_iter().all(|entry| entry.unwrap().value == old));
    assert_eq!(snapshot.get("d/-0000").await.unwrap(), None);
    let (mut listed, mut is_more) = (Vec::<String>::new(), true);
    while is_more {
        let page = snapshot.list_keys("d/", listed.last().map(String::as_str), 500).await.unwrap();
        listed.extend(page.keys.into_iter().map(|listed| listed.key));
        is_more = page.is_more;
    }
    assert_eq!(listed, names);
    let find = |expression| Find::prefix("d/").filter(Filter::new(expression));
    launch::eventually("the index", async || snapshot.find(&find("n == 2")).await.unwrap().plan.scans == 0)
        .await;
    assert!(find_all(&snapshot, find("n == 1")).await.iter().map(|document| &document.key).eq(&names));
    assert_eq!(find_all(&snapshot, find("n == 2")).await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn large_values_long_keys_ttls_and_collections_are_those_of_the_snapshot() {
    let node = launch::node();
    let kv = Client::connect([node.endpoint()]).await.unwrap();
    let (large, names) = (Value::bytes(&vec![7; 2 << 20]), keys(&"l".repeat((64 << 10) - 4), 3));
    put_all(&kv, &names, &large).await;
    for key in ["t/changed", "t/kept"] {
        kv.put_for(key, Value::int(1), Condition::Always, Duration::from_mins(10)).await.unwrap();
    }
    kv.collection("jobs").put("a", &Value::int(1)).await.unwrap();
    let snapshot = kv.snapshot().await.unwrap();
    put_all(&kv, &[names[0].clone(), "t/changed".into()], &Value::int(2)).await;
    kv.collection("jobs").put("b", &Value::int(1)).await.unwrap();
    kv.collection("later").put("b", &Value::int(1)).await.unwrap();

    assert!(snapshot.get_many(&names).await.unwrap().into_iter().all(|entry| entry.unwrap().value == large));
    let found = find_all(&snapshot, Find::prefix("l")).await;
    assert!(found.len() == 3 && found.iter().all(|document| document.value.as_ref() == Some(&large)));
    assert_eq!(snapshot.list_keys("l", Some(&names[1]), 0).await.unwrap().keys.len(), 1);
    let ttls: Vec<_> = find_all(&snapshot, Find::prefix("t/")).await.iter().map(|d| d.ttl).collect();
    assert_matches!(ttls[..], [Ttl::Remaining(whole), Ttl::Remaining(left)] if left < whole);
    let mut items = Vec::new();
    for (name, revision) in snapshot.collections().await.unwrap() {
        let page = kv.collection(&name).range(Range::of(Span::prefix("")).at(revision)).await.unwrap();
        items.extend(page.items.into_iter().map(|item| format!("{name} {}", item.key)));
    }
    assert_eq!(items, ["jobs a"]);
    let delete = kvnode()
        .args(["collection", "delete", "jobs", "--yes"])
        .env("KVNODE_ENDPOINT", node.endpoint())
        .output();
    assert!(delete.unwrap().status.success());
    assert!(snapshot.collections().await.unwrap_err().is_snapshot_lost());
}

#[test]
fn the_json_routes_explain_bad_requests_and_an_ended_snapshot() {
    let node = launch::node();
    let post = |method: &str, body: Json, status: u16, part: &str| {
        let path = format!("/kvnode/v1/snapshots/{method}");
        let (code, text) = harness::http::post(node.client_addr(), &path, &body.to_string()).unwrap();
        assert!(code == status && text.contains(part), "{method}: {code} {text}");
        serde_json::from_str::<Json>(&text).unwrap()
    };
    post("open", json!({"ttl_seconds": 601}), 400, "the limit is 600 s");
    let id = &post("open", json!({}), 200, "60")["snapshot"];
    assert_eq!(post("get", json!({"snapshot": id}), 200, ""), json!({"documents": [], "unread_keys": []}));
    post("get", json!({"snapshot": id, "keys": keys("", 1001)}), 413, "the limit is 1000");
    post("find", json!({"snapshot": "ü".repeat(16)}), 400, "id is not valid");
    post("list_keys", json!({}), 400, "id is not valid");
    post("release", json!({"snapshot": id}), 200, "");
    post("release", json!({"snapshot": id}), 200, "");
    post("get", json!({"snapshot": id, "keys": ["a"]}), 410, "KV-SNAP-001");
    for method in ["list_keys", "find", "list_collections"] {
        post(method, json!({"snapshot": id}), 410, "KV-SNAP-001");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_print_one_instant_although_keys_change_between_their_pages() {
    let node = launch::node();
    let kv = Client::connect([node.endpoint()]).await.unwrap();
    let write = async |state: &str| {
        let value = Value::string(&json!({"state": state, "padding": "x".repeat(60_000)}).to_string());
        for key in keys("k", 24) {
            kv.put(&key, value.clone()).await.unwrap();
            kv.collection("jobs").put(&key, &value).await.unwrap();
        }
    };
    let commands: [(&[&str], usize); 5] = [
        (&["ls", "", "--values"], 24),
        (&["ls", "--values", "--collection", "jobs"], 24),
        (&["find", "--where", "state != `none`", "--values"], 24),
        (&["export"], 48),
        (&["export", "--collection", "jobs"], 24),
    ];
    write("round0").await;
    for (round, (args, count)) in commands.into_iter().enumerate() {
        let mut command = kvnode();
        command.args(args).arg("--snapshot").env("KVNODE_ENDPOINT", node.endpoint());
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap).peekable();
        // The full pipe keeps the command from reading its next page.
        lines.peek();
        write(&format!("round{}", round + 1)).await;
        assert_eq!(lines.filter(|line| line.contains(&format!("round{round}"))).count(), count, "{args:?}");
        assert!(child.wait().unwrap().success());
    }
    for refused in [&["ls", "--snapshot"][..], &["ls", "", "--snapshot", "--stale"]] {
        assert_eq!(
            kvnode().args(refused).env("KVNODE_ENDPOINT", node.endpoint()).output().unwrap().status.code(),
            Some(2)
        );
    }
}
