//! The process in a hostile environment: signals, blocked or closed outputs, and few file descriptors.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::launch::{self, Requests, kvnode, wait};
use harness::Ring;
use harness::address::{address, addresses};
use harness::process::Node;
use std::fs::File;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::process::Stdio;
use std::time::Duration;

/// The other tests have fewer partitions, and most skip the probation.
#[test]
fn three_nodes_with_the_default_settings_form_a_ring_that_survives_its_first_node() {
    let ring = Ring::at(&addresses::<3>()).command(kvnode).timeout(launch::TIMEOUT);
    let mut nodes = ring.start_nodes().unwrap();
    assert_eq!(nodes[0].run_cli(&["txn", "put a 1", "put b 2"]).0, Some(0));
    nodes.remove(0).kill().unwrap();
    wait("the others accept writes", || nodes[0].run_cli(&["put", "c", "3"]).0 == Some(0));
    for (key, value) in [("a", "1\n"), ("b", "2\n"), ("c", "3\n")] {
        assert_eq!(nodes[1].run_cli(&["get", key]).1, value);
    }
}

#[test]
fn sighup_causes_a_graceful_leave_and_user_signals_are_ignored() {
    let first = launch::node();
    let mut second = launch::joining(&first);
    wait("both are members", || first.run_cli(&["status"]).1.starts_with("2 nodes"));
    for key in 0..8 {
        assert_eq!(first.run_cli(&["put", &format!("k{key}"), "v"]).0, Some(0));
    }
    for name in ["USR1", "USR2"] {
        second.signal(name).unwrap();
    }
    // The kernel, the shell and the session each send something.
    for name in ["HUP", "HUP", "CONT", "TERM"] {
        second.signal(name).unwrap();
    }
    assert_eq!(second.wait_exit(launch::TIMEOUT).unwrap().0.code(), Some(0), "{}", second.log());
    assert!(second.log().contains("left the ring\""), "{}", second.log());
    for key in 0..8 {
        assert_eq!(first.run_cli(&["get", &format!("k{key}")]), (Some(0), "v\n".to_owned()));
    }
}

/// A ring of two needs both nodes, and a timeout does not prove that one is dead. A new process at its
/// address does.
#[test]
fn either_node_of_a_ring_of_two_can_be_killed_and_started_again_at_its_address() {
    let [first_ip, second_ip] = addresses();
    let first = launch::node_at(first_ip, first_ip);
    let second = launch::node_at(second_ip, first_ip);
    wait("both are members", || first.run_cli(&["status"]).1.starts_with("2 nodes"));
    assert_eq!(first.run_cli(&["put", "k", "v"]).0, Some(0));
    let serves = |node: &Node| {
        wait("the other one serves", || node.is_ready());
        assert_eq!(node.run_cli(&["get", "k"]).1, "v\n", "{}", node.log());
    };
    drop(second);
    let second = launch::node_at(second_ip, first_ip);
    serves(&first);
    drop(first);
    let _first = launch::node_at(first_ip, second_ip);
    serves(&second);
}

/// The bound address differs from the advertised one, as behind a published container port. A TCP proxy
/// stands in for the container engine.
#[test]
fn nodes_meet_at_the_addresses_that_they_advertise() {
    let pass_on = |public: (Ipv4Addr, u16), private: (Ipv4Addr, u16)| {
        let listener = std::net::TcpListener::bind(public).unwrap();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(node) = TcpStream::connect(private) else { continue };
                for (mut from, mut to) in
                    [(client.try_clone().unwrap(), node.try_clone().unwrap()), (node, client)]
                {
                    std::thread::spawn(move || {
                        let _ = std::io::copy(&mut from, &mut to);
                        let _ = to.shutdown(std::net::Shutdown::Both);
                    });
                }
            }
        });
    };
    let [public, second_public] = addresses();
    let join = format!("{public}:24195");
    let published = |at: Ipv4Addr| {
        let (peers, clients) = (format!("{at}:24195"), format!("{at}:28000"));
        launch::spawn(address(), &[], &["--advertise", &peers, "--http-advertise", &clients, "--join", &join])
    };
    let first = published(public);
    pass_on((public, 24195), (first.ip(), 14195));
    pass_on((public, 28000), (first.ip(), 8000));
    wait("it is ready", || first.is_ready());
    let second = published(second_public);
    pass_on((second_public, 24195), (second.ip(), 14195));
    pass_on((second_public, 28000), (second.ip(), 8000));
    wait("both are members", || first.run_cli(&["status"]).1.starts_with("2 nodes"));
    let members = first.run_cli(&["members"]).1;
    for advertised_addr in
        [format!("{public}:24195"), format!("{public}:28000"), format!("{second_public}:28000")]
    {
        assert!(members.contains(&advertised_addr), "{advertised_addr}: {members}");
    }
    assert_eq!(second.run_cli(&["put", "k", "v"]).0, Some(0));
    assert_eq!(first.run_cli(&["get", "k"]).1, "v\n");
}

