//! Rings that an autoscaler grows and shrinks.

use sim::coverage::Coverage;
use sim::mutation::find;
use sim::settings::autoscaler;
use sim::{Scenario, Settings, run_nodes};

fn settings(seed: u64) -> Settings {
    Settings::draw(seed, autoscaler::profile(seed), Scenario::Autoscaler, autoscaler::nodes(seed), 400)
        .with_storage(autoscaler::storage(seed))
}

#[test]
#[ignore = "slow"]
fn nothing_is_lost_that_could_have_been_handed_over() {
    let mut coverage = Coverage::default();
    for settings in (1..25).map(settings) {
        let outcome = run_nodes(&settings, false);
        assert_eq!(outcome.violation.map(|v| v.to_string()), None, "{}", settings.replay_command());
        coverage.merge(&outcome.coverage);
    }
    for point in [
        "SIGKILL",
        "stop of more than ten seconds",
        "eviction",
        "node started with an old volume",
        "crash during a step",
        "copies changed",
        "placement rule changed",
    ] {
        assert!(coverage.get(point) > 0, "never reached: {point}");
    }
}

#[test]
#[ignore = "slow"]
fn a_node_that_stops_early_or_silently_is_detected() {
    // A partition cannot drop a node that has gone silently, so the next one that stops has to stay for its
    // quorum.
    for (name, invariant) in [("handover-awaited", "handover"), ("leave-announced", "exit")] {
        let run = |seed| run_nodes(&Settings { mutation: find(name), ..settings(seed) }, false).violation;
        assert!((1..100).filter_map(run).any(|v| v.invariant == invariant), "{name} is not detected");
    }
}
