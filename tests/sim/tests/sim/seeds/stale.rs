//! Every seeded run checks stale answers. These tests show that the check has something to check, and can
//! fail.

use core::time::Duration;
use messages::stale::{StaleTarget, Staleness};
use messages::{Reply, Request, RequestId};
use ring::Time;
use sim::stale::StaleChecker;
use sim::{Profile, Scenario, Settings, run_nodes};
use store::{Change, Condition, Key, Value};

#[test]
#[ignore = "slow, but in the gate"]
fn runs_with_faults_see_outdated_answers_within_their_ages() {
    for scenario in [Scenario::Hot, Scenario::Transactions, Scenario::Collections] {
        let mut outdated = 0;
        for seed in crate::sample(1..5) {
            let outcome = run_nodes(&Settings::draw(seed, Profile::Messages, scenario, 5, 150), false);
            assert_eq!(outcome.violation, None, "{}", outcome.settings.replay_command());
            outdated += outcome.stale_reads.outdated;
        }
        assert!(outdated > 0, "{scenario:?}");
    }
}

/// Whether the checker accepts a read at second 10, after versions 1, 2 and 3 at those seconds. The third is
/// a deletion.
fn accepts(writes: u64, version: u64, age_s: u64) -> bool {
    let (mut checker, key, second) = (StaleChecker::new(0), Key::new(b"k"), |n: u64| Time(n * 1_000_000));
    let mut call = |n: u64, request: Request, reply: Reply| {
        checker.on_request(RequestId(n), second(n), &request);
        checker.on_reply(RequestId(n), second(n), &reply).is_ok()
    };
    let (value, condition) = (|n: u64| Value::string(&n.to_string()), Condition::Always);
    for n in 1..=writes {
        let change =
            if n == 3 { Change::Delete { condition } } else { Change::Put { value: value(n), condition } };
        call(n, Request::Change { key: key.clone(), change }, Reply::Changed { version: n, value: None });
    }
    let read = Box::new(Reply::Value { value: (version > 0).then(|| value(version)), version });
    let request =
        Request::ReadStale { target: Box::new(StaleTarget::Key(key)), staleness: Staleness::default() };
    call(10, request, Reply::Stale { age: Some(Duration::from_secs(age_s)), read })
}

#[test]
fn the_checker_rejects_values_and_absences_that_are_older_than_their_age() {
    assert!(accepts(2, 2, 0) && accepts(2, 1, 8) && !accepts(2, 1, 7));
    assert!(accepts(2, 0, 9) && !accepts(2, 0, 8), "not found, before the first write");
    assert!(accepts(3, 0, 0) && accepts(3, 2, 7) && !accepts(3, 2, 6), "around a deletion");
}
