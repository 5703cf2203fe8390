//! One running node: usually a process, or else threads of the test or a container.

use crate::binary::{kvnode, scratch};
use crate::daemon::{self, Daemon};
use crate::docker::Container;
use crate::http;
use crate::in_process::InProcess;
use crate::poll::{ensure, until};
use crate::{Res, grpc};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The overlay port.
pub const OVERLAY_PORT: u16 = 14195;
/// The client port.
pub const CLIENT_PORT: u16 = 8000;
/// The timeout for a started node to become a ready member.
pub const READY_WITHIN: Duration = Duration::from_secs(20);

/// Variables without the `KVNODE_` prefix that a node must not inherit from the test's environment.
const SETTINGS: [&str; 2] = ["LISTEN_ADDRESS", "JOIN_IP"];

/// A running node. Dropping it kills it.
#[derive(Debug)]
pub struct Node {
    runner: Runner,
    ip: Ipv4Addr,
    _data: Option<Arc<TempDir>>,
}

#[derive(Debug)]
enum Runner {
    Process(Daemon),
    InProcess { _threads: InProcess },
    Container(Container),
}

/// A command for the program without any setting from the tests' own environment.
pub fn bare_command() -> Res<Command> {
    let mut command = without_settings(Command::new(kvnode()?));
    command.envs(io_threads_setting());
    Ok(command)
}

pub(crate) fn without_settings(mut command: Command) -> Command {
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy().into_owned();
        if name.starts_with("KVNODE_") || name.starts_with("AWS_") || SETTINGS.contains(&name.as_str()) {
            command.env_remove(name);
        }
    }
    // Tests reuse addresses, so their nodes must not find the members file of an earlier one.
    command.env("XDG_STATE_HOME", "/dev/null");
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
    /// Starts a node that will be at `ip` without `--listen`, to test the other sources of its address.
    pub fn spawn_without_listen(ip: Ipv4Addr, args: &[&str], env: &[(&str, &str)]) -> Res<Node> {
        Node::spawn(bare_command()?.args(args).envs(env.iter().copied()).stdin(Stdio::null()), ip)
    }

    /// Starts a command that becomes a node at `ip`. Its output goes to a file in the scratch directory
    /// `logs`.
    pub fn spawn(command: &mut Command, ip: Ipv4Addr) -> Res<Node> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let log = scratch("logs")?.join(format!("{}-{number:03}-{ip}.log", std::process::id()));
        Ok(Node { runner: Runner::Process(Daemon::with_log(log, command)?), ip, _data: None })
    }

    pub(crate) fn in_process(threads: InProcess, ip: Ipv4Addr) -> Node {
        Node { runner: Runner::InProcess { _threads: threads }, ip, _data: None }
    }

    pub(crate) fn in_container(container: Container, ip: Ipv4Addr) -> Node {
        Node { runner: Runner::Container(container), ip, _data: None }
    }

    /// Keeps a temporary directory until the node has been killed.
    pub(crate) fn keeping(self, data: Option<Arc<TempDir>>) -> Node {
        Node { _data: data, ..self }
    }

    /// The container of a node that runs in one.
    pub fn container(&mut self) -> &mut Container {
        let Runner::Container(container) = &mut self.runner else { panic!("{} is no container", self.ip) };
        container
    }

    /// Its overlay address.
    pub fn ip(&self) -> Ipv4Addr {
        self.ip
    }

    /// The node's client address.
    pub fn client_addr(&self) -> SocketAddr {
        match &self.runner {
            Runner::Container(container) => container.client_addr,
            Runner::Process(_) | Runner::InProcess { .. } => SocketAddr::from((self.ip, CLIENT_PORT)),
        }
    }

    /// The node's client address as a string.
    pub fn endpoint(&self) -> String {
        self.client_addr().to_string()
    }

    /// The id of a node that is a process.
    pub fn pid(&self) -> u32 {
        let Runner::Process(process) = &self.runner else { panic!("{} is no process", self.ip) };
        process.pid()
    }

    /// The node's output so far.
    pub fn log(&self) -> String {
        match &self.runner {
            Runner::Process(process) => process.log(),
            Runner::InProcess { .. } => String::new(),
            Runner::Container(container) => container.log(),
        }
    }

    /// The exit status, if the process has exited.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        let Runner::Process(process) = &mut self.runner else { return None };
        process.ended()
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

    /// The same, with the reason if it does not.
    pub fn check_ready(&self) -> Res<()> {
        let (status, body) = http::get(self.client_addr(), "/readyz?verbose")?;
        ensure(status == 200, || format!("/readyz says {status}: {body}"))
    }

    /// Waits until the node's output contains `part`.
    pub fn wait_log(&self, part: &str, limit: Duration) -> Res<()> {
        until(&format!("{} logs {part:?}", self.ip), limit, || {
            ensure(self.log().contains(part), || self.log())
        })
    }

    /// Waits until `/readyz` passes.
    pub fn wait_ready(&mut self) -> Res<()> {
        until(&format!("{} is ready", self.ip), READY_WITHIN, || {
            if let Some(status) = self.ended() {
                return Err(format!("it ended: {status}; its output:\n{}", self.log()));
            }
            self.check_ready()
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
        daemon::signal(name, &[self.pid()])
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

    /// Kills it, and waits until it has ended.
    pub fn kill(self) -> Res<()> {
        match self.runner {
            Runner::Process(mut process) => process.kill(),
            Runner::InProcess { .. } => Ok(()),
            Runner::Container(container) => container.kill(),
        }
    }
}
