//! The node's metrics: counters, their registry, and the Prometheus exposition.
//!
//! Invariants:
//! 1. Every metric is in [`METRICS`], and each scrape of a node writes all of them, except those with the
//!    label `collection`.
//! 2. No name or other label contains a key, a value or anything else that a client chose.

mod collections;
mod exposition;
mod registry;
mod scrape;
mod traffic;

pub use collections::scrape_collections;
pub use exposition::Exposition;
pub use platform::resident_bytes;
pub use registry::{METRICS, Metric, MetricKind, find};
pub use scrape::{CoreState, ProcessState, scrape};
pub use traffic::{IntervalStats, LongestIterations, LookupOutcome, OperationKind, OutcomeKind, Traffic};
pub use traffic::{has_failed_comparison, outcome};
