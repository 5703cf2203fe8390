//! Mutation fuzzing of Scalaris' JSON-RPC, starting from real calls with real transaction logs.
//! Every input must promptly get one line of JSON, and the node must keep serving.
//!
//! More cases: `KVNODE_FUZZ_CASES=1000000 cargo test --workspace --test it scalaris_bytes -- --ignored`.
//! `KVNODE_FUZZ_SEED` sets the seed, and `KVNODE_FUZZ_ADDR=127.0.0.1:8000` targets a node of a real ring.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::faulty::FaultyNode;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

/// Calls as clients make them; `TLOG` stands for a log that the node returned.
const CALLS: [(&str, &str); 22] = [
    ("tx", r#"{"jsonrpc":"2.0","method":"nop","params":[0],"id":0}"#),
    ("tx", r#"{"jsonrpc":"2.0","method":"read","params":["k"],"id":1}"#),
    ("tx", r#"{"jsonrpc":"2.0","method":"write","params":["k",{"type":"as_is","value":"v"}],"id":1}"#),
    (
        "tx",
        r#"{"jsonrpc":"2.0","method":"write","params":["b",{"type":"as_bin","value":"AAEC/w=="}],"id":1}"#,
    ),
    (
        "tx",
        r#"{"jsonrpc":"2.0","method":"write","params":["n",{"type":"as_is","value":[1,-2,3.5e7,"\u0160\ud834\udd1e",{"a":[null,true]}]}],"id":1}"#,
    ),
    ("tx", r#"{"jsonrpc":"2.0","method":"add_on_nr","params":["i",12345678901234567890123],"id":1}"#),
    ("tx", r#"{"jsonrpc":"2.0","method":"add_del_on_list","params":["l",[1,"x"],[2]],"id":1}"#),
    (
        "tx",
        r#"{"jsonrpc":"2.0","method":"test_and_set","params":["k",{"type":"as_is","value":"v"},{"type":"as_is","value":"w"}],"id":1}"#,
    ),
    ("tx", r#"{"jsonrpc":"2.0","method":"req_list","params":[[{"read":"k"},{"read":"l"}]],"id":1}"#),
    (
        "tx",
        r#"{"jsonrpc":"2.0","method":"req_list","params":["TLOG",[{"read":"k"},{"write":{"k":{"type":"as_is","value":7}}}]],"id":1}"#,
    ),
    (
        "tx",
        r#"{"jsonrpc":"2.0","method":"req_list","params":["TLOG",[{"add_del_on_list":{"key":"l","add":[1],"del":[]}},{"test_and_set":{"key":"k","old":7,"new":8}},{"commit":""}]],"id":1}"#,
    ),
    ("tx", r#"{"jsonrpc":"2.0","method":"req_list","params":["TLOG",[{"commit":""}]],"id":1}"#),
    (
        "tx",
        r#"{"jsonrpc":"2.0","method":"req_list_commit_each","params":[[{"read":"k"},{"add_on_nr":{"i":1}}]],"id":1}"#,
    ),
    ("rdht", r#"{"jsonrpc":"2.0","method":"delete","params":["k",1000],"id":1}"#),
    ("dht_raw", r#"{"jsonrpc":"2.0","method":"range_read","params":[0,100],"id":1}"#),
    ("rbr", r#"{"jsonrpc":"2.0","method":"write","params":["k",{"type":"as_is","value":1}],"id":1}"#),
    ("rt", r#"{"jsonrpc":"2.0","method":"get_replication_factor","params":[],"id":1}"#),
    ("vm", r#"{"jsonrpc":"2.0","method":"get_other_vms","params":[3],"id":1}"#),
    ("monitor", r#"{"jsonrpc":"2.0","method":"get_service_performance","params":[],"id":1}"#),
    ("autoscale", r#"{"jsonrpc":"2.0","method":"lock_scale_req","params":[],"id":1}"#),
    (
        "tx",
        r#"[{"jsonrpc":"2.0","method":"read","params":["k"],"id":1},{"jsonrpc":"2.0","method":"write","params":["k",1]}]"#,
    ),
    ("tx", r#"%7B%22method%22%3A%22read%22%2C%22params%22%3A%5B%22k%25%22%5D%2C%22id%22%3A1%7D"#),
];

/// Fragments that mutations insert.
const FRAGMENTS: [&[u8]; 26] = [
    b"\"",
    b"\\",
    b"[",
    b"]",
    b"{",
    b"}",
    b",",
    b":",
    b"null",
    b"%",
    b"%2",
    b"%25",
    b"%00",
    b"%ff%fe",
    b"+",
    b"\0",
    b"\xff",
    b"\xc3",
    b"\xf0\x9d\x84\x9e",
    b"\\ud834",
    b"\\u0000",
    b"1e999",
    b"-",
    b"0.",
    b"\"params\":",
    b"AQ==",
];

struct Mutator(SmallRng);

impl Mutator {
    fn below(&mut self, n: usize) -> usize {
        self.0.random_range(0..n.max(1))
    }

    /// Applies one random mutation.
    fn change(&mut self, text: &mut Vec<u8>) {
        let (at, other) = (self.below(text.len() + 1), self.below(text.len() + 1));
        let (from, to) = (at.min(other), at.max(other));
        match self.below(8) {
            0 => drop(text.drain(from..to.min(from + 9))),
            1 => {
                let repeated = text[from..to.min(from + 40)].to_vec();
                drop(text.splice(at..at, repeated));
            }
            2 if at < text.len() => text[at] ^= 1 << self.below(8),
            3 => text.truncate(at),
            4 => {
                let (open, n) = (b"[{\""[self.below(3)], self.below(300));
                drop(text.splice(at..at, vec![open; n]));
            }
            5 if at < text.len() => text[at] = b"0123456789aZ~\x7f\x80"[self.below(15)],
            _ => drop(text.splice(at..at, FRAGMENTS[self.below(FRAGMENTS.len())].iter().copied())),
        }
    }
}

struct Socket(TcpStream);

impl Socket {
    fn open(addr: SocketAddr) -> Socket {
        let stream = TcpStream::connect(addr).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        stream.set_nodelay(true).unwrap();
        Socket(stream)
    }

    /// The status line and the body of the answer, or what arrived before the connection ended.
    fn post(&mut self, page: &str, body: &[u8], cut: Option<usize>) -> Result<(String, Vec<u8>), String> {
        let head =
            format!("POST /api/{page}.yaws HTTP/1.1\r\nHost: n\r\nContent-Length: {}\r\n\r\n", body.len());
        let all = [head.as_bytes(), body].concat();
        let (first, rest) = all.split_at(cut.unwrap_or(0).min(all.len()));
        self.0.write_all(first).and_then(|()| self.0.write_all(rest)).map_err(|e| e.to_string())?;
        let mut received = Vec::new();
        let mut length = None;
        loop {
            if let Some(end) = received.windows(4).position(|w| w == b"\r\n\r\n") {
                let head = String::from_utf8_lossy(&received[..end]).into_owned();
                let content_length =
                    |l: &str| l.strip_prefix("Content-Length: ").and_then(|n| n.parse::<usize>().ok());
                let n = *length.get_or_insert(head.lines().find_map(content_length).unwrap_or(0));
                if received.len() >= end + 4 + n {
                    return Ok((
                        head.lines().next().unwrap_or_default().to_owned(),
                        received[end + 4..].to_vec(),
                    ));
                }
            }
            let mut buffer = [0; 4096];
            match self.0.read(&mut buffer) {
                Ok(n) if n > 0 => received.extend_from_slice(&buffer[..n]),
                ended => return Err(format!("{ended:?} after {:?}", String::from_utf8_lossy(&received))),
            }
        }
    }
}

/// The log in an answer, if there is one.
fn log_in(answer: &str) -> Option<String> {
    let rest = answer.split_once("\"tlog\":\"")?.1;
    Some(rest.split_once('"')?.0.to_owned())
}

fn number(name: &str, otherwise: u64) -> u64 {
    std::env::var(name).ok().and_then(|v| v.parse().ok()).unwrap_or(otherwise)
}

fn fuzz(addr: SocketAddr) {
    let (cases, seed) = (number("KVNODE_FUZZ_CASES", 3000), number("KVNODE_FUZZ_SEED", 1));
    let mut rng = Mutator(SmallRng::seed_from_u64(seed));
    let mut socket = Socket::open(addr);
    let mut log = "AQ==".to_owned();
    let (mut slowest, mut logs, mut succeeded) = (Duration::ZERO, 0u64, 0u64);
    for case in 0..cases {
        let (page, call) = CALLS[rng.below(CALLS.len())];
        let mut body = call.replace("TLOG", &log).into_bytes();
        // Some calls stay as they are, so that there is something in the store and in the logs.
        for _ in 0..rng.below(4) {
            rng.change(&mut body);
        }
        let cut = (rng.below(4) == 0).then(|| rng.below(body.len() + 90));
        let what = || format!("case {case} of seed {seed}, {page}: {:?}", String::from_utf8_lossy(&body));
        let began = Instant::now();
        let (status, answer) = socket.post(page, &body, cut).unwrap_or_else(|e| panic!("{}\n{e}", what()));
        slowest = slowest.max(began.elapsed());
        assert!(status.starts_with("HTTP/1.1 200 "), "{}\n{status}", what());
        let text = String::from_utf8(answer).unwrap_or_else(|e| panic!("{}\n{e}", what()));
        let line = text.strip_suffix('\n').unwrap_or_else(|| panic!("{}\n{text:?}", what()));
        let is_json = line.is_empty() || serde_json::from_str::<serde_json::Value>(line).is_ok();
        assert!(is_json && !line.contains('\n'), "{}\n{text:?}", what());
        succeeded += u64::from(line.contains("\"result\""));
        if let Some(given) = log_in(line) {
            (log, logs) = (given, logs + 1);
        }
    }
    let mut other = Socket::open(addr);
    let (_, answer) = other.post("tx", CALLS[0].1.as_bytes(), None).unwrap();
    assert_eq!(answer, b"{\"result\":\"ok\",\"id\":0,\"jsonrpc\":\"2.0\"}\n");
    println!("{cases} requests, {succeeded} with a result, {logs} logs given, the slowest took {slowest:?}");
    assert!(succeeded * 10 > cases && logs > 0, "the requests are too broken to test anything");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn mutated_requests_get_one_line_of_json() {
    let node = FaultyNode::start().await;
    let given = std::env::var("KVNODE_FUZZ_ADDR").ok();
    let addr = given.map_or(node.addr, |a| a.parse().unwrap());
    tokio::task::spawn_blocking(move || fuzz(addr)).await.unwrap();
    drop(node);
}
