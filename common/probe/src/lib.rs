//! Health checks over HTTP, TCP and gRPC and by scripts, for `kvnode register`, agents and nodes.
//!
//! Invariant: a [`check`] uses the one connection that its caller opens, and reads a bounded part of the
//! response. For the checks that users register, [`dialer`] decides which addresses are called, also after a
//! redirect.

pub mod check;
pub mod dialer;
mod grpc_health;
pub mod host_checks;
pub mod http_client;
mod script;
pub mod streak;
