//! What the tests share.

#![allow(clippy::unwrap_used, clippy::wildcard_enum_match_arm, reason = "tests fail by panicking")]

pub(crate) mod faulty;
pub(crate) mod folder;
pub(crate) mod http2;
pub(crate) mod launch;
pub(crate) mod rooted;

use harness::http::{Headers, Response, request};
use std::io::Write;
use std::net::SocketAddr;

/// Reports that the current test leaves out what it is named for, in the form that `.ci/steps` compares with
/// `.ci/allowed-skips`.
pub(crate) fn report_skip(reason: &str) {
    let line = format!("\nskipped: {}: {reason}\n", std::thread::current().name().unwrap());
    // The test runner would capture `println!`, and show it only after a failure.
    std::io::stdout().write_all(line.as_bytes()).unwrap();
}

pub(crate) async fn http_get(addr: SocketAddr, path: &str) -> Response {
    request(addr, "GET", path, &[], "").await.unwrap()
}

pub(crate) async fn http_post(addr: SocketAddr, path: &str, headers: Headers<'_>, body: &str) -> Response {
    request(addr, "POST", path, headers, body).await.unwrap()
}
