//! The responses of the dashboard's JSON API.

use errors::Diagnostic;
use proto::error::ApiError;
use serde_json::{Value as Json, json};

/// An HTTP status code and a JSON body.
pub(super) type JsonResponse = (u16, Json);

/// The body of a successful response, or the whole of an error response.
pub(super) type Answer = Result<Json, JsonResponse>;

pub(super) fn into_response(answer: Answer) -> JsonResponse {
    answer.map_or_else(|refusal| refusal, |json| (200, json))
}

/// A text field of a request; empty if it is missing.
pub(super) fn field<'a>(body: &'a Json, name: &str) -> &'a str {
    body.get(name).and_then(Json::as_str).unwrap_or_default()
}

pub(super) fn error_json(r: &Diagnostic) -> JsonResponse {
    let json = json!({
        "error": {
            "code": r.code.code, "reason": r.code.reason, "message": r.message, "cause": r.cause, "fix": r.fix,
            "outcome": r.code.outcome.as_str(),
        }
    });
    (r.code.http, json)
}

pub(super) fn bad_request(cause: impl Into<String>) -> JsonResponse {
    let fix = "correct the field that the cause names; this API serves the dashboard's pages, so programs should use gRPC or JSON-RPC";
    error_json(&Diagnostic::new(errors::VALUE_MALFORMED, "malformed request", cause, fix))
}

pub(super) fn api_error_json(p: &ApiError) -> JsonResponse {
    error_json(p.diagnostic())
}
