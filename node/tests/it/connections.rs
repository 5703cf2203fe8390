//! What real clients do to a connection: bursts, cancellations, odd authorities and half-closes.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::http2::{self, DATA, END_STREAM, HEADERS, PING, RST_STREAM, WINDOW_UPDATE, literal};
use crate::common::launch::{self, Requests, wait};
use bytes::BytesMut;
use harness::process::Node;
use prost::Message;
use proto::etcd::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest};
use proto::etcd::v3lockpb::LockRequest;
use proto::framing::take_message;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

const PUT: &str = "/etcdserverpb.KV/Put";

fn put() -> PutRequest {
    PutRequest { key: "k".into(), ..PutRequest::default() }
}

fn post(path: &str, headers: &str, body: &str) -> String {
    format!("POST {path} HTTP/1.1\r\nHost: x\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len())
}

/// Sends `bytes` and closes the sending side while the node is paused, so that it reads both at once.
fn half_close(node: &Node, bytes: &[u8]) -> TcpStream {
    node.signal("STOP").unwrap();
    let socket = http2::send(node.ip(), bytes);
    socket.shutdown(Shutdown::Write).unwrap();
    node.signal("CONT").unwrap();
    socket
}

fn response(node: &Node, request: &str) -> String {
    let mut response = String::new();
    half_close(node, request.as_bytes()).read_to_string(&mut response).unwrap();
    response
}

/// A client may end a request with an empty DATA frame, and `h2` charges for the frame before it.
#[test]
#[ignore = "slow"]
fn all_streams_on_offer_can_be_opened_at_once() {
    let node = launch::node();
    let mut burst = http2::preface();
    for stream in (1..).step_by(2).take(4096) {
        burst.extend(http2::call(stream, PUT));
        burst.extend(http2::message(stream, 0, &put()));
        burst.extend(http2::frame(DATA, END_STREAM, stream, &[]));
    }
    http2::read_messages(&mut http2::send(node.ip(), &burst), 4096);
}

/// etcd's Go client renews all its leases on one stream.
#[test]
#[ignore = "slow, but in the gate"]
fn a_burst_of_small_messages_on_one_stream_is_served() {
    let node = launch::node();
    // The first call of etcd's API enables its fast path.
    assert_eq!(node.http("POST", "/v3/lease/grant", &[], r#"{"TTL":600}"#).status, 200);
    // Acknowledging the node's SETTINGS opens the larger stream window.
    let ack = http2::frame(http2::SETTINGS, 1, 0, &[]);
    let mut burst = [http2::preface(), ack, http2::call(1, "/etcdserverpb.Lease/LeaseKeepAlive")].concat();
    let ids = (0..20_000).map(|n| i64::MAX - n);
    for id in ids.clone() {
        burst.extend(http2::message(1, 0, &LeaseKeepAliveRequest { id }));
    }
    // The responses wait for stream window, so the requests pile up in the node.
    burst.extend([http2::call(3, PUT), http2::message(3, END_STREAM, &put())].concat());
    let mut socket = http2::send(node.ip(), &burst);
    let (mut received, mut renewed) = (BytesMut::new(), Vec::new());
    while renewed.len() < 20_000 {
        let frame = http2::read_frame(&mut socket).unwrap_or_else(|| panic!("{} renewals", renewed.len()));
        match (frame.kind, frame.stream) {
            (DATA, 1) => received.extend_from_slice(&frame.payload),
            // The put was sent last, so the node has read the whole burst.
            (DATA, 3) => socket.write_all(&http2::frame(WINDOW_UPDATE, 0, 1, &[1, 0, 0, 0])).unwrap(),
            (HEADERS, 1) => {
                assert_eq!(frame.flags & END_STREAM, 0, "it ends after {} renewals", renewed.len())
            }
            (PING, _) => socket.write_all(&http2::frame(PING, 1, 0, &frame.payload)).unwrap(),
            _ => {}
        }
        while let Some(message) = take_message(&mut received) {
            renewed.push(LeaseKeepAliveResponse::decode(message).unwrap().id);
        }
    }
    assert!(ids.eq(renewed), "each renewal is answered once, and in order");
}

/// The calls of a busy client that timed out while the node was paused.
#[test]
#[ignore = "slow"]
fn a_backlog_of_cancelled_calls_does_not_close_the_connection() {
    let node = launch::node();
    let mut backlog = http2::preface();
    for stream in (1..40_000).step_by(2) {
        // POST, http, /: short enough for thousands to fit into the socket's buffer.
        backlog.extend(http2::frame(HEADERS, 4, stream, &[0x83, 0x86, 0x84]));
        backlog.extend(http2::frame(RST_STREAM, 0, stream, &[0, 0, 0, 8]));
    }
    backlog.extend([http2::call(40_001, PUT), http2::message(40_001, END_STREAM, &put())].concat());
    let mut socket = http2::send(node.ip(), &backlog);
    // The node may answer a call before it has read its cancellation.
    while http2::read_messages(&mut socket, 1) != [40_001] {}
}

#[test]
fn any_authority_is_accepted() {
    let node = launch::node();
    let mut huffman = Vec::new();
    httlib_huffman::encode(b"#initially=[a:8000;b:8000]", &mut huffman).unwrap();
    let from_go = [&[0x41, 0x80 | u8::try_from(huffman.len()).unwrap()], &huffman[..]].concat();
    let from_grpcio = literal(b"\x40\x0a:authority", "a:8000,b:8000");
    for field in [from_go, from_grpcio, literal(&[0x41], "/run/kvnode.sock")] {
        let mut socket = http2::send(node.ip(), &http2::preface());
        // The literal, a reference to its entry in the dynamic table, and the literal again as after an
        // eviction.
        for (stream, authority) in [(1, &field[..]), (3, &[0x80 | 62]), (5, &field)] {
            let call = [http2::call_with(stream, PUT, authority), http2::message(stream, END_STREAM, &put())];
            socket.write_all(&call.concat()).unwrap();
            assert_eq!(http2::read_messages(&mut socket, 1), [stream]);
        }
    }
}

#[test]
fn a_client_that_half_closes_gets_its_response() {
    let node = launch::node();
    let write = r#"{"method":"write","params":["k",{"type":"as_is","value":1}],"id":0}"#;
    let commit = r#"{"method":"req_list","params":[[{"read":"k"},{"commit":""}]],"id":0}"#;
    for (request, expected, count) in [
        (post("/api/tx.yaws", "", write), "\"ok\"", 1),
        (post("/api/tx.yaws", "", write).repeat(3), "\"ok\"", 3),
        (post("/api/tx.yaws", "", commit), "\"results\"", 1),
        (post("/api/tx.yaws", "Expect: 100-continue\r\n", write), "\"ok\"", 1),
        (post("/v3/kv/put", "", r#"{"key":"aw=="}"#).repeat(2), "\"revision\"", 2),
        ("GET /readyz HTTP/1.0\r\n\r\n".to_owned(), "200 OK", 1),
        ("GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n".to_owned(), "200 OK", 1),
    ] {
        let response = response(&node, &request);
        assert_eq!(response.matches(expected).count(), count, "{request}: {response}");
    }
    let call = [http2::preface(), http2::call(1, PUT), http2::message(1, END_STREAM, &put())].concat();
    let mut socket = half_close(&node, &call);
    assert_eq!(http2::read_messages(&mut socket, 1), [1]);
    socket.read_to_end(&mut Vec::new()).expect("the node closes the connection after the response");
}

#[test]
fn a_client_that_disconnects_leaves_the_queue_of_a_lock() {
    let node = launch::node();
    let send_post = |path: &str, body: &str| {
        let mut response = String::new();
        let request = post(path, "Connection: close\r\n", body);
        http2::send(node.ip(), request.as_bytes()).read_to_string(&mut response).unwrap();
        response
    };
    for id in 1..=3 {
        assert!(send_post("/v3/lease/grant", &format!(r#"{{"ID":{id},"TTL":600}}"#)).contains("200 OK"));
    }
    // The lock "L", whose keys lie between "L/" and "L0".
    assert!(send_post("/v3/lock/lock", r#"{"name":"TA==","lease":1}"#).contains("200 OK"));
    let queue_is = |n: u32| {
        send_post("/v3/kv/range", r#"{"key":"TC8=","range_end":"TDA="}"#)
            .contains(&format!("\"count\":\"{n}\""))
    };
    let http1 = http2::send(node.ip(), post("/v3/lock/lock", "", r#"{"name":"TA==","lease":2}"#).as_bytes());
    let lock = http2::message(1, END_STREAM, &LockRequest { name: "L".into(), lease: 3 });
    let grpc =
        http2::send(node.ip(), &[http2::preface(), http2::call(1, "/v3lockpb.Lock/Lock"), lock].concat());
    wait("both are queued", || queue_is(3));
    // With nothing unread, closing sends FIN, which looks like a half-close.
    grpc.set_nonblocking(true).unwrap();
    let _ = (&grpc).read_to_end(&mut Vec::new());
    drop((http1, grpc));
    let closed_at = std::time::Instant::now();
    wait("both have left the queue", || queue_is(1));
    assert!(closed_at.elapsed().as_secs() < 9, "they were taken for half-closed clients");
}

/// The watches that HTTP/1 has, each with its request.
const WATCHES: [(&str, &str); 3] = [
    ("/kvnode/v1/documents/watch_keys", "{}"),
    ("/kvnode/v1/collections/watch", r#"{"collection":"c","span":{"prefix":""}}"#),
    ("/v3/watch", r#"{"create_request":{"key":"aw=="}}"#),
];

/// Reads a watch's response up to its first message. With nothing unread, closing the socket looks like a
/// half-close.
fn read_start(socket: &mut TcpStream) -> String {
    let (mut text, mut buffer) = (String::new(), [0; 4096]);
    while !text.contains('}') {
        let bytes = socket.read(&mut buffer).unwrap();
        assert!(bytes > 0, "{text}");
        text += &String::from_utf8_lossy(&buffer[..bytes]);
    }
    text
}

#[test]
fn a_stream_tells_proxies_not_to_buffer_it() {
    let node = launch::node();
    for (path, body) in WATCHES {
        let start = read_start(&mut half_close(&node, post(path, "", body).as_bytes()));
        assert!(start.contains("X-Accel-Buffering: no"), "{start}");
    }
    assert!(!response(&node, &post("/v3/kv/put", "", r#"{"key":"aw=="}"#)).contains("X-Accel"));
}

#[test]
#[ignore = "slow"]
fn watchers_that_have_gone_leave_their_memory_to_new_ones() {
    let node = launch::node_with(&["--max-memory", "4MiB"]);
    for (path, body) in WATCHES {
        for number in 0..400 {
            let start = read_start(&mut http2::send(node.ip(), post(path, "", body).as_bytes()));
            assert!(start.contains("200 OK") && !start.contains("error"), "{path}, {number}: {start}");
        }
    }
}
