//! `kvnode register` as the supervisor of a service and the owner of its entry.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::background::Background;
use crate::common::launch::{self, Requests, wait};
use harness::process::Node;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::time::Duration;

const KEY: &str = "web/10.9.8.7:80";

fn register(node: &Node, args: &[&str]) -> Background {
    Background::start(&node.ip().to_string(), &[&["kvnode", "register", "web", "10.9.8.7:80"], args].concat())
}

fn is_registered(node: &Node) -> bool {
    node.run_cli(&["services"]).1 == "web 10.9.8.7:80\n"
}

#[test]
#[ignore = "needs GNU env"]
fn every_signal_reaches_the_service_but_not_its_workers() {
    let node = launch::node();
    let script = r#"sleep 40 & worker=$!
        for name in HUP INT QUIT USR1 USR2 ALRM WINCH 40; do trap "echo $name" $name; done
        trap 'echo TERM; read line; kill -0 $worker && exit 9' TERM
        echo started
        while kill -0 $worker; do sleep 0.05; done"#;
    // A signal that the test runner ignores would stay ignored.
    let command = ["--default-signal", "kvnode", "register", "web", "10.9.8.7:80", "--", "sh", "-c", script];
    let mut service = Background::start(&node.endpoint(), &command);
    service.await_output("started");
    wait("it is registered", || is_registered(&node));
    for name in ["HUP", "HUP", "INT", "INT", "QUIT", "USR1", "USR2", "ALRM", "WINCH", "40", "TERM"] {
        assert!(is_registered(&node), "before {name}");
        let count = || service.output().lines().filter(|line| *line == name).count();
        let before = count();
        service.signal(name);
        wait(&format!("it receives {name}"), || count() == before + 1);
    }
    wait("it is deregistered while it drains", || !is_registered(&node));
    service.input("\n");
    assert_eq!(service.exit_code(), Some(9));
}

#[test]
fn orphans_are_adopted_and_reaped_and_a_fatal_signal_becomes_the_exit_code() {
    let node = launch::node();
    let script = r#"(sleep 40 & echo $! > orphan); orphan=$(cat orphan)
        grep -q "^PPid:.$PPID$" /proc/$orphan/status || exit 1
        kill $orphan
        while [ -e /proc/$orphan ]; do sleep 0.05; done
        kill -USR1 $$"#;
    assert_eq!(register(&node, &["--", "sh", "-c", script]).exit_code(), Some(138));
    assert!(!is_registered(&node));
}

#[test]
#[ignore = "slow"]
fn the_entry_is_restored_after_a_deletion_a_change_and_an_outage() {
    let node = launch::node();
    // No renewal is due within this test.
    let mut service = register(&node, &["--ttl", "1h", "--", "sleep", "100"]);
    wait("it is registered", || is_registered(&node));
    let entry = |node: &Node| node.run_cli(&["get", KEY, "--collection", "services"]).1;
    let original = entry(&node);
    for change in [&["del", KEY][..], &["put", KEY, "other"]] {
        assert_eq!(node.run_cli(&[change, &["--collection", "services"]].concat()).0, Some(0));
        wait("it is restored", || entry(&node) == original);
    }
    let node = launch::recreate(node);
    wait("it is registered in the new ring", || is_registered(&node));

    // The same value without the lease would outlive the service.
    assert_eq!(node.run_cli(&["put", KEY, "--json", &original, "--collection", "services"]).0, Some(0));
    let listing = || node.run_cli(&["ls", "--collection", "services", "-o", "json"]).1;
    wait("it has its lease again", || {
        serde_json::from_str::<serde_json::Value>(&listing()).unwrap()["items"][0]["lease"] != 0
    });
    service.signal("TERM");
    assert_eq!(service.exit_code(), Some(143));
    assert!(!is_registered(&node));
}

