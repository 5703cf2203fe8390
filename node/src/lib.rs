//! The process around the core: event loop, sockets, client interfaces and the command line of `kvnode`.
//!
//! All operating-system access is here; all protocol decisions are made in `dht`.

pub mod access;
mod allocator;
mod buffer;
pub mod collections;
pub mod dashboard;
#[doc(hidden)]
pub mod decoders;
mod dns;
mod etcd;
pub mod event_loop;
pub mod grpc;
pub mod handle;
pub mod http;
pub mod identity;
mod jsonrpc;
mod listen;
pub mod logging;
mod memory_budget;
pub mod metrics;
mod moment;
mod notify;
mod offload;
pub mod peer;
mod request_budget;
pub mod run;
pub mod run_error;
pub mod secure;
pub mod seeds;
pub mod serve;
mod slot_ranges;
mod task;
pub mod traces;
pub mod virtual_nodes;
mod welcome;

pub use base::{config, error, load, services, signals, status, text};
