//! Chains of backups under faults: a base and its deltas equal a full read of the same cut.

use sim::coverage::{Coverage, EXPECTED_DELTAS};
use sim::settings::deltas;
use sim::{Profile, Scenario, Settings, run_nodes};

#[test]
fn a_few_seeds_keep_their_chains_exact_and_reach_every_kind_of_change() {
    let mut coverage = Coverage::default();
    for seed in 1..=40 {
        let settings =
            Settings::draw(seed, Profile::All, Scenario::Deltas, 4, 300).with_storage(deltas::storage(seed));
        let outcome = run_nodes(&settings, false);
        assert_eq!(outcome.violation, None, "{}", settings.replay_command());
        coverage.merge(&outcome.coverage);
        if seed >= crate::sample(0..16).end && EXPECTED_DELTAS.iter().all(|point| coverage.get(point) > 0) {
            return;
        }
    }
    panic!(
        "never reached: {:?}",
        Vec::from_iter(EXPECTED_DELTAS.iter().filter(|point| coverage.get(point) == 0))
    );
}
