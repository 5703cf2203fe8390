//! Scalaris' JSON-RPC API, from request bytes to response bytes.
//!
//! The parts that need no node are pure functions: [`envelope::calls`] parses a body into calls, and
//! [`transaction`] applies operations to a transaction log. [`server::Server`] executes the calls, and depends only on the
//! trait [`node::Node`], which `endpoint` implements for a running node.
//!
//! Source: Scalaris 0.9.0, `docroot/api/*.yaws`, `src/json/api_json*.erl`, and the observed responses of its
//! server. Differences are in `docs/scalaris.md`.

pub mod body;
pub mod call;
pub mod call_error;
mod endpoint;
pub mod envelope;
pub mod error;
mod fast_path;
mod http1_fast_path;
pub mod json;
pub mod log;
pub mod node;
pub mod outcome;
mod port;
pub mod server;
pub mod transaction;
pub mod value;

pub use port::protocol;
