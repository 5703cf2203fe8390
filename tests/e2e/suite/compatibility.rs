//! Runs `compatibility/script.txt` with the previous release's command line and with this one, against rings
//! of both.
//!
//! What the previous release does by itself is the reference for the other three pairs. The script's head
//! explains its syntax.

mod compare;

use compare::{Outcome, Precision};
use harness::address::loopback;
use harness::binary::{empty_scratch, kvnode, workspace};
use harness::poll::ensure;
use harness::release::previous_program;
use harness::{Res, Ring};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;

const SCRIPT: &str = "tests/e2e/suite/compatibility/script.txt";
const PAIRS: [&str; 4] = [
    "old command line, old ring",
    "old command line, new ring",
    "new command line, old ring",
    "new command line, new ring",
];

struct Step<'a> {
    code: i32,
    precision: Precision,
    command: &'a str,
}

fn parse(script: &str) -> Res<Vec<Step<'_>>> {
    let mut steps = Vec::new();
    for line in script.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let invalid = || format!("{SCRIPT} has an invalid line: {line}");
        let (head, command) = line.split_once(" $ ").ok_or_else(invalid)?;
        let words: Vec<&str> = head.split_whitespace().collect();
        let (code, precision) = match words.as_slice() {
            [code, "="] => (code, Precision::Exact),
            [code, "~"] => (code, Precision::Shape),
            _ => return Err(invalid()),
        };
        steps.push(Step { code: code.parse().map_err(|_| invalid())?, precision, command });
    }
    Ok(steps)
}

/// Runs the steps for one of [`PAIRS`], in a folder and against rings of its own.
fn run(steps: &[Step<'_>], pair: u8, client: &Path, server: &Path) -> Res<Vec<Outcome>> {
    let folder = empty_scratch(&format!("pair-{pair}"))?;
    for (program, name) in [(client, "kvnode"), (server, "server")] {
        let linked = program.canonicalize().and_then(|program| symlink(program, folder.join(name)));
        linked.map_err(|e| format!("cannot link {}: {e}", program.display()))?;
    }
    let flags = ["--max-memory", "1GiB"];
    let ring = |last| Ring::at(&[loopback(last)]).program(server).flags(&flags);
    let data_dir = folder.join("data").display().to_string();
    let node = ring(10 + pair).flags(&["--data-dir", &data_dir]).start_node()?;
    let spare = ring(20 + pair).start_node()?;
    let env = [
        ("PATH", format!("{}:{}", folder.display(), std::env::var("PATH").unwrap_or_default())),
        ("KVNODE_ENDPOINT", node.endpoint()),
        ("PID", node.pid().to_string()),
        ("SPARE", spare.endpoint()),
    ];
    let run_command = |command: &str| {
        let mut shell = Command::new("timeout");
        shell.args(["60", "bash", "-eo", "pipefail", "-c", command]);
        shell.current_dir(&folder).env_clear().envs(env.clone()).stdin(Stdio::null());
        shell.output().map_err(|e| format!("{command}: {e}"))
    };
    steps.iter().map(|step| Ok(Outcome::of(&run_command(step.command)?))).collect()
}

/// Checks a step's outcomes, which are in the order of [`PAIRS`].
fn check(step: &Step<'_>, outcomes: &[&Outcome]) -> Res<()> {
    for (pair, outcome) in PAIRS.iter().zip(outcomes) {
        ensure(outcome.code == Some(step.code), || {
            format!("{pair}: no exit with {}: {outcome:?}", step.code)
        })?;
        outcome.keeps(outcomes[0], step.precision).map_err(|why| format!("{pair}: {why}"))?;
    }
    Ok(())
}

pub(crate) fn script() -> Res<()> {
    let script = std::fs::read_to_string(workspace().join(SCRIPT)).map_err(|e| format!("{SCRIPT}: {e}"))?;
    let steps = &parse(&script)?;
    let (old, new) = (&*previous_program()?, kvnode()?);
    let runs: Vec<Vec<Outcome>> = thread::scope(|scope| {
        let pairs = [(0, old, old), (1, old, new), (2, new, old), (3, new, new)];
        let threads =
            pairs.map(|(pair, client, server)| scope.spawn(move || run(steps, pair, client, server)));
        threads.into_iter().map(|thread| thread.join().expect("a run does not panic")).collect::<Res<_>>()
    })?;
    let mut failures = Vec::new();
    for (index, step) in steps.iter().enumerate() {
        let outcomes: Vec<&Outcome> = runs.iter().map(|run| &run[index]).collect();
        failures.extend(check(step, &outcomes).err().map(|why| format!("$ {}\n  {why}", step.command)));
    }
    println!("{} steps, of which {} failed", steps.len(), failures.len());
    ensure(failures.is_empty(), || failures.join("\n"))
}
