//! Consul's HTTP API, beside the real Consul and under its real clients.
//!
//! They run in a private network without a default route, and with their update checks and usage reports
//! turned off.

mod calls;
pub(crate) mod clients;
pub(crate) mod commands;
pub(crate) mod compared;
pub(crate) mod compared_keys;
pub(crate) mod compared_services;
mod failover;
pub(crate) mod nomad;
pub(crate) mod patroni;
pub(crate) mod service_commands;
mod site;
pub(crate) mod terraform;
pub(crate) mod vault;
