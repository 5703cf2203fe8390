//! Concurrent calls that share a request of `Kv.Combine`.
#![allow(clippy::unwrap_used, clippy::wildcard_enum_match_arm, reason = "tests fail by panicking")]

use crate::common::faulty::{DEAD_KEY, FaultyNode, LOCKED_KEY, LOST_KEY, SILENT_KEY};
use crate::common::http_post;
use crate::common::launch;
use client::{Client, Data, Value};
use proto::client_api::value_to_wire;
use proto::operations::OperationKind as Op;
use proto::v1::kv_client::KvClient;
use proto::v1::operation_result::Kind as Done;
use proto::v1::{self, CombineRequest, CombineResponse, CombinedCall};
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use tonic::{Code, Status, Streaming};

/// A request with a value of this size arrives in several frames.
const LARGE_BYTES: usize = 100_000;

fn call(operation: Op) -> CombinedCall {
    CombinedCall { operation: Some(operation.into()), ..CombinedCall::default() }
}

fn get(key: &str) -> CombinedCall {
    call(Op::Get(v1::GetRequest { key: key.to_owned(), stale: None, omit_value: false }))
}

fn put(key: &str, bytes: usize) -> CombinedCall {
    let value = Some(value_to_wire(&Value::bytes(&vec![7; bytes])));
    call(Op::Put(v1::PutRequest { key: key.to_owned(), value, condition: None }))
}

async fn combine(addr: SocketAddr, calls: Vec<CombinedCall>) -> Result<Streaming<CombineResponse>, Status> {
    let channel = tonic::transport::Endpoint::from_shared(format!("http://{addr}")).unwrap().connect_lazy();
    Ok(KvClient::new(channel).combine(CombineRequest { calls }).await?.into_inner())
}

/// Reads so many answers, and describes each by its index.
async fn answers(stream: &mut Streaming<CombineResponse>, count: usize) -> BTreeMap<u32, String> {
    let mut all = BTreeMap::new();
    while all.len() < count {
        let response = stream.message().await.unwrap().unwrap();
        let results = response.results.into_iter().map(|r| match r.result.unwrap().kind.unwrap() {
            Done::Error(error) => (r.index, error.metadata["code"].clone()),
            Done::AddOnNumber(sum) if sum.value.is_none() => (r.index, "no sum".to_owned()),
            _ => (r.index, "ok".to_owned()),
        });
        for (index, answer) in results.chain(response.declined.iter().map(|i| (*i, "declined".to_owned()))) {
            assert_eq!(all.insert(index, answer), None, "call {index} is answered twice");
        }
    }
    all
}

async fn connect(node: &FaultyNode) -> Client {
    Client::connect([node.addr.to_string()]).await.unwrap()
}

#[tokio::test]
async fn a_call_that_waits_or_fails_delays_no_other() {
    for bytes in [1, LARGE_BYTES] {
        let node = FaultyNode::start().await;
        let hurried = CombinedCall { timeout_milliseconds: 50, ..put(SILENT_KEY, 1) };
        let calls = vec![
            put(SILENT_KEY, 1),
            put("k", bytes),
            get("missing"),
            get(DEAD_KEY),
            put(LOCKED_KEY, 1),
            put(LOST_KEY, 1),
            get(&"long".repeat(1000)),
            CombinedCall::default(),
            hurried,
        ];
        let mut stream = combine(node.addr, calls).await.unwrap();
        let errors = [
            errors::KEY_NOT_FOUND,
            errors::NO_QUORUM,
            errors::KEY_LOCKED,
            errors::OUTCOME_UNKNOWN,
            errors::KEY_TOO_LONG,
            errors::VALUE_MALFORMED,
            service::error::deadline_exceeded(Duration::ZERO).diagnostic().code,
        ];
        let expected = ["ok"].into_iter().chain(errors.map(|error| error.code)).map(str::to_owned);
        assert_eq!(answers(&mut stream, 8).await, (1..).zip(expected).collect());
        node.release().await;
        assert_eq!(answers(&mut stream, 1).await, [(0, "ok".to_owned())].into());
        assert_eq!(stream.message().await.unwrap(), None);
    }
}

#[tokio::test]
async fn the_deadline_of_the_request_ends_each_call() {
    let node = FaultyNode::start().await;
    let body = json!({ "calls": [{ "operation": { "get": { "key": SILENT_KEY } } }] }).to_string();
    let answer = http_post(node.addr, "/kvnode/v1/kv/combine", &[("grpc-timeout", "300m")], &body);
    let response = tokio::time::timeout(launch::TIMEOUT, answer).await.unwrap();
    let code = service::error::deadline_exceeded(Duration::ZERO).diagnostic().code.code;
    assert!(response.body.contains(code), "{}", response.body);
}

