//! Mutation testing: seeded runs must detect each deliberately violated rule.

use sim::mutation::{Mode, RULES, find};
use sim::{Scenario, Settings, run_nodes};

/// A mutation must be detected within this many seeds.
const SEEDS: u64 = 500;
/// The checks that find two different decisions for one index.
const AGREEMENT: &[&str] = &["core invariant", "one state per index"];
/// The checks of linearizability and of strict serializability.
const HISTORY: &[&str] = &["I5"];
/// The checks that a healed ring serves.
const PROGRESS: &[&str] = &["I6"];
/// Mutations that need rare interleavings. `nodes/rules.rs`, `nodes/late_answers.rs`, `nodes/listings.rs`,
/// `durable/shared_logs.rs`, `commits.rs` or `storage_rules.rs` has a schedule for each.
const RARE: [&str; 23] = [
    "listing-locks-flagged",
    "listing-cuts-abort",
    "release-ends-reads",
    "joins-reported",
    "release-logged",
    "releases-remembered",
    "skip-awaits-data",
    "parts-whole",
    "parts-stored",
    "bases-kept",
    "cuts-confirmed",
    "expiry-waits",
    "restore-checked",
    "recovery-id-checked",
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

/// The invariants of which a mutation must violate one. Any other violation could be a side effect of the
/// wrapper.
fn invariants_of(name: &str) -> &'static [&'static str] {
    match name {
        "no-gaps" | "promise-has-entries" | "decided-by-quorum" | "promise-kept" => AGREEMENT,
        "membership-checked" | "proof-of-death" | "snapshot-complete" | "snapshot-changes" => AGREEMENT,
        "ack-after-decision" | "announced-awaited" | "sequence-number-kept" | "rejection-per-attempt" => {
            HISTORY
        }
        "versions-compared" | "reads-locked" | "abort-written" | "commit-applied" => HISTORY,
        "repetition-marked" | "ids-recorded" | "forgotten-unknown" | "horizon-checked" | "fences-outlast"
        | "ring-checked" | "one-call-resolved" | "old-logs-resolved" | "denial-proved" => &["at most once"],
        "abort-applied" | "cuts-resolved" | "locks-confirmed" | "wound-recorded" => HISTORY,
        "sendings-asked" | "point-checked" | "denial-fenced" | "id-kept" | "point-kept" => &["at most once"],
        "joint-sees-undecided" | "joint-reads-checked" | "joint-whole" => HISTORY,
        "joint-ids-recorded" => &["at most once"],
        "joint-decline-logged" => &["at most once", "I5"],
        _ if name.starts_with("listing-") && name != "listing-continued" => &["listings"],
        "guards-concluded" => &["guards"],
        "refusal-heeded" => &["conditions"],
        "ttl-installed" | "ttl-restarted" => &["expiry"],
        "reads-shared" => &["real conflicts"],
        "ages-agreed" => &["large transactions"],
        "decisions-acked" => &["residue"],
        "removed-member-retains" | "own-log-resumed" => PROGRESS,
        "reports-heeded" => &["sharing at rest"],
        "recovery-epoch-grows" => &["monotonicity"],
        "events-complete" | "events-once" | "events-ordered" | "ranges-atomic" | "lease-ttl-kept" => {
            &["collections"]
        }
        "locks-compared" | "lock-delay-kept" => &["locks"],
        "quota-enforced" | "restore-whole" | "watchers-list-again" => &["key spaces"],
        "watermark-below-locks" | "locked-keys-sent" | "names-listed" => &["deltas"],
        "changes-complete" | "changes-once" | "changes-ordered" | "expiries-delivered" => &["changes"],
        "gaps-reported" | "losses-reported" | "listing-continued" | "relisted-skipped" => &["changes"],
        "whole-awaits-reads" | "whole-awaits-locks" | "whole-awaits-joint-parts" | "whole-awaits-ends" => {
            &["whole transactions"]
        }
        "changes-named" => &["watches"],
        "ages-true" | "freshness-by-quorum" => &["stale reads"],
        "batch-synced" | "own-vote-synced" => &["synced quorum"],
        "prepare-synced"
        | "promise-synced"
        | "accepted-synced"
        | "snapshot-synced"
        | "announcement-synced" => &["synced votes"],
        "promises-stored" | "decided-stored" | "tombstones-stored" | "boot-stored" => &["restart"],
        _ => panic!("{name} has no invariant"),
    }
}

/// Whether a run from `first_seed` on violates one of the mutation's invariants.
fn is_detected(name: &str, first_seed: u64) -> bool {
    let (rule, invariants) = (find(name).expect("the mutation exists"), invariants_of(name));
    (first_seed..first_seed + SEEDS).any(|seed| {
        let s = Settings::draw(seed, rule.profile, rule.scenario, 5, 300).with_replicas(rule.replicas);
        let s = s.with_harshness(rule.is_harsh).with_storage(rule.storage);
        let violation = run_nodes(&Settings { mutation: Some(rule), ..s }, false).violation;
        violation
            .inspect(|v| println!("{name:20} seed {seed}: {}", v.invariant))
            .is_some_and(|v| invariants.contains(&v.invariant))
    })
}

