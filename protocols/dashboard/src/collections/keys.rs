//! The keys of a collection: pages of them, one with its value, and the changes that make a page outdated.

use super::names::{NameBudget, hex, hex_field, key_json, key_of, lease_text, text};
use super::reader::{LeaseState, Reader};
use crate::browse::folder_of;
use crate::previews::{Previews, requested};
use crate::response::{Answer, JsonResponse, api_error_json, bad_request, field};
use crate::values::value_json;
use core::time::Duration;
use serde_json::{Value as Json, json};
use service::Api;
use service::collections::CollectionError;
use service::error::collection_error;
use std::collections::BTreeMap;
use store::collection::{CollectionItem, KeyRange, Projection, RangeEnd, RangeQuery};
use store::{Key, LeaseId, StoreError};
use tokio::time::timeout;

/// Limit on keys per response.
const KEYS_MAX: u64 = 500;
/// Limit on the leases whose remaining time one page reads.
const LEASES_MAX: usize = 50;
/// How long a request for changes waits for one.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(20);

fn item_json(item: &CollectionItem) -> Json {
    let mut json = key_json(&item.key);
    json["version"] = json!(item.mod_revision.to_string());
    json["lease"] = json!(lease_text(item.lease));
    json
}

/// The keys with the request's `prefix`, starting at its cursor `from`.
pub(super) fn span_of(body: &Json, prefix: &str) -> Result<KeyRange, JsonResponse> {
    let mut span = KeyRange::prefix(prefix.as_bytes());
    span.from = span.from.max(hex_field(body, "from")?.unwrap_or_else(|| Key::new(b"")));
    Ok(span)
}

/// The first key after `key`.
pub(super) fn successor(key: &Key) -> Key {
    Key::new(&[key.as_bytes(), b"\0"].concat())
}

async fn remaining_ms(reader: &mut Reader<'_>, lease: LeaseId) -> Result<Option<u64>, JsonResponse> {
    if lease == LeaseId::NONE {
        return Ok(None);
    }
    let state = reader.lease(lease).await.map_err(|e| api_error_json(&e))?;
    Ok(if let LeaseState::Live(view) = state { Some(view.remaining_ms) } else { None })
}

/// One page of keys. With `folders`, the keys that share the next part of their path are one entry, and the
/// listing skips to the end of that folder.
pub(super) async fn page(reader: &mut Reader<'_>, body: &Json) -> Answer {
    let prefix = field(body, "prefix");
    let limit = body["keys_max"].as_u64().unwrap_or(KEYS_MAX).clamp(1, KEYS_MAX);
    let mut span = span_of(body, prefix)?;
    if let after @ [_, ..] = field(body, "after").as_bytes() {
        span.from = span.from.max(successor(&Key::new(after)));
    }
    let (mut entries, mut room, mut times) = (Vec::new(), limit, BTreeMap::new());
    let (mut revision, mut next, mut budget) = (None, None, NameBudget::default());
    // A round lists one key more than the page has room for, to learn where the next page starts. Keys that a
    // folder swallows take no room, so several rounds may be needed. All but the last add an entry.
    'rounds: while !span.is_empty() {
        let range =
            RangeQuery { projection: Projection::Keys, limit: room + 1, ..RangeQuery::of(span.clone()) };
        let listed = reader.list(&range).await.map_err(|e| api_error_json(&e))?;
        revision.get_or_insert(listed.revision);
        for item in &listed.items {
            // This key is in a folder that has just been added.
            if item.key < span.from {
                continue;
            }
            // A page is limited in its entries, and in the bytes of their names.
            if room == 0 || !budget.admit(&item.key) {
                next = Some(hex(&item.key));
                break 'rounds;
            }
            room -= 1;
            if let Some(folder) = folder_of(item.key.as_bytes(), prefix).filter(|_| body["folders"] == true) {
                entries.push(json!({ "key": folder, "folder": true }));
                // If the folder has no end, no key follows it.
                let RangeEnd::Before(end) = KeyRange::prefix(folder.as_bytes()).until else { break 'rounds };
                span.from = end;
                continue;
            }
            // Each lease costs a read, so the keys of further leases get `null` as their TTL.
            if !times.contains_key(&item.lease) && times.len() <= LEASES_MAX {
                times.insert(item.lease, remaining_ms(reader, item.lease).await?);
            }
            let mut entry = item_json(item);
            entry["ttl_milliseconds"] = json!(times.get(&item.lease));
            entries.push(entry);
            span.from = successor(&item.key);
        }
        if !listed.has_more {
            break;
        }
    }
    let revision = revision.unwrap_or(0).to_string();
    Ok(json!({ "keys": entries, "more": next.is_some(), "next": next, "revision": revision }))
}

