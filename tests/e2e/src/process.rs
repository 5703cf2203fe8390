//! One node as a process of this machine.

use crate::address::loopback;
use crate::binary::{kvnode, scratch};
use crate::http;
use crate::poll::{ensure, until};
use crate::{Res, grpc};
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// The overlay port.
pub const OVERLAY_PORT: u16 = 14195;
/// The client port.
pub const CLIENT_PORT: u16 = 8000;
/// The timeout for a started node to become a ready member.
pub const READY_WITHIN: Duration = Duration::from_secs(20);

/// Variables without the `KVNODE_` prefix that a node must not inherit from the test's environment.
const SETTINGS: [&str; 2] = ["LISTEN_ADDRESS", "JOIN_IP"];

/// A running node. Dropping it kills the process.
#[derive(Debug)]
pub struct Node {
    child: Child,
    ip: Ipv4Addr,
    log: PathBuf,
}

/// A command for the program without any setting from the tests' own environment.
pub fn bare_command() -> Res<Command> {
    kvnode().map(command_of)
}

fn command_of(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy().into_owned();
        if name.starts_with("KVNODE_") || SETTINGS.contains(&name.as_str()) {
            command.env_remove(name);
        }
    }
    // Earlier releases do not have the setting.
    if kvnode().is_ok_and(|tested| tested == program) {
        command.envs(io_threads_setting());
    }
    command
}

/// The number of IO threads that `WIRE_TEST_IO_THREADS` asks all nodes to have.
pub fn io_threads() -> Option<usize> {
    std::env::var("WIRE_TEST_IO_THREADS").ok()?.parse().ok()
}

/// The variable that gives a node that number.
pub fn io_threads_setting() -> Option<(&'static str, String)> {
    io_threads().map(|count| ("KVNODE_IO_THREADS", count.to_string()))
}

/// Checks that the node's ports are free. Another listener would answer in the node's place.
pub fn ensure_free(ip: Ipv4Addr) -> Res<()> {
    for port in [OVERLAY_PORT, CLIENT_PORT] {
        if TcpStream::connect((ip, port)).is_ok() {
            return Err(format!("something else listens at {ip}:{port}; stop it and test again"));
        }
    }
    Ok(())
}

impl Node {
    /// Starts a node on `ip` that joins at `join`; the first node of a ring joins at itself.
    pub fn start(ip: Ipv4Addr, join: Ipv4Addr) -> Res<Node> {
        ensure_free(ip)?;
        Node::start_with(ip, &["--listen", &ip.to_string(), "--join", &join.to_string()], &[])
    }

    /// Starts a node that will be at `ip`, with these arguments and variables.
    pub fn start_with(ip: Ipv4Addr, args: &[&str], env: &[(&str, &str)]) -> Res<Node> {
        Node::start_program(kvnode()?, ip, args, env)
    }

    /// The same with another program than the one under test.
    pub fn start_program(program: &Path, ip: Ipv4Addr, args: &[&str], env: &[(&str, &str)]) -> Res<Node> {
        Node::spawn(command_of(program).args(args).envs(env.iter().copied()).stdin(Stdio::null()), ip)
    }

