//! What passes between the coordinator of a transaction and the sweep that checks its ranges.

use messages::api::Reply;
use messages::scan::Scan;

/// The sweep of a coordinator's job, which the node passes between the two.
#[derive(Debug)]
pub(crate) enum CheckStep {
    Begin(u64, Box<Scan>),
    Ended(u64, Box<Reply>),
}
