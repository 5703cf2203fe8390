//! `Calls.Exchange`, the stream that carries a client's unary calls: the node's side, through the generated
//! client.
#![allow(clippy::unwrap_used, clippy::wildcard_enum_match_arm, reason = "tests fail by panicking")]

mod rust_client;
mod scripted;

use crate::common::faulty::{DEAD_KEY, FaultyNode, LOCKED_KEY, LOST_KEY, SILENT_KEY};
use crate::common::folder::Folder;
use crate::common::launch::{self, TIMEOUT, eventually};
use client::{Client, Value};
use futures_util::stream;
use prost::Message;
use proto::client_api::{value_from_wire, value_to_wire};
use proto::error::ApiError;
use proto::v1::calls_client::CallsClient;
use proto::v1::{self, Call, CallsRequest, CallsResponse};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;
use tokio::sync::mpsc;
use tonic::transport::Endpoint;
use tonic::{Code, Status, Streaming};

fn call(method: &str, request: &impl Message) -> Call {
    Call {
        method: format!("/kvnode.v1.{method}"),
        request: request.encode_to_vec().into(),
        ..Call::default()
    }
}

fn get(key: &str) -> Call {
    call("Kv/Get", &v1::GetRequest { key: key.to_owned(), stale: None, omit_value: false })
}

fn put_request(key: &str, bytes: usize) -> v1::PutRequest {
    let value = Some(value_to_wire(&Value::bytes(&vec![7; bytes])));
    v1::PutRequest { key: key.to_owned(), value, condition: None }
}

fn put(key: &str, bytes: usize) -> Call {
    call("Kv/Put", &put_request(key, bytes))
}

/// A write that has no fast path.
fn slow_put(key: &str) -> Call {
    call(
        "Collections/PutFor",
        &v1::PutForRequest { put: Some(put_request(key, 1)), ttl_milliseconds: 60_000 },
    )
}

/// An open stream, and what has arrived on it.
struct Exchange {
    requests: Option<mpsc::UnboundedSender<CallsRequest>>,
    responses: Streaming<CallsResponse>,
    parts: BTreeMap<u64, Vec<u8>>,
    results: BTreeMap<u64, Result<Vec<u8>, Status>>,
    taken: Option<u64>,
}

impl Exchange {
    async fn open(address: impl Display, token: Option<&str>) -> Result<Exchange, Status> {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        let channel = endpoint.initial_stream_window_size(64 << 10).connect_lazy();
        let (requests, mut sent) = mpsc::unbounded_channel();
        requests.send(CallsRequest::default()).unwrap();
        let mut request = tonic::Request::new(stream::poll_fn(move |context| sent.poll_recv(context)));
        if let Some(token) = token {
            request
                .metadata_mut()
                .insert("authorization", format!("Bearer {}", token.trim()).parse().unwrap());
        }
        let mut responses = CallsClient::new(channel).exchange(request).await?.into_inner();
        assert_eq!(responses.message().await?, Some(CallsResponse::default()));
        let (parts, results) = Default::default();
        Ok(Exchange { requests: Some(requests), responses, parts, results, taken: None })
    }

    fn send(&self, calls: Vec<Call>) {
        self.requests.as_ref().unwrap().send(CallsRequest { calls }).unwrap();
    }

    /// Reads one message. Returns false at the end.
    async fn read(&mut self) -> bool {
        let next = tokio::time::timeout(TIMEOUT, self.responses.message());
        let Some(response) = next.await.unwrap().unwrap() else { return false };
        if let Some(taken) = response.taken {
            assert_eq!(self.taken.replace(taken), None);
        }
        for result in response.results {
            self.parts.entry(result.call).or_default().extend_from_slice(&result.response);
            if !result.has_more {
                let response = self.parts.remove(&result.call).unwrap();
                let error = result.error.map(|e| Status::with_details(e.code.into(), e.message, e.details));
                assert!(self.results.insert(result.call, error.map_or(Ok(response), Err)).is_none());
            }
        }
        true
    }

    async fn read_until(&mut self, is_done: impl Fn(&Exchange) -> bool) {
        while !is_done(self) {
            assert!(self.read().await, "the stream has ended");
        }
    }

    /// Closes the sending side, and reads until the stream has ended with OK.
    async fn finish(&mut self) {
        self.requests = None;
        while self.read().await {}
        assert_eq!(Vec::from_iter(self.results.keys().copied()), Vec::from_iter(0..self.taken.unwrap()));
    }

