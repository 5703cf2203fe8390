//! Rings that have a secret: real nodes, the command line, an agent and the Rust client.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod access;
mod backups;
mod certificates;
mod empty_settings;
mod leaks;
mod migration;
mod probes;
mod rotation;
mod site;
