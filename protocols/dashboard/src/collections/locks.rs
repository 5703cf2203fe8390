//! The locks and elections in a collection.
//!
//! The store does not know of locks, so a page of keys is scanned for their names, which also works as a stale read. Each queue is
//! then read by itself, because it may reach beyond that page.

use super::keys::{span_of, successor};
use super::names::{NameBudget, hex, key_json, lease_text};
use super::reader::Reader;
use crate::response::{Answer, api_error_json, field};
use crate::values::truncated_json;
use formats::locks::{self, KeyFacts};
use proto::error::ApiError;
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use store::collection::{CollectionItem, KeyRange, OrderBy, Projection, RangeOrder, RangeQuery};

/// Limit on the keys scanned for one response.
const SCANNED_MAX: u64 = 20_000;
/// Limit on locks per response.
const LOCKS_MAX: usize = 20;
/// Limit on the entries listed for each lock, the holder included.
const QUEUE_MAX: u64 = 10;
/// Limit on the text of an entry's value.
const VALUE_BYTES_MAX: usize = 200;

fn lock_name(item: &CollectionItem) -> Option<&str> {
    locks::lock_name(KeyFacts {
        key: item.key.as_bytes(),
        lease: item.lease.0,
        create_revision: item.create_revision,
    })
}

/// The holder and the first waiters of a lock, or `None` if it has just been released. Any key under the lock's name
/// takes a place in its queue; `is_queued` marks those that are there to get the lock.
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
        json["is_queued"] = json!(lock_name(item) == Some(name));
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

/// The locks among the next keys with the request's `prefix`. `next` is set if keys remain to be scanned.
pub(super) async fn page(reader: &mut Reader<'_>, body: &Json) -> Answer {
    let span = span_of(body, field(body, "prefix"))?;
    let range = RangeQuery { projection: Projection::Keys, limit: SCANNED_MAX, ..RangeQuery::of(span) };
    let scanned = reader.list(&range).await.map_err(|e| api_error_json(&e))?;
    let mut next = scanned.items.last().filter(|_| scanned.has_more).map(|item| successor(&item.key));
    let (mut locks, mut budget) = (BTreeMap::new(), NameBudget::default());
    for item in &scanned.items {
        let Some(name) = lock_name(item).filter(|name| !locks.contains_key(name)) else { continue };
        if locks.len() == LOCKS_MAX || budget.is_spent() {
            next = Some(item.key.clone());
            break;
        }
        locks.insert(name, lock_json(reader, name, &mut budget).await.map_err(|e| api_error_json(&e))?);
    }
    let locks: Json = locks.into_values().flatten().collect();
    Ok(json!({ "locks": locks, "next": next.as_ref().map(hex) }))
}
