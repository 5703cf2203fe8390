//! The error for invalid parameters of a call.

/// Why a call's parameters were rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallError {
    /// The JSON-RPC error code.
    pub code: i32,
    /// The human-readable cause.
    pub cause: String,
}

impl CallError {
    /// A parameter of the wrong shape. Scalaris returns this code when no function clause matches.
    pub fn wrong_shape(cause: impl Into<String>) -> CallError {
        CallError { code: -32601, cause: cause.into() }
    }

    /// Invalid parameters, for which Scalaris returns HTTP 500.
    pub fn invalid(cause: impl Into<String>) -> CallError {
        CallError { code: -32602, cause: cause.into() }
    }
}
