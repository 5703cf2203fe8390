//! Random fault schedules: no index is decided twice, no read is stale, and progress resumes afterwards.
//! `SCHEDULES=10000` runs more of them, and `SEED=7` runs one and prints its events.

use crate::support::breach::{ALL, Breach};
use crate::support::world::World;

#[test]
#[allow(clippy::disallowed_methods, reason = "the environment only selects the seeds")]
fn random_schedules_preserve_safety_and_liveness() {
    let number = |name: &str| std::env::var(name).ok().map(|n| n.parse::<u64>().expect("a number"));
    let traced = number("SEED");
    for seed in traced.unwrap_or(1)..=traced.or(number("SCHEDULES")).unwrap_or(200) {
        let mut world = World::new(seed, Breach::None);
        world.cx.trace = traced.is_some();
        match world.run() {
            Ok(stats) => println!("seed {seed}: {stats:?}"),
            Err(why) => {
                panic!("{why}\nrerun: SEED={seed} cargo test --workspace --test paxos schedules::random")
            }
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
    let seed = (1..=schedules).find(|seed| World::new(*seed, breach).run().is_err());
    println!("{breach:?}: seed {seed:?}");
    assert!(seed.is_some(), "{breach:?}: {schedules} schedules detect no violation of: {rule}");
}
