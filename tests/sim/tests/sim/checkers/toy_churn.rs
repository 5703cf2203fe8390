//! Tests joins, leaves and crashes in the simulator, with a toy store whose state outlives its processes.

use super::bugs::{Bug, run_with};
use super::shared_toy::Shared;
use sim::{Profile, Scenario, Settings};

#[test]
#[ignore = "slow, but in the gate"]
fn a_store_outside_all_processes_survives_every_fault() {
    let mut faults = std::collections::BTreeMap::new();
    for profile in [Profile::Churn, Profile::Crash, Profile::All] {
        for seed in 1..=60 {
            let s = Settings::draw(seed, profile, Scenario::Load, 5, 300);
            let o = run_with::<Shared>(None, &s);
            assert_eq!(o.violation, None, "seed {seed}");
            assert_eq!(o.digest, run_with::<Shared>(None, &s).digest, "seed {seed}");
            for (k, n) in o.faults {
                *faults.entry(k).or_insert(0) += n;
            }
        }
    }
    for f in
        ["crash", "restart at the same address", "founder restarted with its own address", "join", "leave"]
    {
        assert!(faults.contains_key(f), "{f} never happened: {faults:?}");
    }
}

#[test]
fn a_key_lost_with_a_leaving_node_is_caught() {
    let failed = |seed| {
        let s = Settings::draw(seed, Profile::Churn, Scenario::Load, 5, 300);
        run_with::<Shared>(Some(Bug::LosesKeyOnLeave), &s).violation.is_some()
    };
    assert!((1..=20).filter(|s| failed(*s)).count() >= 5);
}

#[test]
fn a_ring_grows_and_shrinks() {
    for seed in crate::sample(1..11) {
        let s = Settings::draw(seed, Profile::Steady, Scenario::GrowShrink, 9, 300);
        assert_eq!(run_with::<Shared>(None, &s).violation, None, "seed {seed}");
    }
    let s = |seed| Settings::draw(seed, Profile::Steady, Scenario::GrowShrink, 9, 300);
    assert!(
        (1..=10).all(|seed| run_with::<Shared>(Some(Bug::LosesKeyOnLeave), &s(seed)).violation.is_some())
    );
}
