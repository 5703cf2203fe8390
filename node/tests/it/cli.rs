//! The command line, run as a process against a node with injected failures.

#![allow(clippy::unwrap_used)]

use crate::common::faulty::{DEAD_KEY, Fault, FaultyNode, LOST_KEY};
use crate::common::http_post;
use crate::common::launch::{self, eventually};
use messages::{Failure, Reply, Request};
use std::io::Write;
use std::process::{Command, Stdio};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

struct CommandOutput {
    code: i32,
    out: String,
    err: String,
}

async fn kvnode(
    node: Option<&FaultyNode>,
    env: &[(&str, &str)],
    args: &[&str],
    stdin: &[u8],
) -> CommandOutput {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kvnode"));
    command.args(args).env_clear().envs(env.iter().copied());
    if let Some(node) = node {
        command.env("KVNODE_ENDPOINT", node.addr.to_string());
    }
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let stdin = stdin.to_vec();
    let run = move || {
        let mut child = command.spawn().unwrap();
        let _ = child.stdin.take().unwrap().write_all(&stdin);
        child.wait_with_output().unwrap()
    };
    let o = tokio::task::spawn_blocking(run).await.unwrap();
    CommandOutput {
        code: o.status.code().unwrap(),
        out: String::from_utf8_lossy(&o.stdout).into_owned(),
        err: String::from_utf8_lossy(&o.stderr).into_owned(),
    }
}

