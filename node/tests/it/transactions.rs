//! Transactions through the client port of a ring of three, with real sockets.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::launch;
use client::{Client, Condition, Data, Error, Value};
use harness::process::Node;
use proto::v1;
use proto::v1::operation::Kind as Op;
use proto::v1::transactions_client::TransactionsClient;
use std::assert_matches;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tonic_types::StatusExt;

async fn service(node: &Node) -> TransactionsClient<Channel> {
    let channel =
        Channel::from_shared(format!("http://{}", node.endpoint())).unwrap().connect().await.unwrap();
    TransactionsClient::new(channel)
}

fn get(key: &str) -> v1::Operation {
    v1::Operation::from(Op::Get(v1::GetRequest { key: key.into(), stale: None, omit_value: false }))
}

fn put(key: &str, value: i64) -> v1::Operation {
    let value = Some(proto::client_api::value_to_wire(&Value::int(value)));
    v1::Operation::from(Op::Put(v1::PutRequest { key: key.into(), value, ..Default::default() }))
}

fn number(value: &Option<client::Entry>) -> i64 {
    match value.as_ref().map(|e| e.value.decode()) {
        Some(Data::Int(i)) => i64::try_from(i).unwrap(),
        _ => 0,
    }
}

fn metadata_field(status: &Status, name: &str) -> String {
    status.get_details_error_info().unwrap().metadata.get(name).cloned().unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_log_works_at_any_node_and_commits_once() {
    let ring = launch::ring::<3>();
    let kv = Client::connect(ring.iter().map(Node::endpoint)).await.unwrap();
    let mut at = Vec::new();
    for c in &ring {
        at.push(service(c).await);
    }
    let first = v1::ExecuteRequest { operations: vec![get("a"), put("a", 1)], ..Default::default() };
    let first = at[0].execute(first).await.unwrap().into_inner();
    assert!(!first.committed && !first.log.is_empty());
    let second =
        v1::ExecuteRequest { log: first.log, operations: vec![put("b", 2), get("a")], ..Default::default() };
    let second = at[1].execute(second).await.unwrap().into_inner();
    let Some(v1::operation_result::Kind::Get(own)) = &second.results[1].kind else { panic!("{second:?}") };
    assert_eq!(own.version, 0, "its own write");
    assert_eq!(kv.get("a").await.unwrap(), None, "nothing is there before the commit");

    let commit = v1::ExecuteRequest {
        log: second.log,
        commit: true,
        commit_id: vec![7; 16].into(),
        ..Default::default()
    };
    let done = at[2].execute(commit.clone()).await.unwrap().into_inner();
    assert!(done.committed && done.log.is_empty());
    let (a, b) = (kv.get("a").await.unwrap(), kv.get("b").await.unwrap());
    assert_eq!((number(&a), number(&b)), (1, 2));

    // Retry as if the response had been lost: the commit is reported again but not applied twice.
    kv.put("b", Value::int(9)).await.unwrap();
    let commit = v1::ExecuteRequest { repeated_commit: true, ..commit };
    assert!(at[0].execute(commit.clone()).await.unwrap().into_inner().committed);
    assert_eq!(number(&kv.get("b").await.unwrap()), 9);
    // With another ID it is a new commit, which conflicts with the changes made since.
    let other = v1::ExecuteRequest { commit_id: vec![8; 16].into(), repeated_commit: false, ..commit };
    let e = at[1].execute(other).await.unwrap_err();
    assert_eq!((e.code(), metadata_field(&e, "code").as_str()), (Code::Aborted, "KV-TX-001"));
    assert_eq!(metadata_field(&e, "outcome"), "not_done");
    assert!(
        metadata_field(&e, "cause").contains("\"a\"") || metadata_field(&e, "cause").contains("\"b\""),
        "{e:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_operation_aborts_the_transaction() {
    let ring = launch::ring::<2>();
    let kv = Client::connect(ring.iter().map(Node::endpoint)).await.unwrap();
    kv.put("text", Value::string("x")).await.unwrap();
    let by = Some(proto::client_api::value_to_wire(&Value::int(1)));
    let add = v1::Operation::from(Op::AddOnNumber(v1::AddOnNumberRequest { key: "text".into(), by }));
    let request = v1::ExecuteRequest {
        operations: vec![put("other", 1), add, get("gone")],
        commit: true,
        ..Default::default()
    };
    let done = service(&ring[0]).await.execute(request).await.unwrap().into_inner();
    assert_eq!((done.committed, done.failed_key.as_deref()), (false, Some("text")));
    let Some(v1::operation_result::Kind::Error(e)) = &done.results[1].kind else { panic!("{done:?}") };
    assert_eq!(e.metadata.get("code").map(String::as_str), Some("KV-VAL-003"));
    assert_eq!(kv.get("other").await.unwrap(), None);

    let e = kv
        .transaction(|tx| async move { tx.test_and_set("gone", &Value::int(1), &Value::int(2)).await })
        .await;
    assert_matches!(e, Err(Error::NotFound(_)));
    let mut at = service(&ring[1]).await;
    let e =
        at.execute(v1::ExecuteRequest { log: vec![1, 2, 3].into(), ..Default::default() }).await.unwrap_err();
    assert_eq!((e.code(), metadata_field(&e, "code").as_str()), (Code::InvalidArgument, "KV-TX-002"));
}

fn name(i: u64) -> String {
    format!("account {i}")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn concurrent_transfers_preserve_the_total() {
    const ACCOUNTS: u64 = 20;
    const TRANSFERS: u64 = 25;
    let ring = launch::ring::<3>();
    let kv = Client::connect(ring.iter().map(Node::endpoint)).await.unwrap();
    for i in 0..ACCOUNTS {
        kv.put(&name(i), Value::int(100)).await.unwrap();
    }
    let mut work = JoinSet::new();
    for client in 0..8u64 {
        let at = ring[usize::try_from(client % 3).unwrap()].endpoint();
        work.spawn(async move {
            let kv = Client::builder([at]).deadline(Duration::from_mins(1)).connect().await.unwrap();
            for n in 0..TRANSFERS {
                let (from, to) = ((client * 7 + n) % ACCOUNTS, (client * 3 + n * 5 + 1) % ACCOUNTS);
                if from == to {
                    continue;
                }
                kv.transaction(|tx| async move {
                    tx.add_on_number(&name(from), &Value::int(-3)).await?;
                    tx.add_on_number(&name(to), &Value::int(3)).await
                })
                .await
                .unwrap();
                if n % 8 == 0 {
                    let total = kv.transaction(|tx| async move {
                        let mut sum = 0;
                        for i in 0..ACCOUNTS {
                            sum += number(&tx.get(&name(i)).await?);
                        }
                        Ok(sum)
                    });
                    assert_eq!(total.await.unwrap(), 100 * i64::try_from(ACCOUNTS).unwrap());
                }
            }
        });
    }
    while let Some(done) = work.join_next().await {
        done.unwrap();
    }
    let mut sum = 0;
    for i in 0..ACCOUNTS {
        sum += number(&kv.get(&name(i)).await.unwrap());
    }
    assert_eq!(sum, 100 * i64::try_from(ACCOUNTS).unwrap());
}

/// No client starves under contention on the same keys. The test prints the number of attempts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn sixteen_writers_of_the_same_keys_all_finish() {
    let ring = launch::ring::<3>();
    for keys in [1usize, 10] {
        let began = Instant::now();
        let mut work = JoinSet::new();
        for client in 0..16usize {
            let at = ring[client % 3].endpoint();
            work.spawn(async move {
                let kv = Client::builder([at]).deadline(Duration::from_mins(10)).connect().await.unwrap();
                let mut attempts = 0u64;
                for _ in 0..10 {
                    let tries = std::sync::atomic::AtomicU64::new(0);
                    kv.transaction(|tx| {
                        tries.fetch_add(1, Ordering::SeqCst);
                        async move {
                            for k in 0..keys {
                                let key = format!("hot {keys} {k}");
                                let n = number(&tx.get(&key).await?);
                                tx.put(&key, &Value::int(n + 1)).await?;
                            }
                            Ok(())
                        }
                    })
                    .await
                    .unwrap();
                    attempts += tries.load(Ordering::SeqCst);
                }
                attempts
            });
        }
        let mut attempts = 0;
        while let Some(done) = work.join_next().await {
            attempts += done.unwrap();
        }
        println!("16 clients on {keys} keys: 160 commits in {attempts} attempts, {:?}", began.elapsed());
        let kv = Client::connect(ring.iter().map(Node::endpoint)).await.unwrap();
        for k in 0..keys {
            assert_eq!(number(&kv.get(&format!("hot {keys} {k}")).await.unwrap()), 160);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn ten_thousand_keys_commit_together() {
    let ring = launch::ring::<3>();
    let mut at = service(&ring[0]).await;
    let began = Instant::now();
    let mut log = Vec::new().into();
    for part in 0..10 {
        let operations = (0..1000).map(|i| put(&format!("many {}", part * 1000 + i), i64::from(i))).collect();
        let request = v1::ExecuteRequest { log, operations, ..Default::default() };
        log = at.execute(request).await.unwrap().into_inner().log;
    }
    let commit = v1::ExecuteRequest { log, commit: true, ..Default::default() };
    assert!(at.execute(commit).await.unwrap().into_inner().committed);
    println!("10 000 keys in one transaction: {:?}", began.elapsed());
    let kv = Client::connect(ring.iter().map(Node::endpoint)).await.unwrap();
    for i in [0, 4999, 9999] {
        assert_eq!(number(&kv.get(&format!("many {i}")).await.unwrap()), i % 1000);
    }
    let e = kv.put_if("many 0", Value::int(1), Condition::Absent).await.unwrap_err();
    assert_matches!(e, Error::Conflict { .. });
}

/// The response without its log, which names the ring.
async fn execute(
    (node, log): &mut (TransactionsClient<Channel>, bytes::Bytes),
    request: &v1::ExecuteRequest,
    is_fast: bool,
) -> Result<v1::ExecuteResponse, (Code, String)> {
    let mut request =
        tonic::Request::new(v1::ExecuteRequest { log: core::mem::take(log), ..request.clone() });
    if !is_fast {
        request.metadata_mut().insert("grpc-encoding", "identity".parse().unwrap());
    }
    let mut response =
        node.execute(request).await.map_err(|s| (s.code(), s.message().to_owned()))?.into_inner();
    *log = core::mem::take(&mut response.log);
    Ok(response)
}

#[tokio::test]
async fn random_calls_get_the_same_response_on_and_off_the_fast_path() {
    use proptest::prelude::*;
    use proptest::strategy::ValueTree;
    let nodes = [launch::node_without_history(), launch::node_without_history()];
    let mut fast = (service(&nodes[0]).await, bytes::Bytes::new());
    let mut general = (service(&nodes[1]).await, bytes::Bytes::new());
    let long = v1::PutRequest {
        key: "k".into(),
        value: Some(proto::client_api::value_to_wire(&Value::string(&"x".repeat(20_000)))),
        ..Default::default()
    };
    let by = Some(proto::client_api::value_to_wire(&Value::int(1)));
    // One key takes one entry for each commit, so both nodes give it the same versions.
    let operation = prop_oneof![
        8 => Just(get("k")),
        4 => (0..3_i64).prop_map(|n| put("k", n)),
        4 => Just(Op::AddOnNumber(v1::AddOnNumberRequest { key: "k".into(), by }).into()),
        2 => Just(Op::Put(long).into()),
        1 => Just(v1::Operation::default()),
    ];
    let calls = (prop::collection::vec(operation, 0..4), any::<bool>(), any::<bool>());
    let (mut runner, mut seen) = (proptest::test_runner::TestRunner::deterministic(), [0; 3]);
    for _ in 0..200 {
        let (operations, commit, only_reads) = calls.new_tree(&mut runner).unwrap().current();
        let request = v1::ExecuteRequest { operations, commit, only_reads, ..Default::default() };
        let answer = execute(&mut fast, &request, true).await;
        assert_eq!(answer, execute(&mut general, &request, false).await);
        seen[answer.map_or(0, |response| 1 + usize::from(response.failed_key.is_some()))] += 1;
    }
    assert!(!seen.contains(&0), "errors, successes and failed operations: {seen:?}");
}

#[tokio::test]
async fn a_collection_answers_the_same_on_and_off_the_fast_path() {
    let node = launch::node();
    let mut at = (service(&node).await, bytes::Bytes::new());
    let kv = Client::connect([node.endpoint()]).await.unwrap();
    // The last value is converted on another thread.
    let values = [Value::int(1), Value::string("text"), Value::string(&"x".repeat(300_000))];
    let by = Some(proto::client_api::value_to_wire(&Value::int(1)));
    let add: v1::Operation = Op::AddOnNumber(v1::AddOnNumberRequest { key: "k".into(), by }).into();
    let operations = [get("k"), get("missing"), add, put("k", 5), v1::Operation::default()];
    for (value, operation) in values.iter().flat_map(|v| operations.iter().map(move |o| (v, o))) {
        let item = v1::ItemOperation { operation: Some(Box::new(operation.clone())), ..Default::default() };
        let operations = vec![v1::Operation { item: Some(Box::new(item)), ..Default::default() }];
        for commit in [false, true] {
            let mut seen = Vec::new();
            for is_fast in [true, false] {
                kv.collection("c").put("k", value).await.unwrap();
                let (collection, operations) = ("c".to_owned(), operations.clone());
                let request = v1::ExecuteRequest { collection, operations, commit, ..Default::default() };
                let response = execute(&mut at, &request, is_fast).await;
                // The revisions differ.
                let outcome =
                    response.map(|r| (r.committed, r.failed_key, r.results.len(), r.item_log.len()));
                seen.push((outcome, kv.collection("c").get("k").await.unwrap().unwrap().value));
            }
            assert!(seen[0] == seen[1], "{operation:?}, {commit}: {:?} and {:?}", seen[0].0, seen[1].0);
        }
    }
}