/// One key with its value, which is `null` if the key does not exist.
pub(super) async fn value(reader: &mut Reader<'_>, body: &Json) -> Answer {
    let key = key_of(body)?;
    let Some(item) = reader.get(key.clone()).await.map_err(|e| api_error_json(&e))? else {
        return Ok(json!({ "key": text(&key), "version": "0", "value": null }));
    };
    let mut json = item_json(&item);
    json["value"] = json!(item.value.as_ref().map(value_json));
    json["created"] = json!(item.create_revision.to_string());
    json["writes"] = json!(item.version);
    json["ttl_milliseconds"] = json!(remaining_ms(reader, item.lease).await?);
    Ok(json)
}

/// The beginnings of the values of some keys.
pub(super) async fn previews(reader: &mut Reader<'_>, body: &Json) -> Answer {
    let mut previews = Previews::default();
    for key in requested(body)? {
        let item = reader.get(key_of(key)?).await.map_err(|e| api_error_json(&e))?;
        // `push` returns false once the values that were read have reached a limit in bytes.
        if !previews.push(item.as_ref().and_then(|item| item.value.as_ref())) {
            break;
        }
    }
    Ok(previews.json())
}

/// Long-polls for changes after a revision, without previous values, and returns none on timeout. `lost`
/// tells the browser to reload the keys, because the changes are compacted or too many.
pub(super) async fn changes(api: &Api, name: &Key, body: &Json) -> Answer {
    let failed = |e| api_error_json(&collection_error(name, e));
    let after = field(body, "after");
    let after: u64 = after.parse().map_err(|_| bad_request(format!("\"{after}\" is not a revision")))?;
    let span = KeyRange::prefix(field(body, "prefix").as_bytes());
    let mut watch = match api.collections().watch(name, span, Some(after.saturating_add(1)), false).await {
        Ok(watch) if watch.delivered_up_to() >= after => watch,
        // The page has stayed open while the ring was recreated, so its revision is of the old ring.
        Ok(_) | Err(CollectionError::Store(StoreError::FutureRevision(_))) => {
            return Ok(json!({ "lost": true }));
        }
        Err(e) => return Err(failed(e)),
    };
    let batch = match timeout(LONG_POLL_TIMEOUT, watch.next()).await {
        Ok(Ok(batch)) => batch,
        Ok(Err(CollectionError::Store(StoreError::Compacted(_)))) => return Ok(json!({ "lost": true })),
        Ok(Err(e)) => return Err(failed(e)),
        Err(_) => {
            return Ok(
                json!({ "changed": [], "deleted": [], "revision": watch.delivered_up_to().to_string() }),
            );
        }
    };
    // The last state of each key counts.
    let events = batch.revisions.iter().flat_map(|r| &r.events);
    let latest: BTreeMap<&Key, &CollectionItem> = events.map(|e| (&e.current.key, &e.current)).collect();
    let mut budget = NameBudget::default();
    if latest.len() > usize::try_from(KEYS_MAX).unwrap_or(usize::MAX)
        || !latest.keys().all(|key| budget.admit(key))
    {
        return Ok(json!({ "lost": true }));
    }
    let (present, gone): (Vec<&CollectionItem>, Vec<_>) =
        latest.into_values().partition(|i| i.value.is_some());
    Ok(json!({
        "changed": present.into_iter().map(item_json).collect::<Json>(),
        "deleted": gone.iter().map(|i| text(&i.key)).collect::<Json>(),
        "revision": batch.up_to.to_string(),
    }))
}
