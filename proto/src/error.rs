//! An error for a client, and its two wire formats: a gRPC status, and the result of one operation of a
//! batch.
//!
//! Source: `google/rpc/error_details.proto` (ErrorInfo) and the comment of service Kv in
//! `proto/kvnode/v1/kv.proto`.

use crate::v1;
use errors::Diagnostic;
use prost::Message;
use std::collections::{BTreeMap, HashMap};
use tonic::Status;
use tonic_types::pb;

/// The domain of every `google.rpc.ErrorInfo` of this program.
pub const ERROR_DOMAIN: &str = "kvnode";

/// The types of an error's details.
const ERROR_INFO: &str = "google.rpc.ErrorInfo";
const CONFLICT: &str = "kvnode.v1.Conflict";

/// The size limit of an error's details. They are sent in the trailers, where base64 adds a third. Clients
/// reject trailers above 8 KiB, and would then not learn that the operation was not applied.
const DETAILS_BYTES_MAX: usize = 4096;

/// An error for a client: a diagnostic, and the state of any conflicting keys.
#[derive(Clone, Debug, PartialEq)]
pub struct ApiError(Box<Inner>);

#[derive(Clone, Debug, PartialEq)]
struct Inner {
    diagnostic: Diagnostic,
    conflicts: Vec<v1::Conflict>,
}

impl ApiError {
    /// An error that also reports the state of the keys that caused it.
    pub fn with_conflicts(diagnostic: Diagnostic, conflicts: Vec<v1::Conflict>) -> ApiError {
        ApiError(Box::new(Inner { diagnostic, conflicts }))
    }

    /// Whether a limit was exceeded, so that a node with higher limits might accept the request.
    pub fn is_limit_exceeded(&self) -> bool {
        self.0.diagnostic.code.is_limit_exceeded()
    }

    /// Whether the node refuses all requests because it is not a member.
    pub fn is_not_member(&self) -> bool {
        self.0.diagnostic.code == errors::NODE_NOT_READY || self.0.diagnostic.code == errors::NODE_STOPPED
    }

    /// The diagnostic: code, message, cause and fix.
    pub fn diagnostic(&self) -> &Diagnostic {
        &self.0.diagnostic
    }

    /// The state of the keys that caused it.
    pub fn conflicts(&self) -> &[v1::Conflict] {
        &self.0.conflicts
    }

    /// The error that a status was made from; `None` if it has no code of this release's catalogue.
    pub fn from_status(status: &Status) -> Option<ApiError> {
        let details = pb::Status::decode(status.details()).ok()?.details;
        let of_type = |name| details.iter().filter(move |any| any.type_url.ends_with(name));
        let info = pb::ErrorInfo::decode(of_type(ERROR_INFO).next()?.value.as_slice()).ok()?;
        let mut metadata: BTreeMap<String, String> = info.metadata.into_iter().collect();
        let [code, cause, fix, _] =
            ["code", "cause", "fix", "outcome"].map(|name| metadata.remove(name).unwrap_or_default());
        let message =
            status.message().strip_prefix(&format!("{code}: "))?.strip_suffix(&format!(": {cause}"))?;
        let diagnostic = Diagnostic {
            code: errors::lookup(&code)?,
            message: message.to_owned(),
            cause,
            fix,
            details: metadata,
        };
        let conflicts = of_type(CONFLICT).filter_map(|any| v1::Conflict::decode(any.value.as_slice()).ok());
        Some(ApiError::with_conflicts(diagnostic, conflicts.collect()))
    }

    fn metadata(&self) -> BTreeMap<String, String> {
        let r = &self.0.diagnostic;
        let mut all = r.details.clone();
        all.insert("code".to_owned(), r.code.code.to_owned());
        all.insert("cause".to_owned(), r.cause.clone());
        all.insert("fix".to_owned(), r.fix.clone());
        all.insert("outcome".to_owned(), r.code.outcome.as_str().to_owned());
        all
    }

    fn message(&self) -> String {
        let r = &self.0.diagnostic;
        format!("{}: {}: {}", r.code.code, r.message, r.cause)
    }

    /// Converts the error to the result of one operation of a batch or transaction.
    pub fn into_result(self) -> v1::OperationError {
        v1::OperationError {
            code: i32::from(self.0.diagnostic.code.grpc),
            message: self.message(),
            reason: self.0.diagnostic.code.reason.to_owned(),
            metadata: self.metadata(),
            conflict: self.0.conflicts.into_iter().next(),
        }
    }
}

impl From<Diagnostic> for ApiError {
    fn from(report: Diagnostic) -> ApiError {
        ApiError::with_conflicts(report, Vec::new())
    }
}

impl From<ApiError> for Status {
    fn from(mut error: ApiError) -> Status {
        let conflicts = core::mem::take(&mut error.0.conflicts);
        status_with_conflicts(error.into_result(), &conflicts)
    }
}

/// The status that the operation would have returned as a single call.
impl From<v1::OperationError> for Status {
    fn from(mut error: v1::OperationError) -> Status {
        let conflict = error.conflict.take();
        status_with_conflicts(error, conflict.as_slice())
    }
}

fn status_with_conflicts(error: v1::OperationError, conflicts: &[v1::Conflict]) -> Status {
    let info = pb::ErrorInfo {
        reason: error.reason,
        domain: ERROR_DOMAIN.to_owned(),
        metadata: error.metadata.into_iter().collect::<HashMap<_, _>>(),
    };
    let any = |name: &str, bytes| prost_types::Any {
        type_url: format!("type.googleapis.com/{name}"),
        value: bytes,
    };
    let details = vec![any(ERROR_INFO, info.encode_to_vec())];
    let mut status = pb::Status { code: error.code, message: error.message, details };
    for conflict in conflicts {
        status.details.push(any(CONFLICT, conflict.encode_to_vec()));
        if status.encoded_len() > DETAILS_BYTES_MAX {
            // A later, smaller conflict may still fit.
            status.details.pop();
        }
    }
    let details = status.encode_to_vec().into();
    Status::with_details(error.code.into(), status.message, details)
}
