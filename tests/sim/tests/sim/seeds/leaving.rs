//! A graceful leave always finishes and fails no request.

use sim::{Profile, Scenario, Settings, run_nodes};

/// Without message loss or crashes, every write must get a definite outcome.
#[test]
fn without_faults_nothing_is_in_doubt() {
    for seed in 50..54 {
        let s = Settings::draw(seed, Profile::Steady, Scenario::GrowShrink, 9, 1000);
        let o = run_nodes(&s, false);
        assert_eq!(o.violation.map(|v| v.to_string()), None, "{}", s.replay_command());
        let [answered, refused, failed, unknown] = o.ops;
        assert!(answered + refused > 100, "hardly anything was done: {:?}", o.ops);
        assert_eq!((failed, unknown), (0, 0), "{}", s.replay_command());
    }
}
