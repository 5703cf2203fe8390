//! Random calls for the comparisons with Consul. They name their agent as that of Consul is named.

use harness::Res;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// Both servers get their calls from equal generators.
pub(super) struct Random(SmallRng);

impl Random {
    pub(super) fn new(seed: u64) -> Random {
        Random(SmallRng::seed_from_u64(seed))
    }

    pub(super) fn below(&mut self, bound: usize) -> usize {
        self.0.random_range(0..bound)
    }

    pub(super) fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len())]
    }
}

pub(super) struct Call {
    pub(super) method: &'static str,
    pub(super) path: String,
    pub(super) body: Vec<u8>,
}

/// What both servers must agree on: the status, the names of Consul's headers, and the body without the ends
/// of error texts.
pub(super) fn send(address: &str, Call { method, path, body }: &Call) -> Res<Json> {
    let exchange = || {
        let (mut socket, mut response) = (TcpStream::connect(address)?, Vec::new());
        socket.set_read_timeout(Some(Duration::from_mins(1)))?;
        let head = format!(
            "{method} /v1/{path} HTTP/1.0\r\nHost: {address}\r\nX-Kvnode-Agent: agent\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        socket.write_all(&[head.as_bytes(), body].concat())?;
        socket.read_to_end(&mut response)?;
        std::io::Result::Ok(String::from_utf8_lossy(&response).into_owned())
    };
    let response = exchange().map_err(|e| format!("{method} {path} at {address}: {e}"))?;
    let (head, text) = response.split_once("\r\n\r\n").ok_or_else(|| format!("{path} got {response:?}"))?;
    let status = head.split(' ').nth(1).unwrap_or_default();
    let names = head.lines().filter_map(|line| Some(line.split_once(':')?.0.to_lowercase()));
    let headers: BTreeSet<String> = names.filter(|name| name.starts_with("x-consul-")).collect();
    let mut body = match status {
        "200" | "409" | "429" | "503" => serde_json::from_str(text).unwrap_or_else(|_| json!(text)),
        _ => {
            return Ok(
                json!({ "status": status, "headers": (status == "404").then_some(headers), "body": null }),
            );
        }
    };
    if path == "txn" {
        let start = |error: &Json| {
            json!([error["OpIndex"], error["What"].as_str().and_then(|text| text.split('"').next())])
        };
        let errors: Vec<Json> = body["Errors"].as_array().into_iter().flatten().map(start).collect();
        body =
            json!({ "results": body["Results"].as_array().cloned().unwrap_or_default(), "errors": errors });
    }
    Ok(json!({ "status": status, "headers": headers, "body": body }))
}
