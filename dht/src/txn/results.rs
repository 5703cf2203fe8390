//! Interprets the results of a transaction's operations, for the code that coordinates it.
//!
//! An *operation* is one read or write that the gateway takes to a partition's leader. A transaction consists
//! of several.

use crate::gateway::OperationResult;
use messages::api::Failure;
use messages::message::{AttemptResult, Rejection};
use store::CommandResult;

/// The result of an operation's log entry, if it has one.
pub(super) fn applied(result: &OperationResult) -> Option<&CommandResult> {
    if let OperationResult::Answered(AttemptResult::Applied(answer)) = result { Some(answer) } else { None }
}

/// The failure to report for a transaction that is known not to be applied. That is why even an unknown
/// outcome of this one operation becomes `Unavailable`.
pub(super) fn not_applied(result: &OperationResult) -> Failure {
    match result {
        OperationResult::Unavailable(waited) | OperationResult::Unknown(waited) => {
            Failure::Unavailable { waited: *waited }
        }
        OperationResult::Rejected(Rejection::Full) => Failure::Full,
        OperationResult::Rejected(Rejection::QuotaExceeded) => Failure::QuotaExceeded,
        OperationResult::Rejected(_) | OperationResult::Answered(_) => Failure::Busy,
    }
}
