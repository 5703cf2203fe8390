//! The operations through other programs: the two command lines, and the drivers of the Python and Go clients.

use super::leases::LEASE_MARK;
use super::rows::{self, COLLECTION, Call, Interface, MARK, Operation};
use harness::Res;
use harness::binary::{scratch, workspace};
use harness::daemon::output;
use harness::process::bare_command;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::process::{Child, ChildStdout, Command, Stdio};

/// Where Debian installs the sources of Go's libraries.
const GO_LIBRARIES: &str = "/usr/share/gocode";

/// A line of a file to import.
fn record(key: String) -> String {
    format!("{}\n", serde_json::json!({ "key": key, "value": "v".repeat(110) }))
}

/// Runs `kvnode` or `etcdctl`.
pub(super) fn run(via: Interface, server: SocketAddr, call: &Call, key: &str) -> Res<usize> {
    let items = call.items;
    let lines = |line: fn(String) -> String| (0..items).map(|n| line(rows::key(key, n))).collect::<String>();
    // The arguments of each program, its input, and a text that its output has once for each item.
    let (own, other, input, mark) = match call.operation {
        Operation::Get => ("get KEY", "get KEY", String::new(), Some(MARK)),
        Operation::Put => ("put KEY --json", "put KEY", call.text.clone(), None),
        Operation::List => ("get KEY --prefix", "get KEY --prefix", String::new(), Some(MARK)),
        Operation::StaleList => {
            ("get KEY --prefix --stale", "get KEY --prefix --consistency s", String::new(), Some(MARK))
        }
        Operation::Page => {
            ("ls KEY --values --limit N", "get KEY --prefix --limit N", String::new(), Some(MARK))
        }
        Operation::Count => {
            ("ls KEY --count", "get KEY --prefix --count-only -w fields", String::new(), None)
        }
        Operation::Export => ("export --prefix KEY", "get KEY --prefix", String::new(), Some(MARK)),
        Operation::Import => ("import -", "", lines(record), None),
        Operation::ImportCollection => ("import - --collection COLLECTION", "", lines(record), None),
        Operation::ReadMany => ("txn --file -", "txn", lines(|key| format!("get {key}\n")), Some(MARK)),
        Operation::WriteMany => {
            ("txn --file -", "txn", lines(|key| format!("put {key} {}\n", "v".repeat(110))), None)
        }
        Operation::DeletePrefix => ("del KEY --prefix --yes", "del KEY --prefix", String::new(), None),
        Operation::ListLeases => {
            ("lease list --collection COLLECTION", "lease list", String::new(), Some(LEASE_MARK))
        }
        Operation::Find
        | Operation::Event
        | Operation::UnwatchedPut
        | Operation::Catalog(_)
        | Operation::GrantAndRevoke
        | Operation::ReadEach
        | Operation::Handover
        | Operation::Grant
        | Operation::Renew
        | Operation::Backup
        | Operation::Restart
        | Operation::Restore => {
            return Ok(0);
        }
    };
    let (mut command, arguments, input) = if via == Interface::CommandLine {
        (bare_command()?, format!("{own} --endpoint {server}"), input)
    } else {
        // A transaction has three paragraphs: its comparisons, and the operations of each branch.
        let input = if other == "txn" { format!("\n{input}\n\n") } else { input };
        (Command::new("etcdctl"), format!("{other} --endpoints {server} --command-timeout 60s"), input)
    };
    command.args(arguments.split(' ').map(|word| match word {
        "KEY" => key.to_owned(),
        "N" => items.to_string(),
        "COLLECTION" => COLLECTION.to_owned(),
        _ => word.to_owned(),
    }));
    let path = scratch("width")?.join("input");
    let file = std::fs::write(&path, input)
        .and_then(|()| File::open(&path))
        .map_err(|e| format!("{}: {e}", path.display()))?;
    let printed = output(command.stdin(file))?;
    Ok(mark.map_or(items, |mark| printed.matches(mark).count()))
}

/// A program in `benches/drivers`. It reads an operation, a key and N from each line, and prints how many items it has handled.
pub(super) struct Driver {
    child: Child,
    answers: BufReader<ChildStdout>,
}

fn build_go() -> Res<Command> {
    let (folder, program) = (scratch("width/go/src")?, scratch("width")?.join("driver"));
    // Without modules, Go finds a package by its place in GOPATH. The link may be of another checkout.
    let _ = std::fs::remove_file(folder.join("kvnode"));
    std::os::unix::fs::symlink(workspace().join("client/go"), folder.join("kvnode"))
        .map_err(|e| e.to_string())?;
    let mut go = Command::new("go");
    go.env("GO111MODULE", "off").env("GOPATH", format!("{}:{GO_LIBRARIES}", scratch("width/go")?.display()));
    output(go.args(["build", "-o"]).arg(&program).arg(workspace().join("benches/drivers/width.go")))
        .map_err(|e| format!("{e}; .ci/go installs Go and its libraries, and --through leaves it out"))?;
    Ok(Command::new(program))
}

impl Driver {
    pub(super) fn start(via: Interface, endpoints: &str) -> Res<Driver> {
        let mut command = if via == Interface::Go { build_go()? } else { Command::new("python3") };
        if via == Interface::Python {
            command.env("PYTHONPATH", workspace().join("client/python/src"));
            command.arg("-B").arg(workspace().join("benches/drivers/width.py"));
        }
        let started = command.arg(endpoints).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = started.map_err(|e| format!("cannot start the driver for {}: {e}", via.name()))?;
        let answers = BufReader::new(child.stdout.take().ok_or("the driver has no output")?);
        Ok(Driver { child, answers })
    }

    pub(super) fn call(&mut self, call: &Call, key: &str) -> Res<usize> {
        let (line, mut answer) = (format!("{:?} {key} {}\n", call.operation, call.items), String::new());
        let written = self.child.stdin.as_mut().ok_or("the driver has no input")?.write_all(line.as_bytes());
        written.and_then(|()| self.answers.read_line(&mut answer)).map_err(|e| e.to_string())?;
        answer.trim().parse().map_err(|_| format!("the driver has answered {answer:?}"))
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        // Waiting closes its input, at whose end it exits.
        let _ = self.child.wait();
    }
}
