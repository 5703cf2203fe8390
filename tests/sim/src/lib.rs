//! Deterministic simulation of a kvnode cluster.
//!
//! One seed determines a run's configuration, faults and workload. The run checks the invariants of
//! `docs/design` as it goes, then heals all faults, requires progress, and checks the client histories.
//! It may also hold lasting faults ([`liveness`]) and overload the ring ([`resources`]) before it heals.
//! The same seed gives the same run on every machine.
//!
//! Source: the safety and liveness phases of TigerBeetle's simulator; the method of FoundationDB's
//! (Zhou et al. 2021).

pub mod client_history;
pub mod cluster;
pub mod collections;
pub mod consul_locks;
pub mod consumer;
pub mod coverage;
pub mod deltas;
pub mod fault;
pub mod health;
pub mod hosts;
pub mod invariants;
mod key_spaces;
pub mod levels;
pub mod linearizability;
pub mod listings;
pub mod liveness;
pub mod machine;
pub mod mutant;
pub mod mutation;
pub mod names;
pub mod nemesis;
pub mod network;
pub mod operator;
pub mod orchestrator;
pub mod order;
pub mod process;
pub mod queue;
pub mod relay;
pub mod release;
pub mod report;
pub mod resources;
pub mod rng;
pub mod run;
pub mod run_kind;
pub mod settings;
pub mod shared_logs;
pub mod size;
pub mod stale;
pub mod sync_rules;
pub mod topology;
pub mod traffic;
pub mod transactions;
pub mod transcript;
pub mod volume;
pub mod watcher;
pub mod workload;

pub use invariants::Violation;
pub use machine::Machine;
pub use run::{SimOutcome, run, run_nodes};
pub use run_kind::{Profile, Scenario, Storage};
pub use settings::Settings;
