//! The native API as JSON over HTTP.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod checks;
mod openapi;

use crate::common::faulty::{DEAD_KEY, FaultyNode, LOST_KEY};
use crate::common::folder::Folder;
use crate::common::http_post;
use crate::common::launch::{self, Requests, TIMEOUT};
use harness::http::Headers;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde_json::{Value as Json, json};
use std::assert_matches;
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The HTTP status and the JSON of a call.
pub(crate) async fn call_with(
    addr: SocketAddr,
    method: &str,
    headers: Headers<'_>,
    body: &str,
) -> (u16, Json) {
    let response = http_post(addr, &format!("/kvnode/v1/{method}"), headers, body).await;
    assert_eq!(response.header("content-type"), "application/json", "{response:?}");
    (response.status, serde_json::from_str(&response.body).unwrap())
}

/// The response of a call that must succeed.
pub(crate) async fn call(addr: SocketAddr, method: &str, request: Json) -> Json {
    let (status, response) = call_with(addr, method, &[], &request.to_string()).await;
    assert_eq!(status, 200, "{method}: {response}");
    response
}

/// Asserts the HTTP status and the code of an error, and returns the error.
#[track_caller]
pub(crate) fn assert_error((status, mut response): (u16, Json), expected: (u16, &str)) -> Json {
    let error = response["error"].take();
    assert_eq!((status, error["code"].as_str().unwrap_or_default()), expected, "{error} {response}");
    assert!(
        ["message", "cause", "fix"].iter().all(|part| error[part].as_str().is_some_and(|t| !t.is_empty()))
    );
    error
}

/// The lines of a watch.
struct Watch {
    body: Incoming,
    unread: Vec<u8>,
}

impl Watch {
    async fn open(addr: SocketAddr, request: Json) -> Watch {
        let response =
            harness::http::send(addr, "POST", "/kvnode/v1/collections/watch", &[], &request.to_string())
                .await;
        let response = response.unwrap();
        assert_eq!(response.status(), 200);
        Watch { body: response.into_body(), unread: Vec::new() }
    }

    async fn next(&mut self) -> Option<Json> {
        let mut searched = 0;
        loop {
            if let Some(end) = self.unread[searched..].iter().position(|byte| *byte == b'\n') {
                let rest = self.unread.split_off(searched + end + 1);
                return Some(serde_json::from_slice(&std::mem::replace(&mut self.unread, rest)).unwrap());
            }
            searched = self.unread.len();
            let frame = timeout(TIMEOUT, self.body.frame()).await.unwrap()?;
            self.unread.extend_from_slice(&frame.unwrap().into_data().unwrap());
        }
    }

    /// The next line that is not a progress notification.
    async fn next_change(&mut self) -> Json {
        loop {
            let line = self.next().await.unwrap();
            if line["events"] != json!([]) {
                return line;
            }
        }
    }
}

fn put_item(key: &str, value: &Json) -> Json {
    json!({ "collection": "c", "then": [{ "put": { "key": key, "value": value } }] })
}

