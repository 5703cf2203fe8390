//! Mutation testing: seeded runs must detect each deliberately violated rule.

use sim::liveness::ROUNDS_DEFAULT;
use sim::mutation::{Mode, Mutation, RULES, find};
use sim::{Settings, run_nodes};

/// A mutation must be detected within this many seeds.
const SEEDS: u64 = 500;
/// Mutations that are detected within seconds.
const QUICK: [&str; 11] = [
    "promise-kept",
    "no-gaps",
    "promise-has-entries",
    "decided-by-quorum",
    "check-replies-fresh",
    "announced-awaited",
    "events-complete",
    "events-once",
    "events-ordered",
    "ranges-atomic",
    "lease-ttl-kept",
];
/// Mutations that need rare interleavings. `nodes/rules.rs` or `storage_rules.rs` has a schedule for each.
const RARE: [&str; 8] = [
    "highest-ballot",
    "reads-confirmed",
    "promise-counts-grow",
    "attempt-once",
    "learners-caught-up",
    "unknown-outcome-kept",
    "segments-kept",
    "tail-synced",
];

fn first_seen(rule: &'static Mutation) -> Option<(u64, String)> {
    (1..=SEEDS).find_map(|seed| {
        let s = Settings::draw(seed, rule.profile, rule.scenario, 5, 300).with_replicas(rule.replicas);
        let s = s.with_harshness(rule.is_harsh).with_storage(rule.storage);
        let s = s.with_resources(rule.mode == Mode::Resources);
        let s = s.with_liveness(if rule.mode == Mode::Liveness { ROUNDS_DEFAULT } else { 0 });
        let o = run_nodes(&Settings { mutation: Some(rule), ..s }, false);
        o.violation.map(|v| (seed, v.invariant.to_owned()))
    })
}

fn assert_detected(are_meant: impl Fn(&str) -> bool) {
    let mut missed = Vec::new();
    for rule in RULES.iter().filter(|r| are_meant(r.name)) {
        match first_seen(rule) {
            Some((seed, invariant)) => println!("{:20} seed {seed}: {invariant}", rule.name),
            None => missed.push(rule.name),
        }
    }
    assert!(missed.is_empty(), "not noticed within {SEEDS} seeds: {missed:?}");
}

#[test]
fn quick_mutations_are_detected() {
    assert_detected(|name| QUICK.contains(&name));
}

#[test]
fn each_broken_sync_rule_is_detected_by_the_check_for_it() {
    for (name, invariant) in [
        ("batch-synced", "synced quorum"),
        ("prepare-synced", "synced votes"),
        ("promise-synced", "synced votes"),
        ("accepted-synced", "synced votes"),
        ("snapshot-synced", "synced votes"),
        ("own-vote-synced", "synced quorum"),
        ("announcement-synced", "synced votes"),
        ("promises-stored", "restart"),
        ("decided-stored", "restart"),
        ("tombstones-stored", "restart"),
        ("boot-stored", "restart"),
    ] {
        let seen = first_seen(find(name).expect("the mutation exists"));
        println!("{name:20} {seen:?}");
        assert_eq!(seen.map(|s| s.1).as_deref(), Some(invariant), "{name}");
    }
}

#[test]
fn wrong_ages_of_stale_reads_are_detected() {
    for name in ["ages-true", "freshness-by-quorum"] {
        let seen = first_seen(find(name).expect("the mutation exists"));
        println!("{name:20} {seen:?}");
        assert_eq!(seen.map(|s| s.1).as_deref(), Some("stale reads"), "{name}");
    }
}

#[test]
fn broken_quotas_and_restores_are_detected_by_the_tenant() {
    for name in ["quota-enforced", "restore-whole", "watchers-list-again"] {
        let seen = first_seen(find(name).expect("the mutation exists"));
        assert_eq!(seen.map(|s| s.1).as_deref(), Some("key spaces"), "{name}");
    }
}

#[test]
#[ignore = "takes minutes: cargo test --release -p kvnode-sim --test sim seeds::mutation -- --ignored --nocapture"]
fn all_but_the_rare_mutations_are_detected() {
    assert_detected(|name| !RARE.contains(&name));
}
