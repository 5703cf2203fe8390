//! The dashboard's API for collections: the list, their keys, leases and changes, and services.
//!
//! Invariant: every response is bounded in size and says whether there is more.
//!
//! Revisions are sent as strings, because JavaScript would round them.

use super::keys::value_json;
use super::response::{JsonResponse, api_error_json, bad_request};
use core::time::Duration;
use formats::discovery::{self, Details, instance_of};
use messages::collections::CollectionSummary;
use messages::{Reply, Request};
use serde_json::{Value as Json, json};
use service::Api;
use service::collections::CollectionError;
use service::error::{closed, collection_error, unexpected};
use store::collection::{CollectionItem, KeyRange, Projection, RangeQuery};
use store::{Key, LeaseId, StoreError};
use tokio::time::timeout;

/// Limit on collections per response.
const COLLECTIONS_MAX: usize = 1000;
/// Limit on keys per response.
const KEYS_MAX: u64 = 500;
/// Limit on leases per response.
const LEASES_MAX: usize = 50;
/// Limit on the keys listed for each lease.
const LEASE_KEYS_MAX: usize = 20;
/// How long a request for changes waits for one.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(20);

fn text(key: &Key) -> String {
    String::from_utf8_lossy(key.as_bytes()).into_owned()
}

fn item(i: &CollectionItem) -> Json {
    json!({ "key": text(&i.key), "version": i.mod_revision.to_string(), "lease": lease_text(i.lease) })
}

fn lease_text(lease: LeaseId) -> Option<String> {
    (lease != LeaseId::NONE).then(|| format!("{:x}", lease.0))
}

/// Handles `verb`, or returns `None` if it is not about collections.
pub(super) async fn handle(api: &Api, verb: &str, body: &Json) -> Option<JsonResponse> {
    let field = |name: &str| body.get(name).and_then(Json::as_str).unwrap_or_default();
    let name = Key::new(field("collection").as_bytes());
    let answer = match verb {
        "collections" => return Some(all(api).await),
        "collections/keys" => keys(api, &name, field("after")).await,
        "collections/value" => value(api, &name, field("key")).await,
        "collections/changes" => match field("after").parse() {
            Ok(after) => changes(api, &name, after).await,
            Err(_) => return Some(bad_request(format!("\"{}\" is not a revision", field("after")))),
        },
        "collections/leases" => leases(api, &name).await,
        "collections/services" => instances(api).await,
        _ => return None,
    };
    Some(match answer {
        Ok(json) => (200, json),
        Err(t) => api_error_json(&collection_error(&name, t)),
    })
}

async fn all(api: &Api) -> JsonResponse {
    let listed = match api.handle().request(Request::ListCollections).await {
        Ok(Reply::Collections(listed)) => listed,
        Ok(other) => return api_error_json(&unexpected(&other)),
        Err(e) => return api_error_json(&closed(e)),
    };
    let one = |c: &CollectionSummary| json!({ "name": text(&c.name), "keys": c.keys, "leases": c.leases, "bytes": c.bytes });
    let collections: Vec<Json> = listed.collections.iter().take(COLLECTIONS_MAX).map(one).collect();
    let is_whole = listed.is_complete && collections.len() == listed.collections.len();
    (200, json!({ "collections": collections, "whole": is_whole }))
}

async fn keys(api: &Api, name: &Key, after: &str) -> Result<Json, CollectionError> {
    let mut span = KeyRange::all();
    if !after.is_empty() {
        span.from = Key::new(&[after.as_bytes(), b"\0"].concat());
    }
    let range = RangeQuery { projection: Projection::Keys, limit: KEYS_MAX, ..RangeQuery::of(span) };
    let listed = api.collections().list(name, &range).await?;
    Ok(json!({
        "keys": listed.items.iter().map(item).collect::<Vec<_>>(), "more": listed.has_more,
        "revision": listed.revision.to_string(),
    }))
}

