//! A Bash session in an empty directory and a private network, with the program under test on its `PATH`.
//!
//! Everything that the session starts ends with it, because it has its own PID namespace.

use harness::binary::{kvnode, scratch, workspace};
use harness::place::Place;
use harness::{Res, machines, network};
use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

/// Ends a session in which a command hangs.
const SESSION_TIMEOUT: &str = "300s";

/// Makes one word for a shell.
pub(super) fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

pub(super) struct Shell {
    process: Child,
    /// Has the text and the output of each step, and the working directory `home`.
    folder: PathBuf,
    steps: u32,
}

impl Shell {
    /// Starts a session whose files are in the scratch directory `name`.
    pub(super) fn start(name: &str) -> Res<Shell> {
        let (folder, program) = (scratch(name)?, kvnode()?);
        let mut shell = Shell::spawn(folder, program).map_err(|e| format!("cannot start a shell: {e}"))?;
        shell.script(include_str!("functions.sh"))?;
        Ok(shell)
    }

    fn spawn(folder: PathBuf, program: &Path) -> io::Result<Shell> {
        let (home, programs) = (folder.join("home"), folder.join("bin"));
        fs::remove_dir_all(&folder)?;
        fs::create_dir_all(&home)?;
        fs::create_dir_all(&programs)?;
        std::os::unix::fs::symlink(program.canonicalize()?, programs.join("kvnode"))?;
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default());
        let mut command = machines::in_private_network(Path::new("timeout"));
        command
            .args(["--signal=KILL", "--foreground", SESSION_TIMEOUT, "bash", "-o", "pipefail"])
            .current_dir(&home);
        command.env_clear().env("PATH", path).env("HOME", home).env("REPOSITORY", workspace());
        let process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        Ok(Shell { process, folder, steps: 0 })
    }

    /// Where a server must run so that the session and its machines reach it.
    pub(super) fn place(&self) -> Place {
        Place::Machine(network::HOST, self.process.id())
    }

    /// Sets a variable for the following steps and their programs.
    pub(super) fn export(&mut self, name: &str, value: &str) -> Res<()> {
        self.script(&format!("export {name}={}", quote(value)))
    }

    /// Runs a script. Its first failing command ends the session.
    pub(super) fn script(&mut self, text: &str) -> Res<()> {
        self.step("set -e", text).map(|_| ())
    }

    /// Runs a command, and returns whether it succeeded, and its standard output and error.
    pub(super) fn command(&mut self, text: &str) -> Res<(bool, String)> {
        self.step("set +e", text)
    }

    fn step(&mut self, options: &str, text: &str) -> Res<(bool, String)> {
        self.steps += 1;
        let [script, log] =
            ["sh", "log"].map(|extension| self.folder.join(format!("{}.{extension}", self.steps)));
        let line =
            format!("{options}; . '{}' </dev/null >'{}' 2>&1; echo $?", script.display(), log.display());
        let code = fs::write(&script, text).and_then(|()| self.exchange(&line));
        let output = String::from_utf8_lossy(&fs::read(log).unwrap_or_default()).into_owned();
        // Bash reports a killed job during some later command.
        let is_notice = |line: &&str| line.contains(": line ") && line.contains(" Killed ");
        let output: String = output.split_inclusive('\n').filter(|line| !is_notice(line)).collect();
        match code {
            Ok(code) if !code.is_empty() => Ok((code == "0\n", output)),
            Ok(_) | Err(_) => {
                Err(format!("it failed, or the page took {SESSION_TIMEOUT}:\n{text}\n{output}"))
            }
        }
    }

    /// Sends a line to the shell, and reads the line that it prints.
    fn exchange(&mut self, line: &str) -> io::Result<String> {
        let pipes = self.process.stdin.as_mut().zip(self.process.stdout.as_mut());
        let (input, output) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;
        writeln!(input, "{line}")?;
        let mut answer = String::new();
        BufReader::new(output).read_line(&mut answer)?;
        Ok(answer)
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        // Waiting closes the shell's input, at whose end it exits. The logs stay, without data directories
        // and packages.
        let _ = self.process.wait();
        let _ = fs::remove_dir_all(self.folder.join("home"));
    }
}
