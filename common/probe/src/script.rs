//! One run of a health check that is a script.
//!
//! Invariants:
//! 1. The script's process group is killed when the run ends, times out or is dropped.
//! 2. It gets none of kvnode's variables, which may have the agent's token.

use crate::check::Outcome;
use crate::dialer::TIMEOUT_MAX;
use core::time::Duration;
use formats::discovery::records::{OUTPUT_BYTES_MAX, ProbeDefinition, Status};
use rustix::process::{Pid, Signal, kill_process_group};
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;
use tokio::time::{sleep, timeout};

/// A script that writes more than this blocks until its timeout.
const DRAINED_BYTES_MAX: usize = 16 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The leader of a process group. It is `None` only while it is dropped.
struct Group(Option<Child>);

impl Group {
    async fn wait(&mut self) -> io::Result<ExitStatus> {
        loop {
            sleep(POLL_INTERVAL).await;
            if let Some(status) = self.0.as_mut().map_or(Ok(None), Child::try_wait)? {
                return Ok(status);
            }
        }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let Some(mut child) = self.0.take() else { return };
        // These fail if the processes have ended.
        let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
        let _ = child.kill();
        // The child has to be reaped, but waiting here would block the runtime.
        if matches!(child.try_wait(), Ok(None)) {
            let _ = std::thread::Builder::new().spawn(move || child.wait());
        }
    }
}

/// Runs the script within its timeout. As in Consul, the exit code 0 passes, 1 warns, and anything else is
/// critical.
pub(crate) async fn run(definition: &ProbeDefinition) -> Outcome {
    let (limit, mut output) = (Duration::from_millis(definition.timeout_ms).min(TIMEOUT_MAX), Vec::new());
    let ended = timeout(limit, execute(&definition.command, &mut output)).await;
    let output = String::from_utf8_lossy(&output);
    let exit = match ended {
        Ok(Ok(exit)) => exit,
        Ok(Err(e)) => return Outcome::no_response(&format!("it cannot be run: {e}")),
        Err(_) => return Outcome::no_response(&format!("it has not ended within {limit:?}\n{output}")),
    };
    let status = match exit.code() {
        Some(0) => Status::Passing,
        Some(1) => Status::Warning,
        Some(_) | None => Status::Critical,
    };
    Outcome::response(status, &if output.trim().is_empty() { exit.to_string().into() } else { output })
}

fn spawn(words: &[String]) -> io::Result<(Group, Receiver)> {
    let (program, args) = words.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let (reader, writer) = io::pipe()?;
    let variables = std::env::vars_os().filter(|(name, _)| !name.as_encoded_bytes().starts_with(b"KVNODE_"));
    let mut command = Command::new(program);
    command.args(args).env_clear().envs(variables).process_group(0);
    command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
    Ok((Group(Some(command.spawn()?)), Receiver::from_owned_fd(reader.into())?))
}

/// Runs a command to its end, and collects the start of its stdout and stderr in `output`.
async fn execute(words: &[String], output: &mut Vec<u8>) -> io::Result<ExitStatus> {
    let (mut group, pipe) = spawn(words)?;
    let mut reading = core::pin::pin!(read_start(pipe, output));
    let exit = tokio::select! {
        // The output has ended, or reached `DRAINED_BYTES_MAX`, before the script has exited.
        _pipe = &mut reading => return group.wait().await,
        exit = group.wait() => exit,
    };
    drop(group);
    // The group is killed now, so the rest of the output is read. That wait is short, because a process that
    // has left the group may keep the pipe open.
    let _ = timeout(POLL_INTERVAL, reading).await;
    exit
}

/// Keeps the start of the output. It returns the pipe, because closing that would end the script.
async fn read_start(mut pipe: Receiver, output: &mut Vec<u8>) -> Receiver {
    let (mut buffer, mut read_bytes) = (vec![0; 8 << 10], 0);
    while read_bytes < DRAINED_BYTES_MAX
        && let Ok(length @ 1..) = pipe.read(&mut buffer).await
    {
        output.extend(buffer.iter().take(length.min(OUTPUT_BYTES_MAX - output.len())));
        read_bytes += length;
    }
    pipe
}
