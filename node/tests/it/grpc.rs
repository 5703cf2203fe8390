//! The client port over real sockets: gRPC, HTTP endpoints and the Rust client.

#![allow(clippy::unwrap_used)]

use crate::common::faulty::{DEAD_KEY, Fault, FaultyNode, LOST_KEY, SILENT_KEY};
use crate::common::launch::{self, Requests, eventually, wait};
use crate::common::{http_get, http_post};
use crate::routing::{count, ring_with_leader_first};
use client::{Client, Condition, Data, Error, Operation, Outcome, Value};
use harness::address::address;
use messages::api::Phase;
use messages::{Failure, Reply, Request};
use proto::v1;
use proto::v1::kv_client::KvClient;
use proto::v1::transactions_client::TransactionsClient;
use std::assert_matches;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_types::StatusExt;

async fn channel(addr: SocketAddr) -> Channel {
    Endpoint::from_shared(format!("http://{addr}")).unwrap().connect().await.unwrap()
}

fn metadata_field(status: &Status, name: &str) -> String {
    let info = status.get_details_error_info().unwrap();
    assert_eq!(info.domain, "kvnode");
    info.metadata.get(name).cloned().unwrap_or_default()
}

/// A plain HTTP/1.1 request: the status and the body.
async fn http(addr: SocketAddr, method: &str, path: &str) -> (u16, String) {
    let response = harness::http::request(addr, method, path, &[], "").await.unwrap();
    (response.status, response.body)
}

#[tokio::test]
async fn writes_are_read_back_and_versions_increase() {
    let node = FaultyNode::start().await;
    let kv = Client::connect([node.addr.to_string()]).await.unwrap();
    assert_eq!(kv.get("k").await.unwrap(), None);
    let v1 = kv.put("k", Value::string("a")).await.unwrap();
    let v2 = kv.put_if("k", Value::string("b"), Condition::Version(v1)).await.unwrap();
    assert!(v2 > v1);
    let entry = kv.get("k").await.unwrap().unwrap();
    assert_eq!((entry.value.as_str(), entry.version), (Some("b"), v2));
    assert_eq!(kv.add_on_number("n", Value::int(5)).await.unwrap().1, Some(Value::int(5)));
    kv.add_del_on_list("l", &[Value::int(1), Value::string("x")], &[Value::int(1)]).await.unwrap();
    let list = kv.get("l").await.unwrap().unwrap().value.decode();
    assert_eq!(list, Data::List(vec![Data::String("x".into())]));
    let first = kv.delete("k").await.unwrap();
    assert!(first.existed && first.version > v2);
    let second = kv.delete("k").await.unwrap();
    assert!(!second.existed && [0, first.version].contains(&second.version), "{second:?}");
}

#[tokio::test]
async fn conflicts_are_aborted_with_the_present_state() {
    let node = FaultyNode::start().await;
    let kv = Client::connect([node.addr.to_string()]).await.unwrap();
    let version = kv.put("k", Value::string("a")).await.unwrap();
    let e = kv.test_and_set("k", Value::string("z"), Value::string("b")).await.unwrap_err();
    let Error::Conflict { version: present, value, detail } = &e else { panic!("{e:?}") };
    assert_eq!((*present, value.as_ref().unwrap().as_str()), (version, Some("a")));
    assert_eq!((detail.code.as_str(), detail.status), ("KV-CON-003", Code::Aborted));
    assert_eq!(e.outcome(), Outcome::NotDone);
    let e = kv.put_if("k", Value::int(1), Condition::Absent).await.unwrap_err();
    assert_matches!(e, Error::Conflict { .. });
    let e = kv.put_if("gone", Value::int(1), Condition::Version(3)).await.unwrap_err();
    assert_matches!(e, Error::Conflict { version: 0, .. });
    let e = kv.test_and_set("gone", Value::int(1), Value::int(2)).await.unwrap_err();
    assert_matches!(e, Error::NotFound(_));
    let e = kv.add_on_number("k", Value::int(1)).await.unwrap_err();
    assert_matches!(&e, Error::WrongType(d) if d.cause.contains("found string"));
}