    /// The error code of each result so far, in the order of the calls.
    fn codes(&self) -> Vec<&'static str> {
        let code =
            |status: &Status| ApiError::from_status(status).map_or("other", |e| e.diagnostic().code.code);
        self.results.values().map(|result| result.as_ref().map_or_else(code, |_| "ok")).collect()
    }
}

#[tokio::test]
async fn a_call_that_waits_or_fails_delays_no_other() {
    let node = FaultyNode::start().await;
    let mut stream = Exchange::open(node.addr, None).await.unwrap();
    let hurried = |call| Call { timeout_milliseconds: 50, ..call };
    let late = service::error::deadline_exceeded(Duration::ZERO).diagnostic().code.code;
    let cases = [
        (put("k", 1), "ok"),
        (slow_put("k"), "ok"),
        (get("missing"), errors::KEY_NOT_FOUND.code),
        (get(DEAD_KEY), errors::NO_QUORUM.code),
        (slow_put(DEAD_KEY), errors::NO_QUORUM.code),
        (put(LOCKED_KEY, 1), errors::KEY_LOCKED.code),
        (put(LOST_KEY, 1), errors::OUTCOME_UNKNOWN.code),
        (get(&"long".repeat(1000)), errors::KEY_TOO_LONG.code),
        (Call { request: vec![0xff].into(), ..get("k") }, errors::REQUEST_MALFORMED.code),
        (hurried(put(SILENT_KEY, 1)), late),
        (hurried(slow_put(SILENT_KEY)), late),
    ];
    let (calls, expected): (Vec<_>, Vec<_>) = cases.into_iter().unzip();
    stream.send(vec![put(SILENT_KEY, 1), slow_put(SILENT_KEY)]);
    stream.send(calls);
    stream.read_until(|stream| stream.results.len() >= expected.len()).await;
    assert_eq!(stream.codes(), expected);
    node.release().await;
    stream.finish().await;
    assert_eq!(stream.codes()[..2], ["ok"; 2]);
}

#[tokio::test]
async fn a_method_that_needs_its_own_request_is_refused_and_the_stream_goes_on() {
    let node = FaultyNode::start().await;
    let mut stream = Exchange::open(node.addr, None).await.unwrap();
    let methods = [
        "Collections/Lock",
        "Collections/Watch",
        "Collections/Watch?",
        "Cluster/Leave",
        "Calls/Exchange",
        "Kv/None",
        "",
    ];
    stream.send(methods.iter().map(|method| call(method, &())).chain([put("k", 1)]).collect());
    stream.finish().await;
    let codes = stream.results.values().map(|result| result.as_ref().map_or_else(Status::code, |_| Code::Ok));
    assert_eq!(Vec::from_iter(codes), [vec![Code::Unimplemented; methods.len()], vec![Code::Ok]].concat());
}

#[tokio::test]
async fn a_large_call_is_the_last_of_its_stream_and_has_the_limit_of_a_single_one() {
    let node = FaultyNode::start().await;
    for (bytes, code) in [(70_000, "ok"), (1_000_000, "ok"), (2_000_000, errors::VALUE_TOO_LONG.code)] {
        let mut stream = Exchange::open(node.addr, None).await.unwrap();
        stream.send(vec![put("first", 1)]);
        stream.send(vec![put("large", bytes)]);
        stream.finish().await;
        assert_eq!(stream.codes(), ["ok", code]);
    }
    let mut stream = Exchange::open(node.addr, None).await.unwrap();
    stream.send(vec![put("large", 70_000), put("second", 1)]);
    assert_eq!(stream.responses.message().await.unwrap().unwrap().taken, Some(0));
    assert_eq!(stream.responses.message().await.unwrap_err().code(), Code::InvalidArgument);
    assert_eq!(node.changes(), 5);
}

#[tokio::test]
async fn a_small_result_passes_a_large_one() {
    let node = FaultyNode::start().await;
    let large = Value::bytes(&vec![7; 1_000_000]);
    Client::connect([node.addr.to_string()]).await.unwrap().put("large", large.clone()).await.unwrap();
    let mut stream = Exchange::open(node.addr, None).await.unwrap();
    stream.send(vec![get("large")]);
    stream.read_until(|stream| !stream.parts.is_empty()).await;
    stream.send(vec![put("small", 1)]);
    eventually("it is applied", async || node.changes() == 2).await;
    stream.read_until(|stream| !stream.results.is_empty()).await;
    assert_eq!(Vec::from_iter(stream.results.keys()), [&1]);
    stream.finish().await;
    let response = v1::GetResponse::decode(&stream.results[&0].as_ref().unwrap()[..]).unwrap();
    assert_eq!(value_from_wire(response.value).unwrap(), large);
}

