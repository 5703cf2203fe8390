//! Scalaris' JSON-RPC over a socket: every call and response byte for byte, and each client's quirks.

#![allow(clippy::unwrap_used, clippy::wildcard_enum_match_arm, reason = "tests fail by panicking")]

use crate::common::faulty::{DEAD_KEY, Fault, FaultyNode, LOCKED_KEY, LOST_KEY, VANISHING_KEY};
use crate::common::launch::TIMEOUT;
use harness::Ring;
use messages::api::Phase;
use messages::{Failure, Reply};
use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use std::cell::RefCell;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// A raw HTTP connection, without any client library.
struct Socket(TcpStream);

struct RawResponse {
    head: String,
    body: String,
}

impl Socket {
    fn open(addr: SocketAddr) -> Socket {
        let stream = TcpStream::connect(addr).unwrap();
        stream.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
        Socket(stream)
    }

    fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).unwrap();
    }

    fn until(&mut self, end: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        while !out.ends_with(end) {
            let mut byte = [0];
            assert_eq!(
                self.0.read(&mut byte).unwrap(),
                1,
                "closed after {:?}",
                String::from_utf8_lossy(&out)
            );
            out.extend(byte);
        }
        out
    }

    fn answer(&mut self) -> RawResponse {
        let head = String::from_utf8(self.until(b"\r\n\r\n")).unwrap();
        let length = head
            .lines()
            .find_map(|l| l.strip_prefix("Content-Length: "))
            .map_or(0, |l| l.parse::<usize>().unwrap());
        let mut body = vec![0; length];
        self.0.read_exact(&mut body).unwrap();
        RawResponse { head, body: String::from_utf8(body).unwrap() }
    }

    fn is_closed(&mut self) -> bool {
        matches!(self.0.read(&mut [0]), Ok(0) | Err(_))
    }

    fn post(&mut self, path: &str, body: &str) -> RawResponse {
        let head = format!("POST {path} HTTP/1.1\r\nHost: n\r\nContent-Length: {}\r\n\r\n", body.len());
        self.send(format!("{head}{body}").as_bytes());
        self.answer()
    }

    /// The response body of one call.
    fn on(&mut self, path: &str, method: &str, params: &str) -> String {
        let body = format!(r#"{{"jsonrpc":"2.0","method":"{method}","params":{params},"id":0}}"#);
        let answer = self.post(path, &body);
        assert!(answer.head.starts_with("HTTP/1.1 200 OK\r\n"), "{}", answer.head);
        answer.body
    }

    /// The result of a call to `path`, after checking the JSON-RPC envelope.
    fn result(&mut self, path: &str, method: &str, params: &str) -> String {
        let body = self.on(path, method, params);
        let begin = "{\"result\":";
        let end = ",\"id\":0,\"jsonrpc\":\"2.0\"}\n";
        let inner = body.strip_prefix(begin).and_then(|b| b.strip_suffix(end));
        inner.unwrap_or_else(|| panic!("{method} {params}: {body}")).to_owned()
    }
}

/// A node and a connection to it.
struct Fixture<N = FaultyNode> {
    node: N,
    socket: Socket,
}

impl Fixture {
    async fn begin() -> Fixture {
        let node = FaultyNode::start().await;
        let socket = Socket::open(node.addr);
        Fixture { node, socket }
    }
}

impl<N> Fixture<N> {
    fn on(&mut self, path: &str, method: &str, params: &str) -> String {
        self.socket.on(path, method, params)
    }

    fn result(&mut self, path: &str, method: &str, params: &str) -> String {
        self.socket.result(path, method, params)
    }

    fn tx(&mut self, method: &str, params: &str) -> String {
        let old = self.result("/jsonrpc.yaws", "nop", "[1]");
        assert_eq!(old, "\"ok\"");
        self.result("/api/tx.yaws", method, params)
    }

    fn check(&mut self, method: &str, params: &str, expected: &str) {
        assert_eq!(self.tx(method, params), expected, "{method} {params}");
    }
}