#[tokio::test]
async fn the_client_retries_unapplied_writes_but_never_unknown_outcomes() {
    let node = FaultyNode::start().await;
    let builder = Client::builder([node.addr.to_string()]).deadline(Duration::from_secs(1));
    let kv = builder.route_to_leader(false).connect().await.unwrap();
    let e = kv.put(LOST_KEY, Value::int(1)).await.unwrap_err();
    assert_eq!(e.outcome(), Outcome::Unknown);
    assert_eq!(node.changes(), 1);
    let e = kv.put(DEAD_KEY, Value::int(1)).await.unwrap_err();
    assert_matches!(e, Error::Unavailable(_));
    let e = kv.put(SILENT_KEY, Value::int(1)).await.unwrap_err();
    assert_eq!(e.outcome(), Outcome::Unknown);
    let mut failures = vec![Failure::Unavailable { waited: Duration::ZERO }; 2];
    node.inject(move |request| {
        failures.pop_if(|_| matches!(request, Request::Change { .. })).map(Reply::Failed).map(Fault::Reply)
    });
    kv.put("k", Value::int(1)).await.unwrap();
}

#[tokio::test]
async fn a_write_fails_over_from_a_proxy_whose_node_is_down() {
    let (node, proxy) =
        (FaultyNode::start().await, tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap());
    let endpoints = [proxy.local_addr().unwrap().to_string(), node.addr.to_string()];
    let resetting = tokio::spawn(async move {
        while let Ok((connection, _)) = proxy.accept().await {
            tokio::time::sleep(Duration::from_millis(100)).await;
            drop(connection);
        }
    });
    let kv = Client::builder(endpoints).route_to_leader(false).connect().await.unwrap();
    kv.put("k", Value::int(1)).await.unwrap();
    resetting.abort();
}

/// The second ring stands for the majority that the first endpoint cannot reach.
#[tokio::test]
#[ignore = "slow"]
async fn a_write_skips_an_endpoint_that_is_not_ready() {
    let (nodes, ready) = (launch::ring::<3>(), launch::node());
    let isolated = &nodes[0];
    nodes[1..].iter().for_each(|peer| peer.signal("STOP").unwrap());
    wait("it has noticed", || !isolated.is_ready());
    let mut health = HealthClient::new(channel(isolated.client_addr()).await);
    let mut changes = health.watch(HealthCheckRequest::default()).await.unwrap().into_inner();
    let not_ready =
        async { while changes.message().await.unwrap().unwrap().status() == ServingStatus::Serving {} };
    tokio::time::timeout(Duration::from_secs(30), not_ready).await.unwrap();

    let endpoints = [isolated.ip(), ready.ip()].map(|ip| format!("{ip}:8000"));
    let builder = Client::builder(endpoints).route_to_leader(false).deadline(Duration::from_secs(4));
    builder.connect().await.unwrap().put("k", Value::int(1)).await.unwrap();
    assert_eq!(ready.run_cli(&["get", "k"]).0, Some(0));
}

/// A paused node does this, and so does a proxy that is still trying to reach its node.
#[tokio::test]
async fn a_write_fails_over_from_an_endpoint_that_accepts_connections_and_stays_silent() {
    let (node, silent) =
        (FaultyNode::start().await, tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap());
    let endpoints = [silent.local_addr().unwrap().to_string(), node.addr.to_string()];
    let kv = Client::builder(endpoints).route_to_leader(false).connect().await.unwrap();
    kv.put("k", Value::int(1)).await.unwrap();
}

