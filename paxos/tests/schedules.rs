//! Random fault schedules: no index is decided twice, no read is stale, and progress resumes afterwards.
//! To run thousands: `cargo run --release -p kvnode-paxos --example schedules -- run 1 10000`.

mod support;

use support::breach::{ALL, Breach};

#[test]
fn nothing_goes_wrong_and_everything_moves_on() {
    for seed in 1..=200 {
        if let Err(why) = support::run(seed, Breach::None) {
            panic!("{why}");
        }
    }
}

/// Covers the breaches that nearly every schedule exposes.
#[test]
fn the_oracle_notices_lies_about_votes() {
    for breach in [Breach::VoteBelowPromise, Breach::VotesUntold, Breach::GapsAccepted, Breach::OldVotesCount]
    {
        notice(breach, "votes", 100);
    }
}

#[test]
#[ignore = "takes a minute with optimisation, and many without"]
fn every_rule_broken_on_purpose_is_noticed() {
    // In parallel, so that one undetected breach does not hide another.
    std::thread::scope(|all| {
        for (breach, rule) in ALL {
            all.spawn(|| notice(*breach, rule, 100_000));
        }
    });
}

fn notice(breach: Breach, rule: &str, schedules: u64) {
    let seed = (1..=schedules).find(|seed| support::run(*seed, breach).is_err());
    println!("{breach:?}: seed {seed:?}");
    assert!(seed.is_some(), "{breach:?}: {schedules} schedules detect no violation of: {rule}");
}
