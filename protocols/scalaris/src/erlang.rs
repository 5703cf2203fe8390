//! Scalaris' API over Erlang's distribution protocol, for its Java client and for `rpc:call` from Erlang.
//!
//! The node appears as a hidden Erlang node that runs a fixed list of functions. A client finds its port
//! through `epmd`, and proves in a `handshake` that it knows the *cookie*, a shared secret. `connection` then
//! reads its frames, `envelope` finds the function call in each, `call` parses it, and `execute` runs it
//! through [`crate::api`]. A *term* is here any Erlang value: [`term`] is its wire format, and [`value`] maps
//! terms to stored values.
//!
//! Invariants:
//! 1. A call is never refused by closing its connection, because the Java client would resend it forever.
//! 2. An unknown outcome is never reported as `abort`.
//! 3. No term is evaluated, and no function outside `call`'s list runs.
//!
//! Source: ERTS User's Guide, "Distribution Protocol" and "External Term Format". Differences from Scalaris
//! are in `docs/reference/scalaris.md`.

mod call;
mod connection;
mod envelope;
mod epmd;
mod error;
mod execute;
mod fuzz;
mod handshake;
mod name;
mod nodes;
mod server;
mod state;
pub mod term;
#[cfg(test)]
mod tests;
pub mod value;

pub use fuzz::fuzz;
pub use server::{Server, ServerSetup};
