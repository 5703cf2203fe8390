//! An argument has no type, but a stored value has one. These functions bridge or explain the difference.

use client::{Error, Value};
use errors::Diagnostic;
use formats::json;

/// Converts a string value to bytes, the type that `put --file` writes.
pub(super) fn text_as_bytes(value: &Value) -> Option<Value> {
    value.as_str().map(|t| Value::bytes(t.as_bytes()))
}

/// Describes a value for an error message: `the string "5"`.
fn describe_value(value: &Value) -> String {
    let shown = errors::abbreviate(&json::to_json(&value.decode()).to_string());
    match value.type_name() {
        "string" => format!("the string {shown}"),
        kind => format!("{shown}, of type {kind}"),
    }
}

/// Names the values of a failed comparison, and adds a hint if the error comes from a type mismatch: without
/// `--json`, `5` is a string.
pub(super) fn with_type_hint(mut report: Diagnostic, e: &Error, expected: Option<&Value>) -> Diagnostic {
    if report.code == errors::VALUE_WRONG_TYPE && report.details.get("found").is_some_and(|t| t == "string") {
        report.fix =
            "it was stored as a string; 'kvnode put KEY --json 5' writes a number, 'kvnode put KEY 5' a string"
                .to_owned();
    }
    if let (Error::Conflict { value: Some(stored), .. }, Some(expected)) = (e, expected) {
        report.cause =
            format!("it holds {}, and {} was expected", describe_value(stored), describe_value(expected));
        if stored.type_name() != expected.type_name() {
            report.fix = "with --json, 5 is a number and \"5\" a string; without it, all values are strings"
                .to_owned();
        }
    }
    report
}
