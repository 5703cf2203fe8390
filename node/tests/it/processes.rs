//! The process in a hostile environment: signals, blocked or closed outputs, and few file descriptors.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::http1;
use crate::loopback::address;
use std::fs::File;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// The timeout of each wait.
const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn kvnode() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kvnode"));
    command.env_clear().stdin(Stdio::null());
    command
}

pub(crate) struct Node {
    child: Child,
    pub(crate) ip: Ipv4Addr,
    log: PathBuf,
}

impl Node {
    /// Starts a node and waits until it is ready. The shell runs `before` first, then execs the node.
    pub(crate) fn start(last: u8, join: u8, before: &str) -> Node {
        let node = Node::spawn(last, address(join).to_string(), before, &[]);
        wait("the node is ready", || node.is_ready());
        node
    }

    /// Starts a node that advertises ports 24195 and 28000 of another address.
    fn published(last: u8, public: u8, join: u8) -> Node {
        let (nodes, clients) = (format!("{}:24195", address(public)), format!("{}:28000", address(public)));
        let args = ["--advertise", &nodes, "--http-advertise", &clients];
        Node::spawn(last, format!("{}:24195", address(join)), "", &args)
    }

    pub(crate) fn spawn(last: u8, join: String, before: &str, args: &[&str]) -> Node {
        let ip = address(last);
        let log = std::env::temp_dir().join(format!("kvnode-process-{}-{last}.log", std::process::id()));
        let mut command = Command::new("/bin/sh");
        command.args(["-c", &format!("{before} exec \"$0\" \"$@\""), env!("CARGO_BIN_EXE_kvnode")]);
        command.args(["--listen", &ip.to_string(), "--join", &join]).args(args);
        if !args.contains(&"--max-memory") {
            command.args(["--max-memory", "1GiB"]);
        }
        command.env_clear().stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(&log).unwrap());
        Node { child: command.spawn().unwrap(), ip, log }
    }

    /// `None` if the node does not respond within two seconds.
    pub(crate) fn http_get(&self, path: &str) -> Option<http1::Response> {
        let request = http1::request((self.ip, 8000).into(), "GET", path, &[], "");
        http1::block_on(async { tokio::time::timeout(Duration::from_secs(2), request).await.ok()?.ok() })
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.http_get("/readyz").is_some_and(|response| response.status == 200)
    }

    /// The resident set size of the process.
    pub(crate) fn resident_mib(&self) -> u64 {
        let text = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let line = text.lines().find_map(|l| l.strip_prefix("VmRSS:")).unwrap();
        line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() >> 10
    }

    pub(crate) fn signal(&self, name: &str) {
        let pid = self.child.id().to_string();
        assert!(Command::new("kill").args(["-s", name, &pid]).status().unwrap().success());
    }

    /// Waits until the process exits.
    pub(crate) fn wait_exit(mut self) {
        wait("it ends", || self.child.try_wait().unwrap().is_some());
    }

    pub(crate) fn read_log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    pub(crate) fn run_cli(&self, args: &[&str]) -> (Option<i32>, String) {
        let out = kvnode().args(args).env("KVNODE_ENDPOINT", self.ip.to_string()).output().unwrap();
        (out.status.code(), String::from_utf8_lossy(&out.stdout).into_owned())
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = std::fs::remove_file(&self.log);
    }
}

pub(crate) fn wait(what: &str, mut condition: impl FnMut() -> bool) {
    let end = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < end, "not within {TIMEOUT:?}: {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn sighup_causes_a_graceful_leave_and_user_signals_are_ignored() {
    let first = Node::start(2, 2, "");
    let mut second = Node::start(3, 2, "");
    wait("both are members", || first.run_cli(&["status"]).1.starts_with("2 nodes"));
    for key in 0..20 {
        assert_eq!(first.run_cli(&["put", &format!("k{key}"), "v"]).0, Some(0));
    }
    for name in ["USR1", "USR2"] {
        second.signal(name);
    }
    // The kernel, the shell and the session each send something.
    for name in ["HUP", "HUP", "CONT", "TERM"] {
        second.signal(name);
    }
    let mut ended = None;
    wait("it ends", || {
        ended = second.child.try_wait().unwrap();
        ended.is_some()
    });
    assert_eq!(ended.unwrap().code(), Some(0), "{}", second.read_log());
    assert!(second.read_log().contains("left the ring\""), "{}", second.read_log());
    for key in 0..20 {
        assert_eq!(first.run_cli(&["get", &format!("k{key}")]), (Some(0), "v\n".to_owned()));
    }
}

