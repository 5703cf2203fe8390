//! The route `/kvnode/v1/values/KEY`, whose body is the value itself.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::faulty::{FaultyNode, LOST_KEY};
use crate::json_api::{assert_error, call};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use harness::http::{Headers, Response, request};
use serde_json::{Value as Json, json};
use std::net::SocketAddr;

async fn send(addr: SocketAddr, method: &str, target: &str, headers: Headers<'_>, body: &str) -> Response {
    request(addr, method, &format!("/kvnode/v1/values/{target}"), headers, body).await.unwrap()
}

/// The status and the JSON of a response.
fn parsed(response: Response) -> (u16, Json) {
    (response.status, serde_json::from_str(&response.body).unwrap())
}

#[tokio::test]
async fn both_kinds_of_keys_are_written_read_and_deleted_under_conditions() {
    let node = FaultyNode::start().await;
    for space in ["", "collection=a+b%26"] {
        let at = async |method: &str, parameters: &str, body: &str| {
            send(node.addr, method, &format!("d/%C3%A9+%3F?{space}&{parameters}"), &[], body).await
        };
        assert_error(parsed(at("GET", "", "").await), (404, "KV-KEY-001"));
        let (_, created) = parsed(at("POST", "if_absent=true&ttl_milliseconds=600000", "\0one").await);
        let version = created["version"].as_str().unwrap();
        let read = at("GET", "", "").await;
        let found = [read.body.as_str(), read.header("content-type"), read.header("x-kvnode-key-version")];
        assert_eq!(found, ["\0one", "application/octet-stream", version]);

        assert_error(parsed(at("PUT", "if_absent=true", "two").await), (409, "KV-CON-001"));
        assert_eq!(at("PUT", &format!("if_version={version}&keep_ttl=true"), "").await.status, 200);
        let described = if space.is_empty() {
            call(node.addr, "kv/describe", json!({ "key": "d/é+?" })).await
        } else {
            call(node.addr, "collections/describe_item", json!({ "collection": "a b&", "key": "d/é+?" }))
                .await
        };
        assert!(described["ttl_milliseconds"].is_string(), "{described}");
        assert!(described.to_string().contains(r#"{"$bytes":""}"#), "{described}");

        assert_error(parsed(at("DELETE", &format!("if_version={version}"), "").await), (409, "KV-CON-002"));
        for existed in [true, false] {
            assert_eq!(parsed(at("DELETE", "", "").await).1["existed"], existed);
        }
    }
}

#[tokio::test]
async fn a_string_is_read_as_text_and_a_document_as_json() {
    let node = FaultyNode::start().await;
    for (value, kind, body) in [
        (json!("<b>é"), "text/plain; charset=utf-8", "<b>é"),
        (json!({ "a": [{ "$bytes": "AA==" }] }), "application/json", r#"{"a":[{"$bytes":"AA=="}]}"#),
        (Json::Null, "application/json", "null"),
    ] {
        call(node.addr, "kv/put", json!({ "key": "k", "value": value })).await;
        let read = send(node.addr, "GET", "k", &[], "").await;
        let found = [read.header("content-type"), read.header("x-content-type-options"), read.body.as_str()];
        assert_eq!(found, [kind, "nosniff", body]);
    }
    let rebound = [("host", "other.example"), ("accept-language", "en")];
    assert_eq!(send(node.addr, "GET", "k", &rebound, "").await.status, 403);
}

#[tokio::test]
async fn a_request_that_would_lose_a_condition_or_exceeds_a_limit_writes_nothing() {
    let node = FaultyNode::start_with(&[("value-bytes-max", "2KiB")]).await;
    for target in [
        "",
        "%FF",
        "k?if_verison=1",
        "k?if_version=",
        "k?if_version=0",
        "k?if_version=1&if_version=2",
        "k?if_version=1&if_absent=true",
        "k?if_absent",
        "k?ttl_milliseconds=0",
        "k?ttl_milliseconds=1&keep_ttl=true",
        "k?lease=7",
        "k?collection=c&lease=0",
        "k?collection=",
    ] {
        assert_error(parsed(send(node.addr, "PUT", target, &[], "x").await), (400, "KV-REQ-001"));
    }
    let conditional = send(node.addr, "PUT", "k", &[("if-match", "\"1\"")], "x").await;
    assert_error(parsed(conditional), (400, "KV-REQ-001"));
    assert_error(parsed(send(node.addr, "DELETE", "k?if_absent=true", &[], "").await), (400, "KV-REQ-001"));
    for method in ["OPTIONS", "PATCH"] {
        assert_error(parsed(send(node.addr, method, "k", &[], "x").await), (405, "KV-REQ-004"));
    }
    for (target, bytes, error) in [
        ("k", 2048, errors::VALUE_TOO_LONG),
        ("k?collection=c", 2048, errors::VALUE_TOO_LONG),
        ("k", 500_000, errors::VALUE_TOO_LONG),
        ("long".repeat(1000).as_str(), 1, errors::KEY_TOO_LONG),
    ] {
        let response = send(node.addr, "PUT", target, &[], &"x".repeat(bytes)).await;
        assert_error(parsed(response), (error.http, error.code));
    }
    assert_eq!(node.changes(), 0);
    assert_eq!(parsed(send(node.addr, "PUT", LOST_KEY, &[], "x").await).1["error"]["outcome"], "unknown");
}

#[tokio::test]
async fn a_write_with_a_ticket_is_applied_once() {
    let node = FaultyNode::start().await;
    let point = call(node.addr, "transactions/point", json!({ "key": "k" })).await;
    let point = STANDARD.decode(point["point"].as_str().unwrap()).unwrap();
    for (id, method) in [(1, "PUT"), (2, "DELETE")] {
        let ticket = STANDARD.encode([&[id; 16][..], &point].concat());
        let headers = [(proto::TICKET_HEADER, ticket.as_str())];
        assert_eq!(send(node.addr, method, "k", &headers, "first").await.status, 200);
        assert_eq!(send(node.addr, "PUT", "k", &[], "later").await.status, 200);
        let (_, repeated) = parsed(send(node.addr, method, "k", &headers, "first").await);
        assert_eq!(repeated["error"]["code"], "KV-TX-005");
        assert_eq!(send(node.addr, "GET", "k", &[], "").await.body, "later");
    }
}
