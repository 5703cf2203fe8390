//! Runs random fault schedules against the Paxos log.
//!
//! - `run FROM COUNT` runs a range of seeds.
//! - `one SEED [BREACH]` runs one seed and traces every event.
//! - `breaches COUNT [BREACH]` checks that the oracle detects each deliberately broken rule.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "reads its arguments and the clock")]

#[path = "../tests/support/mod.rs"]
mod support;

use std::time::Instant;
use support::breach::{ALL, Breach};
use support::{ScheduleStats, World};

fn main() {
    let args: Vec<String> = std::env::args().collect();
    let number = |i: usize, default: u64| args.get(i).and_then(|a| a.parse().ok()).unwrap_or(default);
    let is_named = |i: usize, breach: Breach| args.get(i).is_none_or(|a| *a == format!("{breach:?}"));
    match args.get(1).map(String::as_str) {
        Some("run") => run(number(2, 1), number(3, 1000)),
        Some("one") => {
            let breach =
                ALL.iter().map(|b| b.0).find(|b| args.len() > 3 && is_named(3, *b)).unwrap_or(Breach::None);
            let mut world = World::new(number(2, 1), breach);
            world.cx.trace = true;
            match world.run() {
                Ok(tally) => println!("{tally:?}"),
                Err(why) => println!("{why}"),
            }
        }
        Some("breaches") => {
            for (breach, rule) in ALL.iter().filter(|b| is_named(3, b.0)) {
                let count = number(2, 1000);
                let found =
                    (1..=count).find_map(|seed| World::new(seed, *breach).run().err().map(|why| (seed, why)));
                match found {
                    Some((seed, why)) => {
                        println!(
                            "{breach:?} ({rule}): seed {seed}: {}",
                            why.lines().next().unwrap_or_default()
                        );
                    }
                    None => println!("{breach:?} ({rule}): NOT DETECTED in {count} schedules"),
                }
            }
        }
        Some(_) | None => println!("run FROM COUNT | one SEED [BREACH] | breaches COUNT [BREACH]"),
    }
}

fn run(from: u64, count: u64) {
    let start = Instant::now();
    let (mut failed, mut sum, mut slowest) = (0, ScheduleStats::default(), (0, 0));
    for seed in from..from + count {
        match support::run(seed, Breach::None) {
            Ok(t) => {
                slowest = slowest.max((t.recovery, seed));
                sum.messages += t.messages;
                sum.entries += t.entries;
                sum.answers += t.answers;
                sum.elections += t.elections;
                sum.snapshots += t.snapshots;
                sum.proofs += t.proofs;
                sum.processes += t.processes;
                sum.recovery += t.recovery;
            }
            Err(why) => {
                failed += 1;
                if failed <= 10 {
                    println!("{why}");
                }
            }
        }
    }
    println!(
        "{count} schedules, {failed} failed, {:.0} s; {sum:?}; slowest recovery {slowest:?}",
        start.elapsed().as_secs_f64()
    );
}
