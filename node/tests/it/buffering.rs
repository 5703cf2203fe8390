//! What connections buffer counts towards `--max-memory`, and a response that does not fit is refused with an
//! error status.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::folder::{Folder, run};
use crate::common::http2::{self, DATA, END_STREAM, HEADERS, PING, SETTINGS, frame, literal};
use crate::common::launch::{self, Requests, wait};
use harness::address::address;
use harness::http::Headers;
use proto::etcd::etcdserverpb::watch_request::RequestUnion;
use proto::etcd::etcdserverpb::{LeaseKeepAliveRequest, WatchCreateRequest, WatchRequest};
use proto::v1::DeleteRequest;
use std::io::Write;
use std::net::TcpStream;

const LONG_POLL: &str = "/v1/health/service/web?index=99&wait=5m";

/// The opening of a connection whose streams may receive no data.
fn closed_window() -> Vec<u8> {
    [http2::preface(), frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0]), frame(SETTINGS, 1, 0, &[])].concat()
}

/// The headers of a request that is not gRPC, and has a body.
fn request(method: &str, path: &str) -> Vec<u8> {
    let content_type = literal(&[0x0f, 0x10], "application/json");
    let fields = [
        literal(&[0x02], method),
        vec![0x86],
        literal(&[0x01], "localhost"),
        literal(&[0x04], path),
        content_type,
    ];
    frame(HEADERS, 4, 1, &fields.concat())
}

/// Sends `bytes`, and returns the frames that arrive until the node has read them all.
fn exchange(socket: &mut TcpStream, bytes: &[u8]) -> Vec<http2::Frame> {
    let mut sender = socket.try_clone().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(move || sender.write_all(&[bytes, &frame(PING, 0, 0, &[0; 8])].concat()).unwrap());
        let next = || Some(http2::read_frame(socket).expect("the connection stays open"));
        std::iter::from_fn(next).take_while(|frame| frame.kind != PING).collect()
    })
}

