//! Starts this package's own build of `kvnode` as nodes of the shared harness. Every failure is a panic.

use super::http1;
use harness::address::address;
use harness::poll::{ensure, until};
use harness::process::{Node, io_threads_setting};
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};
use std::time::Duration;

/// The timeout of each wait.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(40);

/// Waits until `get` succeeds. The panic at a timeout has its last error.
#[track_caller]
pub(crate) fn wait_for<T>(what: &str, get: impl FnMut() -> Result<T, String>) -> T {
    match until(what, TIMEOUT, get) {
        Ok(got) => got,
        Err(why) => panic!("{why}"),
    }
}

#[track_caller]
pub(crate) fn wait(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for(what, || ensure(condition(), String::new));
}

/// The program, with an empty environment.
pub(crate) fn kvnode() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kvnode"));
    command.env_clear().envs(io_threads_setting()).stdin(Stdio::null());
    command
}

/// The same, started by a shell that first runs `script`.
pub(crate) fn kvnode_after(script: &str) -> Command {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", &format!("{script}; exec \"$0\" \"$@\""), env!("CARGO_BIN_EXE_kvnode")]);
    command.env_clear().envs(io_threads_setting()).stdin(Stdio::null());
    command
}

/// Starts `program` as a node at `ip`, with these join addresses and further flags. It does not wait.
pub(crate) fn spawn_program(mut program: Command, ip: Ipv4Addr, join: &[Ipv4Addr], flags: &[&str]) -> Node {
    program.args(["--listen", &ip.to_string()]).args(flags);
    if !join.is_empty() {
        program.args(["--join", &join.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")]);
    }
    if !flags.contains(&"--max-memory") {
        program.args(["--max-memory", "1GiB"]);
    }
    Node::spawn(&mut program, ip).unwrap()
}

/// The same with [`kvnode`].
pub(crate) fn spawn(ip: Ipv4Addr, join: &[Ipv4Addr], flags: &[&str]) -> Node {
    spawn_program(kvnode(), ip, join, flags)
}

/// Waits until a node is ready.
pub(crate) fn ready(node: Node) -> Node {
    wait_for("the node is ready", || ensure(node.is_ready(), || node.log()));
    node
}

/// A ready node at `ip`. It creates a ring if `join` is its own address.
pub(crate) fn node_at(ip: Ipv4Addr, join: Ipv4Addr) -> Node {
    ready(spawn(ip, &[join], &[]))
}

/// A ready ring of one.
pub(crate) fn node() -> Node {
    node_with(&[])
}

/// The same with further flags.
pub(crate) fn node_with(flags: &[&str]) -> Node {
    let ip = address();
    ready(spawn(ip, &[ip], flags))
}

/// The same, started by a shell that first runs `script`.
pub(crate) fn node_after(script: &str) -> Node {
    let ip = address();
    ready(spawn_program(kvnode_after(script), ip, &[ip], &[]))
}

/// A further ready node in the ring of `member`.
pub(crate) fn joining(member: &Node) -> Node {
    node_at(address(), member.ip())
}

/// Kills a ring of one, and starts an empty one at its address.
pub(crate) fn recreate(node: Node) -> Node {
    let ip = node.ip();
    drop(node);
    node_at(ip, ip)
}

/// A fully replicated ring.
pub(crate) fn ring<const N: usize>() -> [Node; N] {
    let mut first = None;
    let nodes = std::array::from_fn(|_| {
        let ip = address();
        node_at(ip, *first.get_or_insert(ip))
    });
    wait_fully_replicated(&nodes);
    nodes
}

/// Waits until the first node counts all of them, and has no finding.
pub(crate) fn wait_fully_replicated(nodes: &[Node]) {
    wait_for("the ring is fully replicated", || {
        let (code, status) = nodes[0].run_cli(&["status"]);
        ensure(code == Some(0) && status.starts_with(&format!("{} node", nodes.len())), || status)
    });
}

/// The value of `--endpoint` for these nodes.
pub(crate) fn endpoints(nodes: &[Node]) -> String {
    nodes.iter().map(|node| node.ip().to_string()).collect::<Vec<_>>().join(",")
}

/// Requests to a node that also work inside an asynchronous test.
pub(crate) trait Requests {
    /// `None` if the node does not respond within two seconds.
    fn http_get(&self, path: &str) -> Option<http1::Response>;

    /// The exit code and standard output of a client command.
    fn run_cli(&self, args: &[&str]) -> (Option<i32>, String);
}

impl Requests for Node {
    fn http_get(&self, path: &str) -> Option<http1::Response> {
        let request = http1::request(self.client_addr(), "GET", path, &[], "");
        http1::block_on(async { tokio::time::timeout(Duration::from_secs(2), request).await.ok()?.ok() })
    }

    fn run_cli(&self, args: &[&str]) -> (Option<i32>, String) {
        let out = kvnode().args(args).env("KVNODE_ENDPOINT", self.ip().to_string()).output().unwrap();
        (out.status.code(), String::from_utf8_lossy(&out.stdout).into_owned())
    }
}
