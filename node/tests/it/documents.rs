//! Patches of JSON documents, through the Rust client and the command line.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::in_process_ring::ring;
use crate::common::launch::kvnode;
use client::{Client, Patch};
use formats::json::{parse, to_json};
use serde_json::{Value as Json, json};
use tokio::task::JoinSet;

const CLIENTS: usize = 64;
const ROUNDS: usize = 5;

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_patch_different_fields_lose_no_update_and_see_no_conflict() {
    let ring = ring().await;
    let mut clients = JoinSet::new();
    for (n, endpoint) in (0..CLIENTS).zip(ring.clients.iter().cycle()) {
        let kv = Client::builder([endpoint]).route_to_leader(false).connect().await.unwrap();
        clients.spawn(async move {
            let value = |json: Json| parse(&json.to_string()).unwrap();
            kv.patch("document", &Patch::Merge(value(json!({n.to_string(): []})))).await.unwrap();
            for round in 0..ROUNDS {
                let append = json!([{"op": "add", "path": format!("/{n}/-"), "value": round}]);
                kv.patch("document", &Patch::Operations(value(append))).await.unwrap();
            }
        });
    }
    clients.join_all().await;
    let kv = Client::connect(ring.clients.clone()).await.unwrap();
    let document = to_json(&kv.get("document").await.unwrap().unwrap().value.decode());
    let rounds: Vec<usize> = (0..ROUNDS).collect();
    assert_eq!(document, Json::Object((0..CLIENTS).map(|n| (n.to_string(), json!(rounds))).collect()));

    tokio::task::block_in_place(|| check_the_command(&ring.clients[0]));
}

fn check_the_command(endpoint: &str) {
    let expect = |args: &[&str], code: i32, part: &str| {
        let out = kvnode().args(args).env("KVNODE_ENDPOINT", endpoint).output().unwrap();
        let text = String::from_utf8([out.stdout, out.stderr].concat()).unwrap();
        assert!(out.status.code() == Some(code) && text.contains(part), "{args:?}: {} {text}", out.status);
    };
    expect(&["patch", "user", r#"{"name": "Zoë", "tags": [], "phone": 1}"#], 0, "patched, version");
    expect(&["patch", "user", r#"{"phone": null}"#], 0, "patched");
    let add = r#"{"op": "add", "path": "/tags/-", "value": "admin"}"#;
    let guarded = |name: &str| format!(r#"[{add}, {{"op": "test", "path": "/name", "value": "{name}"}}]"#);
    expect(
        &["patch", "user", &guarded("Ann")],
        4,
        r#"at index 1, the document has another value at "/name""#,
    );
    expect(&["patch", "user", add], 2, "without the brackets");
    expect(&["patch", "user", &guarded("Zoë")], 0, "patched");
    expect(&["patch", "user", r#"[{"op": "remove", "path": "/phone"}]"#], 4, r#"nothing at "/phone""#);
    expect(&["patch", "user", r#"[{"op": "move", "from": "/a", "path": "/b"}]"#], 4, r#"nothing at "/a""#);
    expect(&["patch", "user", r#"[{"op": "remove", "path": "/phone"}]"#], 4, "KV-CON-006");
    expect(&["patch", "user", r#"[{"op": "delete", "path": "/name"}]"#], 2, "KV-VAL-002");
    expect(&["patch", "user", r#"{"name": null}"#, "--if-version", "1"], 4, "KV-CON-002");
    expect(&["get", "user"], 0, r#"{"name":"Zoë","tags":["admin"]}"#);
    expect(&["patch", "nobody", &guarded("Ann")], 3, "KV-KEY-001");
    expect(&["put", "text", "{}"], 0, "written");
    expect(&["patch", "text", r#"{"a": 1}"#], 4, "--json");
    for (stored, cause) in [("5", "it holds a number"), ("[1]", "it holds a list")] {
        expect(&["put", "other", "--json", stored], 0, "written");
        expect(&["patch", "other", r#"{"a": 1}"#], 4, cause);
        expect(&["get", "other"], 0, stored);
        expect(&["patch", "other", "--type", "merge", add], 0, "patched");
        expect(&["get", "other"], 0, r#"{"op":"add","#);
    }
}
