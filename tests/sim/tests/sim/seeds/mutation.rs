//! Mutation testing: seeded runs must detect each deliberately violated rule.

use sim::liveness::ROUNDS_DEFAULT;
use sim::mutation::{Mode, Mutation, RULES, find};
use sim::{Settings, run_nodes};

/// A mutation must be detected within this many seeds.
const SEEDS: u64 = 500;
/// The checks that find two different decisions for one index.
const AGREEMENT: &[&str] = &["core invariant", "one state per index"];
const LINEARIZABILITY: &[&str] = &["I5"];
/// Mutations that need rare interleavings. `nodes/rules.rs` or `storage_rules.rs` has a schedule for each.
const RARE: [&str; 9] = [
    "check-replies-fresh",
    "highest-ballot",
    "reads-confirmed",
    "promise-counts-grow",
    "attempt-once",
    "learners-caught-up",
    "unknown-outcome-kept",
    "segments-kept",
    "tail-synced",
];

/// The first seed from `first_seed` on in which a mutation violates an invariant that `is_meant`.
fn first_seen(rule: &'static Mutation, first_seed: u64, is_meant: impl Fn(&str) -> bool) -> Option<u64> {
    (first_seed..first_seed + SEEDS).find(|seed| {
        let s = Settings::draw(*seed, rule.profile, rule.scenario, 5, 300).with_replicas(rule.replicas);
        let s = s.with_harshness(rule.is_harsh).with_storage(rule.storage);
        let s = s.with_resources(rule.mode == Mode::Resources);
        let s = s.with_liveness(if rule.mode == Mode::Liveness { ROUNDS_DEFAULT } else { 0 });
        let violation = run_nodes(&Settings { mutation: Some(rule), ..s }, false).violation;
        violation
            .inspect(|v| println!("{:20} seed {seed}: {}", rule.name, v.invariant))
            .is_some_and(|v| is_meant(v.invariant))
    })
}

/// Demands that each mutation violates one of these invariants. The search begins at a seed that did so when it was
/// chosen, and goes on if a change of the node has shifted that run.
fn assert_violate(invariants: &[&str], mutations: &[(&str, u64)]) {
    for (name, first_seed) in mutations {
        let seen =
            first_seen(find(name).expect("the mutation exists"), *first_seed, |i| invariants.contains(&i));
        assert!(seen.is_some(), "{name} is not detected by {invariants:?}");
    }
}

#[test]
fn broken_rules_of_paxos_violate_agreement() {
    assert_violate(
        AGREEMENT,
        &[("no-gaps", 5), ("promise-has-entries", 1), ("decided-by-quorum", 1), ("promise-kept", 6)],
    );
}

#[test]
fn a_read_that_skips_announced_entries_violates_linearizability() {
    assert_violate(LINEARIZABILITY, &[("announced-awaited", 1)]);
}

#[test]
fn broken_watches_ranges_and_leases_are_detected() {
    assert_violate(
        &["collections"],
        &[
            ("events-complete", 1),
            ("events-once", 1),
            ("events-ordered", 1),
            ("ranges-atomic", 1),
            ("lease-ttl-kept", 5),
        ],
    );
}

#[test]
fn each_broken_sync_rule_is_detected_by_the_check_for_it() {
    assert_violate(&["synced quorum"], &[("batch-synced", 1), ("own-vote-synced", 1)]);
    assert_violate(
        &["synced votes"],
        &[
            ("prepare-synced", 1),
            ("promise-synced", 1),
            ("accepted-synced", 1),
            ("snapshot-synced", 1),
            ("announcement-synced", 1),
        ],
    );
    assert_violate(
        &["restart"],
        &[("promises-stored", 1), ("decided-stored", 1), ("tombstones-stored", 5), ("boot-stored", 1)],
    );
}

#[test]
fn wrong_ages_of_stale_reads_are_detected() {
    assert_violate(&["stale reads"], &[("ages-true", 1), ("freshness-by-quorum", 1)]);
}

#[test]
fn broken_quotas_and_restores_are_detected_by_the_tenant() {
    assert_violate(
        &["key spaces"],
        &[("quota-enforced", 1), ("restore-whole", 1), ("watchers-list-again", 1)],
    );
}

#[test]
#[ignore = "takes minutes: cargo test --release -p kvnode-sim --test sim seeds::mutation -- --ignored --nocapture"]
fn all_but_the_rare_mutations_are_detected() {
    let common = RULES.iter().filter(|rule| !RARE.contains(&rule.name));
    let missed: Vec<_> =
        common.filter(|rule| first_seen(rule, 1, |_| true).is_none()).map(|rule| rule.name).collect();
    assert!(missed.is_empty(), "not noticed within {SEEDS} seeds: {missed:?}");
}
