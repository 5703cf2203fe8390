//! `guard`: the parent of a supervised command. It exits only when the command's whole process tree is gone.
//!
//! Its own parent, the *supervisor*, is the `kvnode lock` or `kvnode register` that runs the command. The
//! guard is a separate process, so that it can stop the command even if the supervisor hangs or is killed.
//! The supervisor sends it signals to forward, and a *deadline* with the times for SIGTERM and for SIGKILL,
//! or `None` for no limit.
//!
//! All times are `uptime`s. A *stray* is a process of the tree that is left although the guard has no child,
//! which happens only outside Linux.

use super::control::{Channel, Deadline, GuardCommand, GuardEvent};
use super::exec::{cannot_run, this_program};
use super::signals::{Signals, has_terminal};
use super::tree::{self, KILL_INTERVAL, Tree};
use clap::Args;
use errors::{Diagnostic, Exit};
use platform::uptime;
use rustix::process::{Pid, Signal, WaitStatus, kill_process, setpgid};
use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// The longest time between SIGTERM and SIGKILL.
pub(crate) const GRACE: Duration = Duration::from_secs(5);
/// Timers stand still while the machine is suspended, so the deadline is checked at least this often.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How often to look for processes of the tree that are not children, and so exit without a SIGCHLD.
const STRAY_INTERVAL: Duration = Duration::from_millis(100);

/// Run a command for 'lock' or 'register', which start this themselves.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvnode lock backup -- true\n  kvnode register web 10.2.1.7:80 -- true")]
pub(crate) struct Guard {
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

impl Guard {
    pub(crate) async fn run(self) -> Result<Exit, Diagnostic> {
        self.supervise().await.map(|()| Exit::Done).map_err(|e| cannot_run(&self.command, &e))
    }

