//! The result of an operation, and its JSON object.
//!
//! Invariants:
//! 1. Each object has exactly the members of its Scalaris counterpart, because clients count them.

use crate::json::Json;
use crate::value::{Unrepresentable, typed_of_value};
use store::Value;

/// The result of an operation or a commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Success.
    Ok,
    /// The value read.
    Value(Value),
    /// The key does not exist.
    NotFound,
    /// The value or a parameter is not a list.
    NotAList,
    /// The value or the parameter is not a number.
    NotANumber,
    /// The expected value did not match. Holds the current value.
    KeyChanged(Value),
    /// Timed out. A read can be retried; the outcome of a write is unknown.
    Timeout,
    /// Not applied, because of these keys.
    Abort(Vec<String>),
}

impl Outcome {
    /// The result object for the client.
    pub fn json(&self) -> Result<Json, Unrepresentable> {
        let fail = |reason| ("reason", Json::string(reason));
        let failed = ("status", Json::string("fail"));
        let ok = ("status", Json::string("ok"));
        Ok(match self {
            Outcome::Ok => Json::object([ok]),
            Outcome::Value(value) => Json::object([ok, ("value", typed_of_value(value)?)]),
            Outcome::NotFound => Json::object([failed, fail("not_found")]),
            Outcome::NotAList => Json::object([failed, fail("not_a_list")]),
            Outcome::NotANumber => Json::object([failed, fail("not_a_number")]),
            Outcome::KeyChanged(value) => {
                Json::object([failed, fail("key_changed"), ("value", typed_of_value(value)?)])
            }
            Outcome::Timeout => Json::object([failed, fail("timeout")]),
            Outcome::Abort(keys) => {
                let keys = keys.iter().map(Json::string).collect();
                Json::object([failed, fail("abort"), ("keys", Json::Array(keys))])
            }
        })
    }
}
