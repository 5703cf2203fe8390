//! Consumers of every change under faults, trims, restores and changed rules.

use sim::consumer::ConsumerCounts;
use sim::{Profile, Scenario, Settings, Storage, run_nodes};
use std::ops::Range;

/// Runs seeds with consumers, and checks that those have met all that is `expected`.
fn consume(seeds: Range<u64>, profile: Profile, scenario: Scenario, storage: Storage, expected: &[&str]) {
    consume_with(seeds, (profile, scenario, storage), 3, expected);
}

/// With five replicas, all partitions can share one log.
fn consume_with(seeds: Range<u64>, kind: (Profile, Scenario, Storage), replicas: u8, expected: &[&str]) {
    let (profile, scenario, storage) = kind;
    let mut counts = ConsumerCounts::new();
    for seed in seeds {
        let drawn = Settings::draw(seed, profile, scenario, 5, 200)
            .with_replicas(Some(replicas))
            .with_storage(storage);
        let settings = Settings { adds_consumers: true, ..drawn };
        let outcome = run_nodes(&settings, false);
        assert_eq!(outcome.violation, None, "{}", settings.replay_command());
        outcome.consumed.into_iter().for_each(|(name, count)| *counts.entry(name).or_default() += count);
    }
    println!("{scenario:?}: {counts:?}");
    for name in expected.iter().chain(&["compared"]) {
        assert!(counts.get(*name).is_some_and(|count| *count > 0), "no {name} in {scenario:?}: {counts:?}");
    }
}

#[test]
fn consumers_get_each_write_once() {
    consume(1..2, Profile::Steady, Scenario::Hot, Storage::Memory, &["Applied(Write)"]);
}

#[test]
#[ignore = "slow, but in the gate"]
fn consumers_stay_exact_through_crashes_trims_and_changed_rules() {
    let expected =
        ["Listed", "replies with unfinished work", "lost History(RuleStart)", "lost History(Bytes)"];
    consume(1..9, Profile::Crash, Scenario::Load, Storage::Memory, &expected);
    consume(1..4, Profile::Crash, Scenario::Transactions, Storage::Durable, &["Applied(Transaction"]);
}

#[test]
#[ignore = "slow, but in the gate"]
fn consumers_stay_exact_through_expiries_and_the_restores_and_deletions_of_collections() {
    let expected = [
        "Applied(Expiry)",
        "Applied(TtlChange)",
        "Revised { is_partial: false }",
        "Gap",
        "Restored",
        "Deleted",
    ];
    consume(1..5, Profile::Churn, Scenario::Deltas, Storage::Memory, &expected);
}

#[test]
#[ignore = "slow"]
fn consumers_stay_exact_while_the_ring_grows_shrinks_and_is_upgraded() {
    consume(1..7, Profile::Messages, Scenario::GrowShrink, Storage::Memory, &["Applied(Write)"]);
    consume(1..7, Profile::Crash, Scenario::Load, Storage::Upgrade, &["Applied(Write)"]);
    consume(1..13, Profile::Crash, Scenario::Collections, Storage::Memory, &["Gap", "lost History(Memory)"]);
}

#[test]
#[ignore = "slow"]
fn a_salvage_and_a_restore_end_the_watches() {
    consume(1..7, Profile::Steady, Scenario::Salvage, Storage::Memory, &["lost Salvaged"]);
    consume(
        1..25,
        Profile::Steady,
        Scenario::Commits,
        Storage::Memory,
        &["lost History(Restore)", "lost OtherRing"],
    );
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_marked_copy_has_whole_transactions_with_and_without_joint_entries() {
    let expected = ["marked batches", "unmarked batches"];
    for replicas in [3, 5] {
        consume_with(4..5, (Profile::Crash, Scenario::Transactions, Storage::Memory), replicas, &expected);
    }
}

#[test]
#[ignore = "slow"]
fn a_marked_copy_has_whole_transactions_through_moves_resumes_trims_and_an_upgrade() {
    let expected = ["marked batches", "partial batches", "resumed ahead", "lost History(RuleStart)"];
    consume(1..31, Profile::Churn, Scenario::Transactions, Storage::Memory, &expected);
    for replicas in [3, 5] {
        for storage in [Storage::Durable, Storage::Upgrade] {
            consume_with(
                1..7,
                (Profile::Crash, Scenario::Transactions, storage),
                replicas,
                &["marked batches"],
            );
        }
        consume_with(
            1..11,
            (Profile::Messages, Scenario::Commits, Storage::Memory),
            replicas,
            &["marked batches"],
        );
    }
}
