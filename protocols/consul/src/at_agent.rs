//! The routes of `/v1/agent` as `kvnode agent` runs them, without a ring.
//!
//! Invariant: they use a node's code for decoding, permissions and JSON, so an agent answers as a node with
//! the same records would.
//!
//! [`request`] decodes a request, [`definition`] is what an agent keeps of it, and [`registry`] has the
//! records of one host.

pub mod definition;
pub mod registry;
pub mod request;
