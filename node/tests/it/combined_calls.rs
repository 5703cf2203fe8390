//! Concurrent calls that share a request of `Kv.Combine`: the node's two paths, and the Rust client against a node.
#![allow(clippy::unwrap_used, clippy::wildcard_enum_match_arm, reason = "tests fail by panicking")]

mod scripted;

use crate::common::faulty::{DEAD_KEY, FaultyNode, LOCKED_KEY, LOST_KEY, SILENT_KEY};
use crate::common::folder::Folder;
use crate::common::http_post;
use crate::common::launch::{self, eventually};
use crate::routing::count;
use client::{Client, Condition, Data, Error, Outcome, Patch, Value};
use futures_util::FutureExt;
use futures_util::future::join_all;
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

/// A request with a value of this size takes the slow path.
const SLOW_PATH_BYTES: usize = 100_000;

fn call(operation: Op) -> CombinedCall {
    CombinedCall { operation: Some(operation.into()), ..CombinedCall::default() }
}

fn get(key: &str) -> CombinedCall {
    call(Op::Get(v1::GetRequest { key: key.to_owned(), stale: None }))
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
    for bytes in [1, SLOW_PATH_BYTES] {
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
    for bytes in [1, SLOW_PATH_BYTES] {
        let add = v1::AddOnNumberRequest { key: "number".into(), by: Some(value_to_wire(&Value::int(1))) };
        let calls = vec![get("large"), get("medium"), put("k", bytes), call(Op::AddOnNumber(add))];
        let found = answers(&mut combine(node.addr, calls).await.unwrap(), 4).await;
        assert_eq!(Vec::from_iter(found.values()), ["declined", "ok", "ok", "no sum"]);
    }
    // Together these exceed the client's limit on a message.
    let found = answers(&mut combine(node.addr, vec![get("medium"); 256]).await.unwrap(), 256).await;
    assert!(found.values().all(|answer| answer == "ok" || answer == "declined"), "{found:?}");

    let keys = ["large", "medium", "missing"].repeat(50);
    let read = join_all(keys.iter().map(|key| kv.get(key))).await;
    let sizes = read.into_iter().map(|entry| entry.unwrap().map_or(0, |e| e.value.as_bytes().len() / 1000));
    assert_eq!(Vec::from_iter(sizes), [20, 16, 0].repeat(50));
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

/// The results of one call of each kind, and of each common error, made at once. It leaves out versions.
async fn everyday_results(kv: &Client) -> Vec<String> {
    let (one, ttl) = (|| Value::int(1), Duration::from_secs(60));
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
async fn combined_calls_have_the_results_of_single_ones() {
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
        // The long keys fill a request before its count does.
        let (kv, key) = (kv.clone(), format!("{}{}", task % 2, "k".repeat(usize::from(task % 2 == 1) * 900)));
        tokio::spawn(async move { kv.add_on_number(&key, Value::int(1)).await.unwrap().0 })
    };
    assert!(join_all((0..TASKS).map(add)).await.iter().all(Result::is_ok));
    assert_eq!(kv.get("0").await.unwrap().unwrap().value, Value::int(300));
    eventually("each call is counted", async || changes() - before == TASKS).await;
}

#[tokio::test]
async fn each_call_has_its_own_permission_check_and_audit_line() {
    let folder = Folder::new("combined-audit");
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
