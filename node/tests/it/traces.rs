//! Traces as an OpenTelemetry collector gets them, from a ring of three with real sockets.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::http_get;
use crate::common::launch::TIMEOUT;
use crate::routing::{count, shared_leader};
use client::{Client, Value};
use harness::Ring;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::any_value::Value as Any;
use opentelemetry_proto::tonic::trace::v1::Span;
use proto::v1;
use proto::v1::kv_client::KvClient;
use proto::v1::transactions_client::TransactionsClient;
use std::assert_matches;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Channel, Server};
use tonic::{Request, Response, Status, async_trait};

/// Spans with the node that sent them.
type Spans = Arc<Mutex<Vec<(String, Span)>>>;

#[derive(Clone, Default)]
struct Collector(Spans);

#[async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        r: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        for of_node in r.into_inner().resource_spans {
            let attributes = of_node.resource.unwrap().attributes;
            let node = attributes.iter().find(|a| a.key == "service.instance.id").unwrap();
            let Some(Any::StringValue(node)) = node.value.clone().unwrap().value else { panic!("{node:?}") };
            for span in of_node.scope_spans.into_iter().flat_map(|s| s.spans) {
                self.0.lock().unwrap().push((node.clone(), span));
            }
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

async fn collector() -> (SocketAddr, Spans) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let collector = Collector::default();
    let spans = Arc::clone(&collector.0);
    let service = TraceServiceServer::new(collector);
    tokio::spawn(Server::builder().serve_with_incoming(service, TcpListenerStream::new(listener)));
    (addr, spans)
}

/// A ring of three, whose nodes send their spans to these collectors.
fn traced_ring(collectors: [Option<SocketAddr>; 3], shares_logs: bool) -> Ring {
    let ring = Ring::in_process_with(3, move |index, settings| {
        settings.otlp_endpoint = collectors[index].map(|at| format!("http://{at}"));
        settings.core.shares_logs = shares_logs;
    });
    ring.timeout(TIMEOUT).start().unwrap()
}

async fn channel(at: &str) -> Channel {
    Channel::from_shared(format!("http://{at}")).unwrap().connect().await.unwrap()
}

/// A call that is part of the client's span 9 of this trace.
fn of_trace<T>(number: u8, flags: &str, message: T) -> Request<T> {
    let mut r = Request::new(message);
    let parent = format!("00-{number:032x}-0000000000000009-{flags}");
    r.metadata_mut().insert("traceparent", parent.parse().unwrap());
    r
}

fn put(key: &str) -> v1::PutRequest {
    let value = Some(proto::client_api::value_to_wire(&Value::int(1)));
    v1::PutRequest { key: key.into(), value, ..Default::default() }
}

fn commit_of_six_keys() -> v1::ExecuteRequest {
    let operations =
        (1..=6).map(|i| v1::Operation::from(v1::operation::Kind::Put(put(&format!("secret {i}")))));
    v1::ExecuteRequest { operations: operations.collect(), commit: true, ..v1::ExecuteRequest::default() }
}

fn spans_of_trace(spans: &Spans, trace: u8) -> Vec<(String, Span)> {
    let id = u128::from(trace).to_be_bytes().to_vec();
    spans.lock().unwrap().iter().filter(|(_, s)| s.trace_id == id).cloned().collect()
}

fn nodes(spans: &[(String, Span)]) -> usize {
    spans.iter().map(|(node, _)| node).collect::<BTreeSet<_>>().len()
}

/// Waits until a trace satisfies `is_complete`, then checks that its spans form one tree.
async fn complete_trace(
    spans: &Spans,
    trace: u8,
    is_complete: impl Fn(&[(String, Span)]) -> bool,
) -> Vec<(String, Span)> {
    let until = Instant::now() + Duration::from_secs(20);
    loop {
        let all = spans_of_trace(spans, trace);
        if is_complete(&all) {
            let ids: BTreeSet<Vec<u8>> = all.iter().map(|(_, s)| s.span_id.clone()).collect();
            assert_eq!(ids.len(), all.len(), "a span was exported twice: {all:?}");
            let roots: Vec<_> = all.iter().filter(|(_, s)| !ids.contains(&s.parent_span_id)).collect();
            assert_matches!(roots.as_slice(), [(_, s)] if s.parent_span_id == 9u64.to_be_bytes(), "{all:?}");
            assert!(all.iter().all(|(_, s)| s.start_time_unix_nano <= s.end_time_unix_nano));
            return all;
        }
        assert!(Instant::now() < until, "trace {trace} has only {all:?}");
        sleep(Duration::from_millis(50)).await;
    }
}

