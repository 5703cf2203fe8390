//! Runs the command of `lock` and `register`, and controls its whole process tree.
//!
//! ```text
//! supervisor (kvnode lock) ── guard (kvnode guard) ── command ── descendants
//! ```
//!
//! The supervisor talks to the ring and receives the user's signals. The guard is a separate process that
//! does nothing but watch the tree, so it still works when the supervisor is killed, suspended or blocked.
//!
//! Invariants:
//! 1. The guard is a child subreaper, so no descendant leaves the tree by `setsid` or by a double fork.
//! 2. If the supervisor dies, the guard kills the tree. If the guard dies, the supervisor, also a subreaper,
//!    kills it. If both die at once, the kernel kills the command itself, but not its descendants.
//! 3. The tree is gone by its [`Deadline`], whether or not the supervisor runs.
//! 4. [`Progress::Finished`] is reported only when no process of the tree is left.
//! 5. The command inherits no variable that holds one of a node's secrets.
//!
//! That holds on Linux. Elsewhere there are no subreapers, and the tree lacks the orphans that
//! [`platform::Descendants`] loses.
//!
//! Source: prctl(2) on `PR_SET_CHILD_SUBREAPER` and `PR_SET_PDEATHSIG`; credentials(7) on process groups.

mod control;
mod exec;
mod guard;
mod signals;
mod tree;

pub(super) use control::Deadline;
pub(super) use exec::RunUnder;
pub(super) use guard::{GRACE, Guard};

use crate::output::print_stderr;
use control::{Channel, GuardCommand, GuardEvent};
use errors::{Diagnostic, Exit};
use exec::{cannot_run, this_program};
use rustix::process::{Pid, Signal};
use signals::Signals;
use std::ffi::OsString;
use std::io;
use tokio::signal::unix::{self, SignalKind};
use tree::Tree;

/// The exit code of a command that was ended by SIGKILL.
const KILLED: u8 = 128 + 9;

/// The variables that hold a node's secrets, or those of flags. Those that only name a file are passed on,
/// because the file's mode protects it.
const NODE_SECRETS: [&str; 4] =
    ["KVNODE_SECRET", "KVNODE_ROOT_TOKEN", "KVNODE_ERLANG_COOKIE", crate::secret_arguments::VARIABLE];

/// Who receives a forwarded SIGHUP, SIGINT, SIGQUIT or SIGTERM. Other signals go to the command alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Forward {
    /// The command alone: a server manages its own workers.
    ToCommand,
    /// The command's process group: a shell script does not pass signals on.
    ToGroup,
}

/// What happened to a running command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// The command was sent SIGTERM, or has exited. Processes may still be running.
    Stopping,
    /// The whole tree is gone. This is the command's exit status.
    Finished(Exit),
}

/// A command under supervision. Dropping it makes the guard kill the tree.
#[derive(Debug)]
pub(super) struct Running {
    guard: Channel,
    signals: Signals,
    child_exits: unix::Signal,
    tree: Tree,
    forward: Forward,
    exit_code: Option<u8>,
    has_expired: bool,
}

impl Running {
    /// Starts a command with `variables` added to its environment, and with the variables `withheld` removed
    /// from it.
    pub(super) fn start(
        command: &[OsString],
        variables: &[(&str, String)],
        withheld: &[&str],
        forward: Forward,
        deadline: Option<Deadline>,
    ) -> Result<Running, Diagnostic> {
        let start = || -> io::Result<Running> {
            let (signals, child_exits) = (Signals::new()?, unix::signal(SignalKind::child())?);
            let tree = Tree::adopt()?;
            let (guard, guard_stdin) = Channel::open()?;
            guard.send(&GuardCommand::Deadline(deadline));
            let mut process = this_program()?;
            process.args(["guard", "--"]).args(command).stdin(guard_stdin);
            for name in NODE_SECRETS.iter().chain(withheld) {
                process.env_remove(name);
            }
            process.envs(variables.iter().map(|(name, value)| (name, value))).spawn()?;
            Ok(Running { guard, signals, child_exits, tree, forward, exit_code: None, has_expired: false })
        };
        start().map_err(|e| cannot_run(command, &e))
    }

    /// Replaces the deadline.
    pub(super) fn extend(&self, deadline: Deadline) {
        self.guard.send(&GuardCommand::Deadline(Some(deadline)));
    }

    /// Whether the guard stopped the command because of its deadline.
    pub(super) fn has_expired(&self) -> bool {
        self.has_expired
    }

    /// Forwards signals and reaps orphans until something happens. Cancel safe.
    pub(super) async fn next(&mut self) -> Progress {
        loop {
            tokio::select! {
                biased;
                event = self.guard.receive() => match event {
                    Some(GuardEvent::Started(pid)) => {
                        if let Some(command) = Pid::from_raw(pid) {
                            self.tree.follow(command);
                        }
                    }
                    Some(GuardEvent::Exited(code)) => {
                        self.exit_code = Some(code);
                        return Progress::Stopping;
                    }
                    Some(GuardEvent::Expired) => self.has_expired = true,
                    Some(GuardEvent::Warning(text)) => print_stderr(text),
                    Some(GuardEvent::Finished) => return Progress::Finished(self.exit()),
                    // The guard has died (invariant 2).
                    None => {
                        self.tree.kill().await;
                        return Progress::Finished(self.exit());
                    }
                },
                number = self.signals.next() => {
                    let is_stop = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM].map(Signal::as_raw);
                    let to_group = self.forward == Forward::ToGroup && is_stop.contains(&number);
                    self.guard.send(&GuardCommand::Signal { number, to_group });
                    if number == Signal::TERM.as_raw() {
                        return Progress::Stopping;
                    }
                }
                // As PID 1 this process also inherits orphans from outside the tree, such as those of
                // `docker exec`.
                _ = self.child_exits.recv() => drop(tree::reap(|_, _| ())),
            }
        }
    }

    /// Waits until the whole tree is gone. Cancel safe.
    pub(super) async fn finish(&mut self) -> Exit {
        loop {
            if let Progress::Finished(exit) = self.next().await {
                return exit;
            }
        }
    }

    /// Stops the tree with SIGTERM, and with SIGKILL after [`GRACE`].
    pub(super) async fn stop(mut self) {
        self.guard.send(&GuardCommand::Stop);
        self.finish().await;
    }

    /// Kills the tree at once, without relying on the guard.
    pub(super) async fn kill(mut self) {
        self.tree.kill().await;
    }

    fn exit(&self) -> Exit {
        Exit::Command(self.exit_code.unwrap_or(KILLED))
    }
}
