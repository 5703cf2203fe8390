//! Client errors, and whether the failed operation may have been applied.

use core::fmt;
use proto::client_api::value_from_wire;
use proto::error::ERROR_DOMAIN;
use proto::v1;
use std::collections::BTreeMap;
use std::error::Error as _;
use std::io;
use store::Value;
use tonic::{Code, Status};
use tonic_types::StatusExt;

/// The endpoint of an error that no node has reported.
pub(crate) const THE_CLIENT: &str = "the client";

/// Whether a failed operation may have taken effect. The two cases are never confused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The operation was not applied and never will be.
    NotDone,
    /// The operation may have been applied, or may still be.
    Unknown,
}

/// The details of an error, from the server or, if no server responded, from the transport.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Detail {
    /// The stable error code, such as `KV-OP-001`. Empty if no kvnode responded.
    pub code: String,
    /// What went wrong, in one sentence.
    pub message: String,
    /// Why it went wrong, with the actual values.
    pub cause: String,
    /// How to fix it.
    pub fix: String,
    /// All error metadata of the response.
    pub metadata: BTreeMap<String, String>,
    /// The gRPC status code.
    pub status: Code,
    /// The endpoint that the request was sent to.
    pub endpoint: String,
}

impl Detail {
    /// The details of an error that the client has found by itself.
    pub(crate) fn of(report: errors::Diagnostic, endpoint: &str) -> Box<Detail> {
        let errors::Diagnostic { code, message, cause, fix, details: metadata } = report;
        let (code, status) = (code.code.to_owned(), code.grpc);
        Box::new(Detail { code, message, cause, fix, metadata, status, endpoint: endpoint.to_owned() })
    }

    /// Whether the error has one of these codes.
    pub(crate) fn is_any_of(&self, entries: &[&errors::Code]) -> bool {
        entries.iter().any(|entry| entry.code == self.code)
    }
}

impl fmt::Display for Detail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (from {}; fix: {})", self.message, self.endpoint, self.fix)
    }
}

/// Why an operation failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Error {
    /// Not applied: the key does not exist.
    #[error("{0}")]
    NotFound(Box<Detail>),
    /// Not applied: the key's version or value does not match the condition.
    #[error("{detail}")]
    Conflict {
        /// The server's error details.
        detail: Box<Detail>,
        /// The current version, or 0 if the key does not exist.
        version: u64,
        /// The current value, if the key exists and the value is small.
        value: Option<Value>,
    },
    /// Not applied: the operation does not support the value's type.
    #[error("{0}")]
    WrongType(Box<Detail>),
    /// Not applied, and a retry would fail too: the request is malformed, too large or not implemented.
    #[error("{0}")]
    Rejected(Box<Detail>),
    /// Not applied: until the deadline, every endpoint had no quorum or was not ready, overloaded or full, or
    /// a read got no response.
    #[error("{0}")]
    Unavailable(Box<Detail>),
    /// Not applied: no endpoint was reachable.
    #[error("cannot connect to any of {}", tried.iter().map(|(e, why)| format!("{e} ({why})")).collect::<Vec<_>>().join(", "))]
    CannotConnect {
        /// Each endpoint that was tried, with its error.
        tried: Vec<(String, String)>,
    },
    /// Outcome unknown: the operation may have been applied. Read the key before retrying.
    #[error("{0}")]
    Unknown(Box<Detail>),
}

impl Error {
    /// Whether the operation may have taken effect.
    pub fn outcome(&self) -> Outcome {
        match self {
            Error::Unknown(_) => Outcome::Unknown,
            Error::NotFound(_)
            | Error::Conflict { .. }
            | Error::WrongType(_)
            | Error::Rejected(_)
            | Error::Unavailable(_)
            | Error::CannotConnect { .. } => Outcome::NotDone,
        }
    }

    /// The error's details, if it has any.
    pub fn detail(&self) -> Option<&Detail> {
        match self {
            Error::NotFound(d)
            | Error::WrongType(d)
            | Error::Rejected(d)
            | Error::Unavailable(d)
            | Error::Unknown(d)
            | Error::Conflict { detail: d, .. } => Some(d),
            Error::CannotConnect { .. } => None,
        }
    }