#[tokio::test(flavor = "multi_thread")]
async fn values_are_the_json_that_the_command_line_reads_and_writes() {
    let node = launch::node();
    let addr = node.client_addr();
    let deep = format!("{}{}", "[".repeat(100), "]".repeat(100));
    let values =
        ["null", r#""007""#, "7.0", "123456789012345678901234567890", r#"{"a":[{"$bytes":"AP8="}]}"#, &deep];
    for text in values {
        let value: Json = serde_json::from_str(text).unwrap();
        let version = call(addr, "kv/put", json!({ "key": "k", "value": value })).await["version"].take();
        assert!(version.is_string(), "{version}");
        assert_eq!(
            call(addr, "kv/get", json!({ "key": "k" })).await,
            json!({ "value": value, "version": version })
        );
        assert!(
            node.run_cli(&["get", "k", "-o", "json"]).1.replace([' ', '\n'], "").contains(text),
            "{text}"
        );
    }
    call(addr, "kv/put", json!({ "key": "k", "value": { "a": 1, "b": 2 } })).await;
    // As Windows saves it, and with the field names that protobuf's generators use.
    let patch = "\u{feff}{\"key\": \"k\",\r\n\"mergePatch\": {\"a\": null}}\r\n";
    assert_eq!(call_with(addr, "kv/patch", &[], patch).await.0, 200);
    assert_eq!(call(addr, "kv/get", json!({ "key": "k" })).await["value"], json!({ "b": 2 }));
    assert_eq!(call(addr, "kv/delete", json!({ "key": "absent" })).await["existed"], false);
    assert_eq!(call_with(addr, "cluster/members", &[], "").await.1["members"].as_array().unwrap().len(), 1);

    let lease = json!({ "collection": "c", "lease": i64::MAX.to_string(), "ttl_seconds": 60 });
    assert_eq!(call(addr, "collections/grant", lease).await, json!({ "lease": "9223372036854775807" }));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_carries_its_log_and_a_conflict_names_the_key() {
    let node = launch::node();
    let addr = node.client_addr();
    let read = call(addr, "transactions/execute", json!({ "operations": [{ "get": { "key": "k" } }] })).await;
    assert_eq!(read["results"][0]["error"]["metadata"]["code"], "KV-KEY-001");
    let version = call(addr, "kv/put", json!({ "key": "k", "value": [1] })).await["version"].take();
    let commit =
        json!({ "log": read["log"], "operations": [{ "put": { "key": "k", "value": 2 } }], "commit": true });
    let aborted = call_with(addr, "transactions/execute", &[], &commit.to_string()).await;
    assert_eq!(assert_error(aborted, (409, "KV-TX-001"))["conflicts"][0]["key"], "k");

    let create = r#"{"key":"k","value":3,"condition":{"absent":true}}"#;
    let error = assert_error(call_with(addr, "kv/put", &[], create).await, (409, "KV-CON-001"));
    assert_eq!(error["conflicts"], json!([{ "key": "k", "version": version, "value": [1], "exists": true }]));
    assert_eq!((&error["facts"]["key"], &error["outcome"]), (&json!("k"), &json!("not_done")));
}

#[tokio::test]
async fn a_request_that_is_not_understood_changes_nothing_and_says_why() {
    let node = FaultyNode::start().await;
    for (method, body, expected, cause) in [
        ("kv/put", r#"{"key":"k","value":1,"conditon":{}}"#, (400, "KV-REQ-001"), "conditon: unknown field"),
        ("collections/edit", r#"{"then":[{"delete":{}}]}"#, (400, "KV-REQ-001"), "span: expected key"),
        (
            "collections/edit",
            r#"{"then":[{"delete":{"span":{"key":null}}}]}"#,
            (400, "KV-REQ-001"),
            "span: expected key",
        ),
        (
            "collections/edit",
            r#"{"then":[{"delete":{"span":{"from_to":{"from":"a","to":null}}}}]}"#,
            (400, "KV-REQ-001"),
            "to: expected a key",
        ),
        ("kv/put", r#"{"value":1}"#, (400, "KV-REQ-001"), "key: expected a key"),
        ("kv/get", r#"{"key":null}"#, (400, "KV-REQ-001"), "key: expected a key"),
        ("kv/batch", r#"{"operations":[{"delete":{}}]}"#, (400, "KV-REQ-001"), "delete.key: expected a key"),
        (
            "collections/edit",
            r#"{"then":[{"put":{"value":1}}]}"#,
            (400, "KV-REQ-001"),
            "put.key: expected a key",
        ),
        ("collections/edit", r#"{"conditions":[{"puts":0}]}"#, (400, "KV-REQ-001"), "span: expected key"),
        (
            "collections/range",
            r#"{"collection":"c","span":{"key":null}}"#,
            (400, "KV-REQ-001"),
            "span: expected key",
        ),
        ("collections/watch", r#"{"collection":"c"}"#, (400, "KV-REQ-001"), "span: expected key"),
        (
            "kv/put",
            r#"{"key":"k","value":{"$serde_json::private::Number":"1"}}"#,
            (400, "KV-REQ-001"),
            "first member",
        ),
        ("kv/put", r#"{"key":7,"value":1}"#, (400, "KV-REQ-001"), "key: expected a string"),
        (
            "kv/put",
            r#"{"key":"k","value":1} {"key":"l","value":1}"#,
            (400, "KV-REQ-001"),
            "trailing characters",
        ),
        ("kv/put", "{“key”:1}", (400, "KV-REQ-001"), "U+201C"),
        ("kv/put", r#"{"key":"k"}"#, (400, "KV-VAL-002"), "value"),
        ("kv/delete?key=k", "", (400, "KV-REQ-001"), "key=k"),
        ("kv/set", "{}", (404, "KV-REQ-004"), "no method"),
    ] {
        let error = assert_error(call_with(node.addr, method, &[], body).await, expected);
        assert!(error["cause"].as_str().unwrap().contains(cause), "{error}");
    }
    for method in ["GET", "OPTIONS", "DELETE"] {
        let response =
            harness::http::request(node.addr, method, "/kvnode/v1/kv/delete", &[], r#"{"key":"k"}"#)
                .await
                .unwrap();
        assert_eq!((response.status, response.header("allow")), (405, "POST"));
    }
    assert_eq!(node.changes(), 0);
}

#[tokio::test]
async fn the_empty_key_and_the_empty_prefix_can_be_named() {
    let node = FaultyNode::start().await;
    call(node.addr, "kv/put", json!({ "key": "", "value": 1 })).await;
    assert_eq!(call(node.addr, "kv/get", json!({ "key": "" })).await["value"], 1);
    let puts = ["", "a"].map(|key| json!({ "put": { "key": key, "value": 1 } }));
    call(node.addr, "collections/edit", json!({ "collection": "c", "then": puts })).await;
    for (span, count) in [(json!({ "key": "" }), "1"), (json!({ "prefix": "" }), "2")] {
        let page = call(node.addr, "collections/range", json!({ "collection": "c", "span": span })).await;
        assert_eq!(page["count"], count);
    }
}

#[tokio::test]
async fn not_applied_and_outcome_unknown_are_kept_apart() {
    let node = FaultyNode::start().await;
    for (key, expected, outcome) in
        [(DEAD_KEY, (503, "KV-OP-001"), "not_done"), (LOST_KEY, (504, "KV-OP-002"), "unknown")]
    {
        let response =
            call_with(node.addr, "kv/put", &[], &json!({ "key": key, "value": 1 }).to_string()).await;
        assert_eq!(assert_error(response, expected)["outcome"], outcome);
    }
}

#[tokio::test]
async fn a_connection_beyond_the_limit_is_refused_but_not_as_the_outcome_of_a_repeated_commit() {
    let node = FaultyNode::start_with(&[("connections-max", "1")]).await;
    let mut first = TcpStream::connect(node.addr).await.unwrap();
    // The node waits for the body, so the connection is not evicted as idle.
    let head =
        "POST /kvnode/v1/kv/get HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\nExpect: 100-continue\r\n\r\n";
    first.write_all(head.as_bytes()).await.unwrap();
    first.read_u8().await.unwrap();
    assert_error(call_with(node.addr, "kv/get", &[], r#"{"key":"k"}"#).await, (503, "KV-REQ-005"));
    let repeated = call_with(node.addr, "transactions/execute", &[], r#"{"repeated_commit":true}"#).await;
    assert_error(repeated, (504, "KV-OP-002"));
}

#[tokio::test(flavor = "multi_thread")]
async fn users_and_their_permissions_apply() {
    let folder = Folder::new("json-users");
    let bearer = format!("Bearer {}", folder.user(&["add", "shop", "--write", "w/"]));
    let node = launch::node_with(&["--users", folder.path("users.toml").to_str().unwrap()]);
    let (addr, shop) = (node.client_addr(), [("authorization", bearer.as_str())]);
    let put = |key| json!({ "key": key, "value": 1 }).to_string();
    assert_error(call_with(addr, "kv/put", &[], &put("w/1")).await, (401, "KV-ACC-002"));
    assert_eq!(call_with(addr, "kv/put", &shop, &put("w/1")).await.0, 200);
    let lock = r#"{"collection":"c","name":"l","lease":1}"#;
    for (method, body) in [
        ("kv/put", put("x").as_str()),
        ("collections/watch", r#"{"collection":"c","span":{"prefix":""}}"#),
        ("collections/lock", lock),
        ("collections/unlock", lock),
        ("cluster/leave", ""),
    ] {
        assert_error(call_with(addr, method, &shop, body).await, (403, "KV-ACC-003"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_beyond_the_size_and_memory_limits_are_refused() {
    let node = launch::node_with(&["--max-memory", "64MiB", "--value-bytes-max", "1MiB"]);
    let addr = node.client_addr();
    let put = async |value: String| {
        call_with(addr, "kv/put", &[], &format!(r#"{{"key":"k","value":{value}}}"#)).await
    };
    let text = |bytes| format!("\"{}\"", "v".repeat(bytes));
    assert_eq!(put(text(1_000_000)).await.0, 200);
    // Above the limits on a value, a message and a body.
    for bytes in [1_100_000, 2_000_000, 3_000_000] {
        assert_error(put(text(bytes)).await, (413, "KV-VAL-001"));
    }
    let objects = format!("[{}0]", r#"{"":0},"#.repeat(100_000));
    assert_error(put(objects.clone()).await, (507, "KV-REQ-007"));
    let commit = format!(r#"{{"operations":{objects},"repeated_commit":true}}"#);
    assert_error(call_with(addr, "transactions/execute", &[], &commit).await, (504, "KV-OP-002"));
    let batch = json!({ "operations": vec![json!({ "get": { "key": "k" } }); 1001] });
    assert_error(call_with(addr, "kv/batch", &[], &batch.to_string()).await, (413, "KV-REQ-002"));
    assert_eq!(call(addr, "kv/get", json!({ "key": "k" })).await["value"].as_str().unwrap().len(), 1_000_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_has_one_line_for_each_revision_and_ends_with_its_error() {
    let node = launch::node();
    let addr = node.client_addr();
    let mut watch = Watch::open(addr, json!({ "collection": "c", "span": { "prefix": "a" } })).await;
    assert!(watch.next().await.unwrap()["ring"].as_str().unwrap().starts_with("r-"));
    let first = call(addr, "collections/edit", put_item("a", &json!("two\nlines"))).await["revision"].take();
    call(addr, "collections/edit", put_item("b", &json!(1))).await;
    let delete_all = json!({ "delete": { "span": { "prefix": "" } } });
    let last = call(addr, "collections/edit", json!({ "collection": "c", "then": [delete_all] })).await;
    let put = watch.next_change().await;
    assert_eq!((&put["revision"], &put["events"][0]["item"]["value"]), (&first, &json!("two\nlines")));
    let deleted = watch.next_change().await;
    assert_eq!((&deleted["revision"], deleted["events"][0]["item"].get("value")), (&last["revision"], None));

    let future = call_with(
        addr,
        "collections/watch",
        &[],
        r#"{"collection":"c","span":{"prefix":""},"from":"4000000000000000000"}"#,
    )
    .await;
    assert_error(future, (400, "KV-COL-002"));
    call(addr, "collections/compact", json!({ "collection": "c", "revision": last["revision"] })).await;
    let mut late =
        Watch::open(addr, json!({ "collection": "c", "span": { "prefix": "" }, "from": first })).await;
    assert_eq!(late.next_change().await["error"]["code"], "KV-COL-001");
    assert_eq!(late.next().await, None);

    node.signal("TERM").unwrap();
    assert_eq!(watch.next_change().await["error"]["outcome"], "not_done");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_watch_that_is_not_read_buffers_little_and_misses_nothing() {
    const WRITES: usize = 200;
    let node = launch::node();
    let addr = node.client_addr();
    let mut watches = Vec::new();
    for _ in 0..4 {
        watches.push(Watch::open(addr, json!({ "collection": "c", "span": { "prefix": "" } })).await);
    }
    // Each event has 50 KB in the node, and 300 KB as JSON.
    let (before, put) =
        (node.resident_mib().unwrap(), put_item("k", &json!("\u{1}".repeat(50_000))).to_string());
    let mut revisions = Vec::new();
    for _ in 0..WRITES {
        revisions.push(call_with(addr, "collections/edit", &[], &put).await.1["revision"].take());
    }
    let grown = node.resident_mib().unwrap().saturating_sub(before);
    assert!(grown < 100, "{grown} MiB for 240 MB of unread lines");
    for revision in revisions {
        assert_eq!(watches[0].next_change().await["revision"], revision);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grpc_call_gets_the_stored_form_of_a_document_only_if_it_asks_for_it() {
    use client::v1::{GetRequest, kv_client::KvClient, value::Kind};
    let node = launch::node();
    let addr = node.client_addr();
    let document = json!({ "list": [1, -2.5, null, true, "\u{e9}\n"], "empty": {} });
    call(addr, "kv/put", json!({ "key": "k", "value": document })).await;
    let get = json!({ "key": "k" });
    for (method, request, pointer) in [
        ("kv/get", get.clone(), "/value"),
        ("kv/describe", get.clone(), "/value"),
        ("kv/batch", json!({ "operations": [{ "get": get }] }), "/results/0/get/value"),
        ("documents/find", json!({ "prefix": "k" }), "/documents/0/value"),
        ("documents/page", json!({ "prefix": "k" }), "/documents/0/value"),
    ] {
        let response = call(addr, method, request).await;
        assert_eq!(response.pointer(pointer), Some(&document), "{method}: {response}");
    }

    let channel = tonic::transport::Endpoint::from_shared(format!("http://{addr}")).unwrap().connect_lazy();
    let (mut kv, get) =
        (KvClient::new(channel), GetRequest { key: "k".to_owned(), stale: None, omit_value: false });
    let asking = || {
        let mut request = tonic::Request::new(get.clone());
        request.metadata_mut().insert("x-kvnode-values", "encoded".parse().unwrap());
        request
    };
    let stored = Some(Kind::EncodedValue(
        formats::json::parse(&document.to_string()).unwrap().as_bytes().to_vec().into(),
    ));
    assert_eq!(kv.get(asking()).await.unwrap().into_inner().value.unwrap().kind, stored);
    assert_eq!(kv.describe(asking()).await.unwrap().into_inner().value.unwrap().kind, stored);
    let described = kv.describe(get.clone()).await;
    let kind = described.unwrap().into_inner().value.unwrap().kind;
    assert_matches!(kind, Some(Kind::ObjectValue(_)));
}
