//! A node that leaves tells its clients to reconnect before it refuses anything.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::http2::{self, DATA, END_STREAM, GOAWAY, HEADERS, PING, SETTINGS, WINDOW_UPDATE};
use crate::common::launch::{self, Requests, wait};
use proto::etcd::etcdserverpb::watch_client::WatchClient;
use proto::etcd::etcdserverpb::watch_request::RequestUnion;
use proto::etcd::etcdserverpb::{PutRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::thread::JoinHandle;
use std::time::Duration;
use tonic::transport::Endpoint;
use tonic::{Code, Streaming};

const WRITE: &str = r#"{"method":"write","params":["k",{"type":"as_is","value":1}],"id":0}"#;

/// Sends one write and reads until its stream ends. Returns whether GOAWAY arrived meanwhile.
fn put(socket: &mut TcpStream, stream: u32) -> bool {
    let request = PutRequest { key: "k".into(), ..PutRequest::default() };
    let call = [http2::call(stream, "/etcdserverpb.KV/Put"), http2::message(stream, END_STREAM, &request)];
    socket.write_all(&call.concat()).unwrap();
    let (mut has_response, mut has_goaway) = (false, false);
    loop {
        let frame = http2::read_frame(socket).expect("the connection stays open for the call in flight");
        has_response |= frame.kind == DATA;
        has_goaway |= frame.kind == GOAWAY;
        if frame.kind == HEADERS && frame.flags & END_STREAM != 0 {
            assert!(has_response, "a write was refused; GOAWAY came with it: {has_goaway}");
            return has_goaway;
        }
    }
}

/// Writes on one connection until GOAWAY. Every write must succeed.
fn write_until_goaway(ip: Ipv4Addr) -> JoinHandle<()> {
    let mut socket = http2::send(ip, &http2::preface());
    assert!(!put(&mut socket, 1));
    std::thread::spawn(move || {
        let mut stream = 3;
        while !put(&mut socket, stream) {
            stream += 2;
            std::thread::sleep(Duration::from_millis(5));
        }
    })
}

async fn watch(ip: Ipv4Addr) -> Streaming<WatchResponse> {
    let channel = Endpoint::from_shared(format!("http://{ip}:8000")).unwrap().connect().await.unwrap();
    let create = WatchCreateRequest { key: "other".into(), ..WatchCreateRequest::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut watch = WatchClient::new(channel).watch(tokio_stream::once(request)).await.unwrap().into_inner();
    assert!(watch.message().await.unwrap().unwrap().created);
    watch
}

/// etcd's Go client resumes a watch on UNAVAILABLE, unless the message is "no leader".
async fn assert_resumable(mut watch: Streaming<WatchResponse>) {
    let end = tokio::time::timeout(Duration::from_secs(30), watch.message()).await.unwrap().unwrap_err();
    assert!(end.code() == Code::Unavailable && !end.message().contains("no leader"), "{end:?}");
}

/// The head of the response to a request on a keep-alive connection.
fn exchange(socket: &mut TcpStream, request: &str) -> String {
    socket.write_all(request.as_bytes()).unwrap();
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        let mut byte = [0];
        socket.read_exact(&mut byte).unwrap();
        head.push(char::from(byte[0]));
    }
    let length = head.lines().find_map(|l| l.strip_prefix("Content-Length: ")).unwrap().parse().unwrap();
    socket.read_exact(&mut vec![0; length]).unwrap();
    head
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sigterm_sends_goaway_before_any_refusal() {
    let [_staying, mut node] = launch::ring();
    let (writer, watch) = (write_until_goaway(node.ip()), watch(node.ip()).await);
    node.signal("TERM").unwrap();
    writer.join().unwrap();
    assert_resumable(watch).await;
    node.wait_exit(launch::TIMEOUT).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leave_sends_goaway_and_ends_watches_while_the_port_stays_open() {
    let [_staying, node] = launch::ring();
    let requests = [
        format!("POST /api/tx.yaws HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{WRITE}", WRITE.len()),
        "GET /livez HTTP/1.1\r\nHost: x\r\n\r\n".to_owned(),
    ];
    let mut keep_alive = [(); 2].map(|()| http2::send(node.ip(), &[]));
    for (socket, request) in keep_alive.iter_mut().zip(&requests) {
        assert!(!exchange(socket, request).contains("Connection: close"));
    }
    let (writer, watch) = (write_until_goaway(node.ip()), watch(node.ip()).await);
    assert_eq!(node.run_cli(&["leave", "--timeout", "60s"]).0, Some(0));
    writer.join().unwrap();
    assert_resumable(watch).await;
    for (socket, request) in keep_alive.iter_mut().zip(&requests) {
        assert!(exchange(socket, request).contains("Connection: close"), "{request}");
    }
    assert_eq!(node.http_get("/livez").unwrap().status, 200);
    assert_eq!(node.http_get("/readyz").unwrap().status, 503);
    assert!(node.run_cli(&["status"]).1.contains("left"));
    assert_eq!(node.run_cli(&["leave"]).0, Some(0), "scripts repeat the command");
}

/// gRPC's C core writes a pong ahead of the requests that it queued before it read the GOAWAY.
#[test]
fn a_request_that_follows_the_first_pong_is_served() {
    let [staying, node] = launch::ring();
    let mut socket = http2::send(node.ip(), &http2::preface());
    assert!(!put(&mut socket, 1));
    // The node cannot finish leaving meanwhile.
    staying.signal("STOP").unwrap();
    node.signal("TERM").unwrap();
    let mut queued = [
        http2::call(3, "/kvnode.v1.Cluster/Status"),
        http2::frame(WINDOW_UPDATE, 0, 3, &[0, 0, 0, 5]),
        http2::message(3, END_STREAM, &proto::v1::StatusRequest {}),
    ]
    .concat();
    let (mut last_streams, mut has_response) = (Vec::new(), false);
    while let Some(frame) = http2::read_frame(&mut socket) {
        has_response |= frame.kind == DATA && frame.stream == 3;
        if frame.kind == GOAWAY {
            assert_eq!(frame.payload[4..], [0; 4], "GOAWAY with an error");
            last_streams.push(u32::from_be_bytes(*frame.payload.first_chunk().unwrap()));
        } else if frame.kind == PING {
            assert!(!last_streams.is_empty(), "PING came before GOAWAY");
            let pong = http2::frame(PING, 1, 0, &frame.payload);
            socket.write_all(&[pong, std::mem::take(&mut queued)].concat()).unwrap();
        }
    }
    assert!(has_response && last_streams.last() == Some(&3), "{has_response}, {last_streams:?}");
}

#[test]
fn an_exiting_node_answers_probes_but_is_not_picked_by_grpc_balancers() {
    let [staying, mut node] = launch::ring();
    // The handover cannot finish while its receiver is paused.
    staying.signal("STOP").unwrap();
    node.signal("TERM").unwrap();
    wait("it is leaving", || node.http_get("/readyz").is_some_and(|r| r.body.contains("leaving")));
    let mut balancer = http2::send(node.ip(), &http2::preface());
    while let Some(frame) = http2::read_frame(&mut balancer) {
        assert_ne!(frame.kind, SETTINGS, "a balancer would send calls here");
    }
    assert_eq!(node.http_get("/livez").unwrap().status, 200);
    assert!(node.run_cli(&["status"]).1.contains("leaving"));
    staying.signal("CONT").unwrap();
    node.wait_exit(launch::TIMEOUT).unwrap();
}
