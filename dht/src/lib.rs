//! The core of a node as a sans-IO state machine: messages, requests and time go in, and effects come out.
//!
//! [`DhtNode`] consists of components that each own their state, and routes results between them. It builds
//! on the crates `ring`, `paxos` and `store`; `docs/design` describes how they work together.

mod admin;
pub mod assembler;
mod backup;
mod config;
mod context;
mod cut;
mod driver;
mod durability;
mod find;
mod gateway;
mod history;
mod key_watch;
mod membership;
mod node;
pub mod partition;
mod rebalance;
mod reclaim;
mod replication;
mod stale;
mod sweep;
mod txn;
mod verify;

pub use config::{Config, PREFETCHED_MESSAGES_MAX};
pub use context::memory::{ExternalMemory, MemoryUsage};
pub use context::restore_wait::is_marked_for_restore;
pub use driver::Core;
pub use durability::replay::{Replay, ReplaySummary, RestoreError};
pub use node::DhtNode;
pub use node::defragment::DefragmentCursor;
