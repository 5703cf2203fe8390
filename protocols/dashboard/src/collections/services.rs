//! The registered services and their instances.
//!
//! They are read from their collection with the caller's permissions, which the node's catalog does not check.

use super::keys::{span_of, successor};
use super::names::{hex, lease_text, text};
use super::reader::Reader;
use crate::response::{Answer, api_error_json, field};
use formats::discovery::{Details, instance_of};
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use store::collection::{CollectionItem, KeyRange, Projection, RangeQuery};

/// Limit on instances per response.
const INSTANCES_MAX: u64 = 500;
/// Limit on the instances that are counted for the list of services.
const COUNTED_MAX: u64 = 20_000;
/// The health of every stored instance: one that fails its check is removed.
const PASSING: &str = "passing";

fn instance_json(item: &CollectionItem) -> Option<Json> {
    let key = text(&item.key);
    let (name, address) = instance_of(&key)?;
    let Details { check, tags, meta, .. } = item.value.as_ref().map(Details::from_value).unwrap_or_default();
    Some(json!({
        "name": name, "address": address.to_string(), "health": PASSING, "check": check, "tags": tags, "meta": meta,
        "key": key, "lease": lease_text(item.lease),
    }))
}

/// One page of the instances whose keys have the request's `prefix`.
pub(super) async fn instances(reader: &mut Reader<'_>, body: &Json) -> Answer {
    let limit = body["instances_max"].as_u64().unwrap_or(INSTANCES_MAX).clamp(1, INSTANCES_MAX);
    let range = RangeQuery { limit, ..RangeQuery::of(span_of(body, field(body, "prefix"))?) };
    let listed = reader.list(&range).await.map_err(|e| api_error_json(&e))?;
    let next = listed.items.last().filter(|_| listed.has_more).map(|item| hex(&successor(&item.key)));
    let instances: Json = listed.items.iter().filter_map(instance_json).collect();
    Ok(json!({ "services": instances, "more": listed.has_more, "next": next }))
}

/// The services whose names have the request's `prefix`, each with the number of its instances in each state of health.
pub(super) async fn summary(reader: &mut Reader<'_>, body: &Json) -> Answer {
    let span = KeyRange::prefix(field(body, "prefix").as_bytes());
    let range = RangeQuery { projection: Projection::Keys, limit: COUNTED_MAX, ..RangeQuery::of(span) };
    let listed = reader.list(&range).await.map_err(|e| api_error_json(&e))?;
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    let keys = listed.items.iter().filter_map(|item| str::from_utf8(item.key.as_bytes()).ok());
    for (name, _) in keys.filter_map(instance_of) {
        *counts.entry(name).or_default() += 1;
    }
    let limit = usize::try_from(INSTANCES_MAX).unwrap_or(usize::MAX);
    let service = |(name, count)| json!({ "name": name, "instances": { PASSING: count } });
    let services: Json = counts.iter().take(limit).map(service).collect();
    Ok(json!({ "services": services, "more": listed.has_more || counts.len() > limit }))
}
