//! The dashboard's requests that change a collection: writing or deleting a key, and revoking a lease.
//!
//! Invariants:
//! 1. A key is written or deleted only if it has the version that the request names.
//! 2. A write keeps the key's lease, unless the request says otherwise.

use super::names::{key_of, lease_field, lease_text, text};
use crate::keys::{self, condition_of};
use crate::response::{Answer, JsonResponse, api_error_json, bad_request};
use serde_json::{Value as Json, json};
use service::Api;
use service::error::collection_error;
use store::{CollectionEdit, Condition, Key};

/// The condition in the field `if`, which must be given (invariant 1). The version 0 means that the key is
/// absent, and a collection compares revisions as `i64`.
fn required_condition(body: &Json) -> Result<Condition, JsonResponse> {
    match condition_of(body)? {
        Condition::Absent | Condition::Version(0) => Ok(Condition::Absent),
        Condition::Version(version) if i64::try_from(version).is_ok() => Ok(Condition::Version(version)),
        Condition::Version(_) => Err(bad_request("\"if\" is too large")),
        Condition::Always => Err(bad_request("\"if\" must be the key's version, or \"absent\"")),
    }
}

pub(super) async fn put(api: &Api, name: &Key, body: &Json) -> Answer {
    let (key, condition) = (key_of(body)?, required_condition(body)?);
    // A request without a key names the empty one. That may be changed if it exists, but is not created.
    if key.as_bytes().is_empty() && condition == Condition::Absent {
        return Err(bad_request("\"key\" is empty"));
    }
    keys::put(api, Some(name), (&text(&key), &key), condition, body).await
}

pub(super) async fn delete(api: &Api, name: &Key, body: &Json) -> Answer {
    let key = key_of(body)?;
    keys::delete(api, Some(name), (&text(&key), &key), required_condition(body)?).await
}

/// Revokes a lease, which deletes its keys and so releases its locks.
pub(super) async fn revoke(api: &Api, name: &Key, body: &Json) -> Answer {
    let lease = lease_field(body, "lease")?;
    let revoked = api.collections().edit(name, CollectionEdit::Revoke { lease }).await;
    revoked.map_err(|e| api_error_json(&collection_error(name, e)))?;
    Ok(json!({ "revoked": lease_text(lease) }))
}
