//! Commits that a gRPC channel repeats by its retry policy. Such a policy selects methods, so it cannot tell
//! the reads of `Transactions.Execute` from its commits.
//!
//! Invariant: a repeated commit runs only if it has an id.
//!
//! Source: gRFC A6, "gRPC Retry Design".

use core::time::Duration;
use errors::Diagnostic;
use http::{HeaderMap, HeaderName};
use messages::Failure;
use proto::error::ApiError;
use service::error::failure;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status};

/// A channel adds this header to every attempt but the first.
const PREVIOUS_ATTEMPTS: &str = "grpc-previous-rpc-attempts";
/// A negative value of this trailer ends the retries.
const PUSHBACK: &str = "grpc-retry-pushback-ms";

/// Whether the channel has sent this request before.
pub(crate) fn is_repeated<T>(request: &Request<T>) -> bool {
    request.metadata().contains_key(PREVIOUS_ATTEMPTS)
}

/// The same for the headers of a call on the fast path, where parsing the name for each call would cost too
/// much.
pub(crate) fn has_previous_attempts(headers: &HeaderMap) -> bool {
    static NAME: HeaderName = HeaderName::from_static(PREVIOUS_ATTEMPTS);
    headers.contains_key(&NAME)
}

fn unknown(cause: String, fix: &str) -> Status {
    let code = failure(&Failure::Unknown { waited: Duration::ZERO }, "").diagnostic().code;
    ApiError::from(Diagnostic::new(code, "an earlier attempt may have applied the commit", cause, fix)).into()
}

/// The answer to a repeated commit without an id.
pub(crate) fn refusal_without_id() -> Status {
    let cause = "the channel has repeated a commit without a commit_id, so this attempt was not run";
    let mut status = unknown(
        cause.to_owned(),
        "read the keys to find the outcome, and commit with Transactions.Commit in future",
    );
    status.metadata_mut().insert(PUSHBACK, MetadataValue::from_static("-1"));
    status
}

/// The error of a repeated commit with an id. An error about this node's state or load becomes an unknown
/// outcome, because it says nothing about the earlier attempts.
pub(crate) fn error_of_repetition(status: Status) -> Status {
    if !matches!(status.code(), Code::Unavailable | Code::ResourceExhausted) {
        return status;
    }
    unknown(
        format!("this attempt has failed with {}", status.message()),
        "send the same request again, to any node",
    )
}
