//! Watchers of plain keys under faults and rebalancing.

use sim::{Profile, Scenario, Settings, Storage, run_nodes};

/// Runs seeds with watchers. Returns how often those had to list again.
fn lost_positions(profile: Profile, scenario: Scenario, storage: Storage) -> u64 {
    let run = |seed| {
        let settings = Settings {
            has_watchers: true,
            ..Settings::draw(seed, profile, scenario, 5, 200).with_replicas(Some(3)).with_storage(storage)
        };
        let outcome = run_nodes(&settings, false);
        assert_eq!(outcome.violation, None, "{}", settings.replay_command());
        outcome.watches
    };
    let counts: Vec<_> = crate::sample(1..13).map(run).collect();
    assert!(counts.iter().any(|counts| counts.changes > 50), "{scenario:?}: {counts:?}");
    counts.iter().map(|counts| counts.lost_positions).sum()
}

#[test]
#[ignore = "slow, but in the gate"]
fn the_copies_converge_under_faults() {
    for scenario in [Scenario::Load, Scenario::Transactions] {
        lost_positions(Profile::Crash, scenario, Storage::Memory);
    }
    lost_positions(Profile::Crash, Scenario::Load, Storage::Durable);
}

#[test]
#[ignore = "slow, but in the gate"]
fn the_copies_converge_while_the_ring_grows_and_shrinks() {
    lost_positions(Profile::Messages, Scenario::GrowShrink, Storage::Memory);
}

#[test]
fn watchers_list_again_after_forced_recovery() {
    assert!(lost_positions(Profile::Steady, Scenario::Salvage, Storage::Memory) > 0);
}

#[test]
fn without_faults_no_watcher_has_to_list_again() {
    assert_eq!(lost_positions(Profile::Steady, Scenario::Load, Storage::Memory), 0);
}

/// A later write of the same key would hide the omission from the comparison of the final copies.
#[test]
fn a_position_that_passes_an_untold_write_is_caught_at_once() {
    let drawn = Settings::draw(1, Profile::Steady, Scenario::Hot, 5, 200);
    let settings = Settings { mutation: sim::mutation::find("changes-named"), ..drawn };
    let violation = format!("{:?}", run_nodes(&settings, false).violation);
    assert!(violation.contains("was not told of"), "{violation}");
}