#[test]
fn nohup_keeps_a_node_and_a_ring_of_one_ends_without_a_warning() {
    let mut node = launch::node_after("trap '' HUP");
    node.signal("HUP").unwrap();
    std::thread::sleep(Duration::from_millis(500));
    assert!(node.ended().is_none(), "{}", node.log());
    node.signal("TERM").unwrap();
    assert_eq!(node.wait_exit(launch::TIMEOUT).unwrap().0.code(), Some(0));
    let printed = node.log();
    assert!(
        printed.contains("the last node of its ring has ended") && !printed.contains("WARN"),
        "{printed}"
    );
}

#[test]
#[ignore = "slow"]
fn running_out_of_file_descriptors_logs_few_lines_and_the_node_recovers() {
    let node = launch::node_after("ulimit -n 32; unset KVNODE_IO_THREADS");
    let before = node.log().lines().count();
    let clients: Vec<TcpStream> =
        (0..100).filter_map(|_| TcpStream::connect((node.ip(), 8000)).ok()).collect();
    std::thread::sleep(Duration::from_secs(3));
    let printed = node.log();
    let lines = printed.lines().count() - before;
    assert!((1..=20).contains(&lines), "{lines} lines: {printed}");
    drop(clients);
    wait("it is ready again", || node.is_ready());
}

#[test]
fn exit_codes_reflect_the_operation_even_if_output_fails() {
    let node = launch::node();
    let full = || Stdio::from(File::options().write(true).open("/dev/full").unwrap());
    let closed = || Stdio::from(std::io::pipe().unwrap().1);
    let run = |args: &[&str], out: Stdio, err: Stdio| {
        let mut command = kvnode();
        command.args(args).env("KVNODE_ENDPOINT", node.ip().to_string()).stdout(out).stderr(err);
        command.status().unwrap().code()
    };
    let outputs: [&dyn Fn() -> Stdio; 2] = [&full, &closed];
    for stderr in outputs {
        for (args, code) in [
            (&["put", "a", "b"][..], 0),
            (&["get", "a"], 0),
            (&["get", "none"], 3),
            (&["put", "a"], 2),
            (&["txn", "put a b"], 0),
            (&["cas", "a", "c", "d"], 4),
            (&["-o", "table", "cas", "a", "c", "d"], 4),
            (&["--listen", "192.0.2.1"], 10),
        ] {
            assert_eq!(run(args, Stdio::null(), stderr()), Some(code), "{args:?}");
        }
    }
    // A write succeeded even if its result cannot be printed. A read that cannot be printed has failed.
    assert_eq!(run(&["put", "a", "c", "-o", "json"], full(), Stdio::null()), Some(0));
    assert_eq!(run(&["incr", "n"], full(), full()), Some(0));
    assert_eq!(run(&["get", "a"], full(), Stdio::null()), Some(1));
    assert_eq!(run(&["get", "a"], closed(), Stdio::null()), Some(0));
    assert_eq!(node.run_cli(&["get", "a"]), (Some(0), "c\n".to_owned()));
}

#[test]
fn a_blocked_log_does_not_block_writes() {
    let (mut log, _unread) = std::os::unix::net::UnixStream::pair().unwrap();
    log.set_nonblocking(true).unwrap();
    while log.write(b".").is_ok() {}
    log.set_nonblocking(false).unwrap();
    // The shell turns the socket into the node's standard error.
    let program = move || {
        let mut program = launch::kvnode_after("exec 2>&0 </dev/null");
        program.stdin(std::os::fd::OwnedFd::from(log.try_clone().unwrap()));
        program
    };
    let ip = address();
    let node = launch::new_ring_at(&[ip]).command(program).flags(&["--log", "debug"]).start_node().unwrap();
    // The event loop logs this connection before it responds.
    let mut non_peer = TcpStream::connect((ip, 14195)).unwrap();
    non_peer.set_read_timeout(Some(launch::TIMEOUT)).unwrap();
    non_peer.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
    non_peer.read_exact(&mut [0]).unwrap();
    assert_eq!(node.run_cli(&["put", "k", "v"]).0, Some(0));
}
