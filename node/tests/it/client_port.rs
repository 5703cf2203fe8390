//! The client port with load balancer probes, cancelled calls and large requests.

#![allow(clippy::unwrap_used)]

use crate::common::faulty::{FaultyNode, thread_cpu_time};
use crate::common::http_get;
use crate::common::http2::{call, frame};
use crate::common::launch::eventually;
use bytes::Bytes;
use client::{Client, Data, Value};
use futures_util::future::join_all;
use messages::api::Phase;
use proto::client_api::value_to_wire;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::transport::Endpoint;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

/// Sends the bytes of a request that closes the connection, and returns those of the response.
async fn http_exchange(addr: SocketAddr, request: String) -> String {
    let (mut stream, mut answer) = (TcpStream::connect(addr).await.unwrap(), String::new());
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.read_to_string(&mut answer).await.unwrap();
    answer
}

#[tokio::test]
async fn load_balancer_probes_work_with_any_method_and_http_version() {
    let node = FaultyNode::start().await;
    eventually("it is ready", async || http_get(node.addr, "/readyz").await.status == 200).await;
    for (request, expected) in [
        ("OPTIONS / HTTP/1.0", "200"),
        ("OPTIONS * HTTP/1.1\r\nHost: x\r\nConnection: close", "200"),
        ("OPTIONS /readyz HTTP/1.0", "200"),
        ("HEAD /readyz HTTP/1.1\r\nHost: x\r\nConnection: close", "200"),
        ("HEAD / HTTP/1.0", "200"),
        ("GET /livez HTTP/1.0", "200"),
        ("OPTIONS /nothing HTTP/1.0", "404"),
    ] {
        let answer = http_exchange(node.addr, format!("{request}\r\n\r\n")).await;
        assert_eq!(answer.split_whitespace().nth(1), Some(expected), "{request}: {answer}");
        if request.starts_with("HEAD") {
            assert!(answer.ends_with("\r\n\r\n"), "a body after HEAD: {answer}");
        }
    }
    node.report(|s| s.phase = Phase::Leaving);
    let answer = http_exchange(node.addr, "OPTIONS /readyz HTTP/1.0\r\n\r\n".to_owned()).await;
    assert!(answer.starts_with("HTTP/1.0 503"), "{answer}");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_request_is_cancelled_when_its_client_disconnects() {
    let node = FaultyNode::start().await;
    let body = r#"{"method":"wait_for_ring_size","params":[999,120000],"id":0}"#;
    let length = body.len();
    let request = format!("POST /jsonrpc.yaws HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n\r\n{body}");
    let mut stream = TcpStream::connect(node.addr).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.shutdown().await.unwrap();
    let mut answer = Vec::new();
    let ended = tokio::time::timeout(Duration::from_secs(30), stream.read_to_end(&mut answer)).await;
    assert!(ended.is_ok() && answer.is_empty(), "{ended:?}: {answer:?}");
}

#[tokio::test]
async fn grpc_health_is_reported_per_service() {
    let node = FaultyNode::start().await;
    let channel = Endpoint::from_shared(format!("http://{}", node.addr)).unwrap().connect().await.unwrap();
    let health = HealthClient::new(channel);
    let serving = |service: &'static str| {
        let mut health = health.clone();
        async move {
            let answer = health.check(HealthCheckRequest { service: service.into() }).await.unwrap();
            answer.into_inner().status == 1
        }
    };
    let services = ["", "kvnode.v1.Kv", "kvnode.v1.Transactions", "kvnode.v1.Cluster"];
    let states = async || join_all(services.map(serving)).await;
    eventually("all services serve", async || states().await == [true; 4]).await;
    node.report(|s| s.phase = Phase::Leaving);
    eventually("only the cluster service serves", async || states().await == [false, false, false, true])
        .await;
}

#[tokio::test]
async fn a_client_that_sends_its_whole_body_first_still_gets_the_error() {
    let node = FaultyNode::start().await;
    let body = vec![b' '; 48 << 20];
    let whole = format!("Content-Length: {}", body.len());
    for (line, length, code) in [
        ("POST /api/tx.yaws", whole.as_str(), "413"),
        ("POST /api/tx.yaws", "Transfer-Encoding: chunked", "413"),
        ("PUT /api/tx.yaws", &whole, "405"),
        ("POST /ui/api/put", &whole, "413"),
        ("POST /readyz", &whole, "405"),
        ("POST /", &whole, "405"),
        ("POST /api/tx", &whole, "404"),
    ] {
        let mut s = TcpStream::connect(node.addr).await.unwrap();
        let kind = "Content-Type: application/json\r\nConnection: close";
        let head = format!("{line} HTTP/1.1\r\nHost: x\r\n{kind}\r\n{length}\r\n\r\n");
        s.write_all(head.as_bytes()).await.unwrap();
        if length.starts_with("Transfer") {
            s.write_all(format!("{:x}\r\n", body.len()).as_bytes()).await.unwrap();
        }
        s.write_all(&body).await.expect("the whole body is accepted");
        if length.starts_with("Transfer") {
            s.write_all(b"\r\n0\r\n\r\n").await.unwrap();
        }
        let mut answer = String::new();
        s.read_to_string(&mut answer).await.unwrap();
        assert!(answer.starts_with(&format!("HTTP/1.1 {code}")), "{line}: {answer}");
    }
}