    /// A TLS failure: one side does not trust the other, or only one side uses TLS.
    pub(crate) fn tls_failure(endpoint: &str, problem: &tls::Error) -> Error {
        Error::Rejected(Box::new(Detail {
            code: problem.code().into(),
            message: format!("no secure connection to {endpoint}"),
            cause: problem.to_string(),
            fix: problem.fix().into(),
            metadata: BTreeMap::new(),
            status: Code::Unauthenticated,
            endpoint: endpoint.to_owned(),
        }))
    }

    /// A request that the client refuses to send.
    pub(crate) fn misuse(message: &str, cause: impl Into<String>, fix: impl Into<String>) -> Error {
        Error::of_client(errors::Diagnostic::new(
            errors::REQUEST_MALFORMED,
            message,
            cause.into(),
            fix.into(),
        ))
    }

    pub(crate) fn unknown_listing_option(endpoint: &str) -> Error {
        Error::unknown_option("the node does not know an option of this listing", endpoint)
    }

    /// A node of 0.9 has ignored an option.
    pub(crate) fn unknown_option(message: &'static str, endpoint: &str) -> Error {
        let report = errors::Diagnostic::new(
            errors::UPGRADE_UNFINISHED,
            message,
            "it is older than this client",
            "upgrade all nodes before their clients",
        );
        Error::Rejected(Detail::of(report, endpoint))
    }

    /// An error that the client has found by itself, in the variant that a node's answer would have.
    pub(crate) fn of_client(report: errors::Diagnostic) -> Error {
        classify_detail(Detail::of(report, THE_CLIENT), None)
    }

    pub(crate) fn has_code(&self, code: &errors::Code) -> bool {
        self.detail().is_some_and(|detail| detail.is_any_of(&[code]))
    }

    /// Completes the advice for a refused lease. The request names no key, so the node cannot tell which
    /// permission is needed.
    pub(crate) fn of_lease_for(mut self, prefix: &str) -> Error {
        if let Error::Rejected(detail) = &mut self
            && let Some((command, _)) = detail.fix.split_once("--write PREFIX'")
        {
            let separator = if prefix.starts_with('-') { '=' } else { ' ' };
            detail.fix = format!("{command}--write{separator}{}'", errors::text::shell_word(prefix));
        }
        self
    }

    /// Whether this is a TLS failure.
    pub(crate) fn is_tls_failure(&self) -> bool {
        self.detail().and_then(|d| errors::lookup(&d.code)).is_some_and(errors::Code::is_tls)
    }

    /// Whether a node has answered that there is no quorum.
    pub(crate) fn is_no_quorum(&self) -> bool {
        self.detail().is_some_and(|d| d.is_any_of(&[errors::NO_QUORUM]))
    }

    pub(crate) fn is_not_ready(&self) -> bool {
        self.detail().is_some_and(|d| d.is_any_of(&[errors::NODE_NOT_READY]))
    }

    pub(crate) fn is_unauthenticated(&self) -> bool {
        self.detail().is_some_and(|detail| detail.is_any_of(&[errors::UNAUTHENTICATED]))
    }

    /// The error for a call that changes nothing, and so has no unknown outcome when its response is missing.
    pub(crate) fn of_read(self) -> Error {
        let unanswered = [errors::OUTCOME_UNKNOWN, errors::CONNECTION_LOST, errors::NODE_LOST];
        let Error::Unknown(mut detail) = self else { return self };
        if !detail.is_any_of(&unanswered) {
            return Error::Unknown(detail);
        }
        detail.metadata.retain(|name, _| !matches!(name.as_str(), "code" | "fix" | "outcome"));
        Error::Unavailable(Box::new(Detail {
            code: errors::NO_RESPONSE.code.into(),
            message: "the read got no response".into(),
            fix: errors::UNAVAILABLE_FIX.into(),
            ..*detail
        }))
    }

