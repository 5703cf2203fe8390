//! The dashboard's API for reading single plain keys, and for writing keys of either kind.
//!
//! Invariant: a write that names the key's version keeps its TTL, unless the request says otherwise.

use super::fallback::Fallback;
use super::response::{Answer, JsonResponse, api_error_json, bad_request};
use super::values::{value_json, value_of};
use messages::api::InspectedReplica;
use messages::message::ReplicaKeyState;
use messages::{Reply, Request};
use serde_json::{Value as Json, json};
use service::Api;
use service::error::{closed, explain};
use service::keys::Expiry;
use store::{Condition, Key, Value};

fn key_of(body: &Json) -> Result<(String, Key), JsonResponse> {
    let Some(key) = body.get("key").and_then(Json::as_str) else {
        return Err(bad_request("\"key\" is missing"));
    };
    Ok((key.to_owned(), Key::new(key.as_bytes())))
}

/// The condition in the field `if`: none, `"absent"`, or the version that the key must have.
pub(super) fn condition_of(body: &Json) -> Result<Condition, JsonResponse> {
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

/// A missing `ttl_seconds` keeps the key's TTL, and `null` removes it.
fn expiry_of(body: &Json) -> Result<Expiry, JsonResponse> {
    match body.get("ttl_seconds") {
        None => Ok(Expiry::Keep),
        Some(Json::Null) => Ok(Expiry::Never),
        Some(ttl) => match ttl.as_u64().and_then(|seconds| u32::try_from(seconds).ok()) {
            Some(seconds @ 1..) => Ok(Expiry::AfterSeconds(seconds)),
            _ => Err(bad_request(format!("\"ttl_seconds\" must be null or from 1 to {}", u32::MAX))),
        },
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
    match verb {
        "get" => get(api, &name, body).await,
        "inspect" => {
            let reply = api.handle().request(Request::Inspect { key }).await;
            Ok(reply_json(&name, reply.map_err(|e| api_error_json(&closed(e)))?))
        }
        "put" => Ok((200, put(api, None, (&name, &key), condition_of(body)?, body).await?)),
        "delete" => Ok((200, delete(api, None, (&name, &key), condition_of(body)?).await?)),
        other => Err(bad_request(format!("unknown operation \"{other}\""))),
    }
}

async fn get(api: &Api, key: &str, body: &Json) -> Result<JsonResponse, JsonResponse> {
    // Without a quorum it falls back to a stale read, and `label` says so in the response.
    let mut fallback = Fallback::new(api, body);
    let found = fallback.read(|staleness| api.read_key(key, staleness)).await;
    let json = match found.map_err(|e| api_error_json(&e))? {
        None => json!({ "key": key, "version": "0", "value": null }),
        Some(entry) => json!({
            "key": key, "version": entry.version.to_string(), "value": value_json(&entry.value),
            "ttl_milliseconds": entry.ttl.remaining_ms(),
        }),
    };
    Ok((200, fallback.label(json)))
}

/// Writes the value in `body`, with the TTL in `body`, to a key of `collection` or to a plain key. `name` is
/// the key as the page shows it.
pub(super) async fn put(
    api: &Api,
    collection: Option<&Key>,
    (name, key): (&str, &Key),
    condition: Condition,
    body: &Json,
) -> Answer {
    let value = value_of(api.account(), &body["value"])?;
    let reply = api.keys(collection).put(key, value.clone(), condition, expiry_of(body)?).await;
    written(name, reply.map_err(|e| api_error_json(&e))?).map_err(|refusal| with_wanted(refusal, &value))
}

pub(super) async fn delete(
    api: &Api,
    collection: Option<&Key>,
    (name, key): (&str, &Key),
    condition: Condition,
) -> Answer {
    written(name, api.keys(collection).delete(key, condition).await.map_err(|e| api_error_json(&e))?)
}

fn written(name: &str, reply: Reply) -> Answer {
    match reply_json(name, reply) {
        (200, json) => Ok(json),
        refusal => Err(refusal),
    }
}

/// Adds the rejected value to a conflict, whose field `present` has the stored one. Both are formatted alike
/// (field order, numbers), so that the page can show their differences.
fn with_wanted((code, mut json): JsonResponse, wanted: &Value) -> JsonResponse {
    if json.get("present").is_some() {
        json["wanted"] = value_json(wanted);
    }
    (code, json)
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
        other => {
            let (code, mut json) = api_error_json(&explain(key, &other));
            if let Reply::Refused { version, value, .. } = other {
                json["present"] =
                    json!({ "version": version.to_string(), "value": value.as_ref().map(value_json) });
            }
            (code, json)
        }
    }
}

/// What one replica has of a key. `sight` says what it answered, and `n` is the last log index that it has
/// applied. `settled` is always true, and is unrelated to a settled collection.
fn replica_json(r: &InspectedReplica) -> Json {
    let mut json = match r.state {
        ReplicaKeyState::NoResponse => json!({ "sight": "silent" }),
        ReplicaKeyState::NotMember => json!({ "sight": "refused" }),
        ReplicaKeyState::Absent => json!({ "sight": "nothing" }),
        ReplicaKeyState::Record { version, applied } => json!({
            "sight": "value", "version": version.to_string(), "n": applied.to_string(), "settled": true,
        }),
    };
    json["slot"] = json!(r.slot);
    json["node"] = json!(r.owner.map(|n| n.id.to_string()));
    json["overlay_address"] = json!(r.owner.map(|n| n.addr.to_string()));
    json
}
