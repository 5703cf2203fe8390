//! Fault injection on real processes in a private network, checked against the clients' histories.
//!
//! The simulator's checkers verify the histories: each key is linearizable, additions are applied exactly
//! once, lists lose no element, and an operation reported as not applied never takes effect.

mod bank;
mod campaign;
mod cold_keys;
mod collections;
mod disk_image;
mod endpoint;
mod faults;
mod fleet;
mod full_disk;
mod options;
mod outages;
mod recorder;
mod rolling;
mod sandbox;
mod starts;
mod statistics;
mod upgrade;
mod volume;
mod workload;

use campaign::Campaign;
use clap::Parser;
use fleet::Release;
use harness::{Res, binary};
// Only the test `short` uses it, and a plain `cargo test` does not build that.
#[cfg(test)]
use libtest_mimic as _;
use options::{ChaosFault, Options};
use std::path::PathBuf;
use std::process::ExitCode;

fn directory(options: &Options) -> PathBuf {
    let base = std::env::var_os("KVNODE_CHAOS_DIR")
        .map_or_else(|| binary::target_dir().join("chaos"), PathBuf::from);
    let storage = if options.is_durable { "durable" } else { "memory" };
    base.join(format!("{}-{storage}-{}-nodes-seed-{}", options.fault.name(), options.nodes, options.seed))
}

fn run_here(options: Options) -> Res<ExitCode> {
    sandbox::spawn_watchdog(options.limit);
    let mut campaign = Campaign::new(options, directory(&options))?;
    if options.is_mixed {
        // The first node creates the ring. A ring that this release has created admits no older node.
        campaign.fleet.use_release(|place| if place % 2 == 0 { Release::Previous } else { Release::Current });
    }
    if options.fault == ChaosFault::Bank {
        campaign.bank()?;
    } else if options.fault == ChaosFault::Rolling {
        campaign.rolling()?;
    } else if options.fault == ChaosFault::Upgrade {
        campaign.upgrade()?;
    } else if options.fault == ChaosFault::Start {
        campaign.starts()?;
    } else if options.fault == ChaosFault::FullDisk {
        campaign.full_disks()?;
    } else if let ChaosFault::Outage(outage) = options.fault {
        campaign.outages(outage)?;
    } else {
        campaign.start()?;
        campaign.rounds()?;
    }
    campaign.report();
    campaign.fleet.discard_ring()?;
    Ok(ExitCode::from(u8::from(!campaign.tally.failures.is_empty())))
}

fn run(options: Options) -> Res<ExitCode> {
    if options.is_inside {
        return run_here(options);
    }
    if let Some(why) = sandbox::missing(options.fault.image_bytes().is_some()) {
        println!("skipped: {why}");
        return Ok(ExitCode::from(sandbox::SKIPPED));
    }
    if options.is_check {
        return Ok(ExitCode::SUCCESS);
    }
    sandbox::run_inside()
}

fn main() -> ExitCode {
    run(Options::parse().normalized()).unwrap_or_else(|e| {
        eprintln!("{e}");
        ExitCode::from(2)
    })
}