    /// Turns the refusal of a write into an unknown outcome. It is for a write that a proxy may have sent
    /// more than once, so that the refusal covers only one sending.
    pub(crate) fn of_one_sending(self) -> Error {
        Error::Unknown(Box::new(Detail {
            code: errors::OUTCOME_UNKNOWN.code.into(),
            message: "the write was refused, but a proxy may have sent it before".into(),
            cause: self.detail().map_or_else(|| self.to_string(), |d| format!("{}: {}", d.code, d.cause)),
            fix: "read the key before retrying; a proxy that passes gRPC streams avoids this doubt".into(),
            metadata: BTreeMap::new(),
            status: Code::Unknown,
            endpoint: self.detail().map_or(THE_CLIENT, |detail| &detail.endpoint).to_owned(),
        }))
    }

    /// The deadline passed without a response on an established connection.
    pub(crate) fn timed_out(endpoint: &str, waited: core::time::Duration) -> Error {
        Error::Unknown(Box::new(Detail {
            code: errors::OUTCOME_UNKNOWN.code.into(),
            message: "the request timed out; the operation may or may not have been applied".into(),
            cause: format!("{endpoint} did not answer within {}", errors::duration_text(waited)),
            fix: "read the key before retrying; 'kvnode status' names missing nodes".into(),
            metadata: BTreeMap::new(),
            status: Code::DeadlineExceeded,
            endpoint: endpoint.to_owned(),
        }))
    }

    /// A response that is not valid for the method.
    pub(crate) fn malformed_response(endpoint: &str, what: &str) -> Error {
        Error::Unknown(Box::new(Detail {
            code: errors::NOT_KVNODE.code.into(),
            message: "the response is malformed".into(),
            cause: what.to_owned(),
            fix: "check that client and server have the same version".into(),
            metadata: BTreeMap::new(),
            status: Code::Internal,
            endpoint: endpoint.to_owned(),
        }))
    }

    /// The error of one operation of a batch.
    pub(crate) fn from_result(e: v1::OperationError, endpoint: &str) -> Error {
        let status = Code::from(e.code);
        let get = |name: &str| e.metadata.get(name).cloned().unwrap_or_default();
        let (code, cause) = (get("code"), get("cause"));
        let detail = Box::new(Detail {
            message: strip_code_and_cause(&e.message, &code, &cause),
            code,
            cause,
            fix: get("fix"),
            status,
            endpoint: endpoint.to_owned(),
            metadata: e.metadata.clone(),
        });
        classify_detail(detail, e.conflict)
    }
}

/// A failed attempt.
#[derive(Debug)]
pub(crate) struct FailedAttempt {
    pub(crate) error: Error,
    /// Whether the request can be retried, at any node, without the risk of applying it twice.
    pub(crate) is_safe_to_retry: bool,
    /// Whether the connection could not be made or broke.
    pub(crate) is_connection: bool,
}

/// Strips the code prefix and the cause suffix from a message; both have their own fields.
fn strip_code_and_cause(message: &str, code: &str, cause: &str) -> String {
    let message = message.strip_prefix(&format!("{code}: ")).unwrap_or(message);
    message.strip_suffix(&format!(": {cause}")).unwrap_or(message).to_owned()
}

