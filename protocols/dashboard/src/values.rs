//! Values as the pages send and receive them.
//!
//! A value is sent as a type name and a string, so that JavaScript never rounds a large integer.

use super::response::{JsonResponse, bad_request, error_json};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use formats::json as typed;
use runtime::budget::{Account, Class};
use runtime::json_scan;
use serde_json::{Value as Json, json};
use std::io;
use store::value::View;
use store::{Data, Value};

/// Longer values are truncated for display.
const SHOWN_BYTES_MAX: usize = 256 << 10;

/// Encodes a value as its type name and a string, truncated if large.
pub(super) fn value_json(value: &Value) -> Json {
    truncated_json(value, SHOWN_BYTES_MAX)
}

/// Like [`value_json`], with at most `bytes_max` of text.
pub(super) fn truncated_json(value: &Value, bytes_max: usize) -> Json {
    let (kind, (text, is_whole)) = match value.view() {
        View::String(s) => {
            ("string", (s[..s.floor_char_boundary(bytes_max)].to_owned(), s.len() <= bytes_max))
        }
        View::Bytes(b) => {
            // Base64 makes four characters of three bytes.
            let shown = b.len().min(bytes_max / 4 * 3);
            ("bytes", (STANDARD.encode(&b[..shown]), shown == b.len()))
        }
        // Decimal conversion takes quadratic time, so such an integer is shown as `{"$hex": ...}`.
        View::Int(i) if i.bits() > typed::INTEGER_BITS_MAX => ("json", json_start(value, bytes_max)),
        View::Int(_) => ("integer", json_start(value, bytes_max)),
        View::Double(_) => ("double", json_start(value, bytes_max)),
        View::Bool(b) => ("bool", (b.to_string(), true)),
        View::Null => ("null", ("null".to_owned(), true)),
        View::List(_) | View::Object(_) => ("json", json_start(value, bytes_max)),
    };
    json!({ "type": kind, "text": text, "bytes": value.as_bytes().len(), "whole": is_whole })
}

/// The start of a value's JSON, and whether that is all of it. The rest is never rendered.
fn json_start(value: &Value, bytes_max: usize) -> (String, bool) {
    let mut start = BoundedText { bytes: Vec::new(), bytes_max };
    let is_whole = typed::write(value.into(), &mut start).is_ok();
    // The limit may have cut a character in two, which is dropped.
    (start.bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid()).to_owned(), is_whole)
}

/// A buffer that accepts nothing beyond its limit.
struct BoundedText {
    bytes: Vec<u8>,
    bytes_max: usize,
}

impl io::Write for BoundedText {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let room = self.bytes_max - self.bytes.len();
        self.bytes.write(&data[..data.len().min(room)])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Decodes a value that a page has sent as its type name and a string.
pub(super) fn value_of(account: &Account, json: &Json) -> Result<Value, JsonResponse> {
    let field = |name: &str| json.get(name).and_then(Json::as_str);
    let (Some(kind), Some(text)) = (field("type"), field("text")) else {
        return Err(bad_request("a value needs a \"type\" and a \"text\""));
    };
    let data = match kind {
        "string" => return Ok(Value::string(text)),
        "bytes" => {
            Data::Bytes(STANDARD.decode(text.trim()).map_err(|e| bad_request(format!("base64: {e}")))?)
        }
        "integer" | "double" => match (kind, typed::number(text.trim()).map_err(bad_request)?) {
            ("integer", Data::Double(_)) => return Err(bad_request(format!("\"{text}\" is not an integer"))),
            // "2" as a double is 2.0.
            ("double", Data::Int(i)) => Data::Double(
                i.to_string().parse().map_err(|_| bad_request(format!("\"{text}\" is not a double")))?,
            ),
            (_, data) => data,
        },
        "bool" => match text.trim() {
            "true" => Data::Bool(true),
            "false" => Data::Bool(false),
            other => return Err(bad_request(format!("\"{other}\" is neither true nor false"))),
        },
        "null" => Data::Null,
        "json" => {
            // The parsed tree can be far larger than the text, so its memory is taken first. No array has a
            // limit on its length.
            let (tree_bytes, _) = json_scan::measure(text.as_bytes(), |_| false);
            account.hold(Class::Requests, tree_bytes).map_err(|report| error_json(&report))?;
            return typed::parse(text).map_err(|e| bad_request(format!("JSON: {e}")));
        }
        other => return Err(bad_request(format!("unknown type \"{other}\""))),
    };
    Ok(Value::encode(&data))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_round_trip() {
        for (kind, text) in [
            ("string", "</script><img src=x onerror=alert(1)>"),
            ("bytes", "AAH/"),
            ("integer", "123456789012345678901234567890"),
            ("double", "1.5"),
            ("bool", "true"),
            ("null", "null"),
            ("json", "[1,{\"a\":null}]"),
        ] {
            let value = value_of(&Account::default(), &json!({ "type": kind, "text": text })).expect("valid");
            let back = value_json(&value);
            assert_eq!((back["type"].as_str(), back["text"].as_str()), (Some(kind), Some(text)));
        }
    }

    #[test]
    fn invalid_values_are_refused_with_a_reason() {
        for (kind, text, reason) in [
            ("integer", "1.5", "not an integer"),
            ("double", "x", "not a number"),
            ("bool", "yes", "neither true nor false"),
            ("json", "{", "JSON"),
            ("tuple", "", "unknown type"),
        ] {
            let (code, json) =
                value_of(&Account::default(), &json!({ "type": kind, "text": text })).expect_err("refused");
            assert_eq!(code, 400);
            let cause = json["error"]["cause"].as_str().unwrap_or_default();
            assert!(cause.contains(reason), "{cause}");
        }
    }
}