#[tokio::test]
async fn the_results_for_a_client_that_does_not_read_stay_within_the_budget() {
    let node = FaultyNode::start_with(&[("max-memory", "32MiB")]).await;
    let kv = Client::connect([node.addr.to_string()]).await.unwrap();
    kv.put("large", Value::bytes(&vec![7; 1_000_000])).await.unwrap();
    let mut stream = Exchange::open(node.addr, None).await.unwrap();
    stream.send([vec![get("large"); 100], vec![put("last", 1)]].concat());
    eventually("the last call is applied", async || node.changes() == 2).await;
    assert!(kv.get("large").await.unwrap().is_some(), "other clients are served");
    stream.finish().await;
    let count = |code: &str| stream.codes()[..100].iter().filter(|found| **found == code).count();
    assert!((1..32).contains(&count("ok")), "{:?}", stream.codes());
    assert_eq!(count("ok") + count(errors::REQUEST_MEMORY_EXHAUSTED.code), 100);
}

#[tokio::test]
async fn a_stream_with_too_many_open_calls_ends_and_runs_none_beyond_its_count() {
    let node = FaultyNode::start().await;
    let mut stream = Exchange::open(node.addr, None).await.unwrap();
    stream.send([vec![Call::default(); 5000], vec![put("k", 1)]].concat());
    stream.read_until(|stream| stream.taken.is_some()).await;
    stream.send(vec![put("k", 1)]);
    stream.finish().await;
    assert_eq!((stream.taken, node.changes()), (Some(4096), 0));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_stream_ends_by_itself_and_still_answers_the_calls_that_it_has_taken() {
    let node = FaultyNode::start().await;
    let mut stream = Exchange::open(node.addr, None).await.unwrap();
    stream.send(vec![put(SILENT_KEY, 1)]);
    stream.read_until(|stream| stream.taken.is_some()).await;
    stream.send(vec![put("late", 1)]);
    node.release().await;
    stream.finish().await;
    assert_eq!((stream.codes(), node.changes()), (vec!["ok"], 1));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn a_node_that_leaves_ends_its_streams_in_order() {
    let nodes = launch::ring::<2>();
    let mut stream = Exchange::open(nodes[1].endpoint(), None).await.unwrap();
    stream.send(vec![put("k", 1)]);
    stream.read_until(|stream| stream.results.len() == 1).await;
    let admin = Client::connect([nodes[1].endpoint()]).await.unwrap();
    let (left, ()) = tokio::join!(admin.leave(), async {
        stream.read_until(|stream| stream.taken.is_some()).await;
        stream.finish().await;
    });
    assert_eq!((left, stream.codes()), (Ok(true), vec!["ok"]));
}

#[tokio::test]
async fn a_stream_loses_its_permissions_and_its_login_at_the_next_call() {
    let folder = Folder::new("stream-revoked");
    let [node] = &folder.rooted_ring(&[]);
    let token = folder.root(node, "user add shop --write shop/ --write old/").ok();
    let mut stream = Exchange::open(node.endpoint(), Some(token.as_str())).await.unwrap();
    stream.send(vec![put("old/a", 1), slow_put("old/a")]);
    stream.read_until(|stream| stream.results.len() == 2).await;
    folder.root(node, "user revoke shop --write old/").ok();
    stream.send(vec![put("old/a", 1), slow_put("old/a"), put("shop/a", 1)]);
    stream.read_until(|stream| stream.results.len() == 5).await;
    folder.root(node, "user remove shop").ok();
    stream.send(vec![put("shop/a", 1)]);
    stream.read_until(|stream| stream.taken.is_some()).await;
    stream.finish().await;
    let denied = errors::PERMISSION_DENIED.code;
    assert_eq!(stream.codes(), ["ok", "ok", denied, denied, "ok"]);
    let refusal = Exchange::open(node.endpoint(), Some(token.as_str())).await.err().unwrap();
    assert_eq!(refusal.code(), Code::Unauthenticated);
}
