//! CSRF protection on every mutating route of the client port, and its effect on non-browser clients.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::faulty::FaultyNode;
use crate::common::http_post;

/// A write by Scalaris' JSON-RPC.
const WRITE: &str = r#"{"method":"write","params":["k",{"type":"as_is","value":1}],"id":0}"#;
/// A gRPC message that deletes the key `k`.
const DELETE: &str = "\0\0\0\0\u{3}\n\u{1}k";
/// The dashboard's request to write a key.
const PUT: &str = r#"{"key":"k","value":{"type":"string","text":"v"}}"#;
const FORM: &str = "type=addkey&key=k&value=v";

/// The mutating routes: path, the content type that regular clients send, and a body.
const MUTATING_ROUTES: [(&str, &str, &str); 7] = [
    ("/api/tx.yaws", "application/json", WRITE),
    ("/jsonrpc.yaws", "application/x-www-form-urlencoded", WRITE),
    ("/ui/api/put", "application/json", PUT),
    ("/index.yaws", "application/x-www-form-urlencoded", FORM),
    ("/kvnode/v1/kv/delete", "application/json", r#"{"key":"k"}"#),
    ("/kvnode.v1.Kv/Delete", "application/grpc", DELETE),
    ("/kvnode.v1.Cluster/Leave", "application/grpc", "\0\0\0\0\0"),
];

#[tokio::test]
async fn cross_site_requests_are_rejected_on_every_route() {
    let node = FaultyNode::start().await;
    let other_port = format!("http://{}:1", node.addr.ip());
    for (path, own, body) in MUTATING_ROUTES {
        for kind in
            ["text/plain;charset=UTF-8", "application/x-www-form-urlencoded", "multipart/form-data", own]
        {
            for mut headers in [
                // Another site, an opaque origin, another port, and DNS rebinding.
                vec![("origin", "http://other.example")],
                vec![("origin", "null")],
                vec![("origin", other_port.as_str())],
                vec![("origin", "http://other.example"), ("sec-fetch-site", "cross-site")],
                vec![("host", "other.example:8000"), ("origin", "http://other.example:8000")],
            ] {
                headers.push(("content-type", kind));
                let response = http_post(node.addr, path, &headers, body).await;
                let is_refused = match response.header("grpc-status") {
                    "7" => response.header("grpc-message").contains("KV-ACC-001"),
                    _ => response.status == 403 && response.body.contains("KV-ACC-001"),
                };
                assert!(is_refused, "{path} {headers:?}: {response:?}");
            }
        }
    }
    // A simple request to a gRPC path from a browser that sends no `Origin` or `Sec-Fetch-Site`.
    for kind in [None, Some("text/plain"), Some("application/x-www-form-urlencoded")] {
        let header = kind.map(|kind| ("content-type", kind));
        let response = http_post(node.addr, "/kvnode.v1.Kv/Delete", header.as_slice(), DELETE).await;
        assert!(response.status == 415 && response.body.contains("KV-REQ-006"), "{response:?}");
    }
    assert_eq!(node.changes(), 0);
}

#[tokio::test]
async fn non_browser_clients_are_served_on_every_route() {
    let node = FaultyNode::start().await;
    for (i, (path, kind, body)) in (1..).zip(&MUTATING_ROUTES[..6]) {
        // Any `Host` is accepted, because DNS rebinding only affects browsers.
        let response =
            http_post(node.addr, path, &[("host", "kv.example"), ("content-type", kind)], body).await;
        assert_eq!(response.status, 200, "{path}: {response:?}");
        assert_eq!(node.changes(), i, "{path}: {response:?}");
    }
    let origin = format!("http://{}", node.addr);
    let headers = [("origin", origin.as_str()), ("content-type", "application/json")];
    assert_eq!(http_post(node.addr, "/ui/api/put", &headers, PUT).await.status, 200, "the dashboard");
}