/// The client loses the only node that it was given, or the leader to which it sends all writes.
#[tokio::test]
async fn the_client_fails_over_and_learns_the_ring() {
    let closed_port = format!("{}:8000", address());
    let keys = Vec::from_iter((0..32).map(|n| format!("k{n}")));
    for loses_leader in [false, true] {
        let [leader, given, third] = ring_with_leader_first();
        let kv = Client::connect([closed_port.clone(), given.endpoint()]).await.unwrap();
        eventually("the client uses a node that it was not given", async || {
            for key in &keys {
                kv.put(key, Value::int(1)).await.unwrap();
            }
            [&leader, &third].iter().any(|node| count(node, "kvnode_operations_total", "\"change\"") > 0)
        })
        .await;
        let (lost, _survivor) = if loses_leader { (leader, given) } else { (given, leader) };
        lost.kill().unwrap();
        for key in &keys {
            // The client sees the connection close while it waits for the read. A write that races with that has
            // an unknown outcome.
            assert_eq!(kv.get(key).await.unwrap().unwrap().value, Value::int(1));
            kv.put(key, Value::int(2)).await.unwrap();
        }
    }
    let e = Client::connect([closed_port]).await.unwrap_err();
    assert_matches!(&e, Error::CannotConnect { tried } if tried.len() == 1);
}

#[tokio::test]
async fn each_operation_of_a_batch_has_its_own_result() {
    let node = FaultyNode::start().await;
    let kv = Client::connect([node.addr.to_string()]).await.unwrap();
    let v = Value::string("x");
    kv.put("k", v.clone()).await.unwrap();
    let results = kv
        .batch(&[
            Operation::put("other", &v, Condition::Always),
            Operation::get("k"),
            Operation::get("missing"),
            Operation::add_on_number("k", &Value::int(1)),
            Operation::delete("missing", Condition::Always),
            Operation::put(LOST_KEY, &v, Condition::Always),
        ])
        .await
        .unwrap();
    assert!(results[0].is_ok());
    assert_eq!(results[1].as_ref().unwrap().value, Some(v));
    assert_matches!(results[2], Err(Error::NotFound(_)));
    assert_matches!(results[3], Err(Error::WrongType(_)));
    assert!(!results[4].as_ref().unwrap().existed);
    assert_matches!(results[5], Err(Error::Unknown(_)));
    let many = vec![Operation::get("k"); 1001];
    let e = kv.batch(&many).await.unwrap_err();
    assert_matches!(&e, Error::Rejected(d) if d.code == "KV-REQ-002" && d.cause.contains("1001"));
}

#[tokio::test]
async fn the_total_value_size_of_a_batch_response_is_bounded() {
    let node = FaultyNode::start().await;
    let kv = Client::connect([node.addr.to_string()]).await.unwrap();
    // The type tag takes one more byte.
    let v = Value::string(&"x".repeat((1 << 20) - 1));
    kv.put("long", v.clone()).await.unwrap();
    let mut operations = vec![Operation::get("long"); 66];
    operations.push(Operation::put("k", &Value::int(1), Condition::Always));
    operations.push(Operation::get("long"));
    let results = kv.batch(&operations).await.unwrap();
    assert!(results[..64].iter().all(|r| r.as_ref().unwrap().value.as_ref() == Some(&v)));
    for refused in [&results[64], &results[65], &results[67]] {
        assert_matches!(refused, Err(Error::Rejected(d)) if d.code == "KV-REQ-002");
    }
    assert!(results[66].is_ok(), "writes are still applied");
}

/// Large values are encoded and decoded off the event loop.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow"]
async fn large_lists_round_trip() {
    let node = FaultyNode::start().await;
    // An unoptimised build takes seconds to convert the list, which may exceed the default deadline.
    let kv = Client::builder([node.addr.to_string()]).deadline(Duration::from_mins(2));
    let kv = kv.connect().await.unwrap();
    for n in [1, 1000, 100_000, 200_000] {
        let list = Value::encode(&Data::List(vec![Data::Int(5.into()); n]));
        kv.put("list", list.clone()).await.unwrap();
        assert_eq!(kv.get("list").await.unwrap().unwrap().value, list, "{n}");
    }
}

