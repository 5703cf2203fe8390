//! The JSON object of an operation's result.
//!
//! Invariants:
//! 1. Each object has exactly the members of its Scalaris counterpart, because clients count them.

use crate::api::operation::Outcome;
use crate::json::Json;
use crate::value::{Unrepresentable, typed_of_value};

/// The result object for the client.
pub fn outcome_json(outcome: &Outcome) -> Result<Json, Unrepresentable> {
    let fail = |reason| ("reason", Json::string(reason));
    let failed = ("status", Json::string("fail"));
    let ok = ("status", Json::string("ok"));
    Ok(match outcome {
        Outcome::Ok => Json::object([ok]),
        Outcome::Value(value) | Outcome::Part { value, .. } => {
            Json::object([ok, ("value", typed_of_value(value)?)])
        }
        Outcome::EmptyList => Json::object([failed, fail("empty_list")]),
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
