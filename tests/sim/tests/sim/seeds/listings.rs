//! Transactions that list plain keys are strictly serializable under faults, and the checker can tell.

use sim::coverage::Coverage;
use sim::listings::serial::{Observed, Seen, SerialOrder, Stored, search};
use sim::settings::commits;
use sim::{Profile, Scenario, Settings, run_nodes};
use store::Key;
use store::collection::KeyRange;

/// Runs seeds until they have reached these points, but at least `seeds_min` of them.
fn reach(profile: Profile, has_disks: bool, seeds_min: u64, points: &[&str]) {
    let mut coverage = Coverage::default();
    for seed in 1..=60 {
        let mut settings = Settings::draw(seed, profile, Scenario::Listings, commits::nodes(seed), 150);
        if has_disks {
            settings = settings.with_storage(commits::storage(seed));
        }
        let outcome = run_nodes(&settings, false);
        assert_eq!(outcome.violation, None, "{}", settings.replay_command());
        coverage.merge(&outcome.coverage);
        if seed >= seeds_min && points.iter().all(|point| coverage.get(point) > 0) {
            return;
        }
    }
    panic!("never reached: {:?}", Vec::from_iter(points.iter().filter(|point| coverage.get(point) == 0)));
}

#[test]
fn listings_are_serial_beside_joint_entries_and_cuts() {
    let points = [
        "listing commits",
        "listing commits in its turn",
        "listing only reads",
        "listing conflicts",
        "listing reads a partition singly",
        "snapshot beside listings",
        "backup beside listings",
        "joint commit",
    ];
    reach(Profile::Steady, false, 3, &points);
}

#[test]
#[ignore = "slow, but in the gate"]
fn listings_are_serial_through_crashes_moves_and_upgrades() {
    reach(Profile::All, true, 16, &["listing commits in its turn", "listing refused before the upgrade"]);
}

/// An entry of a history. A written key that ends with `~` has a TTL, and one that ends with `-` is deleted.
fn entry(invoked: u64, completed: Option<u64>, reads: Vec<Seen>, writes: &[&str]) -> Observed {
    let write = |text: &&str| {
        let stored = (!text.ends_with('-')).then(|| Stored { id: invoked, has_ttl: text.ends_with('~') });
        (Key::new(text.trim_end_matches(['~', '-']).as_bytes()), stored)
    };
    Observed { invoked, completed, reads, writes: writes.iter().map(write).collect() }
}

#[test]
fn the_checker_accepts_expiries_and_late_writes_but_no_skew_and_no_return_of_a_key() {
    let count = |count| vec![Seen::Count(KeyRange::all(), count)];
    let list = |keys: &[(&str, u64)]| {
        vec![Seen::Keys(
            KeyRange::all(),
            keys.iter().map(|(key, id)| (Key::new(key.as_bytes()), *id)).collect(),
        )]
    };
    let write = |key| entry(1, Some(2), Vec::new(), &[key]);
    let read = |at, seen| entry(at, Some(at + 1), seen, &[]);
    let unknown = |at, key| entry(at, None, Vec::new(), &[key]);
    for (is_serial, history) in [
        (true, vec![entry(1, Some(4), count(1), &["a"]), entry(2, Some(3), count(0), &["b"])]),
        (false, vec![entry(1, Some(4), count(0), &["a"]), entry(2, Some(3), count(0), &["b"])]),
        (false, vec![write("a"), read(3, count(0))]),
        (true, vec![write("a~"), read(3, count(1)), read(5, count(0))]),
        (false, vec![write("a~"), read(3, count(0)), read(5, count(1))]),
        (false, vec![write("a~"), read(3, [list(&[("a", 1)]), list(&[])].concat())]),
        (true, vec![unknown(1, "a"), read(3, list(&[])), read(5, list(&[("a", 1)]))]),
        (true, vec![write("a"), unknown(3, "a-"), read(5, list(&[]))]),
        (false, vec![write("a"), read(3, list(&[])), unknown(5, "a-")]),
    ] {
        let order = search(&history);
        assert_eq!(order == SerialOrder::Found, is_serial, "{history:?}");
        assert_ne!(order, SerialOrder::Undecided);
    }
}