#[tokio::test]
async fn invalid_requests_get_clear_errors_and_change_nothing() {
    let node = FaultyNode::start().await;
    let mut kv = KvClient::new(channel(node.addr).await);
    let put = |key: &str, value| v1::PutRequest { key: key.into(), value, ..Default::default() };
    let string = |n| Some(v1::Value { kind: Some(v1::value::Kind::StringValue("x".repeat(n))) });
    let e = kv.put(put(&"k".repeat(1025), string(1))).await.unwrap_err();
    assert_eq!((e.code(), metadata_field(&e, "code").as_str()), (Code::ResourceExhausted, "KV-KEY-002"));
    assert!(metadata_field(&e, "cause").contains("1025"), "{}", metadata_field(&e, "cause"));
    let e = kv.put(put("k", None)).await.unwrap_err();
    assert_eq!((e.code(), metadata_field(&e, "code").as_str()), (Code::InvalidArgument, "KV-VAL-002"));
    // A little and far above the limit.
    for size in [(1 << 20) + 1, 3 << 20] {
        let e = kv.put(put("k", string(size))).await.unwrap_err();
        assert_eq!((e.code(), metadata_field(&e, "code").as_str()), (Code::ResourceExhausted, "KV-VAL-001"));
    }
    let e = kv.get(v1::GetRequest { key: "k".into(), stale: None, omit_value: false }).await.unwrap_err();
    assert_eq!((e.code(), metadata_field(&e, "code").as_str()), (Code::NotFound, "KV-KEY-001"));
    assert_eq!(node.changes(), 0);
}

/// Sends a hand-made message to a method.
async fn raw(addr: SocketAddr, path: &'static str, message: Vec<u8>) -> Status {
    #[derive(Default)]
    struct Raw;
    impl tonic::codec::Codec for Raw {
        type Encode = Vec<u8>;
        type Decode = ();
        type Encoder = Raw;
        type Decoder = Raw;
        fn encoder(&mut self) -> Raw {
            Raw
        }
        fn decoder(&mut self) -> Raw {
            Raw
        }
    }
    impl tonic::codec::Encoder for Raw {
        type Item = Vec<u8>;
        type Error = Status;
        fn encode(&mut self, item: Vec<u8>, buf: &mut tonic::codec::EncodeBuf<'_>) -> Result<(), Status> {
            bytes::BufMut::put_slice(buf, &item);
            Ok(())
        }
    }
    impl tonic::codec::Decoder for Raw {
        type Item = ();
        type Error = Status;
        fn decode(&mut self, _: &mut tonic::codec::DecodeBuf<'_>) -> Result<Option<()>, Status> {
            Ok(None)
        }
    }
    let mut grpc = tonic::client::Grpc::new(channel(addr).await);
    grpc.ready().await.unwrap();
    let path = http::uri::PathAndQuery::from_static(path);
    grpc.unary(tonic::Request::new(message), path, Raw).await.unwrap_err()
}

#[tokio::test]
async fn malformed_grpc_is_refused_with_a_code() {
    let node = FaultyNode::start().await;
    for bad in [vec![0xff; 40], vec![0x0a, 0x02, 0xff, 0xfe], vec![0x0a, 0x7f, 0x61]] {
        let e = raw(node.addr, "/kvnode.v1.Kv/Put", bad).await;
        assert_eq!((e.code(), metadata_field(&e, "code").as_str()), (Code::InvalidArgument, "KV-REQ-001"));
    }
    let e = raw(node.addr, "/kvnode.v1.Kv/Nothing", Vec::new()).await;
    assert_eq!(e.code(), Code::Unimplemented);
    let e = raw(node.addr, "/some.Other/Method", Vec::new()).await;
    assert_eq!((e.code(), metadata_field(&e, "code").as_str()), (Code::Unimplemented, "KV-REQ-004"));
    // Neither HTTP/1.1 nor HTTP/2: the server closes the connection and keeps serving.
    let mut s = TcpStream::connect(node.addr).await.unwrap();
    s.write_all(b"\x00\x01\x02 garbage\r\n\r\n").await.unwrap();
    let mut rest = Vec::new();
    let _ = s.read_to_end(&mut rest).await;
    assert_eq!(http(node.addr, "GET", "/livez").await.0, 200);
}

