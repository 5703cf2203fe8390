//! The log that a transaction carries from call to call, and the report on a finished transaction.

pub mod log;
pub mod report;

pub use log::{Step, TxLog, TxLogEntry};