/// Classifies a gRPC status. `is_read` says that the operation is safe to repeat.
///
/// Only a status with a node's error details states the outcome. Any other comes from the transport, a proxy
/// or another kind of server, and leaves the outcome unknown unless it shows that the request was not run.
pub(crate) fn failed(status: &Status, endpoint: &str, is_read: bool) -> FailedAttempt {
    if let Some(info) = status.get_details_error_info().filter(|i| i.domain == ERROR_DOMAIN) {
        let get = |name: &str| info.metadata.get(name).cloned().unwrap_or_default();
        let code = get("code");
        let is_not_done = get("outcome") == "not_done";
        let cause = get("cause");
        let message = strip_code_and_cause(status.message(), &code, &cause);
        let detail = Box::new(Detail {
            message,
            cause,
            fix: get("fix"),
            metadata: info.metadata.into_iter().collect(),
            status: status.code(),
            endpoint: endpoint.to_owned(),
            code,
        });
        // These refusals may end with time, or be limited to one node.
        let may_pass = matches!(status.code(), Code::Unavailable)
            || detail.is_any_of(&[errors::NODE_BUSY, errors::TOO_MANY_CONNECTIONS, errors::KEY_LOCKED]);
        // A refusal is retried only if it may pass. An unknown outcome is retried only if a repetition is
        // safe.
        return FailedAttempt {
            is_safe_to_retry: (is_not_done && may_pass) || (is_read && !is_not_done),
            is_connection: false,
            error: if is_not_done {
                classify_detail(detail, conflict(status))
            } else {
                Error::Unknown(detail)
            },
        };
    }
    if is_not_grpc(status) {
        let cause = "it does not speak gRPC; use the client port of a kvnode (8000, not 14195)".to_owned();
        return FailedAttempt {
            error: Error::CannotConnect { tried: vec![(endpoint.to_owned(), cause)] },
            // A retry would reach the same wrong server.
            is_safe_to_retry: false,
            is_connection: true,
        };
    }
    if is_etcd_refusal(status) {
        let cause = "the node is joining or has left its ring".to_owned();
        return FailedAttempt {
            error: Error::CannotConnect { tried: vec![(endpoint.to_owned(), cause)] },
            is_safe_to_retry: true,
            is_connection: true,
        };
    }
    let is_refused = is_never_sent(status);
    let mut causes = vec![status.message().to_owned()];
    let mut next = status.source();
    while let Some(e) = next {
        let text = e.to_string();
        if causes.last() != Some(&text) {
            causes.push(text);
        }
        next = e.source();
    }
    let cause = causes.join(": ");
    if is_refused {
        return FailedAttempt {
            error: Error::CannotConnect { tried: vec![(endpoint.to_owned(), cause)] },
            is_safe_to_retry: true,
            is_connection: true,
        };
    }
    let detail = Box::new(Detail {
        code: errors::CONNECTION_LOST.code.into(),
        message: "the connection broke before the response arrived".into(),
        cause,
        fix: "read the key before retrying: the operation may have been applied".into(),
        metadata: BTreeMap::new(),
        status: status.code(),
        endpoint: endpoint.to_owned(),
    });
    // A proxy or another kind of server has refused the call.
    let is_foreign =
        matches!(status.code(), Code::Unimplemented | Code::PermissionDenied | Code::Unauthenticated);
    if is_foreign {
        let entry =
            if status.code() == Code::Unimplemented { errors::NOT_KVNODE } else { errors::ACCESS_REFUSED };
        let detail = Box::new(Detail {
            code: entry.code.into(),
            message: "the endpoint rejected the call".into(),
            fix: "check that the endpoint is the client port (8000) of a kvnode of this version".into(),
            ..*detail
        });
        return FailedAttempt {
            error: Error::Rejected(detail),
            is_safe_to_retry: false,
            is_connection: false,
        };
    }
    FailedAttempt { error: Error::Unknown(detail), is_safe_to_retry: is_read, is_connection: true }
}

/// Chooses the variant for an error with a code, mostly by its gRPC status.
fn classify_detail(detail: Box<Detail>, conflict: Option<v1::Conflict>) -> Error {
    if detail.metadata.get("outcome").is_some_and(|o| o == "unknown") {
        return Error::Unknown(detail);
    }
    let code = detail.status;
    if code == Code::NotFound {
        Error::NotFound(detail)
    } else if code == Code::Aborted {
        let version = detail.metadata.get("version").and_then(|v| v.parse().ok()).unwrap_or(0);
        let value = conflict.and_then(|c| c.value).and_then(|v| value_from_wire(Some(v)).ok());
        Error::Conflict { detail, version, value }
    } else if code == Code::FailedPrecondition && !detail.is_any_of(&[errors::SNAPSHOT_LOST]) {
        // A lost snapshot has the same gRPC status, but is `Rejected` below.
        Error::WrongType(detail)
    } else if code == Code::Unavailable
        || detail.is_any_of(&[errors::NODE_BUSY, errors::MEMORY_FULL, errors::QUOTA_EXCEEDED])
    {
        Error::Unavailable(detail)
    } else {
        Error::Rejected(detail)
    }
}

