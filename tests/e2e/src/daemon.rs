//! The programs that a test runs, in the foreground or in the background.

use crate::Res;
use crate::binary::scratch;
use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::UNIX_EPOCH;

/// Runs a command to its end and returns its trimmed standard output. A failure includes both outputs.
pub fn output(command: &mut Command) -> Res<String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let out = command.output().map_err(|e| format!("cannot run {program}: {e}"))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if out.status.success() {
        return Ok(text(&out.stdout));
    }
    Err(format!("{program} ended with {}: {} {}", out.status, text(&out.stderr), text(&out.stdout)))
}

/// Sends processes a signal by name.
pub fn signal(name: &str, pids: &[u32]) -> Res<()> {
    // std can only send SIGKILL, and a minimal system has no `kill` program but that of its shell.
    let pids = pids.iter().map(u32::to_string);
    output(Command::new("sh").args(["-c", "kill -s \"$0\" \"$@\"", name]).args(pids)).map(drop)
}

/// A background process whose output goes to a file in the scratch directory `logs`. It is killed when
/// dropped.
#[derive(Debug)]
pub struct Daemon {
    child: Child,
    log: PathBuf,
}

impl Daemon {
    /// Starts `command`. `name` is part of the log file's name.
    pub fn start(name: &str, command: &mut Command) -> Res<Daemon> {
        // Process ids repeat from one test's PID namespace to the next, so they cannot tell the files apart.
        let started = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros();
        let log = scratch("logs")?.join(format!("{name}-{started}.log"));
        Daemon::with_log(log, command.stdin(Stdio::null()))
    }

    /// Starts `command` with its output in another file.
    pub fn with_log(log: PathBuf, command: &mut Command) -> Res<Daemon> {
        let unwritable = |e| format!("cannot write {}: {e}", log.display());
        let file = File::create(&log).map_err(unwritable)?;
        command.stdout(file.try_clone().map_err(unwritable)?).stderr(file);
        let child =
            command.spawn().map_err(|e| format!("cannot start {}: {e}", command.get_program().display()))?;
        Ok(Daemon { child, log })
    }

    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Its output so far.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Whether it still runs.
    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// The exit status, if it has exited.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Sends it SIGKILL, without waiting.
    pub fn kill(&mut self) -> Res<()> {
        self.child.kill().map_err(|e| self.explain(&format!("cannot kill it: {e}")))
    }

    /// Adds the location of its log to an error.
    pub fn explain(&self, error: &str) -> String {
        format!("{error} (see {})", self.log.display())
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
