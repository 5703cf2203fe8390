//! The Rust client's stream against a node.

use crate::common::faulty::{DEAD_KEY, FaultyNode, LOCKED_KEY, LOST_KEY, SILENT_KEY};
use crate::common::folder::Folder;
use crate::common::launch::{self, eventually};
use crate::common::rooted::ROOT_TOKEN;
use crate::routing::count;
use auth::ring_users::Role;
use auth::users_file::UserEntry;
use client::{Client, Condition, Data, Error, Outcome, Patch, Value};
use futures_util::FutureExt;
use futures_util::future::join_all;
use proto::v1;
use serde_json::Value as Json;
use std::time::Duration;

/// The results of one call of each kind, and of each common error, made at once. It leaves out versions.
async fn everyday_results(kv: &Client) -> Vec<String> {
    let (one, ttl) = (|| Value::int(1), Duration::from_mins(1));
    for key in ["get", "delete", "swap", "differs", "exists", "ttl", "kept"] {
        kv.put(key, one()).await.unwrap();
    }
    let patch = Patch::Merge(Value::encode(&Data::Object([("a".to_owned(), Data::Null)].into())));
    let (keys, items, long) = (kv.keys(None), [one()], "long".repeat(300));
    let describe = |result: Result<Option<Value>, Error>| match result {
        Ok(value) => format!("{value:?}"),
        Err(Error::Conflict { detail, value, .. }) => format!("{} {value:?}", detail.code),
        Err(error) => {
            let detail = error.detail().unwrap();
            format!(
                "{:?} {} {} {:?} {}",
                error.outcome(),
                detail.code,
                detail.message,
                detail.status,
                detail.fix
            )
        }
    };
    let changed = |result: Result<u64, Error>| result.map(|version| Some(Value::int((version > 0).into())));
    let calls = [
        kv.get("first").map(|read| read.map(|_| None)).boxed(),
        kv.get("get").map(|read| read.map(|entry| entry.map(|entry| entry.value))).boxed(),
        kv.get("missing").map(|read| read.map(|entry| entry.map(|entry| entry.value))).boxed(),
        kv.get(&long).map(|read| read.map(|_| None)).boxed(),
        kv.put("put", one()).map(changed).boxed(),
        kv.put(LOST_KEY, one()).map(changed).boxed(),
        kv.put_if("exists", one(), Condition::Absent).map(changed).boxed(),
        kv.put_for("expires", one(), Condition::Always, ttl).map(changed).boxed(),
        kv.set_ttl("ttl", Some(ttl), Condition::Always).map(changed).boxed(),
        kv.set_ttl("missing", None, Condition::Always).map(changed).boxed(),
        keys.put_keeping_ttl("kept", one(), Condition::Always).map(changed).boxed(),
        kv.delete("delete").map(|done| done.map(|done| done.existed.then(one))).boxed(),
        kv.delete("missing").map(|done| done.map(|done| done.existed.then(one))).boxed(),
        kv.test_and_set("swap", one(), one()).map(changed).boxed(),
        kv.test_and_set("differs", Value::int(2), one()).map(changed).boxed(),
        kv.add_on_number("sum", one()).map(|done| done.map(|(_, sum)| sum)).boxed(),
        kv.add_del_on_list("list", &items, &[]).map(changed).boxed(),
        kv.add_del_on_list("get", &items, &[]).map(changed).boxed(),
        kv.patch("document", &patch).map(changed).boxed(),
    ];
    join_all(calls).await.into_iter().map(describe).collect()
}

#[tokio::test]
async fn calls_on_the_stream_have_the_results_of_single_ones() {
    let mut results = Vec::new();
    for combines in [false, true] {
        let node = FaultyNode::start().await;
        let kv = Client::builder([node.addr.to_string()]).combine_calls(combines).connect().await.unwrap();
        results.push(everyday_results(&kv).await);
    }
    assert_eq!(results[0], results[1]);
}

