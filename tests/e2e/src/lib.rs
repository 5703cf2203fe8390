//! The shared harness of all tests and benchmarks with real nodes. [`Ring`] starts them.
//!
//! Invariants:
//! 1. Every wait polls for a condition and has a deadline ([`poll`]).
//! 2. Whatever a test starts is stopped when its value is dropped. Nothing else is ever stopped.
//! 3. Nothing is written outside the target directory.
//!
//! Assumes: `cargo` is available to build the program under test ([`binary`]). Other prerequisites, such as
//! a container engine, are detected at run time.

pub mod address;
pub mod binary;
pub mod cli;
pub mod daemon;
pub mod direct;
pub mod docker;
pub mod erlang;
pub mod etcd;
pub mod grpc;
pub mod http;
mod in_process;
pub mod large_ring;
pub mod links;
pub mod load;
pub mod machines;
pub mod network;
pub mod place;
pub mod poll;
pub mod postgres;
pub mod process;
pub mod python;
pub mod release;
pub mod ring;
pub mod s3;
pub mod scope;

pub use crate::etcd::Etcd;
pub use crate::ring::Ring;

/// The result of a test step. The error is a human-readable message.
pub type Res<T> = Result<T, String>;
