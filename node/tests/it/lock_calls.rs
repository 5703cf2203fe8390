//! `Lock` and `Unlock` of the native API, called as JSON.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::launch::{self, Requests, TIMEOUT};
use crate::json_api::{assert_error, call, call_with};
use client::Client;
use futures_util::stream::{FuturesUnordered, StreamExt};
use harness::process::Node;
use proto::error::ApiError;
use proto::v1::{self, collections_client::CollectionsClient};
use serde_json::{Value as Json, json};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

/// A request for the lock `job`, with a new lease.
async fn contender(addr: SocketAddr) -> Json {
    let granted = call(addr, "collections/grant", json!({ "collection": "locks", "ttl_seconds": 600 })).await;
    json!({ "collection": "locks", "name": "job", "lease": granted["lease"] })
}

async fn await_queue_length(addr: SocketAddr, length: usize) {
    let range = json!({ "collection": "locks", "span": { "prefix": "job/" } });
    let reached = async {
        while call(addr, "collections/range", range.clone()).await["items"].as_array().unwrap().len()
            != length
        {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, reached).await.unwrap();
}

/// Starts a call, and returns when it has this place in the queue.
async fn wait_at(addr: SocketAddr, request: &Json, place: usize) -> JoinHandle<(u16, Json)> {
    let body = request.to_string();
    let waiting = tokio::spawn(async move { call_with(addr, "collections/lock", &[], &body).await });
    await_queue_length(addr, place).await;
    waiting
}

fn token(response: &Json) -> u64 {
    response["token"].as_str().unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_and_the_rust_client_share_one_queue_with_rising_tokens() {
    let node = launch::node();
    let addr = node.client_addr();
    let locks = Client::connect([node.endpoint()]).await.unwrap().collection("locks");
    let first = locks.lock("job", Duration::from_mins(10)).await.unwrap();
    let request = contender(addr).await;
    let second = wait_at(addr, &request, 2).await;
    let third =
        tokio::spawn(async move { locks.lock("job", Duration::from_mins(10)).await.unwrap().token() });
    await_queue_length(addr, 3).await;
    assert!(!second.is_finished());

    let first_token = first.token();
    first.unlock().await.unwrap();
    let (_, held) = second.await.unwrap();
    assert_eq!(call(addr, "collections/lock", request.clone()).await, held, "the call can be repeated");
    let fenced = json!({ "collection": "locks", "conditions": [{ "span": { "key": held["key"] }, "created": held["token"] }] });
    assert_eq!(call(addr, "collections/edit", fenced.clone()).await["succeeded"], true);
    assert!(!third.is_finished());

    assert_eq!(call(addr, "collections/unlock", request.clone()).await["existed"], true);
    assert!(first_token < token(&held) && token(&held) < third.await.unwrap());
    assert_eq!(call(addr, "collections/edit", fenced).await["succeeded"], false);
    assert_eq!(call(addr, "collections/unlock", request).await["existed"], false);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_keeps_its_place_when_its_call_ends_and_loses_it_with_its_own_end() {
    let node = launch::node();
    let addr = node.client_addr();
    let [holder, impatient, revoked] = [contender(addr).await, contender(addr).await, contender(addr).await];
    call(addr, "collections/lock", holder.clone()).await;
    let waiting = wait_at(addr, &revoked, 2).await;
    call(addr, "collections/revoke", json!({ "collection": "locks", "lease": revoked["lease"] })).await;
    assert_error(waiting.await.unwrap(), (404, "KV-COL-003"));
    assert_error(call_with(addr, "collections/lock", &[], &revoked.to_string()).await, (404, "KV-COL-003"));

    wait_at(addr, &impatient, 2).await.abort();
    let late = call_with(addr, "collections/lock", &[("grpc-timeout", "100m")], &impatient.to_string()).await;
    assert_error(late, (504, "KV-OP-002"));
    let last = wait_at(addr, &contender(addr).await, 3).await;
    call(addr, "collections/unlock", holder).await;
    call(addr, "collections/lock", impatient).await;

    node.signal("TERM").unwrap();
    assert_eq!(assert_error(last.await.unwrap(), (504, "KV-OP-002"))["outcome"], "unknown");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_needs_a_name_and_a_lease_and_may_name_its_holder() {
    let node = launch::node();
    let addr = node.client_addr();
    for body in [r#"{"collection":"locks","name":"job"}"#, r#"{"collection":"locks","lease":1}"#] {
        assert_error(call_with(addr, "collections/lock", &[], body).await, (400, "KV-REQ-001"));
    }
    let mut request = contender(addr).await;
    request["value"] = json!("web-1");
    let held = call(addr, "collections/lock", request).await;
    assert_eq!(node.run_cli(&["get", held["key"].as_str().unwrap(), "--collection", "locks"]).1, "web-1\n");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_wait_ends_at_a_node_without_a_quorum_and_can_be_repeated() {
    let nodes = launch::ring::<3>();
    let addr = nodes[0].client_addr();
    let [holder, waiter] = [contender(addr).await, contender(addr).await];
    call(addr, "collections/lock", holder.clone()).await;
    let waiting = wait_at(addr, &waiter, 2).await;
    nodes[1..].iter().for_each(|other| other.signal("STOP").unwrap());
    assert_error(timeout(TIMEOUT, waiting).await.unwrap().unwrap(), (504, "KV-OP-002"));
    nodes[1..].iter().for_each(|other| other.signal("CONT").unwrap());
    launch::wait_fully_replicated(&nodes);
    call(addr, "collections/unlock", holder).await;
    call(nodes[1].client_addr(), "collections/lock", waiter).await;
}

/// More waiting calls than fit into the memory of [`small_node`], although their HTTP/2 streams do.
const TOO_MANY_CALLS: usize = 1500;

async fn small_node() -> (Node, CollectionsClient<Channel>) {
    let node = launch::node_with(&["--max-memory", "16MiB"]);
    let endpoint = Endpoint::from_shared(format!("http://{}", node.client_addr())).unwrap();
    (node, CollectionsClient::new(endpoint.connect().await.unwrap()))
}

fn assert_out_of_memory(status: &Status) {
    assert_eq!(ApiError::from_status(status).unwrap().diagnostic().code.code, "KV-REQ-007");
}

#[tokio::test(flavor = "multi_thread")]
async fn waits_count_towards_the_memory_limit() {
    let (node, client) = small_node().await;
    let addr = node.client_addr();
    call(addr, "collections/lock", contender(addr).await).await;
    let lease = contender(addr).await["lease"].as_str().unwrap().parse().unwrap();
    let lock = v1::LockRequest { collection: "locks".to_owned(), name: "job".to_owned(), lease, value: None };
    let mut waits: FuturesUnordered<_> =
        (0..TOO_MANY_CALLS).map(|_| async { client.clone().lock(lock.clone()).await }).collect();
    assert_out_of_memory(&timeout(TIMEOUT, waits.next()).await.unwrap().unwrap().unwrap_err());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn watches_count_towards_the_memory_limit() {
    let (_node, mut client) = small_node().await;
    let watch = v1::WatchRequest {
        collection: "locks".to_owned(),
        span: Some(v1::Span { kind: Some(v1::span::Kind::Prefix(String::new())) }),
        ..Default::default()
    };
    let mut open = Vec::new();
    let refusal = loop {
        assert!(open.len() < TOO_MANY_CALLS);
        match client.watch(watch.clone()).await {
            Ok(stream) => open.push(stream),
            Err(status) => break status,
        }
    };
    assert_out_of_memory(&refusal);
    assert!(open.len() > 100, "{}", open.len());
}
