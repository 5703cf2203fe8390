//! The dashboard's API for reading and writing single plain keys.
//!
//! Invariant: a write that names the key's version keeps its TTL, unless the request says otherwise.

use super::expiry::Expiry;
use super::fallback::Fallback;
use super::response::{JsonResponse, api_error_json, bad_request, error_json};
use super::values::{value_json, value_of};
use errors::Diagnostic;
use messages::api::InspectedReplica;
use messages::message::ReplicaKeyState;
use messages::{Reply, Request};
use serde_json::{Value as Json, json};
use service::Api;
use service::error::{closed, explain};
use service::plain_keys::{Ttl, milliseconds};
use store::{Change, Condition, Key, Value};

fn key_of(body: &Json) -> Result<(String, Key), JsonResponse> {
    let Some(key) = body.get("key").and_then(Json::as_str) else {
        return Err(bad_request("\"key\" is missing"));
    };
    Ok((key.to_owned(), Key::new(key.as_bytes())))
}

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

/// Runs the operation `verb` on the key in `body`.
pub(super) async fn handle(api: &Api, verb: &str, body: &Json) -> JsonResponse {
    match try_handle(api, verb, body).await {
        Ok(answer) | Err(answer) => answer,
    }
}

async fn try_handle(api: &Api, verb: &str, body: &Json) -> Result<JsonResponse, JsonResponse> {
    let (name, key) = key_of(body)?;
    let submit = async |request| {
        let reply = api.handle().request(request).await.map_err(|e| api_error_json(&closed(e)))?;
        Ok::<_, JsonResponse>(reply_json(&name, reply))
    };
    match verb {
        "get" => get(api, &name, body).await,
        "inspect" => submit(Request::Inspect { key }).await,
        "put" => {
            let (wanted, condition) = (value_of(api.account(), &body["value"])?, condition_of(body)?);
            let value = wanted.clone();
            let change = match ttl_ms_after_write(api, &name, condition, Expiry::of(body)?).await? {
                Some(ttl_ms) => Change::PutFor { value, condition, ttl_ms },
                None => Change::Put { value, condition },
            };
            Ok(with_wanted(submit(Request::Change { key, change }).await?, &wanted))
        }
        "delete" => {
            submit(Request::Change { key, change: Change::Delete { condition: condition_of(body)? } }).await
        }
        other => Err(bad_request(format!("unknown operation \"{other}\""))),
    }
}

async fn get(api: &Api, key: &str, body: &Json) -> Result<JsonResponse, JsonResponse> {
    let mut fallback = Fallback::new(api, body);
    let found = fallback.read(|staleness| api.read_key(key, staleness)).await;
    let json = match found.map_err(|e| api_error_json(&e))? {
        None => json!({ "key": key, "version": "0", "value": null }),
        Some(entry) => json!({
            "key": key, "version": entry.version.to_string(), "value": value_json(&entry.value),
            "ttl_milliseconds": entry.ttl.remaining_ms(), "is_ttl_unknown": entry.ttl == Ttl::Unknown,
        }),
    };
    Ok((200, fallback.label(json)))
}

/// The TTL that a write is to set. One that is kept is read first; the write's condition ensures that it is still the key's.
async fn ttl_ms_after_write(
    api: &Api,
    key: &str,
    condition: Condition,
    expiry: Expiry,
) -> Result<Option<u64>, JsonResponse> {
    let version = match (expiry, condition) {
        (Expiry::AfterSeconds(seconds), _) => return Ok(Some(u64::from(seconds) * 1000)),
        (Expiry::Never, _) | (Expiry::Keep, Condition::Always | Condition::Absent) => return Ok(None),
        (Expiry::Keep, Condition::Version(version)) => version,
    };
    let found = api.read_key(key, None).await.map_err(|e| api_error_json(&e))?;
    match found.value.filter(|entry| entry.version == version).map(|entry| entry.ttl) {
        None | Some(Ttl::Never) => Ok(None),
        Some(Ttl::Remaining(ttl)) => Ok(Some(milliseconds(ttl).max(1))),
        Some(Ttl::Unknown) => Err(error_json(&Diagnostic::new(
            errors::UPGRADE_UNFINISHED,
            "the key's TTL cannot be kept; nothing was applied",
            "a member runs a release that does not report TTLs",
            "choose a TTL or none, or upgrade all nodes first",
        ))),
    }
}

/// Adds the rejected value to a conflict, formatted like the stored one (field order, numbers), so that the page can diff them.
pub(super) fn with_wanted((code, mut json): JsonResponse, wanted: &Value) -> JsonResponse {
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
