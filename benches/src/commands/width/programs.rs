//! The operations through other programs: the two command lines, and the drivers of the Python and Go
//! clients.

use super::leases::LEASE_MARK;
use super::rows::{self, CHANGED, COLLECTION, Call, HAS_NAME, Interface, MARK, Operation};
use benches::driver::{self, build_go};
use harness::Res;
use harness::binary::{scratch, workspace};
use harness::daemon::output;
use harness::process::bare_command;
use std::fs::File;
use std::net::SocketAddr;
use std::process::Command;

/// A line of a file to import.
fn record(key: String) -> String {
    format!("{}\n", serde_json::json!({ "key": key, "value": "v".repeat(110) }))
}

/// The arguments of each program, its input, and a text that its output has once for each item.
type Usage = (&'static str, &'static str, String, Option<&'static str>);

fn usage(via: Interface, call: &Call, key: &str) -> Option<Usage> {
    let (items, is_own) = (call.items, via == Interface::CommandLine);
    let reading = |own, other| (own, other, String::new(), Some(MARK));
    // etcdctl prints all keys of a folder.
    let folders = |own, other| (own, other, String::new(), Some(if is_own { MARK } else { "/000000" }));
    let lines = |line: fn(String) -> String| (0..items).map(|n| line(rows::key(key, n))).collect::<String>();
    Some(match call.operation {
        Operation::Get | Operation::GetBytes => reading("get KEY", "get KEY"),
        Operation::Put => ("put KEY --json", "put KEY", call.text.clone(), None),
        Operation::List => reading("get KEY --prefix", "get KEY --prefix"),
        Operation::StaleList => reading("get KEY --prefix --stale", "get KEY --prefix --consistency s"),
        Operation::Page => reading("ls KEY --values --limit N", "get KEY --prefix --limit N"),
        Operation::Count => {
            ("ls KEY --count", "get KEY --prefix --count-only -w fields", String::new(), None)
        }
        Operation::Export => reading("export --prefix KEY", "get KEY --prefix"),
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
        Operation::ListReversed => reading("ls KEY --values --reverse", "get KEY --prefix --order DESCEND"),
        Operation::ListBetween => {
            reading("ls KEY --values --after AFTER --before BEFORE", "get FIRST BEFORE")
        }
        Operation::Folders => folders("ls KEY --delimiter /", "get KEY --prefix --keys-only"),
        Operation::Usage => folders("usage KEY", "get KEY --prefix"),
        Operation::CountMatches => {
            ("find KEY --where FILTER --count", "get KEY --prefix", String::new(), None)
        }
        Operation::OrderBy => {
            reading("find KEY --values --order-by n --limit N", "get KEY --prefix --sort-by VALUE --limit N")
        }
        Operation::Ttl => ("ttl KEY", "get KEY --keys-only", String::new(), None),
        Operation::PutBytes => ("put KEY", "put KEY", call.text.clone(), None),
        Operation::ExportCollections => reading("export --collections KEY", "get KEY --prefix"),
        Operation::Increment if is_own => ("txn --file -", "", lines(|key| format!("incr {key}\n")), None),
        Operation::Increment => ("", "txn", lines(|key| format!("put {key} 1\n")), None),
        Operation::WatchWhole => {
            reading("watch CHANGED --every-change --whole-transactions --position KEY --events N", "")
        }
        Operation::Find
        | Operation::CheckedCommit
        | Operation::RangeStream
        | Operation::ListAndWrite
        | Operation::CountAndWrite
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
        | Operation::Restore => return None,
    })
}

/// Runs `kvnode` or `etcdctl`.
pub(super) fn run(via: Interface, server: SocketAddr, call: &Call, key: &str) -> Res<usize> {
    let (own, other, input, mark) = usage(via, call, key).ok_or("it has no command")?;
    let (items, [after, before]) = (call.items, call.bounds());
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
        "AFTER" => after.clone(),
        "FIRST" => rows::key(key, 1),
        "BEFORE" => before.clone(),
        "FILTER" => HAS_NAME.to_owned(),
        "CHANGED" => CHANGED.to_owned(),
        "COLLECTION" => COLLECTION.to_owned(),
        _ => word.to_owned(),
    }));
    let path = scratch("width")?.join("input");
    let file = std::fs::write(&path, input)
        .and_then(|()| File::open(&path))
        .map_err(|e| format!("{}: {e}", path.display()))?;
    let printed = output(command.stdin(file))?;
    if arguments.contains("--count") && via == Interface::CommandLine {
        return printed.trim().parse().map_err(|_| format!("it has printed {printed:?}"));
    }
    Ok(mark.map_or(items, |mark| printed.matches(mark).count()))
}

/// The driver of a client. It reads an operation, a key and N from each line, and prints how many items it
/// has handled.
pub(super) struct Driver(driver::Driver);

impl Driver {
    pub(super) fn start(via: Interface, endpoints: &str) -> Res<Driver> {
        let mut command = if via == Interface::Go {
            Command::new(build_go("width.go").map_err(|e| format!("{e}, and --through leaves it out"))?)
        } else {
            Command::new("python3")
        };
        if via == Interface::Python {
            command.env("PYTHONPATH", workspace().join("client/python/src"));
            command.arg("-B").arg(workspace().join("benches/drivers/width.py"));
        }
        driver::Driver::start(command.arg(endpoints)).map(Driver)
    }

    pub(super) fn call(&mut self, call: &Call, key: &str) -> Res<usize> {
        let answer = self.0.ask(&format!("{:?} {key} {}", call.operation, call.items))?;
        answer.parse().map_err(|_| format!("the driver has answered {answer:?}"))
    }
}
