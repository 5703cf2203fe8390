//! Misbehaving clients: they send one byte at a time, open thousands of calls without finishing them, or
//! cancel every call. Other clients must still be served.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::launch::{self, Requests, wait};
use bytes::Bytes;
use h2::client::SendRequest;
use std::io::Write;
use std::net::{Ipv4Addr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Prefixes that the slow clients send byte by byte. Each starts a header that never ends: one in HTTP/1.1
/// and one in HTTP/2.
const SLOW_PREFIXES: [&[u8]; 2] = [
    b"POST /api/tx.yaws HTTP/1.1\r\nX: ",
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\x3e\x80\x01\x04\0\0\0\x01",
];

#[test]
#[ignore = "slow"]
fn slowloris_clients_are_evicted_for_others() {
    let node = launch::node_with(&["--connections-max", "6"]);
    let (ip, is_over) = (node.ip(), Arc::new(AtomicBool::new(false)));
    let slow: Vec<_> = (0..12)
        .map(|i| {
            let is_over = Arc::clone(&is_over);
            std::thread::spawn(move || {
                let mut socket = TcpStream::connect((ip, 8000)).unwrap();
                for byte in SLOW_PREFIXES[i % 2].iter().chain(std::iter::repeat(&b'x')) {
                    // An evicted client does not reconnect.
                    if is_over.load(Ordering::Relaxed) || socket.write_all(&[*byte]).is_err() {
                        return;
                    }
                    std::thread::sleep(Duration::from_millis(50));
                }
            })
        })
        .collect();
    for n in 0..4 {
        wait("another client is served", || node.run_cli(&["put", "k", &n.to_string()]).0 == Some(0));
    }
    is_over.store(true, Ordering::Relaxed);
    for one in slow {
        one.join().unwrap();
    }
}

async fn connect(ip: Ipv4Addr) -> (SendRequest<Bytes>, tokio::task::JoinHandle<Result<(), h2::Error>>) {
    let socket = tokio::net::TcpStream::connect((ip, 8000)).await.unwrap();
    let (client, connection) = h2::client::handshake(socket).await.unwrap();
    (client, tokio::spawn(connection))
}

fn put(ip: Ipv4Addr) -> http::Request<()> {
    let call = http::Request::post(format!("http://{ip}:8000/kvnode.v1.Kv/Put"));
    call.header("content-type", "application/grpc").body(()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn ten_thousand_unfinished_and_cancelled_calls_do_not_affect_others() {
    let node = launch::node();
    let (ip, before) = (node.ip(), node.resident_mib().unwrap());
    let (mut connections, mut unfinished) = (Vec::new(), Vec::new());
    for _ in 0..3 {
        let (mut client, driver) = connect(ip).await;
        for _ in 0..3400 {
            client = client.ready().await.unwrap();
            unfinished.push(client.send_request(put(ip), false).unwrap());
        }
        connections.push((client, driver));
    }
    // The node has seen those calls once it answers a later one on the same connection.
    for (client, _) in &mut connections {
        assert_eq!(delete(client, ip).await, "0");
    }
    assert_eq!(node.run_cli(&["put", "k", "v"]).0, Some(0), "another client is served");
    let grown = node.resident_mib().unwrap().saturating_sub(before);
    assert!(grown < 150, "{grown} MiB for {} calls", unfinished.len());

    // Cancel all of them at once, then cancel more calls as soon as they are sent.
    drop(unfinished);
    let (client, _) = &mut connections[0];
    for _ in 0..10_000 {
        // The node may close this connection in response, but no other.
        let Ok(mut ready) = client.clone().ready().await else { break };
        let Ok((answer, mut body)) = ready.send_request(put(ip), false) else { break };
        let _ = body.send_data(Bytes::from_static(b"\0\0\0\0\x08\n\x01k\x12\x03\n\x01v"), true);
        drop((answer, body));
    }
    assert_eq!(node.run_cli(&["get", "k"]), (Some(0), "v\n".to_owned()));
    assert_eq!(delete(&mut connections[1].0, ip).await, "0", "the same client, by another connection");
}

/// Deletes a key and returns the gRPC status.
async fn delete(client: &mut SendRequest<Bytes>, ip: Ipv4Addr) -> String {
    *client = client.clone().ready().await.unwrap();
    let call = http::Request::post(format!("http://{ip}:8000/kvnode.v1.Kv/Delete"));
    let call = call.header("content-type", "application/grpc").body(()).unwrap();
    let (answer, mut body) = client.send_request(call, false).unwrap();
    body.send_data(Bytes::from_static(b"\0\0\0\0\x06\n\x04none"), true).unwrap();
    let answer = tokio::time::timeout(Duration::from_secs(30), answer).await.unwrap().unwrap();
    if let Some(status) = answer.headers().get("grpc-status") {
        return status.to_str().unwrap().to_owned();
    }
    let mut body = answer.into_body();
    while let Some(data) = body.data().await {
        let _ = body.flow_control().release_capacity(data.unwrap().len());
    }
    body.trailers().await.unwrap().unwrap()["grpc-status"].to_str().unwrap().to_owned()
}
