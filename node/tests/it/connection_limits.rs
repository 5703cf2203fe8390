//! Clients that hold shared resources: idle connections under a low file descriptor limit, and unread
//! responses.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::launch::{self, Requests, wait};
use bytes::Bytes;
use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

#[test]
fn idle_clients_cannot_exhaust_the_file_descriptors_of_a_node() {
    let first = launch::node_after("ulimit -n 64; unset KVNODE_IO_THREADS");
    let second = launch::joining(&first);
    wait("both are members", || second.run_cli(&["status"]).1.starts_with("2 nodes"));
    let idle: Vec<TcpStream> = (0..100).map(|_| TcpStream::connect((first.ip(), 8000)).unwrap()).collect();
    // A joining node and active clients must still be able to reach the first node.
    let third = launch::joining(&first);
    wait("all nodes are members", || third.run_cli(&["status"]).1.starts_with("3 nodes"));
    assert_eq!(first.run_cli(&["put", "k", "v"]).0, Some(0), "{}", first.log());
    assert_eq!(third.run_cli(&["get", "k"]), (Some(0), "v\n".to_owned()));
    drop(idle);
}

#[test]
fn clients_that_all_connect_before_sending_are_served_within_the_limit() {
    let node = launch::node_after("ulimit -n 256");
    let idle_clients: Vec<TcpStream> =
        (0..80).map(|_| TcpStream::connect((node.ip(), 8000)).unwrap()).collect();
    assert_eq!(node.http_get("/livez").unwrap().status, 200);
    assert!(idle_clients.into_iter().all(is_served));
}

fn is_served(mut client: TcpStream) -> bool {
    client.write_all(b"GET /livez HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
    std::io::read_to_string(client).unwrap().starts_with("HTTP/1.1 200")
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_responses_are_bounded_and_other_clients_are_served() {
    let node = launch::node_with(&["--max-memory", "64MiB", "--value-bytes-max", "1MiB"]);
    let value = std::env::temp_dir().join(format!("kvnode-value-{}", std::process::id()));
    std::fs::File::create(&value).unwrap().write_all(&vec![b'v'; 1_000_000]).unwrap();
    assert_eq!(node.run_cli(&["put", "big", "--file", value.to_str().unwrap()]).0, Some(0));
    std::fs::remove_file(&value).unwrap();
    let before = node.resident_mib().unwrap();

    let socket = tokio::net::TcpStream::connect((node.ip(), 8000)).await.unwrap();
    let (mut client, connection) = h2::client::handshake(socket).await.unwrap();
    let driver = tokio::spawn(connection);
    let mut answers = Vec::new();
    for _ in 0..500 {
        client = client.ready().await.unwrap();
        let call = http::Request::post(format!("http://{}:8000/kvnode.v1.Kv/Get", node.ip()));
        let call = call.header("content-type", "application/grpc").body(()).unwrap();
        let (answer, mut body) = client.send_request(call, false).unwrap();
        body.send_data(Bytes::from_static(b"\0\0\0\0\x05\n\x03big"), true).unwrap();
        answers.push(answer);
    }
    // Read the response headers but not the bodies.
    let (mut untaken, mut refused) = (Vec::new(), 0);
    for answer in answers {
        let answer = answer.await.unwrap();
        if answer.headers().get("grpc-status").is_some_and(|s| s == "8") {
            refused += 1;
        } else {
            untaken.push(answer.into_body());
        }
    }
    let grown = node.resident_mib().unwrap().saturating_sub(before);
    assert!(refused > 400 && !untaken.is_empty(), "{refused} refused, {} not", untaken.len());
    assert!(grown < 150, "{grown} MiB for one client");
    assert_eq!(node.run_cli(&["get", "big"]).0, Some(0), "another client is served");
    assert_eq!(node.run_cli(&["put", "small", "v"]).0, Some(0));
    drop(untaken);
    driver.abort();
}

#[test]
fn the_listen_backlog_holds_hundreds_of_connections_while_a_node_is_stalled() {
    let node = launch::node();
    let allowed = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap();
    node.signal("STOP").unwrap();
    let connect = |_| TcpStream::connect_timeout(&node.client_addr(), Duration::from_secs(10)).unwrap();
    let mut idle_clients: Vec<TcpStream> =
        (0..allowed.trim().parse::<u32>().unwrap().min(200)).map(connect).collect();
    node.signal("CONT").unwrap();
    assert!(is_served(idle_clients.pop().unwrap()));
}
