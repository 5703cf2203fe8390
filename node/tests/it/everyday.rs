//! Changes of a key's TTL and reverse listings, in the Rust client and in JSON.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::folder::Folder;
use crate::common::launch;
use crate::json_api::{assert_error, call, call_with};
use client::{Client, Condition, Listing, Operation, Start, Ttl, Value};
use serde_json::{Value as Json, json};
use std::time::Duration;

const HOUR: Duration = Duration::from_hours(1);

#[tokio::test(flavor = "multi_thread")]
async fn a_reverse_listing_has_every_key_once_over_many_pages() {
    let nodes = launch::ring::<2>();
    let kv = Client::connect([nodes[0].endpoint()]).await.unwrap();
    // Some keys are prefixes of others, and the last two lie just outside the listed prefix.
    let mut names =
        Vec::from_iter((0..2300).map(|n| format!("p/{n}")).chain(["p/", "p.", "p0"].map(String::from)));
    let puts =
        Vec::from_iter(names.iter().map(|name| Operation::put(name, &Value::int(1), Condition::Always)));
    names.retain(|name| name.starts_with("p/"));
    names.sort_by(|a, b| b.cmp(a));
    for keys in [kv.keys(None), kv.keys(Some("c"))] {
        for part in puts.chunks(100) {
            keys.commit(part).await.unwrap();
        }
        for limit in [None, Some(1), Some(1500)] {
            let mut listing = Listing::prefix("p/");
            (listing.is_reversed, listing.limit) = (true, limit);
            let (mut pages, mut listed) = (keys.pages(listing), Vec::new());
            while let Some(page) = pages.next().await.unwrap() {
                listed.extend(page.iter().map(|listed| listed.key().to_owned()));
            }
            assert_eq!(listed, names[..limit.map_or(names.len(), |limit| limit.try_into().unwrap())]);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_ttl_reaches_watches_and_backups_and_spares_the_rest_of_a_lease() {
    let (folder, node, restored) = (Folder::new("ttl"), launch::node(), launch::node());
    let kv = Client::connect([node.endpoint()]).await.unwrap();
    let puts = ["a", "b"].map(|key| Operation::put_for(key, &Value::int(1), Condition::Always, HOUR));
    for keys in [kv.keys(None), kv.keys(Some("c"))] {
        keys.commit(&puts).await.unwrap();
    }
    let mut watch = kv.watch_keys("a", None, Start::Now).await.unwrap();
    let version = kv.set_ttl("a", Some(3 * HOUR), Condition::Always).await.unwrap();
    let event = loop {
        if let Some((_, entry)) = watch.next().await.unwrap().events.pop() {
            break entry.unwrap();
        }
    };
    assert_eq!((event.version, event.value), (version, Value::int(1)));
    kv.keys(Some("c")).set_ttl("a", Some(3 * HOUR), Condition::Always).await.unwrap();

    folder.run_as("", &node, "backup ring.backup").ok();
    folder.run_as("", &restored, "restore ring.backup").ok();
    let copy = Client::connect([restored.endpoint()]).await.unwrap();
    for keys in [copy.keys(None), copy.keys(Some("c"))] {
        for (key, hours) in [("a", 3), ("b", 1)] {
            let Some(Ttl::Remaining(left)) = keys.ttl(key).await.unwrap() else { panic!("{key} has no TTL") };
            assert!(left.abs_diff(hours * HOUR) < HOUR / 10, "{key}: {left:?}");
        }
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_benchmark_touches_no_other_key_and_leaves_none_of_its_own_even_after_a_signal() {
    let folder = Folder::new("bench");
    let [node] = folder.rooted_ring(&[]);
    let keys = || folder.root(&node, "ls bench").ok();
    folder.root(&node, "put bench-0000000001 mine").ok();
    for flags in ["--keys 20", "--keys 1000000000 --no-preload"] {
        folder.root(&node, &format!("bench --clients 2 --duration 100ms {flags}")).ok();
        assert_eq!(keys(), "bench-0000000001");
    }
    let mut command = folder.kvnode();
    command.args([
        "bench",
        "--clients",
        "1",
        "--keys",
        "20",
        "--duration",
        "1h",
        "--endpoint",
        &node.endpoint(),
    ]);
    command.env("KVNODE_TOKEN", crate::common::rooted::ROOT_TOKEN).stdout(std::process::Stdio::null());
    let mut running = command.spawn().unwrap();
    crate::common::launch::wait("it has written", || keys().lines().count() > 1);
    harness::daemon::signal("INT", &[running.id()]).unwrap();
    assert_eq!(running.wait().unwrap().code(), Some(130));
    assert_eq!(keys(), "bench-0000000001");
    assert_eq!(folder.root(&node, "get bench-0000000001").ok(), "mine");
}

#[test]
fn a_change_of_the_ttl_needs_permission_to_write() {
    let folder = Folder::new("ttl-users");
    let [node] = &folder.rooted_ring(&[]);
    let reader = folder.root(node, "user add reader --read ''").ok();
    for kind in ["", " --collection c"] {
        folder.root(node, &format!("put k --json 1 --ttl 1h{kind}")).ok();
        for line in ["ttl k 1s", "ttl k --remove", "put k v --keep-ttl", "incr k --keep-ttl"] {
            folder.run_as(&reader, node, &format!("{line}{kind}")).fails(7, "--write k'");
        }
        assert_ne!(folder.run_as(&reader, node, &format!("ttl k{kind}")).ok(), "none");
    }
}

fn milliseconds(described: &Json) -> Option<u64> {
    described["ttl_milliseconds"].as_str().map(|text| text.parse().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn json_has_the_same_operations() {
    let node = launch::node();
    let addr = node.client_addr();
    for key in ["a", "b"] {
        call(addr, "kv/put", json!({ "key": key, "value": 1 })).await;
        call(
            addr,
            "collections/edit",
            json!({ "collection": "c", "then": [{ "put": { "key": key, "value": 1 } }] }),
        )
        .await;
    }
    call(addr, "kv/set_ttl", json!({ "key": "a", "ttl_milliseconds": 90_000 })).await;
    assert_eq!(
        call(addr, "kv/keep_ttl", json!({ "add_on_number": { "key": "a", "by": 2 } })).await["value"],
        3
    );
    let left = milliseconds(&call(addr, "kv/describe", json!({ "key": "a" })).await);
    assert!(left.is_some_and(|left| (30_000..=90_000).contains(&left)), "{left:?}");
    let listed = call(addr, "kv/list_keys", json!({ "reverse": true, "after": "b" })).await;
    assert!(listed["keys"][0]["key"] == "a" && listed["is_reversed"] == true, "{listed}");

    let item = json!({ "collection": "c", "key": "a" });
    call(addr, "collections/set_item_ttl", json!({ "collection": "c", "key": "a", "ttl_seconds": 90 })).await;
    assert!(milliseconds(&call(addr, "collections/describe_item", item.clone()).await).is_some());
    call(addr, "collections/set_item_ttl", json!({ "collection": "c", "key": "a", "none": true })).await;
    assert_eq!(milliseconds(&call(addr, "collections/describe_item", item).await), None);

    for (method, body, status) in [
        ("kv/set_ttl", r#"{"key":"a"}"#, 400),
        ("kv/set_ttl", r#"{"key":"a","none":false}"#, 400),
        ("kv/set_ttl", r#"{"key":"a","ttl_milliseconds":0}"#, 400),
        ("kv/set_ttl", r#"{"key":"missing","none":true}"#, 404),
        ("kv/keep_ttl", "{}", 400),
        ("collections/set_item_ttl", r#"{"collection":"c","key":"a"}"#, 400),
        ("collections/set_item_ttl", r#"{"collection":"c","key":"missing","ttl_seconds":5}"#, 404),
        ("collections/describe_item", r#"{"collection":"c","key":"missing"}"#, 404),
    ] {
        let response = call_with(addr, method, &[], body).await;
        assert_eq!(response.0, status, "{method} {body}: {}", response.1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_uuid_is_a_commit_id_and_all_errors_share_their_members() {
    let node = launch::node();
    let addr = node.client_addr();
    let operations = json!([{ "add_on_number": { "key": "n", "by": 1 } }]);
    for (id, is_repeated) in
        [("3f2b8c1e-9d4a-4e7b-8a6c-0123456789ab", false), ("3F2B8C1E-9D4A-4E7B-8A6C-0123456789AB", true)]
    {
        let request = json!({ "operations": operations, "commit": true, "commit_id": id, "repeated_commit": is_repeated });
        assert_eq!(call(addr, "transactions/execute", request).await["committed"], true);
    }
    let lost = json!({
        "operations": operations, "commit": true, "commit_id": "3f2b8c1e-9d4a-4e7b-8a6c-0123456789ac", "repeated_commit": true,
    });
    let unknown = assert_error(
        call_with(addr, "transactions/execute", &[], &lost.to_string()).await,
        (504, "KV-TX-005"),
    );
    assert!(unknown["facts"].get("fenced").is_some(), "a commit that never arrived is fenced: {unknown}");
    assert_eq!(call(addr, "kv/get", json!({ "key": "n" })).await["value"], 1);

    let of_call =
        assert_error(call_with(addr, "kv/get", &[], r#"{"key":"missing"}"#).await, (404, "KV-KEY-001"));
    let results = call(addr, "kv/batch", json!({ "operations": [{ "get": { "key": "missing" } }] })).await;
    let of_operation = &results["results"][0]["error"];
    for member in ["error_code", "reason", "cause", "fix", "outcome", "facts"] {
        assert!(
            !of_call[member].is_null() && of_call[member] == of_operation[member],
            "{member}: {of_call} {results}"
        );
    }
    assert!(of_operation["code"] == 5 && of_operation["metadata"]["code"] == "KV-KEY-001", "{results}");
}