    async fn supervise(&self) -> io::Result<()> {
        // Signals count only if the supervisor forwards them. Those sent here directly are discarded.
        let _signals = Signals::new()?;
        let mut child_exits = signal(SignalKind::child())?;
        // A name of its own lets it survive `killall -9 kvnode`.
        platform::set_process_name("kv-guard");
        let mut tree = Tree::adopt()?;
        let (mut supervisor, stdin) = Channel::inherit()?;
        // The command is not started if the supervisor has gone, or if its first deadline has passed.
        let Some(GuardCommand::Deadline(deadline)) = supervisor.receive().await else { return Ok(()) };
        if deadline.is_some_and(|d| d.terminate <= uptime()) {
            supervisor.send(&GuardEvent::Expired);
            return Ok(());
        }

        let mut process = this_program()?;
        // `run-under` asks the kernel to kill the command if the guard dies, and then executes it.
        process.args(["run-under", &std::process::id().to_string(), "--"]).args(&self.command).stdin(stdin);
        // At a terminal the command stays in the shell's job, so that it can read input and Ctrl-Z suspends
        // it.
        if !has_terminal() {
            process.process_group(0);
        }
        let command = Pid::from_child(&process.spawn()?);
        // This closes the guard's copy of the command's standard input.
        drop(process);
        tree.follow(command);
        supervisor.send(&GuardEvent::Started(command.as_raw_pid()));
        // The guard leaves that job, so that it is neither suspended nor killed with it.
        setpgid(None, None)?;

        let mut state = State {
            supervisor,
            tree,
            command: Some(command),
            deadline,
            kill_at: None,
            terminated: Vec::new(),
            has_only_strays: false,
        };
        let mut is_orphan = false;
        while state.reap() {
            let pause =
                state.enforce().min(if state.has_only_strays { STRAY_INTERVAL } else { Duration::MAX });
            tokio::select! {
                order = state.supervisor.receive(), if !is_orphan => match order {
                    Some(GuardCommand::Deadline(deadline)) => state.deadline = deadline,
                    Some(GuardCommand::Signal { number, to_group }) => state.forward(number, to_group),
                    Some(GuardCommand::Stop) => state.terminate(),
                    // The supervisor has died, so the tree is killed without a grace period.
                    None => (is_orphan, state.kill_at) = (true, Some(Duration::ZERO)),
                },
                // Looking for strays runs a child, whose exit would end every pause.
                _ = child_exits.recv(), if !state.has_only_strays => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
        state.supervisor.send(&GuardEvent::Finished);
        Ok(())
    }
}

#[derive(Debug)]
struct State {
    supervisor: Channel,
    tree: Tree,
    /// `None` once the command has been reaped.
    command: Option<Pid>,
    deadline: Option<Deadline>,
    /// When the grace period ends, if the tree is being stopped. It is zero once the tree is being killed.
    kill_at: Option<Duration>,
    /// Processes that have had their SIGTERM. Many programs skip their cleanup on a second one.
    terminated: Vec<Pid>,
    /// Whether processes are left, but no child.
    has_only_strays: bool,
}

impl State {
    /// Reaps children, and returns whether any process is left.
    fn reap(&mut self) -> bool {
        let has_children = tree::reap(|pid, status| {
            if self.command.take_if(|command| *command == pid).is_some() {
                self.supervisor.send(&GuardEvent::Exited(exit_code(status)));
            }
        });
        self.has_only_strays = !has_children && self.tree.has_strays();
        let is_any_left = has_children || self.has_only_strays;
        if is_any_left && self.command.is_none() && self.kill_at.is_none() {
            self.warn("the command has exited; stopping the processes that it left running".to_owned());
            self.terminate();
        }
        is_any_left
    }

    /// Sends the signals that are due, and returns how long to wait for the next ones.
    fn enforce(&mut self) -> Duration {
        let now = uptime();
        let kill_at = |state: &State| state.kill_at.into_iter().chain(state.deadline.map(|d| d.kill)).min();
        let is_kill_due = kill_at(self).is_some_and(|at| at <= now);
        // The deadline has passed while the tree was not being stopped yet. SIGTERM is skipped if SIGKILL is
        // due too.
        if self.kill_at.is_none() && self.deadline.is_some_and(|d| d.terminate <= now) {
            self.supervisor.send(&GuardEvent::Expired);
            if !is_kill_due {
                self.terminate();
            }
        }
        if is_kill_due {
            self.kill();
            return KILL_INTERVAL;
        }
        let terminate_at = self.deadline.filter(|_| self.kill_at.is_none()).map(|d| d.terminate);
        match terminate_at.or(kill_at(self)) {
            Some(at) => at.saturating_sub(uptime()).min(CHECK_INTERVAL),
            None => Duration::MAX,
        }
    }

    /// Sends SIGTERM to the whole tree and starts the grace period.
    fn terminate(&mut self) {
        self.kill_at.get_or_insert(uptime() + GRACE);
        for process in self.tree.processes() {
            if !self.terminated.contains(&process.pid) {
                let _ = kill_process(process.pid, Signal::TERM);
            }
            // A suspended process handles no signal.
            let _ = kill_process(process.pid, Signal::CONT);
        }
    }

    fn kill(&mut self) {
        let is_first_round = self.kill_at.replace(Duration::ZERO) != Some(Duration::ZERO);
        if is_first_round {
            self.warn("the grace period is over; killing the command's processes".to_owned());
        }
        for process in self.tree.processes() {
            if kill_process(process.pid, Signal::KILL) == Err(rustix::io::Errno::PERM) && is_first_round {
                self.warn(format!("process {} belongs to another user and cannot be killed", process.pid));
            }
        }
    }

    /// Sends a signal to the command, and with `to_group` also to the tree's processes in the command's
    /// group.
    fn forward(&mut self, number: i32, to_group: bool) {
        let (Some(command), Some(signal)) = (self.command, platform::signal_with_number(number)) else {
            return;
        };
        let mut receivers = vec![command];
        if to_group {
            // Not killpg(2): at a terminal the group also holds the supervisor and the rest of its pipeline.
            let all = self.tree.processes();
            let group = all.iter().find(|p| p.pid == command).map(|p| p.group);
            receivers
                .extend(all.iter().filter(|p| p.pid != command && Some(p.group) == group).map(|p| p.pid));
        }
        for pid in &receivers {
            let _ = kill_process(*pid, signal);
        }
        if signal == Signal::TERM {
            self.terminated = receivers;
        }
    }

    fn warn(&self, text: String) {
        self.supervisor.send(&GuardEvent::Warning(text));
    }
}

/// As a shell reports it: 128 plus the signal's number if a signal ended the process.
fn exit_code(status: WaitStatus) -> u8 {
    let code = status.exit_status().or_else(|| status.terminating_signal().map(|number| 128 + number));
    u8::try_from(code.unwrap_or(1)).unwrap_or(u8::MAX)
}
