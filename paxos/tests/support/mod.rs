//! A deterministic simulation of several processes that replicate two partitions under random faults.
//!
//! [`World`] delivers messages and injects faults, [`node::Node`] plays the caller of [`paxos::Replica`], and
//! [`oracle::Oracle`] checks every decided entry and every client response. One seed reproduces one run.

#![allow(dead_code, unreachable_pub, reason = "each test binary uses only some of these items")]
#![allow(
    clippy::unwrap_used,
    clippy::as_conversions,
    clippy::wildcard_enum_match_arm,
    reason = "these are tests"
)]

pub mod breach;
pub mod context;
pub mod faults;
pub mod message;
pub mod node;
pub mod oracle;
pub mod plan;
pub mod rng;
pub mod scripted;
pub mod world;

pub use breach::Breach;
pub use world::{ScheduleStats, World};

/// Runs one schedule. An error describes the violation and how to reproduce it.
pub fn run(seed: u64, breach: Breach) -> Result<ScheduleStats, String> {
    World::new(seed, breach).run().map_err(|why| {
        format!("seed {seed}: {why}\n  rerun: cargo run -p kvnode-paxos --example schedules -- one {seed} {breach:?}")
    })
}
