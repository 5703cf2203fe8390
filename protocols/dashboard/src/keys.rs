//! The dashboard's API for reading and writing single keys.
//!
//! A value is sent as a type name and a string, so that JavaScript never rounds a large integer.

use super::response::{JsonResponse, api_error_json, bad_request, error_json};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use formats::json as typed;
use messages::api::InspectedReplica;
use messages::message::ReplicaKeyState;
use messages::{Reply, Request};
use runtime::request_budget;
use serde_json::{Value as Json, json};
use service::Api;
use service::error::{closed, failure, refusal, unexpected};
use store::value::View;
use store::{Change, Condition, Data, Key, Value};

/// Longer values are truncated for display.
const SHOWN_BYTES_MAX: usize = 256 << 10;

/// Encodes a value as its type name and a string, truncated if large.
pub(super) fn value_json(value: &Value) -> Json {
    let (kind, mut text) = match value.view() {
        View::String(s) => ("string", s.to_owned()),
        View::Bytes(b) => ("bytes", STANDARD.encode(b)),
        View::Int(i) => ("integer", i.to_string()),
        View::Double(_) => ("double", typed::to_text(value)),
        View::Bool(b) => ("bool", b.to_string()),
        View::Null => ("null", "null".to_owned()),
        View::List(_) | View::Object(_) => ("json", typed::to_text(value)),
    };
    let size = value.as_bytes().len();
    let is_whole = text.len() <= SHOWN_BYTES_MAX;
    if !is_whole {
        let mut end = SHOWN_BYTES_MAX;
        while !text.is_char_boundary(end) {
            end -= 1;
        }
        text.truncate(end);
    }
    json!({ "type": kind, "text": text, "bytes": size, "whole": is_whole })
}

pub(super) fn value_of(json: &Json) -> Result<Value, JsonResponse> {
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
            let (tree_bytes, _) = request_budget::scan_json(text.as_bytes(), |_| false);
            request_budget::reserve(tree_bytes).map_err(|report| error_json(&report))?;
            return typed::parse(text).map_err(|e| bad_request(format!("JSON: {e}")));
        }
        other => return Err(bad_request(format!("unknown type \"{other}\""))),
    };
    Ok(Value::encode(&data))
}

fn key_of(body: &Json) -> Result<(String, Key), JsonResponse> {
    let Some(key) = body.get("key").and_then(Json::as_str) else {
        return Err(bad_request("\"key\" is missing"));
    };
    Ok((key.to_owned(), Key::new(key.as_bytes())))
}

fn condition_of(body: &Json) -> Result<Condition, JsonResponse> {
    match body.get("if") {
        None | Some(Json::Null) => Ok(Condition::Always),
        Some(Json::String(s)) if s == "absent" => Ok(Condition::Absent),
        // Versions are 64-bit numbers, which JavaScript would round, so they are sent as strings.
        Some(Json::String(s)) => {
            s.parse().map(Condition::Version).map_err(|_| bad_request(format!("\"{s}\" is not a version")))
        }
        Some(other) => Err(bad_request(format!("\"if\" must be a string, not {other}"))),
    }
}

/// Runs the operation `verb` on the key in `body`.
pub(super) async fn handle(api: &Api, verb: &str, body: &Json) -> JsonResponse {
    match try_handle(api, verb, body).await {
        Ok(answer) | Err(answer) => answer,
    }
}

async fn try_handle(api: &Api, verb: &str, body: &Json) -> Result<JsonResponse, JsonResponse> {
    let (name, key) = key_of(body)?;
    let mut attempted = None;
    let request = match verb {
        "get" => Request::Get { key },
        "inspect" => Request::Inspect { key },
        "put" => {
            let value = value_of(body.get("value").unwrap_or(&Json::Null))?;
            attempted = Some(value.clone());
            Request::Change { key, change: Change::Put { value, condition: condition_of(body)? } }
        }
        "delete" => Request::Change { key, change: Change::Delete { condition: condition_of(body)? } },
        other => return Err(bad_request(format!("unknown operation \"{other}\""))),
    };
    let reply = api.handle().request(request).await.map_err(|e| api_error_json(&closed(e)))?;
    let (code, mut json) = reply_json(&name, reply);
    // Format the rejected value like the stored one (field order, numbers), so that the page can diff them.
    if let (Some(attempted), Some(o)) =
        (attempted, json.as_object_mut().filter(|o| o.contains_key("present")))
    {
        o.insert("wanted".to_owned(), value_json(&attempted));
    }
    Ok((code, json))
}

#[allow(clippy::wildcard_enum_match_arm, reason = "the core sends no other reply to this request")]
pub(super) fn reply_json(key: &str, reply: Reply) -> JsonResponse {
    match reply {
        Reply::Value { value, version } => {
            let value = value.as_ref().map(value_json);
            (200, json!({ "key": key, "version": version.to_string(), "value": value }))
        }
        Reply::Changed { version, .. } => (200, json!({ "key": key, "version": version.to_string() })),
        Reply::Inspected(replicas) => {
            let replicas: Vec<Json> = replicas.iter().map(replica_json).collect();
            (200, json!({ "key": key, "replicas": replicas }))
        }
        Reply::Refused { refusal: r, version, value } => {
            let (code, mut json) = api_error_json(&refusal(&r, key, version, value.as_ref()));
            if let Some(o) = json.as_object_mut() {
                let present =
                    json!({ "version": version.to_string(), "value": value.as_ref().map(value_json) });
                o.insert("present".to_owned(), present);
            }
            (code, json)
        }
        Reply::Failed(f) => api_error_json(&failure(&f, key)),
        other => api_error_json(&unexpected(&other)),
    }
}

fn replica_json(r: &InspectedReplica) -> Json {
    let owner = r.owner.map(|n| n.id.to_string());
    let address = r.owner.map(|n| n.addr.to_string());
    let mut json = json!({ "slot": r.slot, "node": owner, "overlay_address": address });
    let more = match r.state {
        ReplicaKeyState::NoResponse => json!({ "sight": "silent" }),
        ReplicaKeyState::NotMember => json!({ "sight": "refused" }),
        ReplicaKeyState::Absent => json!({ "sight": "nothing" }),
        ReplicaKeyState::Record { version, applied } => json!({
            "sight": "value", "version": version.to_string(), "n": applied.to_string(), "settled": true,
        }),
    };
    if let (Some(all), Json::Object(more)) = (json.as_object_mut(), more) {
        all.extend(more);
    }
    json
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
            let value = value_of(&json!({ "type": kind, "text": text })).expect("valid");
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
            let (code, json) = value_of(&json!({ "type": kind, "text": text })).expect_err("refused");
            assert_eq!(code, 400);
            let cause = json["error"]["cause"].as_str().unwrap_or_default();
            assert!(cause.contains(reason), "{cause}");
        }
    }
}