/// Each search begins at a seed that detected the mutation when it was chosen, and goes on if a change of the
/// node has shifted that run.
fn assert_detected(mutations: &[(&str, u64)]) {
    let missed: Vec<_> = mutations.iter().filter(|(name, seed)| !is_detected(name, *seed)).collect();
    assert!(missed.is_empty(), "not detected within {SEEDS} seeds: {missed:?}");
}

#[test]
#[ignore = "slow, but in the gate"]
fn broken_rules_of_paxos_violate_agreement() {
    assert_detected(&[
        ("no-gaps", 21),
        ("promise-has-entries", 1),
        ("decided-by-quorum", 1),
        ("promise-kept", 33),
    ]);
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_read_that_skips_announced_entries_violates_linearizability() {
    assert_detected(&[("announced-awaited", 25)]);
}

#[test]
#[ignore = "slow, but in the gate"]
fn broken_watches_ranges_and_leases_are_detected() {
    assert_detected(&[
        ("events-complete", 2),
        ("events-once", 1),
        ("events-ordered", 1),
        ("ranges-atomic", 1),
        ("lease-ttl-kept", 5),
    ]);
}

#[test]
fn each_broken_sync_rule_is_detected_by_the_check_for_it() {
    assert_detected(&[("batch-synced", 1), ("own-vote-synced", 1)]);
    assert_detected(&[
        ("prepare-synced", 1),
        ("promise-synced", 1),
        ("accepted-synced", 1),
        ("snapshot-synced", 1),
        ("announcement-synced", 1),
    ]);
    assert_detected(&[
        ("promises-stored", 1),
        ("decided-stored", 1),
        ("tombstones-stored", 7),
        ("boot-stored", 1),
    ]);
}

#[test]
#[ignore = "slow"]
fn each_broken_rule_of_transactions_is_detected_by_the_check_for_it() {
    let rules = RULES.iter().filter(|rule| rule.scenario.uses_transactions() && !RARE.contains(&rule.name));
    let rules = rules.filter(|rule| rule.scenario != Scenario::Autoscaler);
    assert_detected(&rules.map(|rule| (rule.name, 1)).collect::<Vec<_>>());
}

#[test]
#[ignore = "slow, but in the gate"]
fn each_broken_rule_of_watches_makes_the_events_differ_from_the_applied_writes() {
    let rules = RULES.iter().filter(|rule| rule.needs_consumers && !rule.name.starts_with("whole-"));
    let first_seed = |name| if name == "losses-reported" { 48 } else { 1 };
    assert_detected(&rules.map(|rule| (rule.name, first_seed(rule.name))).collect::<Vec<_>>());
}

#[test]
#[ignore = "slow, but in the gate"]
fn each_broken_rule_of_whole_transactions_marks_an_inconsistent_copy() {
    assert_detected(&[
        ("whole-awaits-reads", 2),
        ("whole-awaits-locks", 1),
        ("whole-awaits-joint-parts", 1),
        ("whole-awaits-ends", 11),
    ]);
}

#[test]
#[ignore = "slow, but in the gate"]
fn each_broken_rule_of_joint_entries_is_detected() {
    let rules = RULES.iter().filter(|rule| rule.name.starts_with("joint-"));
    assert_detected(&rules.map(|rule| (rule.name, 1)).collect::<Vec<_>>());
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_partition_that_stays_without_a_log_or_keeps_changing_it_is_detected() {
    assert_detected(&[("own-log-resumed", 3), ("reports-heeded", 19)]);
}

#[test]
#[ignore = "slow, but in the gate"]
fn each_broken_check_of_listed_ranges_leaves_no_serial_order() {
    assert_detected(&[
        ("listing-changes-checked", 1),
        ("listing-deletions-checked", 1),
        ("listing-intents-checked", 1),
        ("listing-checks-all", 1),
    ]);
}

#[test]
fn wrong_ages_of_stale_reads_are_detected() {
    assert_detected(&[("ages-true", 8), ("freshness-by-quorum", 1)]);
}

#[test]
fn each_broken_rule_of_deltas_makes_a_chain_differ_from_its_cut() {
    assert_detected(&[("watermark-below-locks", 5), ("locked-keys-sent", 1), ("names-listed", 1)]);
}

#[test]
fn broken_quotas_and_restores_are_detected_by_the_tenant() {
    assert_detected(&[("quota-enforced", 1), ("restore-whole", 1), ("watchers-list-again", 1)]);
}

#[test]
#[ignore = "takes minutes: cargo test --release -p kvnode-sim-tests seeds::mutation -- --ignored --nocapture"]
fn all_but_the_rare_mutations_are_detected() {
    // `availability.rs` covers the other modes, and `autoscaler.rs` its scenario.
    let common = RULES.iter().filter(|rule| rule.mode == Mode::Safety && !RARE.contains(&rule.name));
    let common = common.filter(|rule| rule.scenario != Scenario::Autoscaler);
    assert_detected(&common.map(|rule| (rule.name, 1)).collect::<Vec<_>>());
}