fn conflict(status: &Status) -> Option<v1::Conflict> {
    if status.code() != Code::Aborted {
        return None;
    }
    let details: tonic_types::pb::Status = prost::Message::decode(status.details()).ok()?;
    let any = details.details.into_iter().find(|a| a.type_url.ends_with("/kvnode.v1.Conflict"))?;
    prost::Message::decode(any.value.as_slice()).ok()
}

/// Whether a node has written this status, and neither a proxy nor the client's own library.
pub(crate) fn is_from_node(status: &Status) -> bool {
    status.get_details_error_info().is_some_and(|info| info.domain == ERROR_DOMAIN)
}

/// Whether the server certainly did nothing: connecting failed, the connection closed before the request was
/// sent, or the server's GOAWAY (as in a graceful shutdown) says that it did not process the request.
pub(crate) fn is_never_sent(status: &Status) -> bool {
    let mut next = status.source();
    while let Some(e) = next {
        let is_canceled = e.downcast_ref().is_some_and(hyper::Error::is_canceled);
        let is_late = e.downcast_ref().is_some_and(is_connect_timeout);
        if e.is::<tonic::ConnectError>()
            || is_canceled
            || is_late
            || e.downcast_ref().is_some_and(is_unprocessed_goaway)
        {
            return true;
        }
        next = e.source();
    }
    false
}

/// Whether a node has refused a call of etcd's API without applying it. That API has no error details, and
/// etcd's own client retries a write on exactly this text.
fn is_etcd_refusal(status: &Status) -> bool {
    status.code() == Code::Unavailable && status.message() == "there is no connection available"
}

/// Whether connecting timed out. A timeout on an established connection is an OS error instead.
fn is_connect_timeout(e: &io::Error) -> bool {
    e.get_ref().is_some_and(|inner| inner.is::<tokio::time::error::Elapsed>())
}

/// Whether the peer does not speak HTTP/2: an HTTP/1.1 response, parsed as a frame, has an excessive length.
fn is_not_grpc(status: &Status) -> bool {
    let is_text =
        |e: &h2::Error| e.is_go_away() && !e.is_remote() && e.reason() == Some(h2::Reason::FRAME_SIZE_ERROR);
    let mut next = status.source();
    while let Some(e) = next {
        if e.downcast_ref().is_some_and(is_text) {
            return true;
        }
        next = e.source();
    }
    false
}

/// A GOAWAY's error is reported only for streams after the last one that the server accepted.
fn is_unprocessed_goaway(e: &h2::Error) -> bool {
    e.is_go_away() && e.is_remote() && e.reason() == Some(h2::Reason::NO_ERROR)
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::time::Duration;

    #[test]
    fn an_etcd_write_is_retried_only_if_the_node_has_refused_it() {
        for (text, is_safe) in
            [("there is no connection available", true), ("etcdserver: request timed out", false)]
        {
            assert_eq!(failed(&Status::unavailable(text), "n", false).is_safe_to_retry, is_safe, "{text}");
        }
    }

    #[tokio::test]
    async fn a_connect_timeout_is_reported_as_not_applied() {
        const ETIMEDOUT: i32 = 110;
        let waited = tokio::time::timeout(Duration::ZERO, core::future::pending::<()>()).await;
        let late = io::Error::new(io::ErrorKind::TimedOut, waited.expect_err("it never comes"));
        let broke = io::Error::from_raw_os_error(ETIMEDOUT);
        for (error, is_safe) in [(late, true), (broke, false)] {
            let failed = failed(&Status::from_error(Box::new(error)), "n", false);
            assert_eq!(failed.is_safe_to_retry, is_safe, "{failed:?}");
        }
    }
}
