//! What the tests share.

#![allow(clippy::unwrap_used, clippy::wildcard_enum_match_arm, reason = "tests fail by panicking")]

pub(crate) mod faulty;
pub(crate) mod folder;
pub(crate) mod http2;
pub(crate) mod launch;
pub(crate) mod rooted;

use harness::http::{Headers, Response, request};
use std::net::SocketAddr;

pub(crate) async fn http_get(addr: SocketAddr, path: &str) -> Response {
    request(addr, "GET", path, &[], "").await.unwrap()
}

pub(crate) async fn http_post(addr: SocketAddr, path: &str, headers: Headers<'_>, body: &str) -> Response {
    request(addr, "POST", path, headers, body).await.unwrap()
}
