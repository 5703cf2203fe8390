//! A deterministic simulation of several processes that replicate two partitions under random faults.
//!
//! [`world::World`] delivers messages and injects faults, [`node::Node`] plays the caller of
//! [`paxos::Replica`], and [`oracle::Oracle`] checks every decided entry and every client response. One seed
//! reproduces one run.

#![allow(unreachable_pub, reason = "a test binary exports nothing")]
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
