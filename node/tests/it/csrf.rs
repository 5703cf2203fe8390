//! CSRF protection on every mutating route of the client port, and its effect on non-browser clients.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::{FakeNode, fake_node, http_exchange};
use std::sync::atomic::Ordering;

/// A write by Scalaris' JSON-RPC.
const WRITE: &str = r#"{"method":"write","params":["k",{"type":"as_is","value":1}],"id":0}"#;
/// A gRPC message that deletes the key `k`.
const DELETE: &str = "\0\0\0\0\u{3}\n\u{1}k";
/// The dashboard's request to write a key.
const PUT: &str = r#"{"key":"k","value":{"type":"string","text":"v"}}"#;
const FORM: &str = "type=addkey&key=k&value=v";

/// The mutating routes: path, the content type that regular clients send, and a body.
const MUTATING_ROUTES: [(&str, &str, &str); 6] = [
    ("/api/tx.yaws", "application/json", WRITE),
    ("/jsonrpc.yaws", "application/x-www-form-urlencoded", WRITE),
    ("/ui/api/put", "application/json", PUT),
    ("/index.yaws", "application/x-www-form-urlencoded", FORM),
    ("/kvnode.v1.Kv/Delete", "application/grpc", DELETE),
    ("/kvnode.v1.Cluster/Leave", "application/grpc", "\0\0\0\0\0"),
];

async fn post(node: &FakeNode, path: &str, headers: &str, body: &str) -> String {
    let head = format!("POST {path} HTTP/1.1\r\n{headers}Connection: close\r\n");
    http_exchange(node.addr, format!("{head}Content-Length: {}\r\n\r\n{body}", body.len())).await
}

#[tokio::test]
async fn cross_site_requests_are_rejected_on_every_route() {
    let node = fake_node().await;
    let at = node.addr;
    for (path, own, body) in MUTATING_ROUTES {
        for kind in
            ["text/plain;charset=UTF-8", "application/x-www-form-urlencoded", "multipart/form-data", own]
        {
            for from in [
                // Another site, an opaque origin, another port, and DNS rebinding.
                format!("Host: {at}\r\nOrigin: http://other.example\r\n"),
                format!("Host: {at}\r\nOrigin: null\r\n"),
                format!("Host: {at}\r\nOrigin: http://{}:1\r\n", at.ip()),
                format!("Host: {at}\r\nOrigin: http://other.example\r\nSec-Fetch-Site: cross-site\r\n"),
                "Host: other.example:8000\r\nOrigin: http://other.example:8000\r\n".to_owned(),
            ] {
                let headers = format!("{from}Content-Type: {kind}\r\n");
                let answer = post(&node, path, &headers, body).await;
                let is_refused = answer.starts_with("HTTP/1.1 403") || answer.contains("Grpc-Status: 7\r\n");
                assert!(is_refused && answer.contains("KV-ACC-001"), "{path} {headers}: {answer}");
            }
        }
    }
    // A simple request to a gRPC path from a browser that sends no `Origin` or `Sec-Fetch-Site`.
    for kind in ["", "Content-Type: text/plain\r\n", "Content-Type: application/x-www-form-urlencoded\r\n"] {
        let answer = post(&node, "/kvnode.v1.Kv/Delete", &format!("Host: {at}\r\n{kind}"), DELETE).await;
        assert!(answer.starts_with("HTTP/1.1 415") && answer.contains("KV-REQ-006"), "{answer}");
    }
    assert_eq!(node.changes.load(Ordering::SeqCst), 0);
    node.stop.cancel();
}

#[tokio::test]
async fn non_browser_clients_are_served_on_every_route() {
    let node = fake_node().await;
    for (i, (path, kind, body)) in (1..).zip(&MUTATING_ROUTES[..5]) {
        // Any `Host` is accepted, because DNS rebinding only affects browsers.
        let headers = format!("Host: kv.example\r\nContent-Type: {kind}\r\n");
        let answer = post(&node, path, &headers, body).await;
        assert!(answer.starts_with("HTTP/1.1 200"), "{path}: {answer}");
        assert_eq!(node.changes.load(Ordering::SeqCst), i, "{path}: {answer}");
    }
    let own = format!("Host: {0}\r\nOrigin: http://{0}\r\nContent-Type: application/json\r\n", node.addr);
    assert!(post(&node, "/ui/api/put", &own, PUT).await.starts_with("HTTP/1.1 200"), "the dashboard");
    node.stop.cancel();
}