#[test]
#[ignore = "slow"]
fn tiny_frames_take_little_memory_on_every_kind_of_route() {
    let node = launch::node();
    let renewal = http2::message(1, 0, &LeaseKeepAliveRequest { id: 1 });
    let long_message = frame(DATA, 0, 1, &[0, 0, 0, 0xff, 0xff]);
    let routes = [
        ("a long poll", request("GET", LONG_POLL)),
        ("a stream", [http2::call(1, "/etcdserverpb.Lease/LeaseKeepAlive"), renewal].concat()),
        ("the fast path", [http2::call(1, "/kvnode.v1.Kv/Put"), long_message.clone()].concat()),
        ("a watch", [http2::call(1, "/etcdserverpb.Watch/Watch"), long_message].concat()),
        ("JSON-RPC", request("POST", "/api/tx.yaws")),
        ("etcd's gateway", request("POST", "/v3/kv/put")),
        ("the JSON API", request("POST", "/kvnode/v1/kv/put")),
        ("the dashboard", request("POST", "/ui/api/put")),
    ];
    // A frame of an unknown type is ignored, but shares a read buffer with the byte before it.
    let byte = frame(DATA, 0, 1, b"\0");
    let body = [byte.repeat(10_000), [byte, frame(0xf0, 0, 0, &[0; 8000])].concat().repeat(2000)].concat();
    // The first call of etcd's API enables its fast path.
    node.http("POST", "/v3/kv/range", &[], r#"{"key":"aw=="}"#);
    let mut open = Vec::new();
    for (route, head) in routes {
        let before = node.resident_mib().unwrap();
        for _ in 0..2 {
            let mut socket = http2::send(node.ip(), &[closed_window(), head.clone()].concat());
            exchange(&mut socket, &body);
            open.push(socket);
        }
        let grown = node.resident_mib().unwrap().saturating_sub(before);
        assert!(grown < 16, "{route}: {grown} MiB for 24 KB of bodies");
    }
}

#[test]
fn bodies_that_nobody_reads_count_towards_the_memory_limit() {
    let node = launch::node_with(&["--max-memory", "16MiB"]);
    let (before, window) = (node.resident_mib().unwrap(), frame(DATA, 0, 1, &[7; 16_000]).repeat(60));
    let open = |_| {
        let mut socket = http2::send(node.ip(), &[closed_window(), request("GET", LONG_POLL)].concat());
        exchange(&mut socket, &window);
        socket
    };
    let sockets: Vec<TcpStream> = (0..100).map(open).collect();
    let grown = node.resident_mib().unwrap().saturating_sub(before);
    assert!(grown < 50, "{grown} MiB");
    drop(sockets);
    wait("the memory is free again", || node.run_cli(&["put", "k", &"v".repeat(100_000)]).0 == Some(0));
}

#[test]
#[ignore = "slow"]
fn a_large_request_that_is_only_announced_loses_its_memory() {
    let node = launch::node();
    let held_mib = || {
        let page = node.http("GET", "/metrics", &[], "").body;
        let bytes =
            page.lines().find_map(|l| l.strip_prefix(r#"kvnode_memory_class_bytes{class="requests"} "#));
        bytes.unwrap().parse::<u64>().unwrap() >> 20
    };
    let head = "POST /kvnode/v1/kv/put HTTP/1.1\r\nHost: localhost\r\nContent-Length: 8388608\r\n\r\n{";
    let prefix = frame(DATA, 0, 1, &[0, 0, 0x80, 0, 0]);
    let call = [http2::preface(), http2::call(1, "/kvnode.v1.Kv/Put"), prefix].concat();
    let _open = [head.as_bytes(), &call].map(|bytes| http2::send(node.ip(), bytes));
    wait("both are paid for", || held_mib() == 8 + 3 * 8);
    std::thread::sleep(http_server::body::SILENCE_MAX);
    wait("their memory is free again", || held_mib() == 0);
}

#[test]
fn a_stream_pays_for_its_longest_message_until_it_ends() {
    let node = launch::node_with(&["--max-memory", "16MiB"]);
    // An unknown field of 2^19 bytes.
    let long = [&[0, 0, 8, 0, 4, 0x7a, 0x80, 0x80, 0x20][..], &[1; 1 << 19]].concat();
    let long: Vec<u8> = long.chunks(16_000).flat_map(|part| frame(DATA, 0, 1, part)).collect();
    let create = WatchCreateRequest { key: "k".into(), ..WatchCreateRequest::default() };
    let create =
        http2::message(1, 0, &WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
    let head =
        [http2::preface(), frame(SETTINGS, 1, 0, &[]), http2::call(1, "/etcdserverpb.Watch/Watch")].concat();
    let mut open = Vec::new();
    let is_refused = |_| {
        let mut socket = http2::send(node.ip(), &[&head[..], &long].concat());
        let is_refused = (0..2).any(|_| {
            socket.write_all(&create).unwrap();
            let is_answer = |frame: &http2::Frame| {
                frame.kind == DATA || frame.stream == 1 && frame.flags & END_STREAM != 0
            };
            std::iter::from_fn(|| http2::read_frame(&mut socket)).find(is_answer).unwrap().kind != DATA
        });
        open.push(socket);
        is_refused
    };
    let refused = (0..40).position(is_refused);
    assert!(refused.is_some_and(|stream| stream >= 10), "refused stream {refused:?}");
}

#[test]
fn calls_are_refused_while_small_unread_responses_fill_the_quota() {
    let node = launch::node_with(&["--max-memory", "4MiB"]);
    let mut socket = http2::send(node.ip(), &closed_window());
    let delete = DeleteRequest { key: "k".to_owned(), ..DeleteRequest::default() };
    let call = |n: u32| {
        [http2::call(2 * n + 1, "/kvnode.v1.Kv/Delete"), http2::message(2 * n + 1, END_STREAM, &delete)]
            .concat()
    };
    let is_refusal = |frame: &http2::Frame| frame.kind == HEADERS && frame.flags & END_STREAM != 0;
    let is_refused = |round: &u32| {
        let calls: Vec<u8> = (round * 100..round * 100 + 100).flat_map(call).collect();
        exchange(&mut socket, &calls).iter().any(is_refusal)
    };
    let round = (0..30).find(is_refused);
    assert!(round.is_some_and(|round| round >= 5), "refused in round {round:?}");
    assert_eq!(node.run_cli(&["put", "k", "v"]).0, Some(0), "another client is served");
}

#[test]
#[ignore = "slow"]
fn a_response_that_does_not_fit_is_refused_with_an_error_status() {
    let (node, folder) = (launch::node_with(&["--max-memory", "6MiB"]), Folder::new("responses"));
    let file = folder.path("input").display().to_string();
    let assert_refused = |method, path, headers: Headers<'_>, body| {
        let response = node.http(method, path, headers, body);
        assert!(
            response.status == 507 && response.body.contains("KV-REQ-007"),
            "{path}: {}",
            response.status
        );
    };

    // JSON takes six bytes for each of these characters.
    std::fs::write(&file, format!("\"{}\"", "\\u0001".repeat(950_000))).unwrap();
    assert_eq!(node.run_cli(&["put", "k", "--json", "--file", &file]).0, Some(0));
    let read = r#"{"method":"read","params":["k"],"id":0}"#;
    let json = ("content-type", "application/json");
    assert_refused("POST", "/api/tx.yaws", &[json], read);
    // The fast path takes no head of this length.
    assert_refused("POST", "/api/tx.yaws", &[json, ("x-padding", &"x".repeat(10_000))], read);
    assert_eq!(node.run_cli(&["del", "k"]).0, Some(0));

    let instance =
        |n| format!("{{\"collection\":\"services\",\"key\":\"web/10.0.0.1:{n}\",\"value\":\"\"}}\n");
    std::fs::write(&file, (1..=7000).map(instance).collect::<String>()).unwrap();
    assert_eq!(node.run_cli(&["import", &file, "--format", "jsonl"]).0, Some(0));
    assert_refused("GET", "/v1/health/service/web?pretty", &[], "");
}

#[test]
#[ignore = "slow"]
fn the_command_line_refuses_json_whose_tree_exceeds_its_memory() {
    let folder = Folder::new("trees");
    let (objects, operations) = (format!("[{}0]", r#"{"":0},"#.repeat(2_000_000)), folder.path("operations"));
    std::fs::write(folder.path("objects"), &objects).unwrap();
    std::fs::write(&operations, format!("[\"put\", \"k\", {objects}]")).unwrap();
    for (command, cause) in [
        ("patch k --file objects", "its lists and objects would take"),
        ("put k --json --file objects", "its lists and objects would take"),
        ("txn --file operations", "its lists and objects would take"),
        ("put k --file /dev/zero", "it is longer than"),
    ] {
        let mut shell = std::process::Command::new("/bin/sh");
        shell.args([
            "-c",
            &format!("ulimit -v 2097152; exec \"$0\" {command}"),
            env!("CARGO_BIN_EXE_kvnode"),
        ]);
        shell.env_clear().env("KVNODE_ENDPOINT", address().to_string()).current_dir(folder.path(""));
        let (code, printed) = run(&mut shell);
        assert!(code.is_some() && printed.contains(cause), "{command}: {code:?} {printed:.500}");
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_write_whose_response_does_not_fit_has_an_unknown_outcome() {
    let (node, folder) = (launch::node_with(&["--max-memory", "16MiB"]), Folder::new("responses"));
    // JSON takes six bytes for each of these characters.
    let file = folder.path("input").display().to_string();
    std::fs::write(&file, format!("\"{}\"", "\\u0001".repeat(100_000))).unwrap();
    assert_eq!(node.run_cli(&["put", "k", "--json", "--file", &file]).0, Some(0));
    assert_eq!(node.http("PUT", "/v1/kv/k", &[], &"v".repeat(100_000)).status, 200);
    let consul = [r#"{"KV":{"Verb":"get","Key":"k"}}"#, r#"{"KV":{"Verb":"set","Key":"done"}}"#];
    let native = [r#"{"get":{"key":"k"}}"#, r#"{"put":{"key":"done","value":1}}"#];
    let in_consul = ("PUT", "/v1/txn", "[@]");
    let as_json = ("POST", "/kvnode/v1/transactions/execute", r#"{"operations":[@],"commit":true}"#);
    for ((method, path, body), [read, write], check) in [
        (in_consul, consul, &["get", "done", "--collection", "consul"][..]),
        (as_json, native, &["get", "done"]),
    ] {
        let send = |operations: String| node.http(method, path, &[], &body.replace('@', &operations));
        // So many values fit into memory, but their text does not.
        let reads = [read; 56].join(",");
        let refused = send(reads.clone());
        assert!(refused.status == 507 && refused.body.contains("KV-REQ-007"), "{read}: {}", refused.status);
        let applied = send(format!("{write},{reads}"));
        assert!(applied.status == 504 && applied.body.contains("KV-REQ-008"), "{write}: {}", applied.status);
        assert_eq!(node.run_cli(check).0, Some(0), "{write}");
    }
}