#[test]
fn two_processes_share_an_entry_without_rewriting_it() {
    let node = launch::node();
    let _first = register(&node, &[]);
    wait("it is registered", || is_registered(&node));
    let mut second = register(&node, &[]);
    second.await_output("registered");
    let listing = || node.run_cli(&["ls", "--collection", "services", "-o", "json"]).1;
    let before = listing();
    std::thread::sleep(Duration::from_millis(1500));
    assert_eq!(listing(), before);
    second.signal("TERM");
    assert_eq!(second.exit_code(), Some(0));
    wait("the first one takes over", || is_registered(&node));
}

#[test]
#[ignore = "slow"]
fn the_health_check_skips_interim_responses_and_reads_the_whole_body() {
    let node = launch::node();
    let server = TcpListener::bind((node.ip(), 0)).unwrap();
    server.set_nonblocking(true).unwrap();
    let url = format!("http://{}/health?full=1", server.local_addr().unwrap());
    let _service = register(&node, &["--health", &url, "--interval", "3s"]);
    let answer = |status: &str| {
        let mut accepted = None;
        wait("it checks", || {
            accepted = server.accept().ok();
            accepted.is_some()
        });
        let mut client = accepted.unwrap().0;
        let head: Vec<_> =
            BufReader::new(&client).lines().map(Result::unwrap).take_while(|l| !l.is_empty()).collect();
        assert_eq!(head[0], "GET /health?full=1 HTTP/1.1");
        write!(client, "HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 {status}\r\nContent-Length: 3\r\n\r\n")
            .unwrap();
        for _ in 0..3 {
            std::thread::sleep(Duration::from_millis(50));
            client.write_all(b"x").expect("the check has not hung up");
        }
    };
    answer("200 OK");
    wait("it is registered", || is_registered(&node));
    answer("503 Service Unavailable");
    wait("it is deregistered", || !is_registered(&node));
}

#[test]
fn tags_and_metadata_are_listed_and_select_instances() {
    let node = launch::node();
    let _service = register(&node, &["--tag", "v2", "--tag", "a=b,c", "--meta", "zone=eu=1"]);
    wait("it is registered", || is_registered(&node));
    let listed = node.run_cli(&["services", "web", "--tag", "V2", "-o", "json"]).1;
    let expected = r#"[{"name": "web", "address": "10.9.8.7:80", "check": "", "tags": ["v2", "a=b,c"], "meta": {"zone": "eu=1"}}]"#;
    let [listed, expected] =
        [&listed, expected].map(|json| serde_json::from_str::<serde_json::Value>(json).unwrap());
    assert_eq!(listed, expected);
    assert_eq!(node.run_cli(&["services", "web", "--tag", "v2", "--tag", "v3"]).0, Some(3));
    let large = "x".repeat(40_000);
    for wrong in [["--tag", &large], ["--meta", "zone"], ["--failure-threshold", "2"]] {
        assert_eq!(register(&node, &wrong).exit_code(), Some(2), "{}", wrong[0]);
    }
}

#[test]
fn tcp_and_grpc_checks_follow_the_service() {
    let node = launch::node();
    let server = TcpListener::bind((node.ip(), 0)).unwrap();
    let url = format!("tcp://{}", server.local_addr().unwrap());
    let thresholds = ["--success-threshold", "2", "--failure-threshold", "2"];
    let tcp = register(&node, &[&["--health", &url, "--interval", "200ms"][..], &thresholds].concat());
    wait("it is registered", || is_registered(&node));
    drop(server);
    tcp.await_output("deregistered");

    // The node's own health service knows the empty name, and not this one.
    let unknown = register(&node, &["--health", &format!("grpc://{}:8000/no.Such", node.ip())]);
    unknown.await_output("is unhealthy: the call fails with NotFound");
    assert!(!is_registered(&node));
    let _grpc = register(&node, &["--health", &format!("grpc://{}:8000", node.ip())]);
    wait("it is registered", || is_registered(&node));
}
