//! The programs in `benches/drivers`, which call the clients of other languages. Each answers a line of input
//! with one of output.

use harness::Res;
use harness::binary::{scratch, workspace};
use harness::daemon::output;
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, Stdio};

/// Where Debian installs the sources of Go's libraries.
const GO_LIBRARIES: &str = "/usr/share/gocode";

/// The folder in which Go finds the packages that Debian does not have.
pub fn go_sources() -> Res<PathBuf> {
    scratch("drivers/go/src")
}

/// Builds a file or a folder of `benches/drivers`, and returns the program.
pub fn build_go(name: &str) -> Res<PathBuf> {
    let (link, program) = (go_sources()?.join("kvnode"), scratch("drivers")?.join(name).with_extension(""));
    // Without modules, Go finds a package by its place in GOPATH. The link may be of another checkout.
    let _ = std::fs::remove_file(&link);
    std::os::unix::fs::symlink(workspace().join("client/go"), link).map_err(|e| e.to_string())?;
    let mut go = Command::new("go");
    go.env("GO111MODULE", "off")
        .env("GOPATH", format!("{}:{GO_LIBRARIES}", scratch("drivers/go")?.display()));
    go.current_dir(workspace().join("benches/drivers"));
    output(go.args(["build", "-o"]).arg(&program).arg(format!("./{name}")))
        .map_err(|e| format!("{e}; .ci/go installs Go and its libraries"))?;
    Ok(program)
}

/// A running driver.
#[derive(Debug)]
pub struct Driver {
    child: Child,
    answers: BufReader<ChildStdout>,
}

impl Driver {
    /// Starts it.
    pub fn start(command: &mut Command) -> Res<Driver> {
        let started = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child =
            started.map_err(|e| format!("cannot start {}: {e}", command.get_program().display()))?;
        let answers = BufReader::new(child.stdout.take().ok_or("the driver has no output")?);
        Ok(Driver { child, answers })
    }

    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends it a line, and returns the answer.
    pub fn ask(&mut self, line: &str) -> Res<String> {
        let (input, mut answer) =
            (self.child.stdin.as_mut().ok_or("the driver has no input")?, String::new());
        let written = input.write_all(format!("{line}\n").as_bytes());
        match written.and_then(|()| self.answers.read_line(&mut answer)) {
            Ok(1..) => Ok(answer.trim().to_owned()),
            Ok(0) | Err(_) => Err(format!("the driver has ended at \"{line}\"")),
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        // Waiting closes its input, at whose end it exits.
        let _ = self.child.wait();
    }
}