async fn on(node: &FaultyNode, args: &[&str]) -> CommandOutput {
    kvnode(Some(node), &[], args, b"").await
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_are_written_read_and_removed() {
    let node = FaultyNode::start().await;
    let r = on(&node, &["put", "k", "hello"]).await;
    assert_eq!((r.code, r.out.as_str()), (0, ""), "{}", r.err);
    let r = on(&node, &["get", "k"]).await;
    assert_eq!((r.code, r.out.as_str()), (0, "hello\n"));
    let r = on(&node, &["get", "k", "-o", "json"]).await;
    let kv = client::Client::connect([node.addr.to_string()]).await.unwrap();
    let version = kv.get("k").await.unwrap().unwrap().version;
    let fields = r#""key":"k","type":"string","value":"hello""#;
    assert_eq!(r.out, format!("{{{fields},\"version\":{version}}}\n"));
    let r = on(&node, &["get", "k", "-o", "table"]).await;
    assert!(r.out.starts_with("KEY  VERSION  TYPE"), "{}", r.out);
    assert_eq!(on(&node, &["cas", "k", "hello", "bye"]).await.code, 0);
    let r = on(&node, &["cas", "k", "hello", "bye"]).await;
    assert_eq!(r.code, 4);
    assert!(r.err.contains("KV-CON-003") && r.err.contains("fix"), "{}", r.err);
    assert_eq!(on(&node, &["del", "k"]).await.code, 0);
    let r = on(&node, &["get", "k"]).await;
    assert_eq!((r.code, r.out.as_str()), (3, ""));
    assert!(r.err.contains("KV-KEY-001") && r.err.contains("\"k\" not found"), "{}", r.err);
    assert_eq!(on(&node, &["del", "k"]).await.code, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn values_have_types() {
    let node = FaultyNode::start().await;
    on(&node, &["put", "j", "--json", "{\"a\": [1, 2.5, null, 12345678901234567890123]}"]).await;
    let r = on(&node, &["get", "j"]).await;
    assert_eq!(r.out, "{\"a\":[1,2.5,null,12345678901234567890123]}\n");
    assert_eq!(on(&node, &["incr", "n"]).await.out, "1\n");
    assert_eq!(on(&node, &["incr", "n", "-11"]).await.out, "-10\n");
    assert_eq!(on(&node, &["incr", "n", "  2"]).await.out, "-8\n", "as `wc -l` prints it");
    let r = kvnode(Some(&node), &[], &["put", "b", "--file", "-"], b"\x00\xff raw").await;
    assert_eq!(r.code, 0, "{}", r.err);
    let r = on(&node, &["get", "b", "-o", "json"]).await;
    assert!(r.out.contains("\"$bytes\":\"AP8gcmF3\""), "{}", r.out);
    let r = on(&node, &["put", "j", "--json", "{broken"]).await;
    assert_eq!(r.code, 2);
    assert!(r.err.contains("KV-VAL-002"), "{}", r.err);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_string_is_not_a_number_and_the_error_suggests_json() {
    let node = FaultyNode::start().await;
    on(&node, &["put", "c", "5"]).await;
    let r = on(&node, &["incr", "c"]).await;
    assert!(r.code == 4 && r.err.contains("--json"), "{}", r.err);
    let r = on(&node, &["txn", "incr c"]).await;
    assert!(r.code == 4 && r.err.contains("--json"), "{}", r.err);
    let r = on(&node, &["cas", "--json", "c", "5", "6"]).await;
    assert!(r.code == 4 && r.err.contains("the string \"5\"") && r.err.contains("--json"), "{}", r.err);
    on(&node, &["put", "c", "--json", "5"]).await;
    assert_eq!(on(&node, &["incr", "c"]).await.out, "6\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_from_a_file_can_be_compared_and_keeps_its_bytes() {
    let node = FaultyNode::start().await;
    let put = async |bytes: &[u8]| kvnode(Some(&node), &[], &["put", "state", "--file", "-"], bytes).await;
    put(b"open").await;
    assert_eq!(on(&node, &["cas", "state", "shut", "closed"]).await.code, 4);
    assert_eq!(on(&node, &["cas", "state", "open", "closed"]).await.code, 0);
    assert_eq!(on(&node, &["get", "state"]).await.out, "closed");
    assert_eq!(on(&node, &["txn", "get state", "cas state closed open"]).await.code, 0);
    assert_eq!(on(&node, &["get", "state"]).await.out, "open");
    put(b"line\r\n").await;
    assert_eq!(on(&node, &["get", "state"]).await.out, "line\r\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn json_files_may_have_a_bom_or_utf16_and_invalid_utf8_is_rejected() {
    let node = FaultyNode::start().await;
    let put =
        async |bytes: &[u8]| kvnode(Some(&node), &[], &["put", "j", "--json", "--file", "-"], bytes).await;
    let text = "{\"ort\": \"Köln\"}\r\n";
    let utf_16: Vec<u8> = "\u{feff}"
        .chars()
        .chain(text.chars())
        .collect::<String>()
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    for bytes in [text.as_bytes(), &[b"\xef\xbb\xbf", text.as_bytes()].concat(), &utf_16] {
        on(&node, &["del", "j"]).await;
        let r = put(bytes).await;
        assert_eq!(r.code, 0, "{}", r.err);
        assert_eq!(on(&node, &["get", "j"]).await.out, "{\"ort\":\"Köln\"}\n");
    }
    let r = put(b"{\"ort\":\n \"K\xf6ln\"}").await;
    assert!(r.code == 2 && r.err.contains("line 2") && r.err.contains("UTF-8"), "{}", r.err);
    assert_eq!(on(&node, &["get", "j"]).await.out, "{\"ort\":\"Köln\"}\n", "nothing was applied");
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_distinguish_missing_keys_from_null_and_accept_any_key_and_value() {
    let node = FaultyNode::start().await;
    on(&node, &["put", "null", "--json", "null"]).await;
    let r = on(&node, &["txn", "get null", "get none"]).await;
    assert_eq!(r.out, "null\tnull\nnone\tnot found\n", "{}", r.err);
    let r = on(&node, &["txn", "get null", "get none", "-o", "json"]).await;
    let json: serde_json::Value = serde_json::from_str(&r.out).unwrap();
    assert_eq!((&json["results"][0]["found"], &json["results"][1]["found"]), (&true.into(), &false.into()));
    let file = b"# two lines\r\n[\"put\", \"a key\", \" v \"]\r\nput b v \r\n";
    let r = kvnode(Some(&node), &[], &["txn", "--file", "-"], file).await;
    assert_eq!(r.code, 0, "{}", r.err);
    assert_eq!(on(&node, &["get", "a key"]).await.out, " v \n");
    assert_eq!(on(&node, &["get", "b"]).await.out, "v \n");
    let file = b"# lines end with a carriage return alone\rput b w\r";
    assert_eq!(kvnode(Some(&node), &[], &["txn", "--file", "-"], file).await.out, "b\ttrue\n");
    let more_than_a_call_takes: String = (0..1001).map(|i| format!("put k{i} v\n")).collect();
    let r = kvnode(Some(&node), &[], &["txn", "--file", "-"], more_than_a_call_takes.as_bytes()).await;
    assert!(r.code == 0 && r.err.contains("1001"), "{}", r.err);
}

#[tokio::test(flavor = "multi_thread")]
async fn flag_like_values_are_accepted_and_non_utf8_arguments_are_rejected() {
    use std::os::unix::ffi::OsStrExt;
    let node = FaultyNode::start().await;
    assert_eq!(on(&node, &["put", "k", "-h"]).await.code, 0);
    assert_eq!(on(&node, &["get", "k"]).await.out, "-h\n");
    assert!(on(&node, &["put", "--help"]).await.out.contains("Usage"));
    let latin = std::ffi::OsStr::from_bytes(b"K\xf6ln");
    for args in [vec!["get".as_ref(), latin], vec!["put".as_ref(), "k".as_ref(), latin], vec![latin]] {
        let o = Command::new(env!("CARGO_BIN_EXE_kvnode")).args(&args).env_clear().output().unwrap();
        let printed = String::from_utf8_lossy(&o.stderr);
        assert!(o.status.code() == Some(2) && printed.contains("KV-CFG-001"), "{args:?}: {printed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn environment_variables_are_trimmed_and_unquoted() {
    let node = FaultyNode::start().await;
    let at = format!("\"{}\" \r", node.addr);
    let env = [("KVNODE_ENDPOINT", at.as_str()), ("KVNODE_TIMEOUT", " 5s\r"), ("KVNODE_OUTPUT", "json ")];
    let r = kvnode(None, &env, &["put", "k", "v"], b"").await;
    assert!(r.code == 0 && r.out.starts_with("{\"key\":\"k\""), "{}{}", r.out, r.err);
    let empty = [("KVNODE_ENDPOINT", ""), ("KVNODE_TIMEOUT", ""), ("KVNODE_OUTPUT", "")];
    assert_eq!(kvnode(Some(&node), &empty[1..], &["get", "k"], b"").await.out, "v\n");
    let r = kvnode(Some(&node), &[("KVNODE_TIMEOUT", "so\u{1b}on")], &["get", "k"], b"").await;
    assert!(r.code == 2 && r.err.contains("KVNODE_TIMEOUT") && !r.err.contains('\u{1b}'), "{}", r.err);
    let r = kvnode(None, &[("JOIN_IP", "")], &["config", "show"], b"").await;
    assert!(r.code != 0 && r.err.contains("JOIN_IP is empty"), "{}", r.err);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_with_too_low_ulimits_fails_at_startup() {
    for (limit, what) in [
        ("-n 16", "open files"),
        ("-v 200000", "address space"),
        ("-n 64 && export KVNODE_IO_THREADS=4", "open files, but a node with --io-threads 4"),
        ("-v 700000 && export KVNODE_IO_THREADS=4", "address space, but a node with --io-threads 4"),
    ] {
        let script = format!("ulimit {limit} && exec \"$0\" --listen 127.0.0.1:0 --http-listen 127.0.0.1:0");
        let mut command = Command::new("sh");
        command.args(["-c", &script, env!("CARGO_BIN_EXE_kvnode")]).env_clear();
        let o = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
        let printed = String::from_utf8_lossy(&o.stderr);
        assert!(o.status.code() == Some(2) && printed.contains(what), "{:?}: {printed}", o.status);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn zero_durations_are_rejected_and_command_aliases_work() {
    let node = FaultyNode::start().await;
    assert_eq!(on(&node, &["set", "k", "v"]).await.code, 0);
    for args in [["put", "k", "w", "--ttl", "0"].as_slice(), &["get", "k", "--timeout", "0s"]] {
        let r = on(&node, args).await;
        assert!(r.code == 2 && r.err.contains("above 0"), "{args:?}: {}", r.err);
    }
    assert_eq!(on(&node, &["get", "k"]).await.out, "v\n");
    assert_eq!(on(&node, &["rm", "k"]).await.code, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_error_is_json_when_asked_for() {
    let node = FaultyNode::start().await;
    for (args, code, exit) in [
        (vec!["get", "missing", "-o", "json"], "KV-KEY-001", 3),
        (vec!["-o", "json", "put", LOST_KEY, "x"], "KV-OP-002", 5),
        (vec!["put", DEAD_KEY, "x", "--timeout", "300ms", "--output", "json"], "KV-OP-001", 5),
        (vec!["get", "k", "--endpoint", "127.0.0.1:1", "-o", "json"], "KV-CONN-001", 6),
        (vec!["get", "k", "--endpoint", "no.such.host.invalid:1", "-o", "json"], "KV-CONN-001", 6),
        (vec!["get", "k", "--endpoint", "127.0.0.1:99999", "-o", "json"], "KV-CFG-001", 2),
        (vec!["txn", "put a 1", "cas a 2 3", "-o", "json"], "KV-CON-003", 4),
        (vec!["gte", "k", "-o", "json"], "KV-CFG-001", 2),
        (vec!["-o", "json", "--lisen", "10.0.0.1"], "KV-CFG-001", 2),
    ] {
        let r = on(&node, &args).await;
        let json: serde_json::Value =
            serde_json::from_str(&r.err).unwrap_or_else(|e| panic!("{e}: {}", r.err));
        let error = &json["error"];
        assert_eq!(error["code"], code, "{}", r.err);
        assert_eq!((r.code, r.out.as_str()), (exit, ""), "{}", r.err);
        assert!(!error["cause"].as_str().unwrap().is_empty() && !error["fix"].as_str().unwrap().is_empty());
        assert!(!error["message"].as_str().unwrap().contains(code), "the code is printed once: {}", r.err);
    }
    let r = on(&node, &["put", LOST_KEY, "x", "-o", "json"]).await;
    assert!(r.err.contains("\"outcome\":\"unknown\""), "{}", r.err);
    let r = on(&node, &["--lisen", "10.0.0.1"]).await;
    assert!(r.err.contains("--listen"), "{}", r.err);
}

/// The mock answers like the peer port or any other HTTP/1 server.
#[tokio::test(flavor = "multi_thread")]
async fn a_port_that_does_not_speak_grpc_is_named() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let _ = stream.read_exact(&mut [0; 24]).await;
            let answer = b"HTTP/1.1 421 Misdirected Request\r\nconnection: close\r\n\r\n";
            stream.write_all(answer).await.unwrap();
            // Closing before the client has read would discard the response.
            let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
        }
    });
    let r = kvnode(None, &[], &["get", "k", "--endpoint", &addr], b"").await;
    assert_eq!(r.code, 6, "{}", r.err);
    assert!(r.err.contains("does not speak gRPC") && r.err.contains("8000"), "{}", r.err);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_ring_is_shown() {
    let node = FaultyNode::start().await;
    let r = on(&node, &["status"]).await;
    assert_eq!(r.code, 0, "{}", r.err);
    assert!(r.out.starts_with("1 node, 3 replicas, can lose 0 nodes\n"), "{}", r.out);
    assert!(on(&node, &["members"]).await.out.contains("alive"));
    assert_eq!(on(&node, &["ring"]).await.out.lines().count(), 4);
    assert!(on(&node, &["locate", "k"]).await.out.contains("home"));
    for what in ["status", "members", "ring"] {
        let r = on(&node, &[what, "-o", "json"]).await;
        serde_json::from_str::<serde_json::Value>(&r.out).unwrap();
    }
    eventually("it is ready", async || on(&node, &["healthcheck"]).await.code == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_but_the_last_can_leave() {
    let ring = launch::ring::<3>();
    let at = async |i: usize, args: &[&str]| {
        kvnode(None, &[("KVNODE_ENDPOINT", &ring[i].endpoint())], args, b"").await
    };
    assert_eq!(at(0, &["put", "k", "1"]).await.code, 0);
    for i in [0, 1] {
        let r = at(i, &["leave"]).await;
        assert_eq!(r.code, 0, "{}", r.err);
        assert_eq!(at(i, &["status"]).await.code, 8);
        let r = at(i, &["healthcheck"]).await;
        assert_eq!(r.code, 1);
        assert!(r.err.contains("it has left"), "{}", r.err);
    }
    let r = at(2, &["leave"]).await;
    assert_eq!(r.code, 4, "{}", r.err);
    assert!(
        r.err.contains("KV-NODE-008") && r.err.contains("'--join 127.") && r.err.contains("SIGTERM"),
        "{}",
        r.err
    );
    let json = [("content-type", "application/json")];
    let response = http_post(ring[2].client_addr(), "/ui/api/leave", &json, "{}").await;
    assert!(response.status == 409 && response.body.contains("KV-NODE-008"), "{response:?}");
    assert_eq!(at(2, &["get", "k"]).await.out, "1\n", "it still serves");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_benchmark_reports_operation_counts() {
    let node = FaultyNode::start().await;
    let args = ["bench", "--clients", "4", "--duration", "300ms", "--keys", "50", "-o", "json"];
    let r = on(&node, &args).await;
    assert_eq!(r.code, 0, "{}", r.err);
    let json: serde_json::Value = serde_json::from_str(&r.out).unwrap();
    assert!(json["reads"]["done"].as_u64().unwrap() > 0 && json["writes"]["done"].as_u64().unwrap() > 0);
    assert_eq!(json["writes"]["unknown"], 0);
    assert_eq!(on(&node, &["bench", "--ratio", "2"]).await.code, 2);
}

#[tokio::test]
async fn settings_show_their_origin_and_invalid_ones_are_rejected() {
    let env = [("LISTEN_ADDRESS", "10.2.1.4"), ("JOIN_IP", "10.2.1.3")];
    let r = kvnode(None, &env, &["config", "show", "--origin", "--dead-after", "2s"], b"").await;
    assert_eq!(r.code, 0, "{}", r.err);
    let line = |name: &str| r.out.lines().find(|l| l.starts_with(name)).unwrap_or_default().to_owned();
    assert!(line("listen ").ends_with("LISTEN_ADDRESS"), "{}", r.out);
    assert!(line("dead-after").ends_with("flag") && line("log").ends_with("default"), "{}", r.out);
    let r = kvnode(None, &[("KVNODE_JION", "x")], &["config", "show"], b"").await;
    assert_eq!(r.code, 2);
    assert!(r.err.contains("KV-CFG-002") && r.err.contains("KVNODE_JOIN"), "{}", r.err);
    let r = kvnode(None, &[], &["--replication-factor", "2"], b"").await;
    assert_eq!(r.code, 2);
    assert!(r.err.contains("KV-CFG-004") && r.err.contains("1, 3, 4, 5, 7"), "{}", r.err);
    let r = kvnode(None, &[], &["--listen", "10.0.0.1", "get", "k"], b"").await;
    assert_eq!(r.code, 2, "{}", r.err);
    assert_eq!(kvnode(None, &[], &["version"], b"").await.code, 0);
    assert!(kvnode(None, &[], &["completions", "bash"], b"").await.out.contains("_kvnode"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_endpoint_flag_works_before_or_after_the_command() {
    let node = FaultyNode::start().await;
    let at = node.addr.to_string();
    let r = kvnode(None, &[], &["--endpoint", &at, "put", "k", "v"], b"").await;
    assert_eq!(r.code, 0, "{}", r.err);
    let r = kvnode(None, &[], &["get", "k", "--endpoint", &at, "--timeout", "5s"], b"").await;
    assert_eq!((r.code, r.out.as_str()), (0, "v\n"), "{}", r.err);
    let r = kvnode(None, &[], &["--timeout", "5s", "--endpoint", &at, "status"], b"").await;
    assert!(r.code == 0 || r.code == 8, "{}", r.err);
    let r = kvnode(None, &[], &["--endpoint", &at], b"").await;
    assert_eq!(r.code, 2);
    assert!(r.err.contains("--join"), "a server takes no --endpoint: {}", r.err);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_that_is_taken_for_a_flag_gets_an_error_that_names_the_separator() {
    let node = FaultyNode::start().await;
    for (line, fix) in [
        ("put k --json", "put all flags first and '--' before it"),
        ("put k --ttl", "put all flags first and '--' before it"),
        ("put k -o", "put all flags first and '--' before it"),
        ("put k --file -o plain", "put all flags first and '--' before it"),
        ("cas k --json new", "put all flags first and '--' before it"),
        ("incr -k", "'--' before it"),
        ("get -k", "'--' before it"),
        ("get --collectio", "put all flags first and '--' before it"),
        ("del -o", "put all flags first and '--' before it"),
        ("locate --token", "put all flags first and '--' before it"),
        ("watch --collection c --from", "put all flags first and '--' before it"),
        ("user --users f add --read", "'--' before it"),
        ("lock job ls -l", "if 'ls' is the command to run, put '--' before it"),
        ("register web 10.9.8.7:80 python3 -m http.server", "if 'python3' is the command to run"),
        ("get k --token -abc", "write '--token=-abc'"),
        ("config show --etcd-collection -x", "write '--etcd-collection=-x'"),
    ] {
        let r = on(&node, &line.split(' ').collect::<Vec<_>>()).await;
        assert!(r.code == 2 && r.err.contains(fix), "{line}: {}", r.err);
    }
    let mistaken_flags = [
        "ls --collection c --value",
        "ls --prefix a",
        "del --prefix",
        "del --recursive a",
        "incr --collections c k",
        "cas k --collection c",
    ];
    for line in ["get", "status --verbos", "get k --timeout 0"].into_iter().chain(mistaken_flags) {
        let r = on(&node, &line.split(' ').collect::<Vec<_>>()).await;
        assert!(r.code == 2 && !r.err.contains("'--'") && !r.err.contains("'-- "), "{line}: {}", r.err);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_derived_default_is_shown_with_its_source() {
    let r = kvnode(None, &[], &["config", "show", "--origin", "--suspect-after", "200ms"], b"").await;
    let line = r.out.lines().find(|l| l.starts_with("ping-interval")).unwrap_or_default();
    assert!(line.contains("100ms") && line.ends_with("derived from suspect-after"), "{line}{}", r.err);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timeout_does_not_hide_that_the_ring_awaits_a_restore() {
    let check = async |args: &[&str], code: &str| {
        let node = FaultyNode::start().await;
        let mut refusal = Some(Fault::Reply(Reply::Failed(Failure::AwaitingRestore)));
        node.inject(move |request| {
            matches!(request, Request::Get { key } | Request::Change { key, .. } if key.as_bytes() == b"k")
                .then(|| refusal.take().unwrap_or(Fault::Hold))
        });
        let r = on(&node, &[args, &["--timeout", "3s"]].concat()).await;
        assert!(r.code == 5 && r.err.contains(code) && r.err.contains("--await-restore"), "{}", r.err);
    };
    tokio::join!(check(&["get", "k"], "KV-NODE-001"), check(&["put", "k", "v"], "KV-OP-002"));
}
