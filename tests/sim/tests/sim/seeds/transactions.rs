//! Transactions under seeds of every profile. These are requirements on the node, not on the simulator.

use sim::{Profile, Scenario, Settings, SimOutcome, run_nodes};
use std::thread;

/// Runs seeds on two threads. None may fail, each must commit some transactions, and half must commit
/// overall.
fn seeds(profile: Profile, seeds: std::ops::Range<u64>) {
    let seeds = crate::sample(seeds);
    let half = seeds.start + (seeds.end - seeds.start) / 2;
    let work = |range: std::ops::Range<u64>| -> Vec<SimOutcome> {
        range.map(|s| run_nodes(&Settings::draw(s, profile, Scenario::Transactions, 5, 150), false)).collect()
    };
    let outcomes = thread::scope(|t| {
        let first = t.spawn(|| work(seeds.start..half));
        let mut all = work(half..seeds.end);
        all.extend(first.join().expect("no panic in a run"));
        all
    });
    let mut sums = [0, 0];
    for o in &outcomes {
        if let Some(v) = &o.violation {
            panic!("seed {}: {v}\n{}", o.settings.seed, o.settings.replay_command());
        }
        let [committed, aborted, unknown] = o.transactions;
        let all = committed + aborted + unknown;
        assert!(committed * 8 > all && unknown * 4 < all, "seed {}: {:?}", o.settings.seed, o.transactions);
        sums = [sums[0] + committed, sums[1] + all];
    }
    assert!(sums[0] * 2 > sums[1], "{sums:?}");
}

#[test]
fn transactions_of_a_steady_ring_are_serial() {
    seeds(Profile::Steady, 1..25);
}

#[test]
#[ignore = "slow, but in the gate"]
fn faults_of_the_network_leave_no_lock() {
    seeds(Profile::Messages, 1..17);
}

#[test]
fn joins_and_leaves_leave_no_lock() {
    seeds(Profile::Churn, 1..13);
}

#[test]
#[ignore = "slow, but in the gate"]
fn crashes_leave_no_lock() {
    seeds(Profile::Crash, 1..13);
}

#[test]
fn the_same_seed_twice_gives_the_same_transcript() {
    for seed in crate::sample(1..4) {
        let s = Settings::draw(seed, Profile::All, Scenario::Transactions, 5, 100);
        let (a, b) = (run_nodes(&s, false), run_nodes(&s, false));
        assert_eq!((a.digest, a.events), (b.digest, b.events), "seed {seed}");
    }
}
