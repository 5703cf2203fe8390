//! Why a request's body was not read.

use core::time::Duration;
use errors::{Diagnostic, duration_text, size_text};

/// Why a body was not read. Nothing was applied.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    /// It is longer than this limit.
    #[error("the limit on this body is {}", size_text(u64::try_from(*.0).unwrap_or(u64::MAX)))]
    TooLong(usize),
    /// It arrives too slowly.
    #[error("the body did not arrive within {}", duration_text(*.0))]
    Late(Duration),
    /// The connection or the stream has failed.
    #[error("the body cannot be read: {0}")]
    Broken(crate::BoxError),
    /// There is no memory for it.
    #[error("{}", .0.message)]
    OverBudget(Diagnostic),
}

impl From<BodyError> for Diagnostic {
    fn from(error: BodyError) -> Diagnostic {
        let (code, message, fix) = match error {
            BodyError::OverBudget(report) => return report,
            BodyError::TooLong(_) => (
                errors::VALUE_TOO_LONG,
                "the request is too long; nothing was applied",
                "split it, or raise --value-bytes-max (KVNODE_VALUE_BYTES_MAX) on all nodes",
            ),
            BodyError::Late(_) | BodyError::Broken(_) => {
                (errors::REQUEST_MALFORMED, "the request is incomplete; nothing was applied", "send it again")
            }
        };
        Diagnostic::new(code, message, error.to_string(), fix)
    }
}

impl From<BodyError> for tonic::Status {
    fn from(error: BodyError) -> tonic::Status {
        if let BodyError::Broken(error) = error {
            return tonic::Status::from_error(error);
        }
        proto::error::ApiError::from(Diagnostic::from(error)).into()
    }
}
