//! Application errors, as opposed to JSON-RPC's own. Each has a kvnode error code, a cause and a fix.

use crate::envelope::Error;
use crate::json::Json;
use crate::value::Unrepresentable;

/// The JSON-RPC code of all application errors.
const SERVER_ERROR: i32 = -32000;

pub(crate) const VALUE_TOO_LONG: &str = "KV-VAL-001";
pub(crate) const NODE_BUSY: &str = "KV-OP-003";
pub(crate) const NOT_IMPLEMENTED: &str = "KV-REQ-003";

/// The kvnode error codes that this crate uses, with their names in the error catalogue.
pub const CODES: [(&str, &str); 3] =
    [(VALUE_TOO_LONG, "VALUE_TOO_LONG"), (NODE_BUSY, "NODE_BUSY"), (NOT_IMPLEMENTED, "NOT_IMPLEMENTED")];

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

/// An error for an operation that was not applied.
pub(crate) fn refused(code: &str, message: &str, cause: &str, fix: &str) -> Error {
    ApplicationError { code, message, cause, fix, outcome: "not_done" }.into()
}

pub(crate) fn unrepresentable_error(e: Unrepresentable) -> Error {
    refused(
        VALUE_TOO_LONG,
        "the value cannot be shown as JSON",
        &format!("it is or contains {e}"),
        "read it over gRPC (kvnode.v1.Kv/Get), or write a smaller number",
    )
}