#[tokio::test]
async fn the_client_answers_other_calls_while_one_is_held_and_keeps_its_deadline() {
    let node = FaultyNode::start().await;
    let builder = Client::builder([node.addr.to_string()]).deadline(Duration::from_secs(3));
    let kv = builder.connect().await.unwrap();
    let keys = ["first", SILENT_KEY, DEAD_KEY, LOCKED_KEY, "last"];
    let mut calls = keys.map(|key| {
        let kv = kv.clone();
        tokio::spawn(async move { kv.put(key, Value::int(1)).await.map_err(|error| error.outcome()) })
    });
    (&mut calls[4]).await.unwrap().unwrap();
    assert!(node.holds_a_request() && calls[1..4].iter().all(|call| !call.is_finished()));
    let outcomes = join_all(&mut calls[1..4]).await.into_iter().map(|done| done.unwrap().unwrap_err());
    assert_eq!(Vec::from_iter(outcomes), [Outcome::Unknown, Outcome::NotDone, Outcome::NotDone]);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_of_many_concurrent_calls_is_applied_and_counted_once() {
    const TASKS: u64 = 600;
    let node = launch::node();
    let kv = Client::connect([node.endpoint()]).await.unwrap();
    let changes = || count(&node, "kvnode_operations_total", "\"change\"");
    let before = changes();
    let add = |task: u64| {
        // The long keys fill several messages.
        let (kv, key) = (kv.clone(), format!("{}{}", task % 2, "k".repeat(usize::from(task % 2 == 1) * 900)));
        tokio::spawn(async move { kv.add_on_number(&key, Value::int(1)).await.unwrap().0 })
    };
    assert!(join_all((0..TASKS).map(add)).await.iter().all(Result::is_ok));
    assert_eq!(kv.get("0").await.unwrap().unwrap().value, Value::int(300));
    eventually("each call is counted", async || changes() - before == TASKS).await;
}

#[tokio::test]
async fn each_call_has_its_own_permission_check_and_audit_line() {
    let folder = Folder::new("stream-audit");
    let [node] = &folder.rooted_ring(&["--audit-log", "audit.jsonl"]);
    let token = folder.root(node, "user add shop --write shop/").ok();
    let kv = Client::builder([node.endpoint()]).token(token).connect().await.unwrap();
    let keys = ["shop/first", "shop/a", "other/b", "shop/c"];
    let written = join_all(keys.map(|key| kv.put(key, Value::int(1)))).await;
    assert_eq!(Vec::from_iter(written.iter().map(Result::is_ok)), [true, true, false, true]);
    let recorded = || {
        let text = std::fs::read_to_string(folder.path("audit.jsonl")).unwrap_or_default();
        let lines = text.lines().filter_map(|line| serde_json::from_str::<Json>(line).ok());
        let own = lines.filter(|line| line["user"] == "shop" && line["key"].is_string());
        let mut own =
            Vec::from_iter(own.map(|line| format!("{} {}", line["key"], line["outcome"]).replace('"', "")));
        own.sort();
        own
    };
    eventually("the lines are written", async || recorded().len() >= keys.len()).await;
    assert_eq!(recorded(), ["other/b denied", "shop/a applied", "shop/c applied", "shop/first applied"]);
}

#[tokio::test]
async fn values_of_any_size_pass_beside_each_other() {
    let node = FaultyNode::start().await;
    let kv = &Client::connect([node.addr.to_string()]).await.unwrap();
    let round_trip = async |bytes: usize| {
        let (key, value) = (bytes.to_string(), Value::bytes(&Vec::from_iter((0..251).cycle().take(bytes))));
        kv.put(&key, value.clone()).await.unwrap();
        assert!(kv.get(&key).await.unwrap().unwrap().value == value, "{bytes}");
    };
    join_all([0, 1, 1020, 20_000, 32_740, 65_500, 65_536, 131_072, 500_000].map(round_trip)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_changes_users_on_a_stream_and_with_a_ticket() {
    let folder = Folder::new("users-once");
    let [node] = &folder.rooted_ring(&[]);
    let role = Role { permissions: UserEntry { read: vec!["a".to_owned()], ..UserEntry::default() } };
    for combines_calls in [true, false] {
        let builder = Client::builder([node.endpoint()]).token(ROOT_TOKEN).combine_calls(combines_calls);
        let root = builder.connect().await.unwrap();
        let put = v1::ApplyUsersRequest { put_roles: vec![role.to_wire("r", 0)], ..Default::default() };
        root.apply_users(put).await.unwrap();
        let removal = v1::ApplyUsersRequest { remove_roles: vec!["r".to_owned()], ..Default::default() };
        root.apply_users(removal.clone()).await.unwrap();
        assert_eq!(root.apply_users(removal).await.unwrap_err().outcome(), Outcome::NotDone);
    }
}
