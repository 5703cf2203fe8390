//! Mutual exclusion of `kvnode lock`: no process of one holder runs concurrently with the next holder.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::background::{Background, signal};
use crate::common::launch::{self, Requests, wait};
use crate::routing::ring_with_leader_first;
use harness::process::Node;
use rustix::process::Signal;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

/// Starts a child, a child in its own session and an orphaned daemon, which all ignore SIGTERM. Then it waits
/// for input.
const TREE: &str = r#"
work='trap "" TERM; echo $$ >> pids; exec sleep 40'
sh -c "$work" &
setsid sh -c "$work" &
(setsid sh -c "$work" &)
echo $PPID > parent
trap 'echo terminated' TERM
while [ "$(cat pids | wc -l)" != 3 ]; do sleep 0.05; done 2>/dev/null
echo started
read line
exit 7
"#;

fn holder(node: &Node, name: &str, ttl: &str) -> Background {
    let command = ["kvnode", "lock", name, "--ttl", ttl, "--", "sh", "-c", TREE];
    let holder = Background::start(&node.ip().to_string(), &command);
    holder.await_output("started");
    holder
}

/// A waiter that prints which processes of `holder` are alive when it gets the lock.
fn successor(node: &Node, name: &str, holder: &Background) -> Background {
    let pids = holder.file("pids").replace('\n', " ");
    let script = format!("for pid in {pids}; do grep -s '^State:.[^Z]' /proc/$pid/status; done; echo alone");
    Background::start(&node.ip().to_string(), &["kvnode", "lock", name, "--", "sh", "-c", &script])
}

fn assert_ran_alone(mut successor: Background) {
    assert_eq!((successor.exit_code(), successor.output().as_str()), (Some(0), "alone\n"));
}

fn is_alive(pid: &str) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

#[test]
#[ignore = "needs setsid"]
fn processes_left_by_the_command_stop_before_the_lock_is_released() {
    let node = launch::node();
    let mut first = holder(&node, "job", "10s");
    let second = successor(&node, "job", &first);
    first.input("\n");
    assert_ran_alone(second);
    assert_eq!(first.exit_code(), Some(7));
}

#[test]
#[ignore = "needs setsid"]
fn the_process_tree_stops_when_the_holder_or_its_guard_is_killed() {
    let node = launch::node();
    let first = holder(&node, "holder", "3s");
    first.signal("KILL");
    assert_ran_alone(successor(&node, "holder", &first));

    let mut first = holder(&node, "guard", "10s");
    signal(&first.file("parent"), Signal::KILL);
    assert_ran_alone(successor(&node, "guard", &first));
    assert_eq!(first.exit_code(), Some(137));
}

#[test]
#[ignore = "needs setsid"]
fn the_process_tree_stops_before_the_lease_of_a_suspended_holder_expires() {
    let node = launch::node();
    let mut first = holder(&node, "job", "5s");
    first.signal("STOP");
    assert_ran_alone(successor(&node, "job", &first));
    assert!(first.output().contains("terminated"), "SIGTERM comes first");
    first.signal("CONT");
    assert_eq!(first.exit_code(), Some(4));
}

#[test]
#[ignore = "needs setsid"]
fn the_process_tree_stops_when_no_node_answers() {
    let node = launch::node();
    let mut first = holder(&node, "job", "3s");
    node.signal("STOP").unwrap();
    assert_eq!(first.exit_code(), Some(4));
    assert!(!first.file("pids").lines().any(is_alive) && first.output().contains("KV-COL-006"));
}

#[test]
#[ignore = "needs setsid"]
fn the_process_tree_stops_when_the_key_is_deleted_or_the_ring_is_recreated() {
    let node = launch::node();
    // No renewal is due within this test.
    let mut first = holder(&node, "deleted", "1h");
    let key = node.run_cli(&["ls", "deleted/", "--collection", "locks"]).1;
    assert_eq!(node.run_cli(&["del", key.trim(), "--collection", "locks"]).0, Some(0));
    assert_eq!(first.exit_code(), Some(4));
    assert!(!first.file("pids").lines().any(is_alive));

    let mut first = holder(&node, "recreated", "1h");
    let mut waiter = successor(&node, "recreated", &first);
    wait("it queues", || node.run_cli(&["ls", "recreated/", "--collection", "locks"]).1.lines().count() == 2);
    let _node = launch::recreate(node);
    assert_eq!(first.exit_code(), Some(4));
    assert!(!first.file("pids").lines().any(is_alive));
    assert!(waiter.exit_code() != Some(0) && waiter.output().contains("KV-COL-003"));
}

