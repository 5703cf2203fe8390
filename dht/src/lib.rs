//! The core of a node as a sans-IO state machine: messages, requests and time go in, and effects come out.
//!
//! [`DhtNode`] consists of components that each own their state, and routes results between them. It builds
//! on the crates `ring`, `paxos` and `store`; `docs/protocol.md` describes how they work together.

mod bootstrap;
pub mod config;
mod context;
mod death_proof;
mod forced_recovery;
mod gateway;
mod inspection;
mod joining;
mod leader_eligibility;
mod leaving;
mod limits;
mod listing;
pub mod node;
pub mod partition;
mod rebalance;
mod reclaim;
mod refusals;
mod replicas;
mod routing;
mod snapshot_transfer;
mod stalls;
mod status;
pub mod tx;

pub use config::Config;
pub use messages::{Effect, Event, Failure, Message, Reply, Request, RequestId, Trace};
pub use messages::{api, collections, counters, message, trace};
pub use node::DhtNode;
