//! The messages between two components of a node: a transaction's coordinator, and the sweep that checks
//! whether the ranges which the transaction has listed are unchanged. They wait in `Context::range_checks`.

use messages::api::Reply;
use messages::scan::Scan;

/// One such message. The number is the id of the coordinator's job.
#[derive(Debug)]
pub(crate) enum CheckStep {
    /// The coordinator asks for a sweep with this scan.
    Begin(u64, Box<Scan>),
    /// The sweep returns its result.
    Ended(u64, Box<Reply>),
}
