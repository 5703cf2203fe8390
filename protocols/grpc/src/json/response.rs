//! The HTTP responses of the JSON API. An error has the fields that the command line prints, and its code's
//! HTTP status.

use bytes::Bytes;
use errors::{Diagnostic, abbreviate};
use http::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS};
use http::request::Parts;
use http::{HeaderValue, Response, StatusCode};
use http_body_util::Full;
use http_server::transcoder::Transcoder;
use prost::Message;
use proto::error::ApiError;
use proto::v1;
use serde_json::{Value as Json, json};
use tonic::Status;
use tonic::body::Body;

pub(super) const JSON: &str = "application/json";
pub(super) const JSON_LINES: &str = "application/x-ndjson";

pub(super) fn respond(code: StatusCode, kind: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = code;
    let headers = [(CONTENT_TYPE, kind), (CACHE_CONTROL, "no-store"), (X_CONTENT_TYPE_OPTIONS, "nosniff")];
    response.headers_mut().extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

/// The response for an error.
pub(crate) fn report_response(report: &Diagnostic) -> Response<Body> {
    error_response(error_line(report, &[]))
}

/// The response for an HTTP method that is not among the `allowed` ones.
pub(super) fn method_not_allowed(
    head: &Parts,
    allowed: &'static str,
    cause: &str,
    fix: &str,
) -> Response<Body> {
    let (path, method) = (abbreviate(head.uri.path()), abbreviate(head.method.as_str()));
    let message = format!("{path} does not support the method {method}");
    let mut response = report_response(&Diagnostic::new(errors::PATH_UNKNOWN, message, cause, fix));
    *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    response
}

/// The response for an error of a gRPC service.
pub(super) fn status_response(transcoder: &Transcoder, status: &Status) -> Response<Body> {
    error_response(describe(transcoder, status))
}

fn error_response((code, line): (StatusCode, String)) -> Response<Body> {
    let mut response = respond(code, JSON, Body::new(Full::new(Bytes::from(line))));
    if code == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

/// The HTTP status and the line of JSON for an error of a gRPC service.
pub(super) fn describe(transcoder: &Transcoder, status: &Status) -> (StatusCode, String) {
    let error = ApiError::from_status(status).unwrap_or_else(|| {
        let fix = "please report this with the node's log";
        Diagnostic::new(errors::INTERNAL, "the call failed", status.message(), fix).into()
    });
    let conflict = |conflict: &v1::Conflict| {
        let kind = transcoder.descriptors().get_message_by_name("kvnode.v1.Conflict")?;
        // Nothing is written around the JSON. No memory is reserved for it, because the details of a status
        // have a few kilobytes at most.
        let text = transcoder.write(&kind, conflict.encode_to_vec().into(), ["", ""], &|_| Ok(())).ok()?;
        serde_json::from_slice(&text.concat()).ok()
    };
    error_line(error.diagnostic(), &error.conflicts().iter().filter_map(conflict).collect::<Vec<Json>>())
}

/// The JSON members to add to the encoded error of one operation, so that it has the same ones as the error
/// of a whole call. The operation's own `code` is gRPC's status, so kvnode's code becomes `error_code`.
pub(super) fn members_of_call_errors(encoded: &[u8]) -> Vec<(&'static str, Json)> {
    let mut facts = v1::OperationError::decode(encoded).unwrap_or_default().metadata;
    let names = [("error_code", "code"), ("cause", "cause"), ("fix", "fix"), ("outcome", "outcome")];
    let mut members = Vec::from(names.map(|(member, name)| (member, json!(facts.remove(name)))));
    members.push(("facts", json!(facts)));
    members
}

/// The HTTP status and the line of JSON for an error. `error_code` repeats `code`, so that clients can read
/// the same member here as in the error of an operation.
fn error_line(r: &Diagnostic, conflicts: &[Json]) -> (StatusCode, String) {
    let mut error = json!({
        "code": r.code.code, "reason": r.code.reason, "message": r.message, "cause": r.cause, "fix": r.fix,
        "outcome": r.code.outcome.as_str(), "facts": r.details, "error_code": r.code.code,
    });
    if !conflicts.is_empty() {
        error["conflicts"] = json!(conflicts);
    }
    let code = StatusCode::from_u16(r.code.http).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    (code, format!("{}\n", json!({ "error": error })))
}