#[tokio::test]
#[ignore = "slow, but in the gate"]
async fn a_stuck_call_does_not_keep_the_others_of_its_request_charged() {
    let node = FaultyNode::start_with(&[("max-memory", "32MiB")]).await;
    let mut open = Vec::new();
    // Together, these requests are charged more than the node has.
    for _ in 0..100 {
        let calls = [vec![get(SILENT_KEY)], vec![put("k", 200); 255]].concat();
        let mut stream = combine(node.addr, calls).await.unwrap();
        assert!(answers(&mut stream, 255).await.values().all(|answer| answer == "ok"));
        open.push(stream);
    }
}

#[tokio::test]
async fn large_values_are_declined_and_large_sums_left_out() {
    let node = FaultyNode::start().await;
    let kv = connect(&node).await;
    kv.put("large", Value::bytes(&[7; 20_000])).await.unwrap();
    kv.put("medium", Value::bytes(&[7; 16_000])).await.unwrap();
    kv.put("number", Value::encode(&Data::Int("9".repeat(50_000).parse().unwrap()))).await.unwrap();
    for bytes in [1, LARGE_BYTES] {
        let add = v1::AddOnNumberRequest { key: "number".into(), by: Some(value_to_wire(&Value::int(1))) };
        let calls = vec![get("large"), get("medium"), put("k", bytes), call(Op::AddOnNumber(add))];
        let found = answers(&mut combine(node.addr, calls).await.unwrap(), 4).await;
        assert_eq!(Vec::from_iter(found.values()), ["declined", "ok", "ok", "no sum"]);
    }
    // Together these exceed the client's limit on a message.
    let found = answers(&mut combine(node.addr, vec![get("medium"); 256]).await.unwrap(), 256).await;
    assert!(found.values().all(|answer| answer == "ok" || answer == "declined"), "{found:?}");
}

#[tokio::test]
async fn a_request_may_be_empty_and_is_refused_as_a_whole_if_it_has_too_many_calls() {
    let node = FaultyNode::start().await;
    let mut empty = combine(node.addr, Vec::new()).await.unwrap();
    while let Some(response) = empty.message().await.unwrap() {
        assert_eq!(response, CombineResponse::default());
    }
    for bytes in [1, 1000] {
        let refusal = combine(node.addr, vec![put("k", bytes); 257]).await.unwrap_err();
        assert_eq!(refusal.code(), Code::ResourceExhausted);
        assert!(refusal.message().contains("257 operations"), "{refusal:?}");
    }
    assert_eq!(node.changes(), 0);
}

#[tokio::test]
async fn the_json_form_streams_a_result_for_each_call() {
    let node = FaultyNode::start().await;
    let operations = [json!({ "put": { "key": "k", "value": [1] } }), json!({ "get": { "key": "missing" } })];
    let body = json!({ "calls": operations.map(|operation| json!({ "operation": operation })) });
    let response = http_post(node.addr, "/kvnode/v1/kv/combine", &[], &body.to_string()).await;
    let lines = response.body.lines().map(|line| serde_json::from_str::<Json>(line).unwrap());
    let mut results = Vec::from_iter(lines.flat_map(|line| line["results"].as_array().unwrap().clone()));
    results.sort_by_key(|result| result["index"].as_u64());
    assert!(results.len() == 2 && results[0]["result"]["put"].is_object(), "{}", response.body);
    assert_eq!(results[1]["result"]["error"]["metadata"]["code"], "KV-KEY-001");
}

#[tokio::test]
async fn a_request_may_have_calls_in_several_collections_and_on_plain_keys() {
    let node = FaultyNode::start().await;
    let item = |collection: &str, call: CombinedCall| {
        let item = v1::ItemOperation { operation: call.operation.map(Box::new), ..Default::default() };
        CombinedCall {
            operation: Some(item.into()),
            collection: collection.to_owned(),
            ..CombinedCall::default()
        }
    };
    let writes = vec![item("a", put("k", 1)), item("b", put("large", 20_000)), put("plain", 1)];
    let written = answers(&mut combine(node.addr, writes).await.unwrap(), 3).await;
    assert_eq!(Vec::from_iter(written.values()), ["ok"; 3]);
    let unwrapped = CombinedCall { collection: "a".to_owned(), ..get("k") };
    let reads = vec![
        item("a", get("k")),
        item("b", get("k")),
        get("k"),
        item("b", get("large")),
        unwrapped,
        item("", get("k")),
    ];
    let read = answers(&mut combine(node.addr, reads).await.unwrap(), 6).await;
    let (missing, malformed) = (errors::KEY_NOT_FOUND.code, errors::REQUEST_MALFORMED.code);
    assert_eq!(
        Vec::from_iter(read.values()),
        ["ok", missing, missing, "declined", malformed, errors::VALUE_MALFORMED.code]
    );
}
