//! Consul's keys, sessions and locks as records of one collection (`docs/design/consul-layout.md`).
//!
//! It has no IO, clock or randomness of its own, but calls a [`backend::Backend`]. The server and the
//! simulator therefore run the same code.
//!
//! Invariants:
//! 1. The writes of a request are one transaction, which applies only if what they depend on is unchanged.
//! 2. A session is a lease, and each of its locks is a key of that lease. The session and its locks therefore
//!    end in one log entry.
//!
//! `layout` defines the records. `draft` applies operations to a copy of them, `commit` turns the result into
//! a transaction, and `attempt` runs both. `direct` makes the most frequent writes without that copy.

pub mod attempt;
pub mod backend;
mod commit;
pub mod direct;
pub mod draft;
pub mod layout;
mod lock_delay;
pub mod sessions;
#[cfg(test)]
mod tests;
