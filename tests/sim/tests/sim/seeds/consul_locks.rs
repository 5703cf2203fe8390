//! Consul's locks under faults, failover and restarts, and broken rules that their checker must notice.

use sim::{Profile, Scenario, Settings, Storage, mutation, run_nodes};
use std::collections::BTreeSet;

#[test]
#[ignore = "slow, but in the gate"]
fn a_lock_has_one_holder_at_a_time() {
    for storage in [Storage::Memory, Storage::Durable] {
        let (mut handovers, mut has_restarted) = (BTreeSet::new(), false);
        for seed in crate::sample(1..17) {
            let settings =
                Settings::draw(seed, Profile::Crash, Scenario::ConsulLocks, 3, 300).with_storage(storage);
            let outcome = run_nodes(&settings, false);
            assert_eq!(outcome.violation, None, "{}", settings.replay_command());
            handovers.extend(outcome.lock_events.into_keys());
            has_restarted |= outcome.coverage.reached().contains_key("restart from disk");
        }
        assert_eq!(handovers.len(), 5, "a release, and both ends of both behaviours: {handovers:?}");
        assert_eq!(has_restarted, storage == Storage::Durable);
    }
}

#[test]
fn a_lost_comparison_a_short_session_and_a_skipped_delay_each_give_two_holders() {
    for name in ["locks-compared", "lease-ttl-kept", "lock-delay-kept"] {
        let is_noticed = |seed| {
            let settings = Settings::draw(seed, Profile::Steady, Scenario::ConsulLocks, 3, 300);
            let outcome = run_nodes(&Settings { mutation: mutation::find(name), ..settings }, false);
            outcome.violation.is_some_and(|violation| violation.to_string().contains("two holders"))
        };
        assert!((1..=10).any(is_noticed), "{name}");
    }
}
