//! Scalaris' operations and transactions, which JSON-RPC and Erlang's distribution protocol both serve.
//!
//! A *request list* is a client's list of operations, which may end with a commit. An *edit* is here an
//! operation that changes a plain key.
//!
//! [`transaction`] and [`lists`] are pure functions. [`executor::Executor`] runs them against the core.

pub mod executor;
pub mod latencies;
pub mod lists;
pub mod log;
pub mod operation;
pub mod process;
pub mod transaction;
