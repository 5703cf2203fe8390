//! Writes the registry, and runs its health checks (`docs/design/registry.md`).
//!
//! [`change`] turns a registration into a `plan`, which [`commit`] makes one transaction. [`runner`] is each
//! node's share of the background work: `assignment` divides it, `checker` runs one check, `verdict` says
//! what a result changes, `reaper` deregisters instances that stay critical, and `mirror` publishes the
//! healthy ones in the collection `services`. [`host`] has the records of a host with an agent.

mod assignment;
pub(crate) mod change;
mod checker;
pub(crate) mod commit;
pub(crate) mod host;
mod mirror;
pub(crate) mod plan;
mod reaper;
pub(crate) mod runner;
pub(crate) mod short_ttl;
mod verdict;
