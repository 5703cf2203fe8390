//! The collections workload and its history checker.

mod checker;
mod workload;

pub use checker::{AckedWrite, CollectionHistory, Range as SeenRange, Renewal, WatchObservation, check};
pub use workload::{CollectionClients, PendingCollectionCall};
