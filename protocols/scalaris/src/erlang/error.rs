//! Why a call has no result, and the term that says so.

use crate::erlang::term::Writer;
use errors::{Diagnostic, REQUEST_MALFORMED, VALUE_TOO_LONG, size_text};
use proto::error::ApiError;

/// The failure of a whole call.
#[derive(Debug)]
pub(crate) enum CallError {
    /// The node does not serve the function. Holds the encoded stack trace, which names it.
    Undefined(Writer),
    /// The call was refused, or its outcome is unknown.
    Failed(ApiError),
}

impl<E: Into<ApiError>> From<E> for CallError {
    fn from(error: E) -> CallError {
        CallError::Failed(error.into())
    }
}

/// Appends `{kvnode, Code, not_done | unknown, Text}`.
pub(crate) fn write_reason(out: &mut Writer, error: &ApiError) {
    let Diagnostic { code, message, cause, fix, .. } = error.diagnostic();
    out.tuple(4)
        .atom("kvnode")
        .atom(code.code)
        .atom(code.outcome.as_str())
        .string(&format!("{message}: {cause}; {fix}"));
}

/// An argument that does not have the required form.
pub(crate) fn malformed(cause: impl Into<String>) -> ApiError {
    let fix = "pass the arguments that docs/reference/scalaris.md lists for the function";
    Diagnostic::new(REQUEST_MALFORMED, "the call is not valid; nothing was applied", cause, fix).into()
}

/// A call that exceeds the size limit. `subject` precedes the size in the cause.
pub(crate) fn too_large(subject: &str, bytes: usize, bytes_max: usize) -> ApiError {
    let text = |bytes: usize| size_text(u64::try_from(bytes).unwrap_or(u64::MAX));
    Diagnostic::new(
        VALUE_TOO_LONG,
        "the call is too large; nothing was applied",
        format!("{subject} {}, the limit is {}", text(bytes), text(bytes_max)),
        "send less at once, or raise --value-bytes-max (KVNODE_VALUE_BYTES_MAX)",
    )
    .into()
}
