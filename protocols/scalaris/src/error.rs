//! Application errors, as opposed to JSON-RPC's own. Each has a kvnode error code, a cause and a fix.

use crate::envelope::Error;
use crate::json::Json;
use crate::value::Unrepresentable;
use errors::{Code, VALUE_TOO_LONG};

/// The JSON-RPC code of all application errors.
const SERVER_ERROR: i32 = -32000;

/// A failure that Scalaris' result objects cannot express.
#[derive(Clone, Debug)]
pub struct ApplicationError<'a> {
    /// The kvnode error code.
    pub code: &'a str,
    /// One sentence: what failed.
    pub message: &'a str,
    /// Why, with the actual values.
    pub cause: &'a str,
    /// How to fix it.
    pub fix: &'a str,
    /// Whether the operation may have been applied: `not_done` or `unknown`.
    pub outcome: &'a str,
}

impl From<ApplicationError<'_>> for Error {
    fn from(e: ApplicationError<'_>) -> Error {
        let data = [("code", e.code), ("cause", e.cause), ("fix", e.fix), ("outcome", e.outcome)];
        Error {
            code: SERVER_ERROR,
            message: e.message.to_owned(),
            data: Some(Json::object(data.map(|(name, text)| (name, Json::string(text))))),
        }
    }
}

/// The error for a call that this crate refuses itself.
pub(crate) fn refused(entry: &Code, message: &str, cause: &str, fix: &str) -> Error {
    ApplicationError { code: entry.code, message, cause, fix, outcome: entry.outcome.as_str() }.into()
}

pub(crate) fn unrepresentable_error(e: Unrepresentable) -> Error {
    refused(
        VALUE_TOO_LONG,
        "the value cannot be shown as JSON",
        &format!("it is or contains {e}"),
        "read it over gRPC (kvnode.v1.Kv/Get), or write a smaller number",
    )
}
