//! One collection as a whole: its summary, its quota and its deletion.

use super::names;
use crate::response::{Answer, api_error_json, bad_request};
use auth::{Permission, Scope};
use errors::text::shell_word;
use messages::collections::{CollectionListing, CollectionSummary};
use serde_json::{Value as Json, json};
use service::Api;
use service::collections::data_memory_bytes;
use store::Key;

/// A row of the list. Only a user who may monitor the ring learns the leader.
pub(super) fn summary_json(api: &Api, c: &CollectionSummary) -> Json {
    let leader = c.leader.filter(|_| api.handle().caller().may(Permission::Monitor));
    json!({
        "name": names::text(&c.name), "keys": c.keys, "leases": c.leases, "bytes": c.bytes, "data_bytes": c.data_bytes,
        "data_memory_bytes": data_memory_bytes(c), "quota_bytes": c.quota.bytes, "quota_keys": c.quota.keys,
        "is_at_quota": c.is_at_quota(), "operations_per_second": c.operations_per_second,
        "leader": leader.map(|node| json!({ "node": node.id.to_string(), "overlay_address": node.addr.to_string() })),
    })
}

/// The collection that the page has open. If it has no summary, `is_sure` says whether all nodes have
/// answered, so that it certainly does not exist.
pub(super) fn chosen_json(api: &Api, name: &Key, listed: &CollectionListing) -> Json {
    let summary = listed.collections.iter().find(|c| c.name == *name);
    let caller = api.handle().caller();
    let may_administer =
        caller.may(Permission::Administer("collection")) && caller.may(Permission::WriteIn(name, Scope::All));
    // With `=`, a name that starts with a dash is not taken for a flag.
    let restore_flags = format!(
        "--collection={} --endpoint {}",
        shell_word(name.as_bytes()),
        shell_word(api.info().client_addr.to_string())
    );
    json!({
        "summary": summary.map(|c| summary_json(api, c)), "is_sure": listed.is_complete,
        "may_administer": may_administer, "restore_flags": restore_flags,
    })
}

/// Sets the quota of keys or of bytes. A missing field is refused, so that only an explicit `null` removes a
/// quota.
pub(super) async fn set_quota(api: &Api, name: Key, body: &Json) -> Answer {
    if let Some(given) = body.get("quota_keys") {
        if !given.is_null() && !given.is_u64() {
            return Err(bad_request("\"quota_keys\" is neither a number of keys nor null"));
        }
        api.set_key_quota(name, given.as_u64()).await.map_err(|e| api_error_json(&e))?;
        return Ok(json!({ "quota_keys": given }));
    }
    let given = body.get("quota_bytes").filter(|bytes| bytes.is_null() || bytes.is_u64());
    let quota_bytes =
        given.ok_or_else(|| bad_request("\"quota_bytes\" is neither a number of bytes nor null"))?.as_u64();
    api.set_quota(name, quota_bytes).await.map_err(|e| api_error_json(&e))?;
    Ok(json!({ "quota_bytes": quota_bytes }))
}

pub(super) async fn delete(api: &Api, name: Key) -> Answer {
    let revision = api.delete_collection(name).await.map_err(|e| api_error_json(&e))?;
    Ok(json!({ "revision": revision.to_string() }))
}
