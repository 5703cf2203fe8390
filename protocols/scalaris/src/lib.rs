//! Scalaris' JSON-RPC API, from request bytes to response bytes.
//!
//! The parts that need no node are pure functions: [`envelope::calls`] parses a body into calls. `server`
//! executes them. Operations and transactions are in [`api`], and [`erlang`] serves them over Erlang's
//! distribution protocol.
//!
//! Source: Scalaris 0.9.0, `docroot/api/*.yaws`, `src/json/api_json*.erl`, and the observed responses of its
//! server. Differences are in `docs/reference/scalaris.md`.

pub mod api;
pub mod body;
pub mod call;
pub mod call_error;
pub mod envelope;
pub mod erlang;
pub mod error;
mod fast_path;
mod http1_fast_path;
pub mod json;
pub mod outcome;
mod port;
mod server;
pub mod token;
#[cfg(test)]
mod transaction_tests;
pub mod value;

pub use port::protocol;
