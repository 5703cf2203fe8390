//! Random fault schedules: no index is decided twice, no read is stale, and progress resumes afterwards.
//! To run thousands: `cargo run --release -p kvnode-paxos --example schedules -- run 1 10000`.

mod support;

use support::breach::{ALL, Breach};

#[test]
fn random_schedules_preserve_safety_and_liveness() {
    for seed in 1..=200 {
        if let Err(why) = support::run(seed, Breach::None) {
            panic!("{why}");
        }
    }
}

/// Covers the breaches that nearly every schedule exposes.
#[test]
fn the_oracle_detects_falsified_votes() {
    for breach in
        [Breach::VoteBelowPromise, Breach::PromiseOmitsEntries, Breach::GapsAccepted, Breach::OldVotesCount]
    {
        assert_detected(breach, "votes", 100);
    }
}

#[test]
#[ignore = "takes a minute with optimisation, and many without"]
#[allow(clippy::disallowed_methods, reason = "each thread runs its own schedules")]
fn the_oracle_detects_every_injected_breach() {
    // In parallel, so that one undetected breach does not hide another.
    std::thread::scope(|all| {
        for (breach, rule) in ALL {
            all.spawn(|| assert_detected(*breach, rule, 100_000));
        }
    });
}

fn assert_detected(breach: Breach, rule: &str, schedules: u64) {
    let seed = (1..=schedules).find(|seed| support::run(*seed, breach).is_err());
    println!("{breach:?}: seed {seed:?}");
    assert!(seed.is_some(), "{breach:?}: {schedules} schedules detect no violation of: {rule}");
}