/// A ring of two needs both nodes, and a timeout does not prove that one is dead. A new process at its
/// address does.
#[test]
fn either_node_of_a_ring_of_two_can_be_killed_and_started_again_at_its_address() {
    let first = Node::start(9, 9, "");
    let second = Node::start(10, 9, "");
    wait("both are members", || first.run_cli(&["status"]).1.starts_with("2 nodes"));
    assert_eq!(first.run_cli(&["put", "k", "v"]).0, Some(0));
    let serves = |node: &Node| {
        wait("the other one serves", || node.is_ready());
        assert_eq!(node.run_cli(&["get", "k"]).1, "v\n", "{}", node.read_log());
    };
    drop(second);
    let second = Node::start(10, 9, "");
    serves(&first);
    drop(first);
    let _first = Node::start(9, 10, "");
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
    let (public, first) = (address(20), Node::published(7, 20, 20));
    pass_on((public, 24195), (first.ip, 14195));
    pass_on((public, 28000), (first.ip, 8000));
    wait("it is ready", || first.is_ready());
    let second = Node::published(8, 21, 20);
    pass_on((address(21), 24195), (second.ip, 14195));
    pass_on((address(21), 28000), (second.ip, 8000));
    wait("both are members", || first.run_cli(&["status"]).1.starts_with("2 nodes"));
    let members = first.run_cli(&["members"]).1;
    for advertised_addr in
        [format!("{public}:24195"), format!("{public}:28000"), format!("{}:28000", address(21))]
    {
        assert!(members.contains(&advertised_addr), "{advertised_addr}: {members}");
    }
    assert_eq!(second.run_cli(&["put", "k", "v"]).0, Some(0));
    assert_eq!(first.run_cli(&["get", "k"]).1, "v\n");
}

#[test]
fn nohup_keeps_a_node_and_a_ring_of_one_ends_without_a_warning() {
    let mut node = Node::start(4, 4, "trap '' HUP;");
    node.signal("HUP");
    std::thread::sleep(Duration::from_millis(500));
    assert!(node.child.try_wait().unwrap().is_none(), "{}", node.read_log());
    node.signal("TERM");
    assert_eq!(node.child.wait().unwrap().code(), Some(0));
    let printed = node.read_log();
    assert!(
        printed.contains("the last node of its ring has ended") && !printed.contains("WARN"),
        "{printed}"
    );
}

#[test]
fn running_out_of_file_descriptors_logs_few_lines_and_the_node_recovers() {
    let node = Node::start(5, 5, "ulimit -n 32;");
    let before = node.read_log().lines().count();
    let clients: Vec<TcpStream> = (0..100).filter_map(|_| TcpStream::connect((node.ip, 8000)).ok()).collect();
    std::thread::sleep(Duration::from_secs(3));
    let printed = node.read_log();
    let lines = printed.lines().count() - before;
    assert!((1..=20).contains(&lines), "{lines} lines: {printed}");
    drop(clients);
    wait("it is ready again", || node.is_ready());
}

#[test]
fn exit_codes_reflect_the_operation_even_if_output_fails() {
    let node = Node::start(6, 6, "");
    let full = || Stdio::from(File::options().write(true).open("/dev/full").unwrap());
    let closed = || Stdio::from(std::io::pipe().unwrap().1);
    let run = |args: &[&str], out: Stdio, err: Stdio| {
        let mut command = kvnode();
        command.args(args).env("KVNODE_ENDPOINT", node.ip.to_string()).stdout(out).stderr(err);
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
    let (ip, mut command) = (address(75), kvnode());
    command.args(["--listen", &ip.to_string(), "--join", &ip.to_string(), "--log", "debug"]);
    let child = command.stdout(Stdio::null()).stderr(std::os::fd::OwnedFd::from(log)).spawn().unwrap();
    let node = Node { child, ip, log: PathBuf::new() };
    wait("the node is ready", || node.is_ready());
    // The event loop logs this connection before it responds.
    let mut non_peer = TcpStream::connect((ip, 14195)).unwrap();
    non_peer.set_read_timeout(Some(TIMEOUT)).unwrap();
    non_peer.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
    non_peer.read_exact(&mut [0]).unwrap();
    assert_eq!(node.run_cli(&["put", "k", "v"]).0, Some(0));
}
