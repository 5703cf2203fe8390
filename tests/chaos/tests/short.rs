//! Short chaos runs. `cargo xtask test` makes them with a release build, or the one that `WIRE_TEST_BINARY`
//! names. Where namespaces or loop devices are unavailable, they are ignored and the reason is printed.

use harness::{binary, release, scope};
use libtest_mimic::{Arguments, Failed, Trial};
use std::process::Command;

/// A name, and the arguments of the run.
const RUNS: &[(&str, &str)] = &[
    ("chaos::a_crash_loses_nothing_and_heals", "--fault kill --rounds 2 --limit 60"),
    ("chaos::a_partition_loses_nothing_and_heals", "--fault partition-one --rounds 1 --limit 60"),
    ("chaos::small_packets_are_enough_and_are_named", "--fault packets --rounds 1 --nodes 3 --limit 60"),
    ("chaos::the_first_node_rejoins", "--fault rejoin --rounds 1 --nodes 3 --limit 60"),
    ("chaos::a_rolling_restart_is_not_noticed", "--fault rolling --rounds 1 --nodes 3 --limit 60"),
    ("chaos::money_stays_the_same", "--fault bank --rounds 1 --limit 60"),
    ("chaos::a_killed_ring_returns_with_all_data", "--fault kill-ring --rounds 3 --nodes 5 --limit 90"),
    ("chaos::a_power_cut_loses_nothing", "--fault power-cut --rounds 3 --nodes 3 --limit 90"),
    ("chaos::a_full_disk_refuses_writes_and_recovers", "--fault full-disk --rounds 1 --nodes 3 --limit 120"),
    (
        "chaos::a_rolling_restart_of_durable_nodes_is_not_noticed",
        "--fault rolling --storage durable --rounds 1 --nodes 3 --limit 60",
    ),
];

/// A run that loses acknowledged writes on purpose.
const LOSSY_RUN: (&str, &str) =
    ("chaos::every_checker_notices_lost_writes", "--fault lose-writes --rounds 1 --nodes 1 --limit 90");
/// What each checker must report in it.
const LOSS_REPORTS: [&str; 6] =
    ["LOST: cold-", "history: ", "bank: LOST", "leases: ", "a watch: ", "the replayed history: "];

/// Runs that also need the program of the previous release.
const MIXED_RUNS: &[(&str, &str)] = &[
    (
        "chaos::an_upgrade_its_rollback_and_adding_disks_fail_no_call",
        "--fault upgrade --rounds 1 --nodes 3 --clients 8,0 --limit 180",
    ),
    (
        "chaos::an_upgrade_of_durable_nodes_and_its_rollback_fail_no_call",
        "--fault upgrade --storage durable --rounds 1 --nodes 3 --clients 8,0 --limit 180",
    ),
    (
        "chaos::a_mixed_durable_ring_survives_a_crash",
        "--fault kill --versions mixed --storage durable --rounds 1 --nodes 4 --clients 8,4 --limit 90",
    ),
    (
        "chaos::a_mixed_ring_survives_a_crash",
        "--fault kill --versions mixed --rounds 1 --nodes 4 --clients 8,4 --limit 90",
    ),
];

/// The runs that every change must pass. `.ci/full` makes the others.
const GATE: [&str; 2] =
    ["chaos::a_power_cut_loses_nothing", "chaos::an_upgrade_of_durable_nodes_and_its_rollback_fail_no_call"];

const PROGRAM: &str = env!("CARGO_BIN_EXE_kvnode-chaos");

/// Expects the run to pass, or else to fail with all of `reports`.
fn run(args: &str, reports: &[&str]) -> Result<(), Failed> {
    let node = binary::kvnode()?;
    let out = Command::new(PROGRAM)
        .args(args.split(' '))
        .env("WIRE_TEST_BINARY", node)
        .output()
        .map_err(|e| format!("cannot run {PROGRAM}: {e}"))?;
    let (stdout, stderr) = (String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr));
    if let Some(report) = reports.iter().find(|report| !stdout.contains(**report)) {
        return Err(format!("{PROGRAM} {args} did not report {report:?}:\n{stdout}{stderr}").into());
    }
    if out.status.code() == Some(i32::from(!reports.is_empty())) {
        return Ok(());
    }
    Err(format!("{PROGRAM} {args} ended with {}:\n{stdout}{stderr}", out.status).into())
}

/// Why a run with these arguments is not possible here.
fn missing(args: &str) -> Option<String> {
    match Command::new(PROGRAM).arg("--can-run").args(args.split(' ')).output() {
        Ok(out) if out.status.success() => None,
        Ok(out) => {
            Some(String::from_utf8_lossy(&out.stdout).trim().trim_start_matches("skipped: ").to_owned())
        }
        Err(e) => Some(format!("cannot run {PROGRAM}: {e}")),
    }
}

fn main() {
    let mut arguments = Arguments::from_args();
    // The runs are timing-sensitive, and share few cores with the nodes that they start.
    arguments.test_threads = Some(1);
    let runs =
        RUNS.iter().chain(MIXED_RUNS).map(|run| (*run, &[][..])).chain([(LOSSY_RUN, &LOSS_REPORTS[..])]);
    let (mut trials, mut skipped) = (Vec::new(), Vec::new());
    let runs: Vec<_> = runs.filter(|((name, _), _)| !scope::is_gate() || GATE.contains(name)).collect();
    assert!(runs.len() >= GATE.len(), "the gate names a run that does not exist");
    for ((name, args), reports) in scope::shard(runs) {
        let previous_missing = || MIXED_RUNS.contains(&(name, args)).then(release::previous_program)?.err();
        let reason = if arguments.list { None } else { missing(args).or_else(previous_missing) };
        trials.push(Trial::test(name, move || run(args, reports)).with_ignored_flag(reason.is_some()));
        skipped.extend(reason.map(|reason| format!("skipped: {name}: {reason}")));
    }
    let conclusion = libtest_mimic::run(&arguments, trials);
    skipped.iter().for_each(|line| println!("{line}"));
    conclusion.exit();
}
