//! Durable rings under restarts, disk faults and upgrades.

use sim::coverage::Coverage;
use sim::settings::plan;
use sim::settings::plan::UpgradeFrom;
use sim::{Profile, Scenario, Settings, SimOutcome, Storage, run_nodes};

/// Runs one seed, and demands that it passes and that operations succeeded.
fn passes(settings: &Settings) -> SimOutcome {
    let outcome = run_nodes(settings, false);
    let violation = outcome.violation.as_ref().map(ToString::to_string);
    assert_eq!(violation, None, "{}", settings.replay_command());
    outcome
}

fn durable(seed: u64, profile: Profile, scenario: Scenario) -> Settings {
    Settings::draw(seed, profile, scenario, plan::nodes(seed), 400).with_storage(Storage::Durable)
}

#[test]
#[ignore = "slow"]
fn restarts_and_disk_faults_lose_nothing() {
    let mut coverage = Coverage::default();
    for seed in crate::sample(1..61) {
        coverage.merge(&passes(&durable(seed, Profile::Crash, Scenario::Load)).coverage);
    }
    let reached = coverage.reached();
    for point in [
        "restart from disk",
        "restart with undecided entries",
        "death between write and sync",
        "death while sending",
        "checkpoint in several chunks",
        "segment deleted",
        "exit DiskError",
        "exit Stopped",
    ] {
        assert!(reached.contains_key(point), "never reached: {point}");
    }
}

#[test]
#[ignore = "slow"]
fn rings_of_every_size_and_replication_factor_survive_restarts() {
    for (nodes, replicas) in [(1, 1), (1, 3), (2, 1), (2, 3), (3, 3), (3, 5), (5, 3), (5, 5)] {
        for seed in crate::sample(1..4) {
            let settings = Settings::draw(seed, Profile::Messages, Scenario::Hot, nodes, 300);
            passes(&settings.with_replicas(Some(replicas)).with_storage(Storage::Durable));
        }
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn transactions_and_collections_survive_restarts() {
    for seed in crate::sample(1..5) {
        passes(&durable(seed, Profile::All, Scenario::Transactions));
        passes(&durable(seed, Profile::All, Scenario::Collections));
    }
}

#[test]
#[ignore = "slow"]
fn swarms_of_faults_lose_nothing() {
    for seed in crate::sample(1..17) {
        passes(&durable(seed, Profile::Swarm, Scenario::Load));
    }
}

const ORIGINS: [UpgradeFrom; 2] = [UpgradeFrom::Memory, UpgradeFrom::Durable];

#[test]
fn a_campaign_of_upgrades_starts_with_and_without_disks() {
    let origin = |seed| {
        let settings = Settings::draw(seed, Profile::All, Scenario::Load, 3, 200);
        settings.with_storage(Storage::Upgrade).with_liveness(1).plan?.upgrade_from
    };
    for from in ORIGINS {
        assert!((1..=200).any(|seed| origin(seed) == Some(from)), "{from:?}");
    }
}

#[test]
#[ignore = "slow"]
fn rings_of_the_previous_release_are_upgraded_and_rolled_back_under_load() {
    for from in ORIGINS {
        let mut rollbacks = 0;
        for seed in 1..=30 {
            if rollbacks > 0 && !crate::sample(1..13).contains(&seed) {
                break;
            }
            let settings = Settings::draw(seed, Profile::All, Scenario::Load, plan::nodes(seed), 200);
            let mut settings = settings.with_storage(Storage::Upgrade);
            settings.plan.iter_mut().for_each(|plan| plan.upgrade_from = Some(from));
            let outcome = passes(&settings);
            assert_eq!(outcome.faults.get("upgrade completed"), Some(&1), "seed {seed} from {from:?}");
            rollbacks += outcome.faults.get("node rolled back").unwrap_or(&0);
        }
        assert!(rollbacks > 0, "{from:?}");
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn the_same_durable_seed_twice_gives_the_same_transcript() {
    for seed in crate::sample(1..4) {
        let settings = durable(seed, Profile::Crash, Scenario::Load);
        assert_eq!(passes(&settings).digest, passes(&settings).digest, "seed {seed}");
    }
}
