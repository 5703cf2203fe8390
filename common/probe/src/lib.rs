//! Health checks over HTTP, TCP and gRPC, for `kvnode register` and for the nodes.
//!
//! Invariant: a run uses the one connection that its caller opens. It follows no redirect, and reads a bounded part of the response.

pub mod check;
mod grpc_health;
pub mod http_client;
