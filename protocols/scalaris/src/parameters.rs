//! Parses call parameters: keys, edits, numbers, names and request lists.

use crate::call::{CallError, Edit, Operation, Request};
use crate::json::Json;
use crate::value::{is_typed, kind, value_of_json, value_of_typed};
use num_bigint::BigUint;
use store::{Data, Value};

pub(crate) fn key(json: &Json) -> Result<String, CallError> {
    let Json::String(text) = json else {
        return Err(CallError::invalid(format!("a key must be a string, not {}", kind(json))));
    };
    Ok(text.clone())
}

pub(crate) fn add_del(add: &Json, del: &Json) -> Result<Edit, CallError> {
    let (Json::Array(_), Json::Array(_)) = (add, del) else { return Ok(Edit::AddDelOnList(None)) };
    Ok(Edit::AddDelOnList(Some((value_of_json(add)?, value_of_json(del)?))))
}

pub(crate) fn add_on_nr(by: &Json) -> Result<Edit, CallError> {
    let Json::Number(_) = by else { return Ok(Edit::AddOnNumber(None)) };
    let by = value_of_json(by)?;
    debug_assert!(matches!(by.decode(), Data::Int(_) | Data::Double(_)), "a number");
    Ok(Edit::AddOnNumber(Some(by)))
}

pub(crate) fn requests(list: &Json) -> Result<Vec<Request>, CallError> {
    let Json::Array(entries) = list else {
        return Err(CallError::wrong_shape(format!("a request list must be an array, not {}", kind(list))));
    };
    // As in Scalaris, anything but an object with exactly one member is silently ignored.
    let named = entries.iter().filter_map(|e| match e {
        Json::Object(members) => match members.as_slice() {
            [(name, inner)] => Some((name.as_str(), inner)),
            _ => None,
        },
        Json::Null
        | Json::Bool(_)
        | Json::Number(_)
        | Json::String(_)
        | Json::Array(_)
        | Json::Serialized(_) => None,
    });
    named.map(|(name, inner)| request(name, inner)).collect()
}

fn request(name: &str, inner: &Json) -> Result<Request, CallError> {
    let (k, edit) = match name {
        "read" => return Ok(Request::Operation(key(inner)?, Operation::Read)),
        "commit" => return Ok(Request::Commit),
        "write" => {
            let (k, value) = only_member(name, inner)?;
            (k, Edit::Write(value_of_typed(value)?))
        }
        "add_on_nr" => {
            let (k, by) = only_member(name, inner)?;
            (k, add_on_nr(by)?)
        }
        "add_del_on_list" => {
            let [k, add, del] = members(name, inner, ["key", "add", "del"])?;
            (key(k)?, add_del(add, del)?)
        }
        "test_and_set" => {
            let [k, old, new] = members(name, inner, ["key", "old", "new"])?;
            let (old, new) = (typed_or_raw(old)?, typed_or_raw(new)?);
            (key(k)?, Edit::TestAndSet { old, new })
        }
        other => {
            return Err(CallError::invalid(format!(
                "a request list has no operation \"{}\"; it has read, write, add_del_on_list, add_on_nr, test_and_set \
                 and commit",
                other.chars().take(40).collect::<String>()
            )));
        }
    };
    Ok(Request::Operation(k, Operation::Edit(edit)))
}

/// Accepts untyped values, which Scalaris' Python client sends for test_and_set although Scalaris rejects them.
/// Anything shaped like a typed value must be a valid one, so that malformed bytes are not stored as an object.
fn typed_or_raw(json: &Json) -> Result<Value, CallError> {
    if is_typed(json) { value_of_typed(json) } else { value_of_json(json) }
}

fn only_member<'a>(name: &str, inner: &'a Json) -> Result<(String, &'a Json), CallError> {
    if let Json::Object(members) = inner
        && let [(k, value)] = members.as_slice()
    {
        return Ok((k.clone(), value));
    }
    Err(CallError::invalid(format!("\"{name}\" takes an object with one member, the key")))
}

fn members<'a>(name: &str, inner: &'a Json, names: [&str; 3]) -> Result<[&'a Json; 3], CallError> {
    let wrong = || {
        let [a, b, c] = names;
        CallError::invalid(format!(
            "\"{name}\" takes an object with the three members \"{a}\", \"{b}\" and \"{c}\""
        ))
    };
    let Json::Object(all) = inner else { return Err(wrong()) };
    if all.len() != names.len() {
        return Err(wrong());
    }
    let find = |n| all.iter().find(|(name, _)| name == n).map(|(_, j)| j).ok_or_else(wrong);
    let [a, b, c] = names;
    Ok([find(a)?, find(b)?, find(c)?])
}

pub(crate) fn natural(json: &Json, what: &str) -> Result<u64, CallError> {
    match json {
        Json::Number(text) => text.parse().ok(),
        Json::Null
        | Json::Bool(_)
        | Json::String(_)
        | Json::Array(_)
        | Json::Object(_)
        | Json::Serialized(_) => None,
    }
    .ok_or_else(|| {
        CallError::invalid(format!(
            "{what} must be an integer from 0 to {}, not {}",
            u64::MAX,
            describe(json)
        ))
    })
}

pub(crate) fn count(json: &Json, what: &str) -> Result<usize, CallError> {
    Ok(usize::try_from(natural(json, what)?).unwrap_or(usize::MAX))
}

pub(crate) fn position(json: &Json) -> Result<u128, CallError> {
    let wrong = || CallError::invalid(format!("a position must be an integer >= 0, not {}", describe(json)));
    let Json::Number(text) = json else { return Err(wrong()) };
    if text.contains(['.', 'e', 'E', '-']) {
        return Err(wrong());
    }
    // Positions beyond the ring are clamped to its end.
    let is_huge = text.len() > 39 || text.parse::<BigUint>().is_ok_and(|i| i.bits() > 128);
    Ok(if is_huge { u128::MAX } else { text.parse().unwrap_or(u128::MAX) })
}

fn describe(json: &Json) -> String {
    match json {
        Json::Number(text) => text.chars().take(40).collect(),
        other @ (Json::Null
        | Json::Bool(_)
        | Json::String(_)
        | Json::Array(_)
        | Json::Object(_)
        | Json::Serialized(_)) => kind(other).to_owned(),
    }
}

pub(crate) fn node_name(json: &Json) -> Result<String, CallError> {
    let Json::String(text) = json else {
        return Err(CallError::wrong_shape(format!("a node name must be a string, not {}", kind(json))));
    };
    Ok(text.clone())
}

pub(crate) fn node_names(json: &Json) -> Result<Vec<String>, CallError> {
    let Json::Array(names) = json else {
        return Err(CallError::wrong_shape(format!("the names must be an array, not {}", kind(json))));
    };
    names.iter().map(node_name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::parse;

    #[test]
    fn a_test_and_set_in_a_list_takes_values_without_types_but_no_broken_ones() {
        let read = |old: &str| {
            let list = format!(r#"[{{"test_and_set":{{"key":"k","old":{old},"new":1}}}}]"#);
            requests(&parse(&list).expect("JSON"))
        };
        for raw in ["5", r#"{"type":"as_is"}"#, r#"{"type":5,"value":5}"#, r#"{"type":"x","value":1,"a":2}"#]
        {
            assert!(read(raw).is_ok(), "{raw}");
        }
        for broken in [r#"{"type":"as_bin","value":"?"}"#, r#"{"value":1,"type":"as_text"}"#] {
            assert_eq!(read(broken).expect_err(broken).code, -32601);
        }
    }
}