/// Plausible calls with often invalid parameters, and bodies that are not calls at all.
fn any_request() -> impl Strategy<Value = (&'static str, String)> {
    let paths: Vec<&'static str> = scalaris::call::Page::ALL.iter().map(|(path, _)| *path).collect();
    let leaf = prop_oneof![
        Just(r#""k""#.to_owned()),
        Just(r#""""#.to_owned()),
        Just(r#"{"type":"as_is","value":1}"#.to_owned()),
        Just(r#"{"type":"as_bin","value":"AAE="}"#.to_owned()),
        Just(r#"{"commit":""}"#.to_owned()),
        Just(r#"{"read":"k"}"#.to_owned()),
        Just(r#"{"add_on_nr":{"k":0.5}}"#.to_owned()),
        Just(r#"{"key":"k","old":1,"new":[]}"#.to_owned()),
        Just("null".to_owned()),
        any::<i64>().prop_map(|i| i.to_string()),
        Just("1e308".to_owned()),
        "[a-zä€\u{10000}%\\\\]{0,6}".prop_map(|s| format!("{s:?}")),
        "[A-Za-z0-9+/]{0,12}={0,2}".prop_map(|s| format!("\"AQ{s}\"")),
    ];
    let name = prop_oneof![
        Just("write"),
        Just("add_del_on_list"),
        Just("test_and_set"),
        Just("type"),
        Just("value"),
        Just("k"),
    ];
    let params = leaf.prop_recursive(4, 32, 4, move |inner| {
        prop_oneof![
            proptest::collection::vec(inner.clone(), 0..4).prop_map(|v| format!("[{}]", v.join(","))),
            proptest::collection::vec((name.clone(), inner), 0..4).prop_map(|v| {
                let members: Vec<String> = v.into_iter().map(|(n, j)| format!("\"{n}\":{j}")).collect();
                format!("{{{}}}", members.join(","))
            }),
        ]
    });
    let methods = vec![
        "nop",
        "read",
        "write",
        "add_del_on_list",
        "add_on_nr",
        "test_and_set",
        "req_list",
        "req_list_commit_each",
        "delete",
        "range_read",
        "range_read_here",
        "rbr_read",
        "rbr_write",
        "get_replication_factor",
        "get_version",
        "get_info",
        "number_of_nodes",
        "get_nodes",
        "add_nodes",
        "shutdown_node",
        "kill_nodes",
        "kill_nodes_by_name",
        "get_other_vms",
        "shutdown_vm",
        "kill_vm",
        "get_node_info",
        "get_service_performance",
        "pull_scale_req",
        "get_ring_size",
        "frobnicate",
    ];
    let call =
        (proptest::sample::select(methods), proptest::collection::vec(params.clone(), 0..4), params.clone())
            .prop_map(|(m, p, id)| {
                format!(r#"{{"jsonrpc":"2.0","method":"{m}","params":[{}],"id":{id}}}"#, p.join(","))
            });
    let body = prop_oneof![
        6 => call.clone(),
        1 => proptest::collection::vec(call.clone(), 0..4).prop_map(|c| format!("[{}]", c.join(","))),
        1 => params,
        1 => (call, 0usize..80, "\\PC{0,3}").prop_map(|(c, at, with)| {
            let at = (0..=at.min(c.len())).rev().find(|i| c.is_char_boundary(*i)).unwrap_or(0);
            format!("{}{with}{}", &c[..at], &c[at..])
        }),
    ];
    (proptest::sample::select(paths), body)
}

const OK: &str = r#"{"status":"ok"}"#;
const NOT_FOUND: &str = r#"{"status":"fail","reason":"not_found"}"#;

/// Sockets block; the node runs on other threads.
macro_rules! socket_tests {
    ($($(#[$attr:meta])* fn $name:ident($fixture:ident) $body:block)*) => {
        $($(#[$attr])* #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $name() {
            let mut fixture = Fixture::begin().await;
            tokio::task::spawn_blocking(move || { let $fixture = &mut fixture; $body }).await.unwrap();
        })*
    };
}

/// The same for tests that inject no faults. Their node is a process, whose ring can have a history.
macro_rules! process_tests {
    ($($(#[$attr:meta])* fn $name:ident($fixture:ident) $body:block)*) => {
        $($(#[$attr])* #[test]
        fn $name() {
            let node = crate::common::launch::node();
            let $fixture = &mut Fixture { socket: Socket::open(node.client_addr()), node };
            $body
        })*
    };
}

mod calls;
mod clients;
mod commits;
mod connections;

/// Covers single operations, transactions and `req_list_commit_each`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_failure_maps_to_its_response() {
    let waited = Duration::from_secs(3);
    let (timeout, abort) =
        (r#"{"status":"fail","reason":"timeout"}"#, r#"{"status":"fail","reason":"abort","keys":["k"]}"#);
    let node = FaultyNode::start().await;
    for (failure, read, write) in [
        (Failure::Unknown { waited }, timeout, timeout),
        (Failure::Unavailable { waited }, timeout, abort),
        (Failure::Busy, timeout, abort),
        (Failure::Full, "KV-OP-004", "KV-OP-004"),
        (Failure::NotReady { phase: Phase::Joining }, "KV-NODE-001", "KV-NODE-001"),
        (Failure::KeyTooLong { size_bytes: 2, limit_bytes: 1 }, "KV-KEY-002", "KV-KEY-002"),
        (Failure::ValueTooLong { size_bytes: 2, limit_bytes: 1 }, "KV-VAL-001", "KV-VAL-001"),
    ] {
        node.inject(move |_| Some(Fault::Reply(Reply::Failed(failure.clone()))));
        let addr = node.addr;
        let check = move || {
            let mut socket = Socket::open(addr);
            let value = r#"{"type":"as_is","value":1}"#;
            let mut check = |method: &str, params: &str, expected: &str| {
                if expected.starts_with('{') {
                    assert_eq!(socket.result("/api/tx.yaws", method, params), expected, "{method}");
                } else {
                    let answer = socket.on("/api/tx.yaws", method, params);
                    let begin = r#"{"jsonrpc":"2.0","id":0,"error":{"code":-32000,"message":""#;
                    let data = format!(r#","data":{{"code":"{expected}","cause":""#);
                    assert!(answer.starts_with(begin) && answer.contains(&data), "{method}: {answer}");
                    assert!(answer.ends_with("\"outcome\":\"not_done\"}}}\n"), "{method}: {answer}");
                }
            };
            check("read", r#"["k"]"#, read);
            check("write", &format!(r#"["k",{value}]"#), write);
            check("add_on_nr", r#"["k",1]"#, write);
            check("add_del_on_list", r#"["k",[],[]]"#, write);
            check("test_and_set", &format!(r#"["k",{value},{value}]"#), write);
            let committed = |results: String, request: &str| match request.starts_with('{') {
                true => format!(r#"{{"tlog":"AQ==","results":[{results}]}}"#),
                false => request.to_owned(),
            };
            let one = committed(format!("{OK},{write}"), write);
            check("req_list", r#"[[{"add_on_nr":{"k":1}},{"commit":""}]]"#, &one);
            let two = committed(format!("{read},{read},{abort}"), read);
            check("req_list", r#"[[{"read":"k"},{"add_on_nr":{"k":1}},{"commit":""}]]"#, &two);
            let write = if write.starts_with('{') { write } else { abort };
            let read = if read.starts_with('{') { read } else { abort };
            let each = socket.result(
                "/api/tx.yaws",
                "req_list_commit_each",
                r#"[[{"read":"k"},{"add_on_nr":{"k":1}}]]"#,
            );
            assert_eq!(each, format!("[{read},{write}]"));
        };
        tokio::task::spawn_blocking(check).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn get_ring_size_fails_in_time_if_the_core_never_replies() {
    let node = FaultyNode::start().await;
    node.inject(|_| Some(Fault::Hold));
    let addr = node.addr;
    let get_ring_size = move || Socket::open(addr).result("/jsonrpc.yaws", "get_ring_size", "[100]");
    assert_eq!(tokio::task::spawn_blocking(get_ring_size).await.unwrap(), "\"failed\"");
}

/// The nodes forward calls to each other. The third node's body limit is too small for any call.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn three_processes_answer_for_the_ring() {
    let ring = Ring::in_process_with(3, |index, settings| {
        settings.jsonrpc_bytes_max = if index == 2 { 10 } else { 1 << 20 }
    });
    let ring = ring.timeout(TIMEOUT).start().unwrap();
    let addrs: Vec<SocketAddr> = ring.endpoints().iter().map(|c| c.parse().unwrap()).collect();
    let check = move || {
        let mut first = Socket::open(addrs[0]);
        assert_eq!(first.result("/api/tx.yaws", "add_on_nr", r#"["k",1]"#), OK);
        // Once the ring is balanced, the third node holds one replica of the only key.
        let began = std::time::Instant::now();
        let position = loop {
            let range = first.result("/api/dht_raw.yaws", "range_read", "[0,0]");
            assert!(range.starts_with(r#"{"status":"timeout","value":["#), "{range}");
            let positions: Vec<&str> =
                range.split("{\"key\":").skip(1).filter_map(|e| e.split(',').next()).collect();
            if let [one, _] = positions[..] {
                break one.parse::<u128>().unwrap();
            }
            assert!(began.elapsed() < Duration::from_secs(30), "{range}");
            std::thread::sleep(Duration::from_millis(50));
        };
        for (from, to, count) in
            [(position - 1, position, 1), (position, position + 1, 1), (position - 2, position - 1, 0)]
        {
            let some = first.result("/jsonrpc.yaws", "range_read", &format!("[{from},{to}]"));
            assert_eq!(some.matches("\"key\"").count(), count, "{some}");
        }
        // Concurrent increments never conflict.
        std::thread::scope(|scope| {
            for i in 0..8 {
                let mut socket = Socket::open(addrs[i % 2]);
                scope.spawn(move || {
                    for _ in 0..30 {
                        assert_eq!(socket.result("/api/tx.yaws", "add_on_nr", r#"["n",1]"#), OK);
                    }
                });
            }
        });
        assert_eq!(
            first.result("/api/tx.yaws", "read", r#"["n"]"#),
            r#"{"status":"ok","value":{"type":"as_is","value":240}}"#
        );
        for (max, count) in [(1, 1), (2, 2), (9, 2)] {
            let others = first.result("/api/vm.yaws", "get_other_vms", &format!("[{max}]"));
            assert_eq!(others.matches(r#"{"erlang_node":"kvnode_14195@127."#).count(), count, "{others}");
        }
        assert_eq!(first.result("/jsonrpc.yaws", "get_ring_size", "[]"), "3");
        // The process's main node cannot be shut down as a virtual node.
        let nodes = first.result("/api/vm.yaws", "get_nodes", "[]");
        let own = nodes.split('"').nth(7).unwrap();
        for (method, params) in [
            ("kill_node", format!("[\"{own}\"]")),
            ("shutdown_nodes_by_name", format!("[[\"x\",\"{own}\"]]")),
        ] {
            let refused = first.on("/api/vm.yaws", method, &params);
            assert!(refused.contains("KV-REQ-003") && refused.contains("ends with the process"), "{refused}");
        }
        for (method, params, expected) in [
            ("shutdown_nodes", "[3]", r#"{"status":"ok","ok":[]}"#),
            ("kill_nodes_by_name", r#"[["x"]]"#, r#"{"status":"ok","ok":[],"not_found":[]}"#),
            ("shutdown_node", r#"["x"]"#, r#"{"status":"not_found"}"#),
            ("add_nodes", "[0]", r#"{"status":"ok","ok":[],"failed":[]}"#),
        ] {
            assert_eq!(first.result("/api/vm.yaws", method, params), expected, "{method}");
        }
        let added = first.result("/api/vm.yaws", "add_nodes", "[33]");
        let limit = r#"],"failed":["this process has 32 virtual nodes, the limit"]}"#;
        assert!(added.starts_with(r#"{"status":"ok","ok":["n-"#) && added.ends_with(limit), "{added}");
        assert_eq!(first.result("/api/vm.yaws", "number_of_nodes", "[]"), r#"{"status":"ok","value":33}"#);
    };
    tokio::task::spawn_blocking(check).await.unwrap();
}

/// Uses paused time.
#[tokio::test(start_paused = true)]
async fn a_batch_times_out_and_its_remaining_calls_are_not_applied() {
    let node = FaultyNode::start().await;
    let mut stream = tokio::net::TcpStream::connect(node.addr).await.unwrap();
    let wait = r#"{"method":"wait_for_ring_size","params":[9,999999999],"id":1}"#;
    let write = r#"{"method":"write","params":["k",{"type":"as_is","value":1}],"id":2}"#;
    let batch = format!("[{wait},{write}]");
    let request = format!("POST /jsonrpc.yaws HTTP/1.1\r\nContent-Length: {}\r\n\r\n{batch}", batch.len());
    let began = tokio::time::Instant::now();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(b"]\n") {
        assert!(stream.read_buf(&mut answer).await.unwrap() > 0);
    }
    let answer = String::from_utf8(answer).unwrap();
    let begin =
        r#"[{"result":"failed","id":1,"jsonrpc":"2.0"},{"jsonrpc":"2.0","id":2,"error":{"code":-32000,"#;
    assert!(answer.contains(begin) && answer.contains("KV-OP-003"), "{answer}");
    // The node has a clock of its own: the test's may run ahead.
    assert!(began.elapsed().as_secs() >= 300);
    assert_eq!(node.changes(), 0);
}

/// Scalaris' clients keep their connection open, and the Python 3 client fails if the server has closed it
/// in the meantime. Uses paused time.
#[tokio::test(flavor = "local", start_paused = true)]
#[ignore = "slow"]
async fn a_connection_may_be_idle_for_minutes_between_calls() {
    let node = FaultyNode::on_local_runtime().await;
    let mut stream = tokio::net::TcpStream::connect(node.addr).await.unwrap();
    for (silence, method) in
        [(0, "nop"), (9, "nop"), (31, "read"), (240, "nop"), (400, "read"), (400, "read")]
    {
        let call = format!(r#"{{"jsonrpc":"2.0","method":"{method}","params":["k"],"id":0}}"#);
        let request = format!("POST /api/tx.yaws HTTP/1.1\r\nContent-Length: {}\r\n\r\n{call}", call.len());
        tokio::time::sleep(Duration::from_secs(silence)).await;
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        while !answer.ends_with(b"}\n") {
            assert!(stream.read_buf(&mut answer).await.unwrap() > 0, "closed after {silence} s of silence");
        }
        assert!(answer.starts_with(b"HTTP/1.1 200 OK\r\n"));
    }
    tokio::time::sleep(Duration::from_secs(601)).await;
    assert_eq!(stream.read_buf(&mut Vec::new()).await.unwrap(), 0, "an idle connection is closed");
    let mut silent_client = tokio::net::TcpStream::connect(node.addr).await.unwrap();
    let began = tokio::time::Instant::now();
    assert_eq!(
        silent_client.read_buf(&mut Vec::new()).await.unwrap(),
        0,
        "a connection that never sends anything is closed sooner"
    );
    assert_eq!(began.elapsed().as_secs(), 60);
}

/// Uses paused time.
#[tokio::test(flavor = "local", start_paused = true)]
async fn an_incomplete_body_times_out() {
    let node = FaultyNode::on_local_runtime().await;
    let mut stream = tokio::net::TcpStream::connect(node.addr).await.unwrap();
    stream.write_all(b"POST /api/tx.yaws HTTP/1.1\r\nContent-Length: 50\r\n\r\n{").await.unwrap();
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer).await;
    assert!(answer.starts_with(b"HTTP/1.1 408 "), "{}", String::from_utf8_lossy(&answer));
}
