//! `Transactions.Commit` and `Point`, as a program without a library sees them.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::launch::{self, eventually};
use crate::json_api::{assert_error, call, call_with};
use harness::address::address;
use serde_json::{Value as Json, json};
use std::net::SocketAddr;

const COMMIT: &str = "transactions/commit";
const POINT: &str = "transactions/point";

pub(crate) fn id(number: u64) -> String {
    format!("00000000-0000-4000-8000-{number:012}")
}

fn add(key: &str) -> Json {
    json!({ "add_on_number": { "key": key, "by": 1 } })
}

async fn point(addr: SocketAddr, request: Json) -> Json {
    call(addr, POINT, request).await["point"].take()
}

async fn value(addr: SocketAddr, key: &str) -> Json {
    call_with(addr, "kv/get", &[], &json!({ "key": key }).to_string()).await.1["value"].take()
}

/// The code of the denial of a commit.
async fn denial(addr: SocketAddr, commit: &Json) -> Json {
    let mut response = call(addr, COMMIT, commit.clone()).await;
    assert_eq!(response["committed"], false, "{response}");
    response["denial"]["metadata"]["code"].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_commit_is_applied_once_even_after_its_id_is_forgotten() {
    let forgetful = [("WIRE_TEST_COMMIT_RETENTION_MS", "1500")];
    let node = launch::new_ring_at(&[address()]).env(&forgetful).start_node().unwrap();
    let addr = node.client_addr();
    let point = point(addr, json!({ "key": "a" })).await;
    let commit = json!({ "commit_id": id(1), "point": point, "operations": [add("a"), add("b")] });
    let first = call(addr, COMMIT, commit.clone()).await;
    assert_eq!(
        (&first["committed"], &first["next_point"]["lifetime_milliseconds"]),
        (&json!(true), &json!(250))
    );
    eventually("the id is forgotten", async || {
        let (status, response) = call_with(addr, COMMIT, &[], &commit.to_string()).await;
        assert!(response["committed"] == true || response["error"]["code"] == "KV-TX-005", "{response}");
        status != 200
    })
    .await;
    assert_eq!((value(addr, "a").await, value(addr, "b").await), (json!(1), json!(1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_stands_for_the_point_and_a_denial_lasts() {
    let node = launch::node();
    let addr = node.client_addr();
    let read = call(addr, "transactions/execute", json!({ "operations": [{ "get": { "key": "k" } }] })).await;
    assert_eq!(read["point_lifetime_milliseconds"], 10_000);
    let commit =
        |n| json!({ "commit_id": id(n), "log": read["log"], "operations": [add("k"), add("other")] });
    call(addr, "kv/put", json!({ "key": "k", "value": 5 })).await;
    assert_eq!(denial(addr, &commit(1)).await, "KV-TX-001");
    // The key is absent again, as the log has read it.
    call(addr, "kv/delete", json!({ "key": "k" })).await;
    assert_eq!(denial(addr, &commit(1)).await, "KV-TX-001");
    assert_eq!(call(addr, COMMIT, commit(2)).await["committed"], true);
    assert_eq!(value(addr, "other").await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_denial_of_a_collection_keeps_the_plain_keys_unchanged() {
    let node = launch::node();
    let addr = node.client_addr();
    let grant = json!({ "collection": "c", "ttl_seconds": 600 });
    let lease = call(addr, "collections/grant", grant).await["lease"].take();
    let lock =
        call(addr, "collections/lock", json!({ "collection": "c", "name": "leader", "lease": lease })).await;
    let point = point(addr, json!({ "collection": "c" })).await;
    let put = |lease: &Json| json!([{ "put": { "key": "claim", "value": "w", "lease": lease } }]);
    let commit = |n, field: &str, part| {
        let mut commit = json!({ "commit_id": id(n), "point": point, "collection": "c", "operations": [add("a"), add("b")] });
        commit["edit"] = json!({ "then": put(&lease) });
        commit[field] = part;
        commit
    };
    let absent = json!([{ "span": { "key": lock["key"] }, "created": 0 }]);
    let failing = json!([add("a"), { "test_and_set": { "key": "b", "old": 1, "new": 2 } }]);
    for (n, (field, part, code)) in (1..).zip([
        ("holding", json!([{ "lock": { "key": lock["key"], "token": 1 } }]), "KV-CON-002"),
        ("holding", json!([{ "lease": 5 }]), "KV-COL-003"),
        ("reads", json!([{ "key": lock["key"], "changed": 0 }]), "KV-TX-001"),
        ("edit", json!({ "conditions": absent, "then": put(&lease) }), "KV-CON-002"),
        ("edit", json!({ "then": put(&json!(5)) }), "KV-COL-003"),
        ("operations", failing, errors::KEY_NOT_FOUND.code),
    ]) {
        assert_eq!(denial(addr, &commit(n, field, part)).await, code, "{field}");
    }
    let claim = json!({ "collection": "c", "span": { "key": "claim" } });
    assert_eq!(call(addr, "collections/range", claim.clone()).await["items"], json!([]));

    let held = commit(9, "holding", json!([{ "lock": lock }, { "lease": lease }]));
    let response = call(addr, COMMIT, held.clone()).await;
    assert_eq!(
        call(addr, "collections/range", claim).await["items"][0]["changed"],
        response["edit"]["revision"]
    );
    call(addr, "collections/revoke", json!({ "collection": "c", "lease": lease })).await;
    assert_eq!(
        call(addr, COMMIT, held).await["committed"],
        true,
        "a repetition does not report the lost lock"
    );
    assert_eq!((value(addr, "a").await, value(addr, "b").await), (json!(1), json!(1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_denies_both_halves_but_not_a_commit_that_only_holds_a_lock() {
    let node = launch::node();
    let addr = node.client_addr();
    let lease =
        call(addr, "collections/grant", json!({ "collection": "c", "ttl_seconds": 600 })).await["lease"]
            .take();
    call(addr, "collections/set_quota", json!({ "collection": "c", "quota_bytes": 1 })).await;
    let point = point(addr, json!({ "collection": "c" })).await;
    let mut commit =
        json!({ "commit_id": id(1), "point": point, "collection": "c", "operations": [add("a")] });
    commit["holding"] = json!([{ "lease": lease }]);
    assert_eq!(call(addr, COMMIT, commit.clone()).await["committed"], true);
    commit["commit_id"] = id(2).into();
    commit["edit"] = json!({ "then": [{ "put": { "key": "k", "value": 1 } }] });
    assert_eq!(denial(addr, &commit).await, "KV-COL-008");
    call(addr, "collections/set_quota", json!({ "collection": "c", "none": true })).await;
    assert_eq!((denial(addr, &commit).await, value(addr, "a").await), (json!("KV-TX-001"), json!(1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_without_a_fitting_point_is_refused() {
    let (node, other) = (launch::node(), launch::node());
    let addr = node.client_addr();
    let own = point(addr, json!({ "collection": "c" })).await;
    let foreign = point(other.client_addr(), json!({ "collection": "c" })).await;
    let put = json!([{ "put": { "key": "k", "value": 1 } }]);
    let (malformed, item) = ((400, "KV-REQ-001"), json!({ "item": { "operation": add("a") } }));
    for (mut commit, expected) in [
        (json!({ "operations": [add("a")] }), malformed),
        (json!({ "point": "AAAA", "operations": [add("a")] }), malformed),
        (json!({ "point": own, "collection": "elsewhere", "edit": { "then": put } }), malformed),
        (json!({ "point": own, "collection": "c", "edit": { "collection": "d", "then": put } }), malformed),
        (json!({ "point": own, "collection": "c", "edit": { "otherwise": put } }), malformed),
        (json!({ "point": own, "holding": [{ "lease": 5 }] }), malformed),
        (json!({ "point": own, "operations": [item] }), malformed),
        (
            json!({ "point": own, "collection": "c", "operations": [item], "edit": { "then": put } }),
            malformed,
        ),
        (
            json!({ "point": own, "collection": "c", "operations": [item, { "item": { "log": [] } }] }),
            malformed,
        ),
        (
            json!({ "point": own, "collection": "c", "operations": [{ "item": { "operation": add("a"), "lease": 5 } }] }),
            malformed,
        ),
        (
            json!({ "point": own, "collection": "c", "operations": [{ "item": { "log": ["AAAA"] } }] }),
            (400, "KV-TX-002"),
        ),
        (
            json!({ "point": own, "collection": "c", "operations": [{ "item": { "operation": item } }] }),
            (400, "KV-VAL-002"),
        ),
        (json!({ "point": foreign, "operations": [add("a")] }), (504, "KV-TX-005")),
    ] {
        commit["commit_id"] = id(1).into();
        assert_error(call_with(addr, COMMIT, &[], &commit.to_string()).await, expected);
    }
    assert_eq!(value(addr, "a").await, Json::Null);
}

#[tokio::test(flavor = "multi_thread")]
async fn extending_a_ttl_leaves_no_lease_behind() {
    let node = launch::node();
    let addr = node.client_addr();
    let lease =
        call(addr, "collections/grant", json!({ "collection": "c", "ttl_seconds": 600 })).await["lease"]
            .take();
    let put = json!({ "collection": "c", "then": [{ "put": { "key": "k", "value": 1, "lease": lease } }] });
    call(addr, "collections/edit", put).await;
    for _ in 0..20 {
        call(addr, "collections/set_item_ttl", json!({ "collection": "c", "key": "k", "ttl_seconds": 600 }))
            .await;
    }
    let leases = call(addr, "collections/leases", json!({ "collection": "c" })).await["leases"].take();
    let ids: Vec<_> = leases.as_array().unwrap().iter().map(|listed| &listed["lease"]).collect();
    assert!(ids.len() == 2 && ids.contains(&&lease), "the user's own lease stays: {leases}");
}

#[tokio::test(flavor = "multi_thread")]
async fn undo_restores_a_key_whose_lease_has_ended_with_it() {
    let node = launch::node();
    let (addr, key) = (node.client_addr(), json!({ "collection": "c", "key": "k" }));
    let edit =
        async |op: Json| call(addr, "collections/edit", json!({ "collection": "c", "then": [op] })).await;
    edit(json!({ "put": { "key": "k", "value": 1 } })).await;
    let set_ttl = async |ttl_s: u32| {
        let request = json!({ "collection": "c", "key": "k", "ttl_seconds": ttl_s });
        call(addr, "collections/set_item_ttl", request).await["version"].take()
    };
    set_ttl(600).await;
    let extended = set_ttl(7200).await;
    let deleted = edit(json!({ "delete": { "span": { "key": "k" } } })).await["revision"].take();
    for (revision, ttl_s) in [(deleted, 7200), (extended, 600)] {
        call(addr, "documents/undo", json!({ "collection": "c", "revision": revision })).await;
        let item = call(addr, "collections/describe_item", key.clone()).await;
        let left_s = item["ttl_milliseconds"].as_str().unwrap().parse::<u64>().unwrap() / 1000;
        assert!((ttl_s - 100..=ttl_s).contains(&left_s), "{item}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn edits_that_wait_for_a_reservation_keep_to_the_quota() {
    let node = launch::node();
    let (addr, keys) = (node.client_addr(), Vec::from_iter((0..20).map(|n| n.to_string())));
    call(addr, "collections/set_quota", json!({ "collection": "c", "quota_bytes": 1000 })).await;
    point(addr, json!({ "collection": "c", "conflicts": 1, "reserved_keys": keys })).await;
    let puts = keys.iter().map(async |key| {
        let put =
            json!({ "collection": "c", "then": [{ "put": { "key": key, "value": "v".repeat(1000) } }] });
        call_with(addr, "collections/edit", &[], &put.to_string()).await.0
    });
    let statuses = futures_util::future::join_all(puts).await;
    assert_eq!(statuses.iter().filter(|status| **status == 200).count(), 1, "{statuses:?}");
}

#[tokio::test]
async fn a_commit_that_a_channel_retries_is_neither_doubled_nor_called_not_applied() {
    use proto::v1::{self, operation::Kind, transactions_client::TransactionsClient};

    fn retried<T>(message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request.metadata_mut().insert("grpc-previous-rpc-attempts", "1".parse().unwrap());
        request
    }
    let node = crate::common::faulty::FaultyNode::start().await;
    let channel =
        tonic::transport::Endpoint::from_shared(format!("http://{}", node.addr)).unwrap().connect_lazy();
    let mut stub = TransactionsClient::new(channel);
    let commit = |kind, id: &'static [u8]| {
        let operations = vec![v1::Operation { kind: Some(kind), ..Default::default() }];
        v1::ExecuteRequest { operations, commit: true, commit_id: id.into(), ..Default::default() }
    };
    let by = Some(v1::Value { kind: Some(v1::value::Kind::IntegerValue(1)) });
    let add = |key: &str| Kind::AddOnNumber(v1::AddOnNumberRequest { key: key.to_owned(), by: by.clone() });
    let outcome =
        |status| proto::error::ApiError::from_status(&status).unwrap().diagnostic().code.outcome.as_str();

    stub.execute(commit(add("n"), b"")).await.unwrap();
    assert_eq!(outcome(stub.execute(retried(commit(add("n"), b""))).await.unwrap_err()), "unknown");
    for _ in 0..2 {
        assert!(stub.execute(retried(commit(add("n"), &[7; 16]))).await.unwrap().into_inner().committed);
    }
    let get = Kind::Get(v1::GetRequest { key: "n".to_owned(), ..Default::default() });
    assert!(stub.execute(retried(commit(get, b""))).await.unwrap().into_inner().committed);
    assert_eq!(call(node.addr, "kv/get", json!({ "key": "n" })).await["value"], 2);

    let without_quorum = commit(add(crate::common::faulty::DEAD_KEY), &[8; 16]);
    assert_eq!(outcome(stub.execute(without_quorum.clone()).await.unwrap_err()), "not_done");
    assert_eq!(outcome(stub.execute(retried(without_quorum)).await.unwrap_err()), "unknown");
}
