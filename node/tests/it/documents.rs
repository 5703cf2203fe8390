//! JSON documents, through the Rust client and the command line.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod collections;
mod every_change;
mod find;
mod history;
mod moving;
mod order_and_usage;
mod revisions;
mod undo;
mod watch;
mod whole_transactions;

use crate::common::folder::on_terminal;
use crate::common::launch::{self, kvnode};
use client::{Client, Patch};
use formats::json::{parse, to_json};
use harness::process::Node;
use serde_json::{Value as Json, json};
use tokio::task::JoinSet;

const CLIENTS: usize = 24;
const ROUNDS: usize = 5;

pub(crate) fn document(json: Json) -> client::Value {
    parse(&json.to_string()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_patch_different_fields_lose_no_update_and_see_no_conflict() {
    let nodes = launch::ring::<3>();
    let endpoints = nodes.each_ref().map(Node::endpoint);
    let mut clients = JoinSet::new();
    for (n, endpoint) in (0..CLIENTS).zip(endpoints.iter().cycle()) {
        let kv = Client::builder([endpoint]).route_to_leader(false).connect().await.unwrap();
        clients.spawn(async move {
            kv.patch("document", &Patch::Merge(document(json!({n.to_string(): []})))).await.unwrap();
            for round in 0..ROUNDS {
                let append = json!([{"op": "add", "path": format!("/{n}/-"), "value": round}]);
                kv.patch("document", &Patch::Operations(document(append))).await.unwrap();
            }
        });
    }
    clients.join_all().await;
    let kv = Client::connect(endpoints).await.unwrap();
    let document = to_json(&kv.get("document").await.unwrap().unwrap().value.decode());
    let rounds: Vec<usize> = (0..ROUNDS).collect();
    assert_eq!(document, Json::Object((0..CLIENTS).map(|n| (n.to_string(), json!(rounds))).collect()));
}

#[track_caller]
fn expect_at(node: &Node, args: &[&str], code: i32, part: &str) -> String {
    let out = kvnode().args(args).env("KVNODE_ENDPOINT", node.endpoint()).output().unwrap();
    let text = String::from_utf8([out.stdout, out.stderr].concat()).unwrap();
    assert!(out.status.code() == Some(code) && text.contains(part), "{args:?}: {} {text}", out.status);
    text
}

#[test]
fn the_command_applies_a_patch_or_says_why_not() {
    let node = launch::node();
    let expect = |args: &[&str], code, part: &str| expect_at(&node, args, code, part);
    expect(&["patch", "user", r#"{"name": "Zoë", "tags": [], "phone": 1}"#], 0, "patched, version");
    expect(&["patch", "user", r#"{"phone": null}"#], 0, "patched");
    let add = r#"{"op": "add", "path": "/tags/-", "value": "admin"}"#;
    let guarded = |name: &str| format!(r#"[{add}, {{"op": "test", "path": "/name", "value": "{name}"}}]"#);
    expect(
        &["patch", "user", &guarded("Ann")],
        4,
        r#"at index 1, the document has another value at "/name""#,
    );
    expect(&["patch", "user", add, "--type", "json"], 2, "without the brackets");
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
}

#[test]
fn in_a_script_a_doubtful_merge_patch_needs_its_type() {
    let node = launch::node();
    let expect = |args: &[&str], code, part: &str| expect_at(&node, args, code, part);
    for (stored, patch, cause) in [
        ("5", r#"{"a":1}"#, "the patch replaces a number"),
        ("[1]", r#"{"a":1}"#, "the patch replaces a list"),
        ("true", r#"{"a":1}"#, "the patch replaces a boolean"),
        ("{}", r#"{"op":"GET","path":"/"}"#, "needs [ and ]"),
    ] {
        expect(&["put", "k", "--json", stored], 0, "written");
        assert!(expect(&["patch", "k", patch], 2, cause).contains("--type merge"));
        expect(&["get", "k"], 0, stored);
        expect(&["patch", "k", patch, "--type", "merge"], 0, "patched");
        expect(&["get", "k"], 0, patch);
    }
}

#[test]
fn a_merge_patch_in_a_transaction_destroys_no_stored_value() {
    let node = launch::node();
    let expect = |args: &[&str], code, part: &str| expect_at(&node, args, code, part);
    let patch = r#"patch k {"a":1}"#;
    for collection in [&[][..], &["--collection", "c"][..]] {
        let run = |args: &[&str], code, part: &str| expect(&[args, collection].concat(), code, part);
        run(&["put", "k", "--json", "[1]"], 0, "written");
        run(&["txn", "get k", patch], 2, "the patch replaces a list");
        run(&["get", "k"], 0, "[1]");
        run(&["txn", "del k", patch], 0, "");
        run(&["get", "k"], 0, r#"{"a":1}"#);
    }
}

#[test]
#[ignore = "needs script"]
fn on_a_terminal_a_doubtful_merge_patch_needs_a_confirmation() {
    let node = launch::node();
    for (flag, answer, code, value) in [("", "no\n", 2, "5"), ("", "yes\n", 0, "{}"), ("--yes", "", 0, "{}")]
    {
        expect_at(&node, &["put", "k", "--json", "5"], 0, "written");
        let (exit, screen) = on_terminal(&format!("patch k '{{}}' {flag} --endpoint {}", node.ip()), answer);
        assert_eq!((exit, screen.contains("Type 'yes'")), (Some(code), flag.is_empty()), "{screen}");
        expect_at(&node, &["get", "k"], 0, value);
    }
}
