//! The errors of requests that cannot be parsed or served.

use errors::Diagnostic;

pub(crate) fn malformed(cause: impl Into<String>) -> Diagnostic {
    Diagnostic::new(
        errors::REQUEST_MALFORMED,
        "the request is malformed",
        cause,
        "see docs/reference/consul.md",
    )
}

pub(crate) fn not_supported(what: &str, fix: &str) -> Diagnostic {
    let cause = "kvnode serves Consul's keys, sessions, services and checks, but has no service mesh, further datacenters, prepared queries, events or ACL API (see docs/reference/consul.md)";
    Diagnostic::new(errors::NOT_IMPLEMENTED, format!("{what} is not supported"), cause, fix)
}