#[tokio::test]
async fn http_endpoints_respond_and_readiness_follows_the_phase() {
    let node = FaultyNode::start().await;
    eventually("it is ready", async || http_get(node.addr, "/readyz").await.status == 200).await;
    assert_eq!(http(node.addr, "GET", "/livez").await, (200, "ok\n".to_owned()));
    let (code, text) = http(node.addr, "GET", "/readyz?verbose").await;
    assert_eq!(code, 200, "{text}");
    for check in ["joined: ok", "members: ok", "quorum: ok"] {
        assert!(text.contains(check), "{text}");
    }
    let (code, text) = http(node.addr, "GET", "/").await;
    assert!(code == 200 && text.contains("<title>kvnode</title>"), "{text}");
    let (code, text) = http(node.addr, "GET", "/nothing").await;
    assert!(code == 404 && text.contains("KV-REQ-004") && text.contains("/readyz"), "{text}");
    assert_eq!(http(node.addr, "POST", "/readyz").await.0, 405);
    node.report(|s| s.phase = Phase::Leaving);
    let (code, text) = http(node.addr, "GET", "/readyz").await;
    assert!(code == 503 && text.contains("joined: not ok: the node is leaving"), "{text}");
}

#[tokio::test]
async fn health_and_reflection_answer() {
    use tonic_health::pb::HealthCheckRequest;
    use tonic_health::pb::health_client::HealthClient;
    use tonic_reflection::pb::v1alpha::ServerReflectionRequest;
    use tonic_reflection::pb::v1alpha::server_reflection_client::ServerReflectionClient;
    use tonic_reflection::pb::v1alpha::server_reflection_request::MessageRequest;
    use tonic_reflection::pb::v1alpha::server_reflection_response::MessageResponse;

    let node = FaultyNode::start().await;
    let mut health = HealthClient::new(channel(node.addr).await);
    for service in ["", "kvnode.v1.Kv"] {
        let request = HealthCheckRequest { service: service.into() };
        eventually("it serves", async || health.check(request.clone()).await.unwrap().get_ref().status == 1)
            .await;
    }
    let mut reflection = ServerReflectionClient::new(channel(node.addr).await);
    let reflection_request = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    let mut answers = reflection
        .server_reflection_info(tokio_stream::iter([reflection_request]))
        .await
        .unwrap()
        .into_inner();
    let answer = answers.message().await.unwrap().unwrap();
    let Some(MessageResponse::ListServicesResponse(list)) = answer.message_response else { panic!() };
    let names: Vec<_> = list.service.iter().map(|s| s.name.as_str()).collect();
    for name in ["kvnode.v1.Kv", "kvnode.v1.Transactions", "kvnode.v1.Cluster", "grpc.health.v1.Health"] {
        assert!(names.contains(&name), "{names:?}");
    }
}

#[tokio::test]
async fn a_shutdown_lets_open_calls_end() {
    let node = FaultyNode::start().await;
    let mut kv = KvClient::new(channel(node.addr).await);
    let value = Some(proto::client_api::value_to_wire(&Value::int(1)));
    let put = v1::PutRequest { key: SILENT_KEY.into(), value, ..Default::default() };
    let open = tokio::spawn(async move { kv.put(put).await });
    eventually("the call has arrived", async || node.holds_a_request()).await;
    node.stop.cancel();
    // The call outlasts the second that an evicted connection gets.
    tokio::time::sleep(Duration::from_millis(1300)).await;
    eventually("the port is closed", async || TcpStream::connect(node.addr).await.is_err()).await;
    node.release().await;
    assert!(open.await.unwrap().unwrap().into_inner().version > 0);
}

#[tokio::test]
async fn an_expired_deadline_reports_an_unknown_outcome() {
    let node = FaultyNode::start().await;
    // Without tonic, whose client would enforce the deadline itself.
    let message = format!("\0\0\0\0\x08\n\x06{SILENT_KEY}");
    let headers = [("te", "trailers"), ("content-type", "application/grpc"), ("grpc-timeout", "80m")];
    let call = http_post(node.addr, "/kvnode.v1.Kv/Get", &headers, &message);
    let response =
        tokio::time::timeout(Duration::from_secs(5), call).await.expect("the deadline ends the call");
    assert_eq!(response.header("grpc-status"), "4");
    assert!(response.header("grpc-message").contains("KV-OP-002"), "{response:?}");
}

