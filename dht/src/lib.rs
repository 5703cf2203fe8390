//! One node as one state machine without IO: messages, requests and time in, effects out.
//!
//! [`DhtNode`] holds machines that each own their state, and carries answers between them. The crates `ring`, `paxos` and `store`
//! are its parts; `docs/protocol.md` says how they work together.

pub mod config;
mod context;
mod deaths;
mod filling;
mod founding;
mod gateway;
mod inspection;
mod joining;
mod leaving;
mod limits;
mod listing;
mod moving;
pub mod node;
mod pace;
pub mod partition;
mod reclaim;
mod refusals;
mod replicas;
mod routing;
mod salvage;
mod stalls;
pub mod tx;
mod views;

pub use config::Config;
pub use messages::{Effect, Event, Failure, Message, Reply, Request, RequestId, Trace};
pub use messages::{api, collections, counters, message, trace};
pub use node::DhtNode;
