//! Application errors, as opposed to JSON-RPC's own. Each has a kvnode error code, a cause and a fix.

use crate::envelope::Error;
use crate::json::Json;
use crate::value::Unrepresentable;
use errors::{Code, Diagnostic, VALUE_TOO_LONG};
use proto::error::ApiError;

/// The JSON-RPC code of all application errors.
const SERVER_ERROR: i32 = -32000;

impl From<Diagnostic> for Error {
    fn from(report: Diagnostic) -> Error {
        refused(report.code, &report.message, &report.cause, &report.fix)
    }
}

impl From<ApiError> for Error {
    fn from(error: ApiError) -> Error {
        error.diagnostic().clone().into()
    }
}

/// The error for a failure that Scalaris' result objects cannot express.
pub(crate) fn refused(entry: &Code, message: &str, cause: &str, fix: &str) -> Error {
    let data = [("code", entry.code), ("cause", cause), ("fix", fix), ("outcome", entry.outcome.as_str())];
    let data = Json::object(data.map(|(name, text)| (name, Json::string(text))));
    Error { code: SERVER_ERROR, message: message.to_owned(), data: Some(data) }
}

pub(crate) fn unrepresentable_error(e: Unrepresentable) -> Error {
    refused(
        VALUE_TOO_LONG,
        "the value cannot be shown as JSON",
        &format!("it is or contains {e}"),
        "read it over gRPC (kvnode.v1.Kv/Get), or write a smaller number",
    )
}