fn grpc(method: &str, addr: SocketAddr) -> http::Request<()> {
    let uri = format!("http://{addr}/kvnode.v1.Kv/{method}");
    http::Request::post(uri)
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(())
        .unwrap()
}

/// Everything arrives at once, as it does after the client or the server was paused.
#[tokio::test]
async fn a_burst_of_cancelled_calls_does_not_close_the_connection() {
    let node = FaultyNode::start().await;
    let mut s = TcpStream::connect(node.addr).await.unwrap();
    let mut all = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    all.extend(frame(4, 0, 0, &[]));
    for stream in (1..1000).step_by(2) {
        all.extend(call(stream, "/kvnode.v1.Kv/Get"));
        // CANCEL
        all.extend(frame(3, 0, stream, &[0, 0, 0, 8]));
    }
    all.extend(call(1001, "/kvnode.v1.Kv/Get"));
    all.extend(frame(0, 1, 1001, &[0, 0, 0, 0, 3, 10, 1, b'k']));
    s.write_all(&all).await.unwrap();
    loop {
        let mut start = [0u8; 9];
        s.read_exact(&mut start).await.expect("the connection stays open");
        let mut payload = vec![0; usize::from(start[1]) << 8 | usize::from(start[2])];
        s.read_exact(&mut payload).await.unwrap();
        assert_ne!(start[3], 7, "the server ends the connection: {}", payload.escape_ascii());
        if start[3] == 1 && start[5..] == 1001u32.to_be_bytes() {
            return;
        }
    }
}

/// A fragmented message is reassembled, and a compressed one is rejected as gRPC specifies.
#[tokio::test]
async fn fragmented_messages_are_accepted_and_compressed_ones_rejected() {
    let node = FaultyNode::start().await;
    let socket = TcpStream::connect(node.addr).await.unwrap();
    let (calls, connection) = h2::client::handshake(socket).await.unwrap();
    let driving = tokio::spawn(connection);
    let mut calls = calls.ready().await.unwrap();
    let message = [0, 0, 0, 0, 8, 10, 1, b'k', 18, 3, 10, 1, b'v'];
    for at in 0..message.len() {
        let (answer, mut stream) = calls.send_request(grpc("Put", node.addr), false).unwrap();
        let (first, rest) = message.split_at(at);
        stream.send_data(Bytes::copy_from_slice(first), false).unwrap();
        tokio::time::sleep(Duration::from_millis(5)).await;
        stream.send_data(Bytes::copy_from_slice(rest), true).unwrap();
        let mut body = answer.await.unwrap().into_body();
        let data = body.data().await.expect("a message").unwrap();
        assert_eq!(data.get(..6), Some(&[0, 0, 0, 0, 2, 8][..]), "in two parts of {at}: {data:?}");
        let trailers = body.trailers().await.unwrap().unwrap();
        assert_eq!(trailers.get("grpc-status").unwrap(), "0");
    }
    let mut request = grpc("Put", node.addr);
    request.headers_mut().insert("grpc-encoding", "gzip".parse().unwrap());
    let (answer, mut stream) = calls.send_request(request, false).unwrap();
    stream.send_data(Bytes::from_static(&[1, 0, 0, 0, 1, 0]), true).unwrap();
    assert_eq!(answer.await.unwrap().headers().get("grpc-status").unwrap(), "12");
    driving.abort();
}

/// Measures only the CPU time of the event loop's thread, so a busy machine does not matter.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn expensive_requests_do_not_block_small_writes() {
    let node = FaultyNode::start().await;
    // An unoptimised build takes seconds to convert the list, which may exceed the default deadline.
    let connect = || Client::builder([node.addr.to_string()]).deadline(Duration::from_mins(2)).connect();
    let kv = connect().await.unwrap();
    let list = Value::encode(&Data::List(vec![Data::Int(5.into()); 200_000]));
    let began = thread_cpu_time();
    assert!(prost::Message::encoded_len(&value_to_wire(&list)) > 0);
    let conversion = thread_cpu_time() - began;
    let long = async {
        for i in 0..3 {
            kv.put("long", list.clone()).await.unwrap();
            assert_eq!(kv.get("long").await.unwrap().unwrap().value, list);
            let items = vec!["5"; 100_000].join(",");
            let body = format!(
                r#"{{"method":"write","params":["json",{{"type":"as_is","value":[{items}]}}],"id":{i}}}"#
            );
            let length = body.len();
            let post = |page: &str| {
                format!("POST /api/{page}.yaws HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: ")
            };
            let answer = http_exchange(node.addr, format!("{}{length}\r\n\r\n{body}", post("tx"))).await;
            assert!(answer.contains("\"ok\""), "{answer}");
            let read = r#"{"method":"read","params":["json"],"id":1}"#;
            let answer =
                http_exchange(node.addr, format!("{}{}\r\n\r\n{read}", post("tx"), read.len())).await;
            assert!(answer.len() > 200_000, "{}", answer.len());
            for page in ["/", "/metrics", "/readyz?verbose"] {
                assert!(!http_get(node.addr, page).await.body.is_empty());
            }
        }
    };
    let small = connect().await.unwrap();
    let writing = async {
        loop {
            small.put("small", Value::int(1)).await.unwrap();
        }
    };
    tokio::select! {
        () = long => {}
        () = writing => {}
    }
    let longest = node.longest_step();
    assert!(longest * 4 < conversion, "{longest:?} at once, where one conversion takes {conversion:?}");
}
