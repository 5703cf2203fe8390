//! Values as JSON, without loss.
//!
//! The notation is that of `kvnode get -o json`, with two more tags: `{"$double": "NaN"}` for doubles that
//! JSON has no number for, and `{"$encoded": BASE64}` with the canonical encoding of a value that could not
//! be read back otherwise.

use super::record::from_base64;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::{Data, Value};
use errors::text::{json_mistake, look_alike_hint};
use formats::json::{number, to_json};
use runtime::json_scan::{SCANNED_BYTES_MIN, tree_bytes};
use serde::de::DeserializeOwned;
use serde_json::{Value as Json, json};
use store::value::View;

/// The deepest nesting of a record's JSON, which is what serde_json parses.
pub(super) const DEPTH_MAX: usize = 127;
/// The most memory that the parsed tree of one record may take, by the estimate of `json_scan`.
const TREE_BYTES_MAX: usize = 256 << 20;
/// Values beyond these limits are written as `$encoded`, which keeps them within the limits of the reader.
const INLINE_DEPTH_MAX: usize = 100;
const INLINE_PARTS_MAX: usize = 100_000;
const INLINE_BYTES_MAX: usize = 24 << 20;

const TAGS: [&str; 4] = ["$bytes", "$hex", "$double", "$encoded"];
/// serde_json takes objects with such a member for its own representation of numbers.
const SERDE_JSON_PREFIX: &str = "$serde_json::";

/// Why a text is not a value or not a record.
pub(super) struct JsonError {
    /// The lines of the text before the one with the error.
    pub(super) lines_before: u64,
    pub(super) cause: String,
}

/// A value as JSON text on one line.
pub(super) fn to_text(value: &Value) -> String {
    let shape = value.shape();
    let is_small = shape.depth <= INLINE_DEPTH_MAX && shape.elements + shape.members <= INLINE_PARTS_MAX;
    let inline = is_small.then(|| tree(value.view())).flatten().map(|json| json.to_string());
    inline
        .filter(|text| text.len() <= INLINE_BYTES_MAX)
        .unwrap_or_else(|| json!({ "$encoded": STANDARD.encode(value.as_bytes()) }).to_string())
}

/// `None` if the value contains an object that would be mistaken for a tag.
fn tree(view: View<'_>) -> Option<Json> {
    Some(match view {
        View::Null => Json::Null,
        View::Bool(b) => Json::Bool(b),
        View::Int(i) => to_json(&Data::Int(i)),
        View::Double(d) if d.is_finite() => to_json(&Data::Double(d)),
        View::Double(d) => json!({ "$double": d.to_string() }),
        View::String(s) => Json::from(s),
        View::Bytes(b) => json!({ "$bytes": STANDARD.encode(b) }),
        View::List(elements) => elements.map(tree).collect::<Option<Json>>()?,
        View::Object(members) => {
            let is_alone = members.clone().nth(1).is_none();
            let is_tag = |name: &str| is_alone && TAGS.contains(&name) || name.starts_with(SERDE_JSON_PREFIX);
            let member = |(name, view)| if is_tag(name) { None } else { Some((name, tree(view)?)) };
            members.map(member).collect::<Option<Json>>()?
        }
    })
}

/// Parses JSON, unless its tree would take too much memory.
pub(super) fn parse_json<T: DeserializeOwned>(text: &str) -> Result<T, JsonError> {
    if text.len() >= SCANNED_BYTES_MIN && tree_bytes(text.as_bytes(), |_| ()) > TREE_BYTES_MAX {
        let cause = format!("its lists and objects would take more than {} MiB", TREE_BYTES_MAX >> 20);
        return Err(JsonError { lines_before: 0, cause });
    }
    formats::json::check_member_names(text).map_err(|cause| JsonError { lines_before: 0, cause })?;
    serde_json::from_str(text).map_err(|e| {
        let lines_before = e.line().saturating_sub(1);
        let line_start: usize = text.split_inclusive('\n').take(lines_before).map(str::len).sum();
        let message = e.to_string();
        let position = format!(" at line {} column {}", e.line(), e.column());
        let mut cause: String = message.trim_end_matches(&position).chars().take(300).collect();
        if cause == "recursion limit exceeded" {
            cause = too_deep();
        }
        let at = line_start + e.column().saturating_sub(1);
        if let Some(rest) = text.get(at..).and_then(|rest| rest.lines().next()).filter(|_| e.is_syntax()) {
            cause.push_str(&format!(", at: {}", errors::abbreviate(rest)));
            cause.extend(json_mistake(rest).map(|mistake| format!("; {mistake}")));
            if rest.starts_with("NaN") || rest.starts_with("Infinity") {
                cause.push_str(r#", so write {"$double":"NaN"}, or the same with "inf" or "-inf""#);
            }
        }
        cause.push_str(&look_alike_hint(text, at));
        JsonError { lines_before: u64::try_from(lines_before).unwrap_or(0), cause }
    })
}

pub(super) fn too_deep() -> String {
    format!("it is nested deeper than {DEPTH_MAX} levels")
}

/// Converts parsed JSON to a value.
pub(super) fn from_json(json: Json) -> Result<Value, String> {
    convert(json).map_err(|e| e.to_string())
}

fn convert(json: Json) -> Result<Value, Box<dyn std::error::Error>> {
    match json {
        Json::Null => Ok(Value::encode(&Data::Null)),
        Json::Bool(b) => Ok(Value::encode(&Data::Bool(b))),
        Json::Number(n) => Ok(Value::encode(&number(n.as_str()).map_err(|e| errors::abbreviate(&e))?)),
        Json::String(s) => Ok(Value::string(&s)),
        Json::Array(elements) => Value::try_list(elements, convert),
        Json::Object(members) => match members.iter().next().filter(|_| members.len() == 1) {
            Some((tag, Json::String(text))) if TAGS.contains(&tag.as_str()) => Ok(from_tag(tag, text)?),
            _ => Value::try_object(members.into_iter().collect(), convert),
        },
    }
}

fn from_tag(tag: &str, text: &str) -> Result<Value, String> {
    match tag {
        "$bytes" => Ok(Value::bytes(&from_base64(tag, text)?)),
        "$double" => double(text).ok_or_else(|| format!("{tag} is not a number")),
        "$encoded" => Value::try_from_bytes(&from_base64(tag, text)?).map_err(|e| format!("{tag}: {e}")),
        _ => formats::json::parse(&json!({ tag: text }).to_string()),
    }
}

/// Parses a decimal number, `NaN`, `inf` or `-inf`. A number beyond the range of doubles is refused.
pub(super) fn double(text: &str) -> Option<Value> {
    let is_in_range = |d: &f64| d.is_finite() || !text.contains(|c: char| c.is_ascii_digit());
    text.parse().ok().filter(is_in_range).map(|d| Value::encode(&Data::Double(d)))
}

/// Converts JSON that must have the type with this name.
pub(super) fn from_typed_json(json: Json, type_name: &str) -> Result<Value, String> {
    let value = match (&json, type_name) {
        // Tools such as jq write 1.0 as 1.
        (Json::Number(n), "double") => double(n.as_str()),
        (Json::String(text), "double") => double(text),
        _ => None,
    };
    let value = value.map_or_else(|| from_json(json), Ok)?;
    if value.type_name() == type_name {
        return Ok(value);
    }
    let stated = errors::abbreviate(type_name);
    Err(format!("the type is \"{stated}\", but the value is of type {}", value.type_name()))
}
