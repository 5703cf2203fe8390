//! Scalaris' operations and transactions, which JSON-RPC and Erlang's distribution protocol both serve.
//!
//! [`transaction`] and [`lists`] are pure functions. [`executor::Executor`] runs them against the core.

pub mod executor;
pub mod latencies;
pub mod lists;
pub mod log;
pub mod operation;
pub mod process;
pub mod transaction;
