//! Histories and watches give way to the writes that need their memory.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::folder::Folder;
use crate::common::http2::{self, DATA, END_STREAM, HEADERS, RST_STREAM, SETTINGS, frame};
use crate::common::launch::{self, Requests, TIMEOUT};
use client::{Client, Condition, Operation, Value};
use harness::process::Node;
use proto::etcd::etcdserverpb::watch_request::RequestUnion;
use proto::etcd::etcdserverpb::{WatchCreateRequest, WatchRequest};
use proto::v1;
use std::io::Read;
use std::iter::from_fn;
use std::net::TcpStream;
use std::time::Duration;
use tokio::time::timeout;

const MIB: usize = 1 << 20;
const CONSUMERS: usize = 30;
const REFUSED_STREAM: u32 = 7;

/// Where a test writes: the plain key `a/hot`, or that key in the collection `c`.
#[derive(Clone, Copy)]
enum Place {
    Plain,
    Collection,
}

async fn small_node() -> (Node, Client) {
    small_node_with(&[]).await
}

async fn small_node_with(flags: &[&str]) -> (Node, Client) {
    let node =
        launch::node_with(&[&["--max-memory", "128MiB", "--etcd-collection", "c"][..], flags].concat());
    assert_eq!(node.run_cli(&["keep-history", "a/", "--for", "1h"]).0, Some(0));
    let kv = Client::connect([node.endpoint()]).await.unwrap();
    (node, kv)
}

async fn put(kv: &Client, place: Place, bytes: usize) {
    let value = Value::bytes(&vec![b'x'; bytes]);
    match place {
        Place::Plain => kv.put("a/hot", value).await.unwrap(),
        Place::Collection => kv.collection("c").put("a/hot", &value).await.unwrap(),
    };
}