#[tokio::test]
async fn connections_beyond_the_limit_are_rejected_until_one_closes() {
    let node = FaultyNode::start_with(&[("connections-max", "2")]).await;
    let get = || v1::GetRequest { key: "k".into(), stale: None, omit_value: false };
    let (mut a, mut b) = (KvClient::new(channel(node.addr).await), KvClient::new(channel(node.addr).await));
    // A connection takes its slot when its first bytes are read, and IO threads read in any order.
    for served in [&mut a, &mut b] {
        assert_eq!(served.get(get()).await.unwrap_err().code(), Code::NotFound);
    }
    let mut c = KvClient::new(channel(node.addr).await);
    let e = c.get(get()).await.unwrap_err();
    assert_eq!(
        (e.code(), metadata_field(&e, "outcome").as_str()),
        (Code::ResourceExhausted, "not_done"),
        "{e:?}"
    );
    assert!(
        metadata_field(&e, "fix").contains("--connections-max")
            && e.message().contains("2 client connections"),
        "{e:?}"
    );
    assert_eq!(http(node.addr, "GET", "/livez").await.0, 200, "probes are still answered");
    // The node cannot call a retried commit "not applied": an earlier attempt may have succeeded.
    for (repeated_commit, expected) in
        [(false, (Code::ResourceExhausted, "not_done")), (true, (Code::DeadlineExceeded, "unknown"))]
    {
        let commit_request = v1::ExecuteRequest { commit: true, repeated_commit, ..Default::default() };
        let e = TransactionsClient::new(channel(node.addr).await).execute(commit_request).await.unwrap_err();
        assert_eq!((e.code(), metadata_field(&e, "outcome").as_str()), expected, "{e:?}");
    }
    drop(b);
    let mut left = 100;
    while c.get(get()).await.unwrap_err().code() != Code::NotFound {
        left -= 1;
        assert!(left > 0, "no connection slot was freed");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// An earlier attempt may have committed at another node with higher limits.
#[tokio::test]
async fn a_retried_commit_above_the_limits_has_an_unknown_outcome() {
    let node = FaultyNode::start().await;
    let mut transactions = TransactionsClient::new(channel(node.addr).await);
    let put = |key_bytes: usize, value_bytes: usize| {
        let value = Some(proto::client_api::value_to_wire(&Value::string(&"x".repeat(value_bytes))));
        let put = v1::PutRequest { key: "k".repeat(key_bytes), value, ..Default::default() };
        v1::Operation::from(v1::operation::Kind::Put(put))
    };
    for (repeated_commit, code, outcome) in
        [(false, Code::ResourceExhausted, "not_done"), (true, Code::DeadlineExceeded, "unknown")]
    {
        for operation in [put(2000, 1), put(2000, 20 << 20)] {
            let commit = v1::ExecuteRequest {
                operations: vec![operation],
                commit: true,
                commit_id: vec![7; 16].into(),
                repeated_commit,
                ..Default::default()
            };
            let e = transactions.execute(commit).await.unwrap_err();
            assert_eq!((e.code(), metadata_field(&e, "outcome").as_str()), (code, outcome), "{e:?}");
        }
    }
}

#[tokio::test]
async fn a_retried_commit_at_a_stopped_node_has_an_unknown_outcome() {
    let node = FaultyNode::stopped().await;
    let mut transactions = TransactionsClient::new(channel(node.addr).await);
    for (repeated_commit, code, outcome) in
        [(false, Code::Unavailable, "not_done"), (true, Code::DeadlineExceeded, "unknown")]
    {
        let mut commit =
            tonic::Request::new(v1::ExecuteRequest { commit: true, repeated_commit, ..Default::default() });
        if !repeated_commit {
            // The fast path does not use the queue that this node has closed.
            commit.metadata_mut().insert("grpc-encoding", "identity".parse().unwrap());
        }
        let e = transactions.execute(commit).await.unwrap_err();
        assert_eq!((e.code(), metadata_field(&e, "outcome").as_str()), (code, outcome));
    }
}

#[test]
fn a_value_can_be_reallocated() {
    let original = Value::string("text");
    let mut copy = original.clone();
    copy.reallocate();
    assert!(copy == original && copy.as_bytes().as_ptr() != original.as_bytes().as_ptr());
}
