//! The errors of requests that cannot be parsed or served.

use errors::Diagnostic;

pub(crate) fn malformed(cause: String) -> Diagnostic {
    Diagnostic::new(
        errors::REQUEST_MALFORMED,
        "the request is malformed",
        cause,
        "see docs/reference/consul.md",
    )
}

pub(crate) fn not_supported(what: &str, fix: &str) -> Diagnostic {
    let cause = "kvnode serves only Consul's kv, session and txn, and the reads of catalog, health, agent/self and status (see docs/reference/consul.md)";
    Diagnostic::new(errors::NOT_IMPLEMENTED, format!("{what} is not supported"), cause, fix)
}
