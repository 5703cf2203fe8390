//! Rings under lasting faults and under overload, and the mutations that those modes must detect.

use sim::coverage::Coverage;
use sim::mutation::{self, Mode};
use sim::{Profile, Scenario, Settings, Storage, run_nodes};

/// A short safety phase leaves the time to what follows it.
const OPS: usize = 30;
const ROUNDS: u32 = 3;
/// A mutation must be detected within this many seeds.
const SEEDS_MAX: u64 = 60;

fn settings(seed: u64, profile: Profile, storage: Storage) -> Settings {
    Settings::draw(seed, profile, Scenario::Load, 5, OPS).with_replicas(Some(3)).with_storage(storage)
}

/// Demands that all runs pass, and that together they reach these points.
fn assert_pass_and_reach(runs: impl Iterator<Item = Settings>, points: &[&str]) {
    let mut coverage = Coverage::default();
    for settings in runs {
        let outcome = run_nodes(&settings, false);
        assert_eq!(outcome.violation.map(|v| v.to_string()), None, "{}", settings.replay_command());
        coverage.merge(&outcome.coverage);
    }
    let reached = coverage.reached();
    let missed: Vec<_> = points.iter().filter(|point| !reached.contains_key(**point)).collect();
    assert!(missed.is_empty(), "never reached: {missed:?}");
}

#[test]
#[ignore = "slow"]
fn a_healthy_core_serves_beside_lasting_faults() {
    let storages = [Storage::Memory, Storage::Durable, Storage::Durable, Storage::Upgrade];
    let runs = crate::sample(1..49).zip(storages.into_iter().cycle());
    assert_pass_and_reach(
        runs.map(|(seed, storage)| settings(seed, Profile::All, storage).with_liveness(ROUNDS)),
        &[
            "probe served by the core",
            "lease renewed",
            "abandoned lease ended",
            "sick member replaced",
            "message Relay",
        ],
    );
}

/// The median of the scheduling delays changed with each crash, and with it whether a healthy leader counted
/// as slow.
#[test]
#[ignore = "slow, but in the gate"]
fn a_crash_loop_does_not_move_leadership_between_the_other_members() {
    let run = Settings::draw(376, Profile::All, Scenario::Load, 4, 400).with_storage(Storage::Upgrade);
    assert_pass_and_reach([run.with_liveness(4)].into_iter(), &["lasting CrashLoop"]);
}

#[test]
#[ignore = "slow"]
fn bursts_within_the_limits_neither_wedge_nor_stall_a_ring() {
    let runs = crate::sample(1..25).zip([Storage::Memory, Storage::Durable].into_iter().cycle());
    assert_pass_and_reach(
        runs.map(|(seed, storage)| settings(seed, Profile::Steady, storage).with_resources(true)),
        &["probe served under overload", "rejected Overloaded", "node lost with full memory"],
    );
}

/// Demands that one of these checks detects a mutation. The search begins at a seed that did so when it was
/// chosen, and goes on if a change of the node has shifted that run.
fn assert_detected(name: &str, checks: &[&str], first_seed: u64) {
    let rule = mutation::find(name).expect("the mutation exists");
    let is_detected = |seed: &u64| {
        let s = settings(*seed, rule.profile, rule.storage).with_resources(rule.mode == Mode::Resources);
        let s = s.with_liveness(if rule.mode == Mode::Liveness { ROUNDS } else { 0 });
        let violation = run_nodes(&Settings { mutation: Some(rule), ..s }, false).violation;
        violation.is_some_and(|v| checks.contains(&v.invariant))
    };
    let seed = (first_seed..first_seed + SEEDS_MAX).find(is_detected);
    println!("{name:20} {checks:?} at seed {seed:?}");
    assert!(seed.is_some(), "{name} is not detected by {checks:?}");
}

#[test]
#[ignore = "slow"]
fn each_broken_rule_for_lasting_faults_is_detected_by_the_check_for_it() {
    let mutations = [
        ("answers-prove-life", "serving", 6),
        ("quorum-needed", "serving", 5),
        ("links-relayed", "serving", 1),
        ("impairment-gossiped", "status", 14),
        ("sick-replaced", "replacement", 4),
        ("full-disk-outvoted", "serving", 4),
        ("files-checked", "lost files", 12),
        ("restart-delayed", "harm", 18),
        ("ttls-logged", "leases", 10),
    ];
    assert_eq!(mutations.len(), mutation::RULES.iter().filter(|rule| rule.mode == Mode::Liveness).count());
    for (name, check, first_seed) in mutations {
        assert_detected(name, &[check], first_seed);
    }
}

#[test]
#[ignore = "slow"]
fn each_broken_bound_is_detected_by_the_check_for_it() {
    let mutations = [
        ("learner-refuses", &["memory"][..], 1),
        ("messages-bounded", &["frame"], 1),
        ("promise-whole", &["one state per index", "I5"], 2),
        ("undecided-bounded", &["undecided"], 1),
        ("batch-bounded", &["batch"], 43),
        ("work-sliced", &["stall"], 4),
        ("replay-bounded", &["replay"], 5),
    ];
    assert_eq!(mutations.len(), mutation::RULES.iter().filter(|rule| rule.mode == Mode::Resources).count());
    for (name, checks, first_seed) in mutations {
        assert_detected(name, checks, first_seed);
    }
}

/// The handover came eight seconds after the link had become slow.
#[test]
#[ignore = "slow, but in the gate"]
fn a_leader_behind_an_overloaded_link_hands_over_in_time() {
    let run = Settings::draw(425, Profile::All, Scenario::Load, 5, 400).with_storage(Storage::Upgrade);
    assert_pass_and_reach([run.with_liveness(1)].into_iter(), &["bulk writes beside a slow link"]);
}
