//! What clients see while a node shuts down.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::launch::{self, Requests};
use harness::address::{address, addresses};
use rustix::process::Signal;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::process::ExitStatusExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const WRITE: &str = r#"{"method":"write","params":["k",{"type":"as_is","value":1}],"id":0}"#;

/// Writes on new connections until stopped. Returns the response count and the errors of unanswered writes.
fn write_until(ip: Ipv4Addr, is_over: &AtomicBool) -> (u32, Vec<String>) {
    let (mut answered, mut in_doubt) = (0, Vec::new());
    while !is_over.load(Ordering::Relaxed) {
        // A failed connect has sent nothing, so no outcome is in doubt.
        let Ok(mut stream) = TcpStream::connect((ip, 8000)) else { continue };
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        let head =
            format!("POST /api/tx.yaws HTTP/1.1\r\nHost: {ip}\r\nContent-Length: {}\r\n\r\n", WRITE.len());
        let written = stream.write_all(format!("{head}{WRITE}").as_bytes());
        match written.and_then(|()| stream.read(&mut [0; 4096])) {
            Ok(n) if n > 0 => answered += 1,
            other => in_doubt.push(format!("{other:?}")),
        }
    }
    (answered, in_doubt)
}

#[test]
#[ignore = "slow"]
fn every_connection_accepted_during_shutdown_gets_a_response() {
    for _ in 0..4 {
        let mut node = launch::node();
        let (ip, is_over) = (node.ip(), Arc::new(AtomicBool::new(false)));
        let clients: Vec<_> = (0..8)
            .map(|_| {
                let is_over = Arc::clone(&is_over);
                std::thread::spawn(move || write_until(ip, &is_over))
            })
            .collect();
        std::thread::sleep(Duration::from_millis(200));
        node.signal("TERM").unwrap();
        node.wait_exit(launch::TIMEOUT).unwrap();
        is_over.store(true, Ordering::Relaxed);
        for client in clients {
            let (answered, in_doubt) = client.join().unwrap();
            assert!(answered > 0 && in_doubt.is_empty(), "{answered} answered, in doubt: {in_doubt:?}");
        }
    }
}

#[test]
fn a_panic_in_one_task_aborts_the_process() {
    let plan = launch::nodes_at(&[address()]).command(|| launch::kvnode_after("ulimit -c 0"));
    let mut node = plan.env(&[("WIRE_TEST_PANIC", "1")]).spawn_node(0).unwrap();
    let (status, _) = node.wait_exit(launch::TIMEOUT).unwrap();
    assert_eq!(status.signal(), Some(Signal::ABORT.as_raw()), "{}", node.log());
    node.wait_log("WIRE_TEST_PANIC is set", launch::TIMEOUT).unwrap();
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_node_with_last_copies_stays_beyond_its_timeout_until_the_other_member_has_them() {
    let flags = ["--replication-factor", "1", "--stop-timeout", "1s"];
    let mut nodes = launch::new_ring_at(&addresses::<2>()).flags(&flags).start_nodes().unwrap();
    let keys: Vec<String> = (0..12).map(|n| format!("key-{n}")).collect();
    keys.iter().for_each(|key| assert_eq!(nodes[0].run_cli(&["put", key, "v"]).0, Some(0)));
    nodes[1].signal("STOP").unwrap();
    nodes[0].signal("TERM").unwrap();
    nodes[0].wait_log("staying beyond --stop-timeout", launch::TIMEOUT).unwrap();
    nodes[0].wait_log("still handing over", launch::TIMEOUT).unwrap();
    nodes[1].signal("CONT").unwrap();
    let (status, _) = nodes[0].wait_exit(launch::TIMEOUT).unwrap();
    assert!(status.success(), "{}", nodes[0].log());
    keys.iter().for_each(|key| assert_eq!(nodes[1].run_cli(&["get", key]).0, Some(0), "{key}"));
}
