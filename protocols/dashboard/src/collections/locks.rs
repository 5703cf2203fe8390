//! The locks and elections in a collection.
//!
//! A lock is a queue of keys under its name, each with a lease, and the oldest key holds it. The store does
//! not know of locks, so a page of keys is scanned for their names, which also works as a stale read. If the
//! range has more keys than that page, the keys of all leases are searched instead, which finds every lock at
//! once. If that is not possible, the client goes on page by page. Each queue is then read by itself.

use super::keys::{span_of, successor};
use super::names::{NameBudget, hex, key_json, lease_text};
use super::reader::{LeaseState, Reader};
use crate::response::{Answer, api_error_json, field};
use crate::values::truncated_json;
use formats::locks::{self, KeyFacts};
use proto::error::ApiError;
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use store::collection::{CollectionItem, KeyRange, OrderBy, Projection, RangeOrder, RangeQuery};
use store::{Key, LeaseId};

/// Limit on the keys scanned for one response.
const SCANNED_MAX: u64 = 20_000;
/// Limit on the leases whose keys are searched for one response.
const SEARCHED_LEASES_MAX: usize = 250;
/// Limit on locks per response.
const LOCKS_MAX: usize = 20;
/// Limit on the entries listed for each lock, the holder included.
const QUEUE_MAX: u64 = 10;
/// Limit on the text of an entry's value.
const VALUE_BYTES_MAX: usize = 200;

fn lock_name(key: &Key, lease: LeaseId) -> Option<&str> {
    // The revision decides only the place in the queue, so any will do for the name.
    locks::lock_name(KeyFacts { key: key.as_bytes(), lease: lease.0, create_revision: 0 })
}

/// The holder and the first waiters of a lock, or `None` if it has just been released. Any key under the
/// lock's name takes a place in its queue; `is_queued` marks those that are there to get the lock.
async fn lock_json(
    reader: &mut Reader<'_>,
    name: &str,
    budget: &mut NameBudget,
) -> Result<Option<Json>, ApiError> {
    let queue = RangeQuery {
        limit: QUEUE_MAX,
        order: RangeOrder { by: OrderBy::CreateRevision, is_descending: false },
        ..RangeQuery::of(KeyRange::prefix(&[name.as_bytes(), b"/"].concat()))
    };
    let first = reader.range(&RangeQuery { projection: Projection::Keys, ..queue.clone() }).await?;
    let Some(last) = first.items.last() else { return Ok(None) };
    // Only the values of the listed entries are read.
    let listed = reader.range(&RangeQuery { create_revision: (0, last.create_revision), ..queue }).await?;
    let entry = |item: &CollectionItem| {
        let mut json = key_json(&item.key);
        json["lease"] = json!(lease_text(item.lease));
        json["is_queued"] = json!(lock_name(&item.key, item.lease) == Some(name));
        // The fencing token.
        json["token"] = json!(item.create_revision.to_string());
        json["value"] = json!(item.value.as_ref().map(|value| truncated_json(value, VALUE_BYTES_MAX)));
        json
    };
    let shown: Vec<&CollectionItem> =
        listed.items.iter().take_while(|item| budget.admit(&item.key)).collect();
    Ok(shown.split_first().map(|(holder, waiters)| {
        json!({
            "name": name, "holder": entry(holder), "waiters": waiters.iter().copied().map(entry).collect::<Json>(),
            "waiters_count": listed.count.saturating_sub(1),
        })
    }))
}

/// All keys of a range that queue for a lock, found through their leases. `None` if there are too many
/// leases, or they cannot be read.
async fn queued_keys(
    reader: &mut Reader<'_>,
    span: &KeyRange,
) -> Result<Option<BTreeMap<Key, LeaseId>>, ApiError> {
    if !reader.may_list_leases() {
        return Ok(None);
    }
    let (ids, mut queued) = (reader.lease_ids().await?, BTreeMap::new());
    if ids.len() > SEARCHED_LEASES_MAX {
        return Ok(None);
    }
    for id in ids {
        match reader.lease(id).await? {
            LeaseState::Live(lease) => {
                let keys =
                    lease.keys.into_iter().filter(|key| span.contains(key) && lock_name(key, id).is_some());
                queued.extend(keys.map(|key| (key, id)));
            }
            LeaseState::Ended => {}
            LeaseState::UnknownWithoutQuorum => return Ok(None),
        }
    }
    Ok(Some(queued))
}

/// The next locks with the request's `prefix`. `next` is set if keys remain to be searched. Long names end a
/// page early (`NameBudget`).
pub(super) async fn page(reader: &mut Reader<'_>, body: &Json) -> Answer {
    let span = span_of(body, field(body, "prefix"))?;
    let range = RangeQuery { projection: Projection::Keys, limit: SCANNED_MAX, ..RangeQuery::of(span) };
    let scanned = reader.list(&range).await.map_err(|e| api_error_json(&e))?;
    let mut next = scanned.items.last().filter(|_| scanned.has_more).map(|item| successor(&item.key));
    let mut keys: Vec<_> = scanned.items.into_iter().map(|item| (item.key, item.lease)).collect();
    if next.is_some()
        && let Some(queued) = queued_keys(reader, &range.span).await.map_err(|e| api_error_json(&e))?
    {
        (keys, next) = (queued.into_iter().collect(), None);
    }
    let (mut locks, mut budget) = (BTreeMap::new(), NameBudget::default());
    for (key, lease) in &keys {
        let Some(name) = lock_name(key, *lease).filter(|name| !locks.contains_key(name)) else { continue };
        if locks.len() == LOCKS_MAX || budget.is_spent() {
            next = Some(key.clone());
            break;
        }
        locks.insert(name, lock_json(reader, name, &mut budget).await.map_err(|e| api_error_json(&e))?);
    }
    let locks: Json = locks.into_values().flatten().collect();
    Ok(json!({ "locks": locks, "next": next.as_ref().map(hex) }))
}