fn class_mib(node: &Node, class: &str) -> usize {
    let page = node.http("GET", "/metrics", &[], "").body;
    let name = format!(r#"kvnode_memory_class_bytes{{class="{class}"}} "#);
    page.lines().find_map(|line| line.strip_prefix(&name)).unwrap().parse::<usize>().unwrap() / MIB
}

fn history_mib(node: &Node) -> usize {
    class_mib(node, "history")
}

/// Writes a text that takes more than half of the node's memory while it is decoded. Nothing retries it.
fn put_large_json(node: &Node) {
    let body = format!(r#"{{"key":"large","value":"{}"}}"#, "x".repeat(16 * MIB - 1024));
    let response = node.http("POST", "/kvnode/v1/kv/put", &[("content-type", "application/json")], &body);
    assert_eq!(response.status, 200, "{}", response.body);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn a_history_gives_way_to_a_large_request() {
    for place in [Place::Plain, Place::Collection] {
        let (node, kv) = small_node().await;
        fill_history(&node, &kv, place).await;
        put_large_json(&node);
    }
}

async fn kept_changes(kv: &Client) -> u64 {
    kv.history_rules().await.unwrap().histories[0].events
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn a_history_stays_for_stalled_uploads_and_reads_and_gives_way_to_a_write_that_arrives() {
    let (node, kv) = small_node().await;
    for _ in 0..46 {
        put(&kv, Place::Plain, MIB).await;
    }
    let uploads = (0..16).flat_map(|n| {
        let length = 24_000_000_u32 >> (n / 4);
        let start = frame(DATA, 0, 1, &[&[0][..], &length.to_be_bytes(), &[0; 4000]].concat());
        let head = "POST /kvnode/v1/kv/put HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json";
        [
            [http2::preface(), http2::call(1, "/kvnode.v1.Transactions/Commit"), start].concat(),
            format!("{head}\r\nContent-Length: {}\r\n\r\n{{", 3 * length).into_bytes(),
        ]
    });
    let get = v1::GetRequest { key: "a/hot".into(), stale: None, omit_value: false };
    let reads = vec![call("/kvnode.v1.Kv/Get", END_STREAM, &get, 1); 80];
    for requests in [uploads.collect(), reads] {
        let mut sockets = Vec::new();
        for request in requests {
            sockets.push(http2::send(node.ip(), &request));
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let held_mib = || class_mib(&node, "requests") + class_mib(&node, "responses");
        launch::eventually("the calls hold memory", async || held_mib() >= 30).await;
        tokio::time::sleep(Duration::from_millis(500)).await;
        drop(sockets);
        launch::eventually("the calls have ended", async || held_mib() == 0).await;
        assert_eq!(kept_changes(&kv).await, 46);
    }
    let body = format!(r#"{{"key":"{}"}}"#, "x".repeat(20 * MIB));
    let response = node.http("POST", "/kvnode/v1/kv/get", &[("content-type", "application/json")], &body);
    assert!(response.body.contains(errors::REQUEST_MEMORY_EXHAUSTED.code), "{}", response.body);
    assert_eq!(kept_changes(&kv).await, 46);

    let value = Value::bytes(&vec![7; 11 * MIB]);
    kv.commit(&["x", "y"].map(|key| Operation::put(key, &value, Condition::Always))).await.unwrap();
    assert!(kept_changes(&kv).await < 46);
}

async fn fill_history(node: &Node, kv: &Client, place: Place) {
    launch::eventually("the history is large", async || {
        put(kv, place, MIB).await;
        history_mib(node) >= 50
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn a_history_stays_for_the_messages_that_calls_without_a_login_announce() {
    let folder = Folder::new("giving-way");
    folder.user(&["add", "anonymous", "--write", "", "--administer"]);
    let (node, kv) = small_node_with(&["--users", folder.path("users.toml").to_str().unwrap()]).await;
    fill_history(&node, &kv, Place::Plain).await;
    // Health checks are served without a login, so they do not run as that user.
    let (call, length) = (http2::call(1, "/grpc.health.v1.Health/Check"), (3u32 << 20).to_be_bytes());
    let prefix = frame(DATA, 0, 1, &[&[0][..], &length].concat());
    let announcement = [http2::preface(), call, prefix].concat();
    let mut sockets = Vec::new();
    launch::eventually("a message is refused", async || {
        let mut socket = http2::send(node.ip(), &announcement);
        socket.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        let is_refused = from_fn(|| http2::read_frame(&mut socket)).any(|frame| frame.kind == HEADERS);
        sockets.push(socket);
        is_refused
    })
    .await;
    assert!(sockets.len() > 2, "the messages have taken no memory");
    assert!(history_mib(&node) >= 25, "{} MiB are left", history_mib(&node));
}

/// Whether the node has closed a connection or reset its stream.
fn has_ended(mut socket: TcpStream) -> bool {
    let (mut bytes, reset) = (Vec::new(), frame(RST_STREAM, 0, 1, &REFUSED_STREAM.to_be_bytes()));
    socket.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
    socket.read_to_end(&mut bytes).is_ok() || bytes.ends_with(&reset)
}

/// Consumers send `request`, and never read. Each stalls at another change.
async fn stalled_consumers_give_way(place: Place, request: &[u8]) {
    let (node, kv) = small_node().await;
    let mut sockets = Vec::new();
    for _ in 0..CONSUMERS {
        sockets.push(http2::send(node.ip(), request));
        for _ in 0..2 {
            put(&kv, place, MIB).await;
        }
    }
    put_large_json(&node);
    let mut watch = kv.watch_changes("a/").start().await.unwrap();
    put(&kv, Place::Plain, MIB).await;
    timeout(TIMEOUT, async { while watch.next().await.unwrap().events.is_empty() {} }).await.unwrap();
    assert!(sockets.into_iter().any(has_ended), "the consumers have held no memory");
}

/// A gRPC call whose stream may receive this much.
fn call(path: &str, flags: u8, message: &impl prost::Message, window_bytes: u32) -> Vec<u8> {
    let window = frame(SETTINGS, 0, 0, &[&[0, 4][..], &window_bytes.to_be_bytes()].concat());
    let opening = [http2::preface(), window, frame(SETTINGS, 1, 0, &[])].concat();
    [opening, http2::call(1, path), http2::message(1, flags, message)].concat()
}

fn watch_changes(window_bytes: u32) -> Vec<u8> {
    let request = v1::WatchChangesRequest { prefix: "a/".into(), ..Default::default() };
    call("/kvnode.v1.Documents/WatchChanges", END_STREAM, &request, window_bytes)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn watches_of_every_change_give_way_when_their_windows_are_closed() {
    stalled_consumers_give_way(Place::Plain, &watch_changes(1 << 16)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn watches_give_way_when_their_sockets_are_full() {
    stalled_consumers_give_way(Place::Plain, &watch_changes(1 << 30)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn watches_of_plain_keys_give_way() {
    let request = v1::WatchKeysRequest { prefix: "a/".into(), ..Default::default() };
    let request = call("/kvnode.v1.Documents/WatchKeys", END_STREAM, &request, 1 << 16);
    stalled_consumers_give_way(Place::Plain, &request).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn watches_of_a_collection_give_way_over_http_1() {
    let body = r#"{"collection":"c","span":{"prefix":"a/"}}"#;
    let head =
        "POST /kvnode/v1/collections/watch HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json";
    let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stalled_consumers_give_way(Place::Collection, request.as_bytes()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn watches_of_etcd_give_way() {
    let create = WatchCreateRequest { key: "a/hot".into(), ..WatchCreateRequest::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    stalled_consumers_give_way(Place::Collection, &call("/etcdserverpb.Watch/Watch", 0, &request, 1 << 16))
        .await;
}
