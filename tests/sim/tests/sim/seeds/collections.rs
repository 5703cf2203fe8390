//! Collections under all faults, and histories that their checker must reject.

use core::time::Duration;
use ring::Time;
use sim::collections::{AckedWrite, CollectionHistory, Renewal, SeenRange, WatchObservation, check};
use sim::{Profile, Scenario, Settings, run_nodes};
use store::collection::{CollectionItem, KeyEvent, RevisionEvents};
use store::{Key, LeaseId, Value};

#[test]
#[ignore = "slow, but in the gate"]
fn clients_of_collections_see_one_history() {
    for (profile, seeds) in [(Profile::All, 1..13), (Profile::Swarm, 1..13)] {
        for seed in crate::sample(seeds) {
            let settings = Settings::draw(seed, profile, Scenario::Collections, 5, 200);
            let out = run_nodes(&settings, false);
            assert_eq!(out.violation, None, "seed {seed}, profile {}", profile.name());
        }
    }
}

fn item(key: &str, number: i64, revision: u64, lease: i64) -> CollectionItem {
    let (key, value) = (Key::new(key.as_bytes()), Some(Value::int(number)));
    CollectionItem {
        key,
        value,
        create_revision: revision,
        mod_revision: revision,
        version: 1,
        lease: LeaseId(lease),
    }
}

fn revision(revision: u64, now: CollectionItem) -> RevisionEvents {
    RevisionEvents { revision, events: vec![KeyEvent { current: now, previous: None }] }
}

fn gone(key: &str, at: u64) -> RevisionEvents {
    let now = CollectionItem { value: None, create_revision: 0, version: 0, ..item(key, 0, at, 0) };
    revision(at, now)
}

/// A valid history: two writes, both delivered to one watcher.
fn valid_history() -> CollectionHistory {
    let revisions = vec![revision(3, item("a", 1, 3, 0)), revision(5, item("b", 2, 5, 7))];
    let mut seen = CollectionHistory::default();
    seen.watches.push(WatchObservation { after: 0, up_to: 5, revisions });
    seen.writes.push(AckedWrite { revision: 3, numbers: vec![1] });
    seen.ranges.push(SeenRange { revision: 4, items: vec![item("a", 1, 3, 0)] });
    seen
}

fn rejects(seen: &CollectionHistory, why: &str) {
    let found = check(seen, 0, Duration::ZERO).expect_err("the history is invalid");
    assert!(found.contains(why), "{found}");
}

#[test]
fn invalid_histories_are_rejected() {
    assert_eq!(check(&valid_history(), 0, Duration::ZERO), Ok(()));

    let mut seen = valid_history();
    seen.watches.push(WatchObservation {
        after: 0,
        up_to: 5,
        revisions: vec![revision(3, item("a", 1, 3, 0))],
    });
    rejects(&seen, "was delivered, expected");

    let mut seen = valid_history();
    seen.not_applied.insert(2);
    rejects(&seen, "rejected, but appears in the history");

    let mut seen = valid_history();
    seen.writes.push(AckedWrite { revision: 4, numbers: vec![9] });
    rejects(&seen, "was written by 4");

    let mut seen = valid_history();
    seen.ranges.push(SeenRange { revision: 5, items: vec![item("a", 1, 3, 0)] });
    rejects(&seen, "revision 5 is");

    let mut seen = valid_history();
    seen.note_revision(1, 2, 5, Time(10));
    seen.note_revision(3, 4, 3, Time(20));
    rejects(&seen, "observed after");

    let mut seen = valid_history();
    seen.watches.push(WatchObservation { after: 5, up_to: 9, revisions: vec![gone("b", 9)] });
    seen.renewals.push(Renewal { lease: LeaseId(7), sent_at: Time(0), ttl: Duration::from_secs(1) });
    seen.note_revision(1, 2, 9, Time(900_000));
    rejects(&seen, "lease 7 ended");
}
