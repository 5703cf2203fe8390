//! Scalaris' JSON-RPC: from the bytes of a request to those of its answer.
//!
//! What needs no node are functions: [`envelope::calls`] makes calls of a body, and [`transaction`] decides what an operation
//! does to a transaction's log. [`Server`] carries the calls out. What it needs for that is the trait [`Node`], and nothing else.
//!
//! Source: Scalaris 0.9.0, `docroot/api/*.yaws`, `src/json/api_json*.erl`, and what its server was seen to
//! answer; differences are in `docs/scalaris.md`.

pub mod body;
pub mod call;
pub mod envelope;
pub mod error;
pub mod json;
pub mod log;
pub mod node;
pub mod outcome;
mod parameters;
pub mod scan;
pub mod server;
pub mod simple;
pub mod transaction;
pub mod value;

pub use call::{Call, Page, Reject};
pub use json::Json;
pub use node::{Facts, Node, Process};
pub use server::Server;
