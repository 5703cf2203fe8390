//! Selects, schedules and isolates the cases.
//!
//! Invariants:
//! 1. Each case runs in a process of its own, and so has its own loopback addresses and scratch directory.
//! 2. Nothing runs at the same time as an exclusive case.
//! 3. Prerequisites are checked, and Python packages installed, before the first case starts.

use crate::{Need, gate, unmet};
use harness::{Res, binary, machines, scope};
use libtest_mimic::{Arguments, Failed, Trial};
use std::fs::File;
use std::process::{Command, ExitCode, Stdio};
use std::sync::{PoisonError, RwLock};
use std::time::Instant;

/// Followed by a name: runs that case in this process.
const CASE_FLAG: &str = "--run-case";
/// Installs what the cases need, and runs none. CI does this while it is still compiling.
const INSTALL_FLAG: &str = "--install";

/// A test, and what it needs that a machine may not have.
pub(crate) struct Case {
    name: &'static str,
    run: fn() -> Res<()>,
    needs: Need,
    is_exclusive: bool,
}

/// A system test that runs alone, because it uses a fixed address, needs the CPU, or asserts a time or a
/// memory size.
pub(crate) const fn case(name: &'static str, run: fn() -> Res<()>, needs: Need) -> Case {
    Case { name, run, needs, is_exclusive: true }
}

/// A system test that mostly waits, and runs beside others.
pub(crate) const fn concurrent(name: &'static str, run: fn() -> Res<()>, needs: Need) -> Case {
    Case { name, run, needs, is_exclusive: false }
}

impl Case {
    fn run_scheduled(&self) -> Res<()> {
        static MACHINE: RwLock<()> = RwLock::new(());
        if self.is_exclusive {
            let _alone = MACHINE.write().unwrap_or_else(PoisonError::into_inner);
            self.run_in_child()
        } else {
            let _shared = MACHINE.read().unwrap_or_else(PoisonError::into_inner);
            self.run_in_child()
        }
    }

    fn run_in_child(&self) -> Res<()> {
        let program = binary::kvnode()?;
        let scratch = binary::empty_scratch(&self.name.replace("::", "/"))?;
        // A pipe would stay open as long as any process that the case left behind.
        let path = scratch.join("output.log");
        let failed =
            |e: std::io::Error| format!("cannot run the case with its output in {}: {e}", path.display());
        let output = File::create(&path).map_err(failed)?;
        let suite = std::env::current_exe().map_err(failed)?;
        let mut command = if self.needs.has_private_network() {
            machines::in_private_network(&suite)
        } else {
            Command::new(suite)
        };
        command.args([CASE_FLAG, self.name]);
        command.env(binary::BINARY_VARIABLE, program).env(binary::SCRATCH_VARIABLE, &scratch);
        command.stdin(Stdio::null()).stdout(output.try_clone().map_err(failed)?).stderr(output);

        println!("started: {}", self.name);
        let began = Instant::now();
        let status = command.status().map_err(failed)?;
        let printed = std::fs::read(&path).map_err(failed)?;
        let printed = String::from_utf8_lossy(&printed);
        println!("{printed}{} s: {}", began.elapsed().as_secs(), self.name);
        if status.success() {
            return Ok(());
        }
        Err(format!("{printed}{status}; the logs are in {}", scratch.display()))
    }
}

fn run_here(cases: &[Case], name: &str) -> ExitCode {
    let case = cases.iter().find(|c| c.name == name);
    match case.map_or_else(|| Err(format!("there is no test {name}")), |c| (c.run)()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("{why}");
            ExitCode::FAILURE
        }
    }
}

/// The cases that this machine cannot run, with the reason. Each need is checked once.
fn unrunnable<'a>(cases: impl IntoIterator<Item = &'a Case>) -> Vec<(&'static str, String)> {
    let mut checked: Vec<(Need, Option<String>)> = Vec::new();
    let mut reason = |needs: Need| {
        if let Some((_, reason)) = checked.iter().find(|(need, _)| *need == needs) {
            return reason.clone();
        }
        let reason = unmet(needs);
        checked.push((needs, reason.clone()));
        reason
    };
    cases.into_iter().filter_map(|c| Some((c.name, reason(c.needs)?))).collect()
}

/// The cases of this run, in the order in which they start.
fn in_scope(cases: &[Case]) -> Vec<&Case> {
    let mut gate = Vec::new();
    for prefix in gate::CASES {
        let before = gate.len();
        gate.extend(cases.iter().filter(|c| c.name.starts_with(prefix)));
        assert!(gate.len() > before, "the gate names {prefix}, which is no test");
    }
    let mut cases = if scope::is_gate() { gate } else { cases.iter().collect() };
    cases.sort_by_key(|c| c.is_exclusive);
    scope::shard(cases)
}

fn run_suite(cases: &'static [Case]) -> ExitCode {
    let mut arguments = Arguments::from_args();
    // Concurrent cases mostly wait, but too many at once would starve the nodes' failure detectors.
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    arguments.test_threads.get_or_insert(cores + 1);

    let cases = in_scope(cases);
    let trial = |c: &'static Case| Trial::test(c.name, move || c.run_scheduled().map_err(Failed::from));
    let selected = cases.iter().copied().filter(|c| !arguments.list && !arguments.is_filtered_out(&trial(c)));
    let skipped = unrunnable(selected);

    let is_ignored = |name| skipped.iter().any(|(other, _)| *other == name);
    let trials = cases.iter().map(|c| trial(c).with_ignored_flag(is_ignored(c.name)));
    let conclusion = libtest_mimic::run(&arguments, trials.collect());
    for (name, reason) in skipped {
        println!("skipped: {name}: {reason}");
    }
    conclusion.exit_code()
}

pub(crate) fn main(cases: &'static [Case]) -> ExitCode {
    let words: Vec<String> = std::env::args().collect();
    match words.as_slice() {
        [_, flag, name] if flag == CASE_FLAG => run_here(cases, name),
        [_, flag] if flag == INSTALL_FLAG => {
            for (name, reason) in unrunnable(in_scope(cases)) {
                println!("unavailable: {name}: {reason}");
            }
            ExitCode::SUCCESS
        }
        _ => run_suite(cases),
    }
}
