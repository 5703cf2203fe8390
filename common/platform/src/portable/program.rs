//! Runs the system's standard programs.

use std::process::{Command, Stdio};

/// The trimmed output of a program, if it succeeds.
pub(super) fn output_of(program: &str, arguments: &[&str]) -> Option<String> {
    run(program, arguments).map(|(_, output)| output)
}

/// Like [`output_of`], but also returns the ID that the program's process had.
pub(super) fn run(program: &str, arguments: &[&str]) -> Option<(u32, String)> {
    let mut command = Command::new(program);
    // The locale and variables such as COLUMNS would change the output.
    command.args(arguments).env_clear().stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let child = command.spawn().ok()?;
    let (pid, output) = (child.id(), child.wait_with_output().ok()?);
    output.status.success().then(|| (pid, String::from_utf8_lossy(&output.stdout).trim().to_owned()))
}
