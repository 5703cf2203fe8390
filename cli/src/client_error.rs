//! Converts client errors into diagnostics.

use client::{Detail, Error};
use errors::{Code, Diagnostic};

/// The advice when no endpoint can be reached.
pub(super) const NO_SERVER_FIX: &str =
    "start a server with 'kvnode', or pass its address with --endpoint HOST:PORT (KVNODE_ENDPOINT)";

/// The diagnostic for a failed client operation.
pub(super) fn diagnose(e: Error) -> Diagnostic {
    match e {
        Error::CannotConnect { tried } => {
            let all: Vec<String> = tried.iter().map(|(endpoint, why)| format!("{endpoint}: {why}")).collect();
            let endpoints: Vec<&str> = tried.iter().map(|(endpoint, _)| endpoint.as_str()).collect();
            Diagnostic::new(
                errors::CANNOT_CONNECT,
                "cannot connect to a server",
                if all.is_empty() { "there is no endpoint".to_owned() } else { all.join("; ") },
                NO_SERVER_FIX,
            )
            .with("endpoints", endpoints.join(","))
        }
        Error::NotFound(d) => from_detail(*d, errors::KEY_NOT_FOUND),
        Error::Conflict { detail, .. } => from_detail(*detail, errors::VALUE_DIFFERS),
        Error::WrongType(d) => from_detail(*d, errors::VALUE_WRONG_TYPE),
        Error::Rejected(d) => from_detail(*d, errors::REQUEST_MALFORMED),
        Error::Unavailable(d) => from_detail(*d, errors::NO_QUORUM),
        Error::Unknown(d) => from_detail(*d, errors::OUTCOME_UNKNOWN),
    }
}

fn from_detail(d: Detail, otherwise: &'static Code) -> Diagnostic {
    let code = errors::lookup(&d.code).unwrap_or(otherwise);
    let mut report = Diagnostic::new(code, d.message, d.cause, d.fix).with("endpoint", &d.endpoint);
    for (name, value) in d.metadata {
        if !matches!(name.as_str(), "code" | "cause" | "fix" | "outcome") {
            report = report.with(&name, value);
        }
    }
    report
}

/// The diagnostic for a missing key.
pub(super) fn not_found(key: &str) -> Diagnostic {
    let name = errors::key_text(key);
    let message = format!("key \"{name}\" not found");
    let fix = "check the spelling, or write it with 'kvnode put KEY VALUE'";
    Diagnostic::new(errors::KEY_NOT_FOUND, message, "it was never written or has been deleted", fix)
        .with("key", name)
}
