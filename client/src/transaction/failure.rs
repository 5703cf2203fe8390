//! Why a run of a transaction has not committed.

use crate::error::{Detail, Error, THE_CLIENT};
use std::collections::BTreeMap;
use tonic::Code;

/// An error, and what it ends.
#[derive(Debug)]
pub(super) enum Failure {
    /// The run has failed. After a conflict, no sending of its commit was or will be applied, so another run
    /// may follow.
    Run(Error),
    /// The transaction has failed, whatever the error's code is.
    Transaction(Error),
}

/// A conflict that the client has found by itself. The transaction runs again.
pub(super) fn not_committed(cause: &str) -> Error {
    let detail = Box::new(Detail {
        code: errors::TRANSACTION_CONFLICT.code.into(),
        message: "the transaction was not committed".into(),
        cause: cause.into(),
        fix: "retry, or raise the deadline".into(),
        metadata: BTreeMap::new(),
        status: Code::Aborted,
        endpoint: THE_CLIENT.into(),
    });
    Error::Conflict { detail, version: 0, value: None }
}

pub(super) fn operation_failed(key: String, endpoint: String) -> Error {
    Error::Rejected(Box::new(Detail {
        code: errors::TRANSACTION_OPERATION_FAILED.code.into(),
        message: format!("the transaction was not committed: its operation on key \"{key}\" failed"),
        cause: "the operation returned an error with the reason".into(),
        fix: "return the operation's error from the closure".into(),
        metadata: BTreeMap::from([("key".to_owned(), key)]),
        status: Code::FailedPrecondition,
        endpoint,
    }))
}
