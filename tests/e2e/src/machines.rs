//! Simulated machines, plain or with a Docker engine or systemd, created by `tests/machines`. They share an
//! isolated network and consist of namespaces, which the kernel removes with everything in them.

use crate::Res;
use crate::binary::workspace;
use crate::poll::{ensure, until};
use std::fs::File;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Generous, because a restarted engine first waits for the other engines.
const STARTS_WITHIN: Duration = Duration::from_mins(1);
const LOG_LINES: usize = 10;

fn log_path(address: Ipv4Addr) -> String {
    format!("/run/{address}.log")
}

fn script() -> Command {
    Command::new(workspace().join("tests").join("machines"))
}

/// A command that runs its arguments on the machine that has this process id.
pub(crate) fn enter(pid: u32) -> Command {
    let mut command = script();
    command.args(["on", &pid.to_string()]);
    command
}

/// Runs `command` and returns its output.
fn output(command: &mut Command, what: &str) -> Res<String> {
    let out = command.output().map_err(|e| format!("cannot run {what}: {e}"))?;
    let text = |b: &[u8]| String::from_utf8_lossy(b).trim().to_owned();
    if out.status.success() {
        return Ok(text(&out.stdout));
    }
    Err(format!("{what} ended with {}: {} {}", out.status, text(&out.stdout), text(&out.stderr)))
}

/// Why a test cannot have a private network here, if it cannot.
pub fn network_missing() -> Option<String> {
    missing("true")
}

/// Why machines with a Docker engine cannot run here, if they cannot.
pub fn engine_missing() -> Option<String> {
    missing("dockerd --version && docker --version && iptables --version")
}

/// Why machines with systemd cannot run here, if they cannot.
pub fn systemd_missing() -> Option<String> {
    missing("test -x /lib/systemd/systemd && dpkg-deb --version")
}

fn missing(programs: &str) -> Option<String> {
    let probe = format!("ip link add eth0 type veth && {programs}");
    let tried = output(script().args(["network", "sh", "-c", &probe]), &probe);
    tried.err().map(|e| format!("no machines of namespaces (they need root): {e}"))
}

/// A command that runs `program` inside a new private network, in which machines can be started.
pub fn in_private_network(program: &Path) -> Command {
    let mut command = script();
    command.arg("network").arg(program);
    command
}

/// Whether this process runs in such a network.
pub fn is_in_private_network() -> bool {
    std::env::var("MACHINES").is_ok_and(|name| name.starts_with("kvnode-machines-"))
}

/// A running machine. Dropping it acts like a power failure: the disk is kept.
#[derive(Debug)]
pub struct Machine {
    process: Child,
    address: Ipv4Addr,
}

impl Machine {
    /// Starts the machine at 10.77.0.`last` without any program, and waits until it is on the network.
    pub fn plain(last: u8) -> Res<Machine> {
        let machine = Machine::start("plain", last, &[])?;
        until("the machine has started", STARTS_WITHIN, || {
            ensure(machine.run(&["hostname"])? == format!("machine-{last}"), || machine.log_tail())
        })?;
        Ok(machine)
    }

    /// Starts the machine at 10.77.0.`last` with a Docker engine. A restarted machine keeps its disk.
    pub fn with_engine(last: u8) -> Res<Machine> {
        Machine::start("engine", last, &[])
    }

    /// Starts the one at 10.77.0.`last` with systemd and a copy of this machine's files; it sees `folder` as
    /// `/srv`.
    pub fn with_systemd(last: u8, folder: &Path) -> Res<Machine> {
        Machine::start("systemd", last, &[&folder.to_string_lossy()])
    }

    fn start(kind: &str, last: u8, further: &[&str]) -> Res<Machine> {
        let address = Ipv4Addr::new(10, 77, 0, last);
        let log = File::create(log_path(address)).map_err(|e| format!("no log: {e}"))?;
        let process = script()
            .args([kind, &address.to_string()])
            .args(further)
            .stdin(Stdio::null())
            .stdout(log.try_clone().map_err(|e| format!("no log: {e}"))?)
            .stderr(log)
            .spawn()
            .map_err(|e| format!("cannot start a machine: {e}"))?;
        Ok(Machine { process, address })
    }

    /// Waits until its engine answers.
    pub fn wait_engine(&self) -> Res<()> {
        self.wait(&["docker", "version", "--format", "{{.Server.Version}}"])
    }

    /// Waits until systemd has finished booting.
    pub fn wait_booted(&self) -> Res<()> {
        self.wait(&["systemctl", "is-active", "multi-user.target"])
    }

    fn wait(&self, command: &[&str]) -> Res<()> {
        until(&format!("{} has started", self.address), STARTS_WITHIN, || self.run(command).map(|_| ()))
            .map_err(|why| format!("{why}\n{}", self.log_tail()))
    }

    /// The last lines that its engine or systemd printed. The log itself disappears with the network.
    pub fn log_tail(&self) -> String {
        let log = std::fs::read_to_string(log_path(self.address)).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        format!("the log of {}:\n{}", self.address, lines[lines.len().saturating_sub(LOG_LINES)..].join("\n"))
    }

    /// Its address.
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// Its IP address.
    pub fn ip(&self) -> Ipv4Addr {
        self.address
    }

    /// The id of the process that has its namespaces.
    pub(crate) fn pid(&self) -> u32 {
        self.process.id()
    }

    /// The client address of a node on this machine.
    pub fn endpoint(&self) -> String {
        format!("{}:8000", self.address)
    }

    /// Runs a command there and returns its output.
    pub fn run(&self, words: &[&str]) -> Res<String> {
        let what = format!("{} at {}", words.join(" "), self.address);
        output(enter(self.pid()).args(words), &what)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
