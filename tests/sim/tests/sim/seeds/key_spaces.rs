//! Quotas, restores and deletions of one collection under faults.

use sim::{Profile, Scenario, Settings, Storage, run_nodes};
use std::collections::BTreeSet;

#[test]
#[ignore = "slow, but in the gate"]
fn a_restore_is_atomic_a_quota_holds_and_a_neighbour_notices_neither() {
    for storage in [Storage::Memory, Storage::Durable] {
        let mut events = BTreeSet::new();
        for seed in crate::sample(1..17) {
            let settings =
                Settings::draw(seed, Profile::Crash, Scenario::KeySpaces, 4, 800).with_storage(storage);
            let outcome = run_nodes(&settings, false);
            assert_eq!(outcome.violation, None, "{}", settings.replay_command());
            events.extend(outcome.tenant_events.into_keys());
        }
        assert_eq!(events.len(), 4, "a restore, a deletion, a refusal and a new listing: {events:?}");
    }
}
