//! The collections workload and its history checker.

pub(crate) mod mutation;
mod checker;
mod workload;

pub use checker::{Range as SeenRange, Renewal, Seen, Told, Write, check};
pub use workload::{Clients, Open};
