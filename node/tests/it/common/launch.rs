//! Presets of the harness's [`Ring`] for this package's own build of `kvnode`. Every failure is a panic.

use harness::Ring;
use harness::address::{address, addresses};
use harness::http::{Headers, Response, request};
use harness::poll::{block_on, ensure, until};
use harness::process::{Node, io_threads_setting};
use harness::ring::builder::Builder;
use harness::ring::builder::past::History;
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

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

/// Like [`wait`], and lets the other tasks of the test's runtime run.
pub(crate) async fn eventually(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition().await {
        assert!(Instant::now() < deadline, "{what}: not within {TIMEOUT:?}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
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

/// Nodes at these addresses, whose ring has 16 partitions.
pub(crate) fn nodes_at(ips: &[Ipv4Addr]) -> Builder {
    let env = [("WIRE_TEST_PARTITIONS", "16"), ("KVNODE_MAX_MEMORY", "1GiB")];
    Ring::at(ips).command(kvnode).env(&env).timeout(TIMEOUT)
}

/// The same for a ring that has no predecessor, so that its first node serves without a probation.
/// `WIRE_TEST_RING_HISTORY` gives it a past.
pub(crate) fn new_ring_at(ips: &[Ipv4Addr]) -> Builder {
    nodes_at(ips).env(&[("WIRE_TEST_SKIP_PROBATION", "1")]).history(History::selected().unwrap())
}

/// Starts a node at `ip`, with these join addresses and further flags. It does not wait.
pub(crate) fn spawn(ip: Ipv4Addr, join: &[Ipv4Addr], flags: &[&str]) -> Node {
    nodes_at(&[ip]).flags(flags).spawn_joining(0, join).unwrap()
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

/// The same with further flags, in which `{ip}` stands for the node's address.
pub(crate) fn node_with(flags: &[&str]) -> Node {
    new_ring_at(&[address()]).flags(flags).start_node().unwrap()
}

/// The same, started by a shell that first runs `script`.
pub(crate) fn node_after(script: &'static str) -> Node {
    new_ring_at(&[address()]).command(move || kvnode_after(script)).start_node().unwrap()
}

/// A ready ring of one that never has a history, for a test that relies on its first revisions or its 16
/// partitions.
pub(crate) fn node_without_history() -> Node {
    // Joining a shared log would take an index, and so a revision, at a moment that the test cannot know.
    let env = [("WIRE_TEST_SMALL_VERSIONS", "1"), ("KVNODE_SHARED_LOGS", "false")];
    new_ring_at(&[address()]).history(None).env(&env).start_node().unwrap()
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
    let nodes = new_ring_at(&addresses::<N>()).start_nodes().unwrap();
    wait_fully_replicated(&nodes);
    nodes.try_into().unwrap()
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
    fn http(&self, method: &str, path: &str, headers: Headers<'_>, body: &str) -> Response;

    /// `None` if the node does not respond within two seconds.
    fn http_get(&self, path: &str) -> Option<Response>;

    /// The exit code and standard output of a client command.
    fn run_cli(&self, args: &[&str]) -> (Option<i32>, String);
}

impl Requests for Node {
    fn http(&self, method: &str, path: &str, headers: Headers<'_>, body: &str) -> Response {
        block_on(request(self.client_addr(), method, path, headers, body)).unwrap()
    }

    fn http_get(&self, path: &str) -> Option<Response> {
        let request = request(self.client_addr(), "GET", path, &[], "");
        block_on(async { tokio::time::timeout(Duration::from_secs(2), request).await.ok()?.ok() })
    }

    fn run_cli(&self, args: &[&str]) -> (Option<i32>, String) {
        let out = kvnode().args(args).env("KVNODE_ENDPOINT", self.ip().to_string()).output().unwrap();
        (out.status.code(), String::from_utf8_lossy(&out.stdout).into_owned())
    }
}