/// The waiter reads the queue in one and its watch reaches another which is at a lower revision.
#[test]
#[ignore = "needs setsid"]
fn a_waiter_loses_its_place_if_the_ring_is_recreated_just_before_its_watch() {
    let (old, new) = (launch::node(), launch::node());
    let _first = holder(&old, "job", "1h");
    // Of the waiter's requests, only the watch names the holder's key.
    let watched = old.run_cli(&["ls", "job/", "--collection", "locks"]).1.trim().to_owned();
    let relay = tokio::runtime::Runtime::new().unwrap();
    let listener = relay.block_on(TcpListener::bind((old.ip(), 0))).unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    let (old_ip, new_ip, recreated) = (old.ip(), new.ip(), CancellationToken::new());
    relay.spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let (recreated, watched) = (recreated.clone(), watched.clone());
            tokio::spawn(async move {
                if recreated.is_cancelled() {
                    let mut server = TcpStream::connect((new_ip, 8000)).await.unwrap();
                    let _ = copy_bidirectional(&mut client, &mut server).await;
                } else {
                    let server = TcpStream::connect((old_ip, 8000)).await.unwrap();
                    recreated.run_until_cancelled(relay_until(client, server, &watched, &recreated)).await;
                }
            });
        }
    });
    let mut waiter = Background::start(&endpoint, &["kvnode", "lock", "job", "--ttl", "1h", "--", "true"]);
    assert!(waiter.exit_code() != Some(0) && waiter.output().contains("KV-COL-003"));
}

/// Relays a connection until the client sends `text`. Then it cancels `seen`, and the server does not get
/// that request.
async fn relay_until(mut client: TcpStream, mut server: TcpStream, text: &str, seen: &CancellationToken) {
    let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
        (client.split(), server.split());
    let requests = async {
        let mut sent = Vec::new();
        loop {
            let start = sent.len();
            if from_client.read_buf(&mut sent).await? == 0 {
                return std::io::Result::Ok(());
            }
            if String::from_utf8_lossy(&sent).contains(text) {
                seen.cancel();
                return Ok(());
            }
            to_server.write_all(&sent[start..]).await?;
        }
    };
    tokio::select! {
        _ = requests => {}
        _ = tokio::io::copy(&mut from_server, &mut to_client) => {}
    }
}

#[test]
#[ignore = "needs script"]
fn a_command_at_a_terminal_reads_it_and_gets_one_interrupt() {
    let node = launch::node();
    // Standard input is not the terminal, as when sudo asks for a password in a pipeline.
    let script = "echo asking; read name < /dev/tty; trap \"echo interrupted\" INT; echo hello $name; \
        sleep 30; sleep 1; exit 5";
    for redirect in ["", "< /dev/null"] {
        let line = format!("exec kvnode lock job -- sh -c '{script}' {redirect}");
        // A signal that the test runner ignores would stay ignored.
        let mut terminal =
            Background::start(&node.endpoint(), &["--default-signal", "script", "-qec", &line, "/dev/null"]);
        terminal.await_output("asking");
        terminal.input("ann\n");
        terminal.await_output("hello ann");
        // The key must reach `sleep`, which the shell is about to start.
        std::thread::sleep(Duration::from_millis(500));
        terminal.input("\x03");
        assert_eq!(terminal.exit_code(), Some(5));
        assert_eq!(terminal.output().matches("interrupted").count(), 1);
    }
}

/// Runs locks in three collections through `pause`, which silences the first endpoint.
fn assert_failover(endpoints: &str, healthy: &Node, ttl_s: u64, pause: impl FnOnce()) {
    let lock = |n: usize| {
        // A failover that waits for a share of this timeout comes too late.
        let flags = format!("kvnode lock job --collection c{n} --ttl {ttl_s}s --timeout 60s --");
        let command: Vec<&str> = flags.split(' ').chain(["sh", "-c", "echo started; read line"]).collect();
        Background::start(endpoints, &command)
    };
    let mut holders: Vec<Background> = (0..3).map(lock).collect();
    holders.iter().for_each(|holder| holder.await_output("started"));
    let waiter = lock(0);
    wait("it queues", || healthy.run_cli(&["ls", "--collection", "c0"]).1.lines().count() == 2);
    pause();
    let late_waiter = lock(3);
    std::thread::sleep(Duration::from_secs(ttl_s));
    for holder in &mut holders {
        assert!(holder.is_running());
        holder.input("\n");
        assert_eq!(holder.exit_code(), Some(0));
    }
    waiter.await_output("started");
    late_waiter.await_output("started");
}

/// The paused node leads the collections. The TTL leaves time for the election, which
/// takes seconds in an unoptimised build on a busy machine.
#[test]
#[ignore = "slow"]
fn holders_and_waiters_fail_over_from_a_paused_node() {
    let nodes = ring_with_leader_first();
    assert_failover(&launch::endpoints(&nodes), &nodes[1], 12, || nodes[0].signal("STOP").unwrap());
}

/// No election is needed here, so a short TTL depends on the client alone.
#[test]
#[ignore = "slow"]
fn holders_and_waiters_with_a_short_ttl_fail_over_from_a_silent_endpoint() {
    let node = launch::node();
    let relay = tokio::runtime::Runtime::new().unwrap();
    let listener = relay.block_on(TcpListener::bind((node.ip(), 0))).unwrap();
    let endpoints = format!("{},{}", listener.local_addr().unwrap(), node.ip());
    let (ip, silence) = (node.ip(), CancellationToken::new());
    let silenced = silence.clone();
    relay.spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let silenced = silenced.clone();
            tokio::spawn(async move {
                let mut server = TcpStream::connect((ip, 8000)).await.unwrap();
                tokio::select! {
                    biased;
                    () = silenced.cancelled() => std::future::pending().await,
                    _ = copy_bidirectional(&mut client, &mut server) => {}
                }
            });
        }
    });
    assert_failover(&endpoints, &node, 4, || silence.cancel());
}
