//! `run-under`: the step between fork and exec that asks the kernel to kill the command when its parent dies.
//! The command is the one that `lock` or `register` runs, and its parent is `kvnode guard`, which watches it.
//!
//! It is a subcommand because `Command::pre_exec` is `unsafe`.

use clap::Args;
use errors::Diagnostic;
use rustix::process::{Pid, getppid};
use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Execute a command that is killed when its parent dies.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvnode run-under 17 -- true\n  kvnode run-under 17 -- sleep 5")]
pub(crate) struct RunUnder {
    /// The parent's process ID
    parent: i32,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

impl RunUnder {
    /// Replaces this process with the command, and returns only if that fails.
    pub(crate) fn run(self) -> Diagnostic {
        let failed = |e: io::Error| cannot_run(&self.command, &e);
        let Some((program, arguments)) = self.command.split_first() else {
            return failed(io::ErrorKind::InvalidInput.into());
        };
        if let Err(e) = platform::die_with_parent() {
            return failed(e);
        }
        // The kernel sends no signal for a parent that had died before the request above.
        if getppid().map(Pid::as_raw_pid) != Some(self.parent) {
            return failed(io::Error::other("its parent process has exited"));
        }
        failed(Command::new(program).args(arguments).exec())
    }
}

/// A command that runs this executable.
pub(super) fn this_program() -> io::Result<Command> {
    let mut command = Command::new(platform::this_program()?);
    command.arg0("kvnode");
    Ok(command)
}

pub(super) fn cannot_run(command: &[OsString], e: &io::Error) -> Diagnostic {
    let message = format!("cannot run {}", command.first().cloned().unwrap_or_default().display());
    Diagnostic::new(errors::FILE_UNREADABLE, message, e.to_string(), "name an executable program after '--'")
}