async fn value(api: &Api, name: &Key, key: &str) -> Result<Json, CollectionError> {
    let range = RangeQuery::of(KeyRange::one(Key::new(key.as_bytes())));
    let listed = api.collections().list(name, &range).await?;
    let found = listed.items.first();
    Ok(json!({ "value": found.and_then(|i| i.value.as_ref()).map(value_json) }))
}

/// Long-polls for changes after a revision, and returns none on timeout. `lost` tells the page to reload the
/// keys, because the changes are compacted or too many.
async fn changes(api: &Api, name: &Key, after: u64) -> Result<Json, CollectionError> {
    let mut watch = match api.collections().watch(name, KeyRange::all(), Some(after + 1), false).await {
        Ok(watch) if watch.delivered_up_to() >= after => watch,
        // The page has stayed open while the ring was recreated, so its revision is of the old ring.
        Ok(_) | Err(CollectionError::Store(StoreError::FutureRevision(_))) => {
            return Ok(json!({ "lost": true }));
        }
        Err(e) => return Err(e),
    };
    let batch = match timeout(LONG_POLL_TIMEOUT, watch.next()).await {
        Ok(Ok(batch)) => batch,
        Ok(Err(CollectionError::Store(StoreError::Compacted(_)))) => return Ok(json!({ "lost": true })),
        Ok(Err(e)) => return Err(e),
        Err(_) => {
            return Ok(
                json!({ "changed": [], "deleted": [], "revision": watch.delivered_up_to().to_string() }),
            );
        }
    };
    let events = batch.revisions.iter().flat_map(|r| &r.events).map(|e| &e.current);
    let (present, gone): (Vec<&CollectionItem>, Vec<&CollectionItem>) =
        events.partition(|i| i.value.is_some());
    if present.len() + gone.len() > usize::try_from(KEYS_MAX).unwrap_or(usize::MAX) {
        return Ok(json!({ "lost": true }));
    }
    // The last state of each key counts.
    let is_last = |i: &&&CollectionItem| {
        let later = present.iter().chain(&gone).filter(|o| o.key == i.key);
        later.map(|o| o.mod_revision).max() == Some(i.mod_revision)
    };
    Ok(json!({
        "changed": present.iter().filter(is_last).map(|i| item(i)).collect::<Vec<_>>(),
        "deleted": gone.iter().filter(is_last).map(|i| text(&i.key)).collect::<Vec<_>>(),
        "revision": batch.up_to.to_string(),
    }))
}

async fn leases(api: &Api, name: &Key) -> Result<Json, CollectionError> {
    let (_, all) = api.collections().leases(name).await?;
    let mut entries = Vec::new();
    for id in all.iter().take(LEASES_MAX) {
        let Some(lease) = api.collections().lease(name, *id).await?.1 else { continue };
        entries.push(json!({
            "lease": lease_text(*id), "ttl_seconds": lease.ttl_s, "left_milliseconds": lease.remaining_ms,
            "keys": lease.keys.iter().take(LEASE_KEYS_MAX).map(text).collect::<Vec<_>>(),
            "keys_count": lease.keys.len(),
        }));
    }
    Ok(json!({ "leases": entries, "count": all.len() }))
}

async fn instances(api: &Api) -> Result<Json, CollectionError> {
    let range = RangeQuery { limit: KEYS_MAX, ..RangeQuery::of(KeyRange::all()) };
    let listed = api.collections().list(&Key::new(discovery::COLLECTION.as_bytes()), &range).await?;
    let instance = |i: &CollectionItem| {
        let key = text(&i.key);
        let (name, address) = instance_of(&key)?;
        let Details { check, tags, meta } = i.value.as_ref().map(Details::from_value).unwrap_or_default();
        Some(
            json!({ "name": name, "address": address.to_string(), "check": check, "tags": tags, "meta": meta }),
        )
    };
    Ok(
        json!({ "services": listed.items.iter().filter_map(instance).collect::<Vec<_>>(), "more": listed.has_more }),
    )
}
