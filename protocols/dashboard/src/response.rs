//! The responses of the dashboard's JSON API.

use errors::Diagnostic;
use proto::error::ApiError;
use runtime::budget::{Account, Class};
use serde_json::{Value as Json, json};
use std::io;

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

/// The status and the body. The body is measured and reserved first, because escapes can make it six times as
/// large as the tree.
pub(super) fn to_text(account: &Account, (code, json): JsonResponse) -> (u16, Vec<u8>) {
    let write = |to: &mut dyn io::Write| {
        serde_json::to_writer(to, &json).expect("neither a tree nor these writers can fail");
    };
    let mut length = ByteCount(0);
    write(&mut length);
    if let Err(report) = account.hold(Class::Responses, length.0) {
        let (code, error) = error_json(&report);
        return (code, error.to_string().into());
    }
    let mut text = Vec::with_capacity(length.0);
    write(&mut text);
    (code, text)
}

struct ByteCount(usize);

impl io::Write for ByteCount {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) fn bad_request(cause: impl Into<String>) -> JsonResponse {
    let fix = "correct the field that the cause names; this API serves the dashboard's pages, so programs should use gRPC or JSON-RPC";
    error_json(&Diagnostic::new(errors::VALUE_MALFORMED, "malformed request", cause, fix))
}

pub(super) fn api_error_json(p: &ApiError) -> JsonResponse {
    error_json(p.diagnostic())
}
