//! The transaction workload, its history and the strict serializability checker.

pub mod anomalies;
pub mod graph;
pub mod guards;
pub mod ledger;
pub mod recorded;
pub(crate) mod values;
pub mod workload;

pub use anomalies::{Anomaly, check};
pub use recorded::{ObservedOutcome, Read, RecordedTx, Write};
