//! Many clients read the same large documents at once, through every route that answers with all of them.

use super::EXCESS_MIB_MAX;
use super::calls::{Call, Outcome};
use super::rows::{SHARED, get, post};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::{Client, Condition, Value};
use harness::poll::ensure;
use harness::process::Node;
use harness::{Res, Ring};
use proto::etcd::etcdserverpb as etcd;
use proto::framing::framed;
use proto::operations::OperationKind;
use proto::v1;
use serde_json::{Value as Json, json};
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;

const LIMIT_MIB: u64 = 192;
const DOCUMENTS: usize = 60;
const DOCUMENT_BYTES: usize = 400_000;
const ALL_BYTES: usize = DOCUMENTS * DOCUMENT_BYTES;
/// Together they ask for four times the limit.
const CLIENTS: usize = 32;
const TIMEOUT: Duration = Duration::from_mins(2);

fn keys() -> impl Iterator<Item = String> {
    (0..DOCUMENTS).map(|number| format!("documents/{number:02}"))
}

/// Each route with its call, and the bytes that a complete response has at least.
fn routes() -> Vec<(&'static str, Call, usize)> {
    let each = |operation: fn(String) -> Json| keys().map(operation).collect::<Vec<_>>();
    let gets = each(|key| json!({ "get": { "key": key } }));
    let get_of = |key| OperationKind::Get(v1::GetRequest { key, stale: None, omit_value: false }).into();
    let operations: Vec<v1::Operation> = keys().map(get_of).collect();
    let batch = v1::BatchRequest { operations: operations.clone() };
    let execute = v1::ExecuteRequest { operations, only_reads: true, ..Default::default() };
    let range = v1::RangeRequest {
        collection: SHARED.into(),
        span: Some(v1::Span { kind: Some(v1::span::Kind::Prefix(String::new())) }),
        ..Default::default()
    };
    let etcd_range = etcd::RangeRequest { key: "d".into(), range_end: "e".into(), ..Default::default() };
    let etcd_reads = each(|key| json!({ "request_range": { "key": STANDARD.encode(key) } }));
    let etcd_span = json!({ "key": STANDARD.encode("d"), "range_end": STANDARD.encode("e") });
    let consul_gets = each(|key| json!({ "KV": { "Verb": "get", "Key": key } }));
    let reads = each(|key| json!({ "read": key }));
    let rpc = |path, method: &str| post(path, &json!({ "id": 0, "method": method, "params": [reads] }));
    let whole = [
        ("JSON batch", post("/kvnode/v1/kv/batch", &json!({ "operations": gets }))),
        (
            "JSON transaction",
            post("/kvnode/v1/transactions/execute", &json!({ "operations": gets, "only_reads": true })),
        ),
        (
            "JSON range",
            post("/kvnode/v1/collections/range", &json!({ "collection": SHARED, "span": { "prefix": "" } })),
        ),
        ("gRPC batch", Call::Grpc("/kvnode.v1.Kv/Batch", framed(&batch))),
        ("gRPC transaction", Call::Grpc("/kvnode.v1.Transactions/Execute", framed(&execute))),
        ("gRPC range", Call::Grpc("/kvnode.v1.Collections/Range", framed(&range))),
        ("etcd range", Call::Grpc("/etcdserverpb.KV/Range", framed(&etcd_range))),
        ("etcd's gateway, range", post("/v3/kv/range", &etcd_span)),
        ("etcd's gateway, transaction", post("/v3/kv/txn", &json!({ "success": etcd_reads }))),
        ("Consul tree", get("/v1/kv/documents/?recurse")),
        ("Consul transaction", Call::Http("PUT /v1/txn".into(), json!(consul_gets).to_string().into())),
        ("JSON-RPC transaction", rpc("/api/tx.yaws", "req_list")),
        ("JSON-RPC batch", rpc("/api/tx.yaws", "req_list_commit_each")),
    ];
    let shown = json!({ "operations": each(|key| json!({ "do": "get", "key": key })) });
    let partial = [
        // It truncates each value.
        ("dashboard", post("/ui/api/transact", &shown), ALL_BYTES / 2),
        // A page has about a megabyte.
        ("JSON find", post("/kvnode/v1/documents/find", &json!({ "prefix": "documents/" })), DOCUMENT_BYTES),
    ];
    whole.into_iter().map(|(name, call)| (name, call, ALL_BYTES)).chain(partial).collect()
}

/// Reads a whole response. Returns its size, and its start or the error.
async fn read(call: Call, ip: Ipv4Addr) -> Outcome<(usize, String)> {
    let mut response = call.send(call.connect(ip).await?, "").await?;
    let first = match response.read().await {
        Ok(first) => first,
        Err(refusal) => return Ok((0, refusal.to_string())),
    };
    let start = String::from_utf8_lossy(&first[..first.len().min(1000)]).to_lowercase();
    // An HTTP/1 connection stays open after the response.
    let length = || {
        let body_bytes: usize = start.split_once("content-length: ")?.1.lines().next()?.parse().ok()?;
        Some(start.find("\r\n\r\n")? + 4 + body_bytes)
    };
    let (mut bytes, length) = (first.len(), length().unwrap_or(usize::MAX));
    while bytes < length {
        match response.read().await?.len() {
            0 => break,
            more => bytes += more,
        }
    }
    Ok((bytes, start))
}

async fn read_everywhere(ring: &Ring, gateway: &Node) -> Outcome<()> {
    let (kv, document) =
        (Client::connect(ring.endpoints()).await?, Value::string(&"x".repeat(DOCUMENT_BYTES)));
    for key in keys() {
        kv.put(&key, document.clone()).await?;
        kv.keys(Some(SHARED)).put(&key, document.clone(), Condition::Always, None).await?;
    }
    let mut faults = Vec::new();
    for (name, call, bytes_min) in routes() {
        // This resets the peak.
        std::fs::write(format!("/proc/{}/clear_refs", gateway.pid()), "5")?;
        let (bytes, start) = timeout(TIMEOUT, read(call.clone(), gateway.ip())).await??;
        if bytes < bytes_min {
            faults.push(format!("{name}: a lone call got only {bytes} bytes: {start:.600}"));
        }
        let all = JoinSet::from_iter((0..CLIENTS).map(|_| read(call.clone(), gateway.ip())));
        let responses = timeout(TIMEOUT, all.join_all()).await?.into_iter().collect::<Outcome<Vec<_>>>()?;
        let complete = responses.iter().filter(|(bytes, _)| *bytes >= bytes_min).count();
        let peak_mib = gateway.peak_resident_mib()?;
        println!("{name}: {complete} of {CLIENTS} responses are complete, with a peak of {peak_mib} MiB");
        if peak_mib > LIMIT_MIB + EXCESS_MIB_MAX {
            faults.push(format!("{name}: the node took {peak_mib} MiB"));
        }
    }
    Ok(ensure(faults.is_empty(), || faults.join("\n"))?)
}

/// A lone call gets all documents, and many at once do not take the node beyond its limit.
pub(crate) fn every_route() -> Res<()> {
    let ring = Ring::processes(3)
        .flags(&["--max-memory", &format!("{LIMIT_MIB}MiB")])
        .flags(&["--etcd-collection", SHARED, "--consul-collection", SHARED])
        .flags(&["--suspect-after", "2s", "--dead-after", "3s"])
        .start()?;
    let runtime = tokio::runtime::Runtime::new().map_err(|e| e.to_string())?;
    runtime.block_on(read_everywhere(&ring, ring.node(0)?)).map_err(|e| e.to_string())
}