fn names(spans: &[(String, Span)]) -> BTreeSet<String> {
    spans.iter().map(|(_, s)| s.name.clone()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operation_is_one_trace_over_all_nodes_that_it_touches() {
    let (at, spans) = collector().await;
    // The third node does not trace. It only propagates the trace context.
    // With their own logs, the partitions have a leader at each node, and a commit has both phases.
    let ring = traced_ring([Some(at), Some(at), None], false);
    let first = channel(&ring.endpoint(0)).await;
    let mut kv = KvClient::new(first.clone());
    for i in 1.. {
        kv.put(of_trace(i, "01", put(&format!("secret {i}")))).await.unwrap();
        let has = |all: &[_], name: &str| names(all).contains(name);
        let is_complete = |all: &[_]| nodes(all) == 2 && has(all, "kvnode change") && has(all, "accept");
        let all = complete_trace(&spans, i, is_complete).await;
        if names(&all).contains("home") {
            break;
        }
        assert!(i < 99, "the second node leads no key");
    }

    kv.get(of_trace(100, "01", v1::GetRequest { key: "secret 1".into(), stale: None, omit_value: false }))
        .await
        .unwrap();
    complete_trace(&spans, 100, |all| names(all).contains("kvnode get")).await;

    TransactionsClient::new(first).execute(of_trace(101, "01", commit_of_six_keys())).await.unwrap();
    let steps = |all: &[(String, Span)]| all.iter().filter(|(_, s)| s.name == "accept").count();
    // Six locks, a decision and what follows it.
    complete_trace(&spans, 101, |all| {
        names(all).contains("kvnode transaction") && nodes(all) == 2 && steps(all) > 6
    })
    .await;

    // A call with the sampled flag off is not traced. A call without `traceparent` is.
    kv.put(of_trace(102, "00", put("unseen"))).await.unwrap();
    let before = spans.lock().unwrap().len();
    kv.put(Request::new(put("own"))).await.unwrap();
    let until = Instant::now() + Duration::from_secs(10);
    let is_own = |(_, s): &(String, Span)| s.name == "kvnode change" && s.parent_span_id.is_empty();
    while !spans.lock().unwrap().iter().skip(before).any(is_own) {
        assert!(Instant::now() < until, "an operation without a parent was not traced");
        sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(spans_of_trace(&spans, 102), Vec::new());
    assert!(!format!("{:?}", spans.lock().unwrap()).contains("secret"), "a span holds a key");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_and_a_joint_entry_are_traced_through_a_shared_log() {
    let (at, spans) = collector().await;
    let ring = traced_ring([Some(at); 3], true);
    let leader = shared_leader(ring.nodes());
    let follower = channel(&ring.endpoint((leader + 1) % 3)).await;
    KvClient::new(follower.clone()).put(of_trace(1, "01", put("key"))).await.unwrap();
    TransactionsClient::new(follower).execute(of_trace(2, "01", commit_of_six_keys())).await.unwrap();
    assert!(count(ring.node(leader).unwrap(), "kvnode_transaction_joint_commits_total", "logged") > 0);
    for (trace, root) in [(1, "kvnode change"), (2, "kvnode transaction")] {
        let expected = BTreeSet::from([root, "home", "accept"].map(str::to_owned));
        complete_trace(&spans, trace, |all| nodes(all) == 3 && names(all).is_superset(&expected)).await;
    }
}

async fn dropped(at: &str) -> u64 {
    let text = http_get(at.parse().unwrap(), "/metrics").await.body;
    let line = text.lines().find_map(|l| l.strip_prefix("kvnode_trace_spans_total{outcome=\"dropped\"} "));
    line.unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_dead_or_unresponsive_collector_does_not_affect_requests() {
    let gone = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    // This collector accepts connections and never responds.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let silent_addr = silent.local_addr().unwrap();
    // With their own logs, each node leads some keys, and so has many spans.
    let ring = traced_ring([gone, silent_addr, silent_addr].map(Some), false);
    let kv = Client::connect(ring.endpoints()).await.unwrap();
    let mut slowest = Duration::ZERO;
    for i in 0..6000u32 {
        let began = Instant::now();
        kv.put(&format!("key {}", i % 50), Value::int(i.into())).await.unwrap();
        slowest = slowest.max(began.elapsed());
    }
    println!("6 000 writes with no collector: the slowest took {slowest:?}");
    // Spans queued for it are dropped too, after a timeout or when the queue is full.
    let until = Instant::now() + Duration::from_secs(20);
    for at in &ring.endpoints() {
        while dropped(at).await == 0 {
            assert!(Instant::now() < until, "{at} has dropped nothing");
            sleep(Duration::from_millis(100)).await;
        }
    }
}
