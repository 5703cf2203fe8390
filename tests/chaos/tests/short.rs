//! Short chaos runs. They are system tests, which run when `WIRE_TEST_BINARY` names a release build. Otherwise, or where
//! namespaces are unavailable, all of them are ignored and the reason is printed.

use harness::binary;
use libtest_mimic::{Arguments, Failed, Trial};
use std::process::Command;

/// A name, and the arguments of the run.
const RUNS: &[(&str, &str)] = &[
    ("chaos::a_crash_loses_nothing_and_heals", "--fault kill --rounds 2 --limit 60"),
    ("chaos::a_partition_loses_nothing_and_heals", "--fault partition-one --rounds 1 --limit 60"),
    ("chaos::small_packets_are_enough_and_are_named", "--fault packets --rounds 1 --nodes 3 --limit 60"),
    ("chaos::the_first_node_comes_home", "--fault home --rounds 1 --nodes 3 --limit 60"),
    ("chaos::a_rolling_restart_is_not_noticed", "--fault rolling --rounds 1 --nodes 3 --limit 60"),
    ("chaos::money_stays_the_same", "--fault bank --rounds 1 --limit 60"),
];

/// Runs that also need the program of the last release.
const MIXED_RUNS: &[(&str, &str)] = &[
    (
        "chaos::an_upgrade_and_its_rollback_fail_no_call",
        "--fault upgrade --rounds 1 --nodes 3 --clients 8,0 --limit 120",
    ),
    (
        "chaos::a_mixed_ring_survives_a_crash",
        "--fault kill --versions mixed --rounds 1 --nodes 4 --clients 8,4 --limit 90",
    ),
];

const PROGRAM: &str = env!("CARGO_BIN_EXE_kvnode-chaos");

fn run(args: &str) -> Result<(), Failed> {
    let node = binary::kvnode()?;
    let out = Command::new(PROGRAM)
        .args(args.split(' '))
        .env("WIRE_TEST_BINARY", node)
        .output()
        .map_err(|e| format!("cannot run {PROGRAM}: {e}"))?;
    if out.status.success() {
        return Ok(());
    }
    let (said, complained) = (String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr));
    Err(format!("{PROGRAM} {args} ended with {}:\n{said}{complained}", out.status).into())
}

/// Why nothing can be run here.
fn missing() -> Option<String> {
    if binary::given().is_none() {
        return Some(binary::SYSTEM_TESTS_HINT.to_owned());
    }
    match Command::new(PROGRAM).arg("--can-run").output() {
        Ok(out) if out.status.success() => None,
        Ok(out) => Some(String::from_utf8_lossy(&out.stdout).trim().to_owned()),
        Err(e) => Some(format!("cannot run {PROGRAM}: {e}")),
    }
}

fn main() {
    let mut arguments = Arguments::from_args();
    // The runs are timing-sensitive, and share few cores with the nodes that they start.
    arguments.test_threads = Some(1);
    let reason = if arguments.list { None } else { missing() };
    let mixed_reason = reason.clone().or_else(|| binary::previous_release().err());
    let runs: Vec<_> = RUNS
        .iter()
        .map(|run| (run, &reason))
        .chain(MIXED_RUNS.iter().map(|run| (run, &mixed_reason)))
        .collect();
    let trials = runs.iter().map(|&((name, args), reason)| {
        Trial::test(*name, move || run(args)).with_ignored_flag(reason.is_some())
    });
    let conclusion = libtest_mimic::run(&arguments, trials.collect());
    for ((name, _), reason) in runs {
        if let Some(reason) = reason {
            println!("skipped: {name}: {reason}");
        }
    }
    conclusion.exit();
}