    /// Starts a command that becomes a node at `ip`. Its output goes to a file in the scratch directory `logs`.
    pub fn spawn(command: &mut Command, ip: Ipv4Addr) -> Res<Node> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let log = scratch("logs")?.join(format!("{}-{number:03}-{ip}.log", std::process::id()));
        let file = File::create(&log).map_err(|e| format!("cannot write {}: {e}", log.display()))?;
        let second = file.try_clone().map_err(|e| format!("cannot write {}: {e}", log.display()))?;
        let child = command
            .stdout(file)
            .stderr(second)
            .spawn()
            .map_err(|e| format!("cannot start the node at {ip}: {e}"))?;
        Ok(Node { child, ip, log })
    }

    /// Its overlay address.
    pub fn ip(&self) -> Ipv4Addr {
        self.ip
    }

    /// The node's client address.
    pub fn client_addr(&self) -> SocketAddr {
        SocketAddr::from((self.ip, CLIENT_PORT))
    }

    /// The node's client address as a string.
    pub fn endpoint(&self) -> String {
        self.client_addr().to_string()
    }

    /// The process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The node's output so far.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// The exit status, if the process has exited.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// The resident set size of the process.
    pub fn resident_mib(&self) -> Res<u64> {
        self.status_mib("VmRSS:")
    }

    /// The most that this has been.
    pub fn peak_resident_mib(&self) -> Res<u64> {
        self.status_mib("VmHWM:")
    }

    fn status_mib(&self, name: &str) -> Res<u64> {
        let path = format!("/proc/{}/status", self.pid());
        let status = std::fs::read_to_string(&path).map_err(|e| format!("cannot read {path}: {e}"))?;
        let field = status.lines().find_map(|line| line.strip_prefix(name));
        let kib = field.and_then(|field| field.trim().strip_suffix(" kB")?.parse::<u64>().ok());
        kib.map(|kib| kib >> 10).ok_or_else(|| format!("{path} has no resident set size"))
    }

    /// Whether `/readyz` passes now.
    pub fn is_ready(&self) -> bool {
        matches!(http::get(self.client_addr(), "/readyz"), Ok((200, _)))
    }

    /// Waits until the node's output contains `part`.
    pub fn wait_log(&self, part: &str, limit: Duration) -> Res<()> {
        until(&format!("{} logs {part:?}", self.ip), limit, || {
            ensure(self.log().contains(part), || self.log())
        })
    }

    /// Waits until `/readyz` passes.
    pub fn wait_ready(&mut self) -> Res<()> {
        let addr = self.client_addr();
        until(&format!("{} is ready", self.ip), READY_WITHIN, || {
            if let Some(status) = self.ended() {
                return Err(format!("it ended: {status}; its output:\n{}", self.log()));
            }
            match http::get(addr, "/readyz?verbose")? {
                (200, _) => Ok(()),
                (status, body) => Err(format!("/readyz says {status}: {body}")),
            }
        })
    }

    /// Waits until it counts `n` live members.
    pub fn wait_members(&self, n: usize, limit: Duration) -> Res<()> {
        until(&format!("{} sees {n} members", self.ip), limit, || grpc::sees_members(&self.endpoint(), n))
    }

    /// Waits until it sees that any one node may be lost.
    pub fn wait_fully_replicated(&self) -> Res<()> {
        until("full replication", READY_WITHIN, || grpc::sees_fully_replicated(&self.endpoint()))
    }

    /// Sends it a signal by name.
    pub fn signal(&self, name: &str) -> Res<()> {
        // std can only send SIGKILL, and every Linux has the `kill` command.
        let status = Command::new("kill")
            .args(["-s", name, &self.pid().to_string()])
            .status()
            .map_err(|e| format!("cannot run kill: {e}"))?;
        if status.success() { Ok(()) } else { Err(format!("kill -s {name} failed: {status}")) }
    }

    /// Waits until the process exits. Returns the exit status and how long the wait took.
    pub fn wait_exit(&mut self, limit: Duration) -> Res<(ExitStatus, Duration)> {
        let started = Instant::now();
        let status = until(&format!("{} ends", self.ip), limit, || {
            self.ended().ok_or_else(|| format!("it still runs; its output:\n{}", self.log()))
        })?;
        Ok((status, started.elapsed()))
    }

    /// Asks it to leave, and checks that it does so cleanly and in time.
    pub fn leave(mut self) -> Res<Duration> {
        self.signal("TERM")?;
        let (status, took) = self.wait_exit(Duration::from_secs(10))?;
        match status.code() {
            Some(0) => Ok(took),
            _ => Err(format!("{} ended with {status} instead of 0; its output:\n{}", self.ip, self.log())),
        }
    }

    /// Kills the process with SIGKILL.
    pub fn kill(mut self) -> Res<()> {
        self.child.kill().map_err(|e| format!("cannot kill {}: {e}", self.ip))?;
        self.child.wait().map(|_| ()).map_err(|e| format!("cannot wait for {}: {e}", self.ip))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Starts `n` nodes at addresses from .2 upward and waits until all are ready members. With three or more
/// nodes it also waits until the ring tolerates one failure.
pub fn start_ring(n: u8) -> Res<Vec<Node>> {
    start_ring_with(n, &[])
}

/// The same with these variables in each node's environment. `{ip}` in a value stands for the node's address.
pub fn start_ring_with(n: u8, env: &[(&str, &str)]) -> Res<Vec<Node>> {
    start_ring_of(kvnode()?, 2..2 + n, env)
}

/// A ring of this program, at the addresses with these last octets.
pub fn start_ring_of(program: &Path, last_octets: Range<u8>, env: &[(&str, &str)]) -> Res<Vec<Node>> {
    let (mut nodes, n) = (Vec::new(), last_octets.len());
    let first = loopback(last_octets.start).to_string();
    for ip in last_octets.map(loopback) {
        ensure_free(ip)?;
        let args = ["--listen", &ip.to_string(), "--join", &first];
        let values: Vec<String> =
            env.iter().map(|(_, value)| value.replace("{ip}", &ip.to_string())).collect();
        let env: Vec<(&str, &str)> =
            env.iter().zip(&values).map(|((name, _), value)| (*name, &**value)).collect();
        nodes.push(Node::start_program(program, ip, &args, &env)?);
    }
    for node in &mut nodes {
        node.wait_ready()?;
    }
    for node in &nodes {
        node.wait_members(n, READY_WITHIN)?;
        if n >= 3 {
            node.wait_fully_replicated()?;
        }
    }
    Ok(nodes)
}
