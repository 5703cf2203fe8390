//! The registered services, and their instances with their health.

use super::keys::span_of;
use super::names::{hex, lease_text, text};
use super::reader::Reader;
use crate::response::{Answer, api_error_json, field};
use formats::discovery::COLLECTION;
use formats::discovery::instance::{Instance, Origin};
use formats::discovery::records::{Id, Kind, REGISTRY};
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use store::Key;
use store::collection::KeyRange;

/// Limits on the instances or services of one response, and on the size of the instances' records.
const ITEMS_MAX: usize = 500;
const PAGE_BYTES_MAX: usize = 2 << 20;

/// An instance with the collection and the key that store it. That is a key of `services` (`Origin::Entry`),
/// or else a record of the registry.
fn instance_json(instance: &Instance) -> Json {
    let (collection, key) = match instance.origin {
        Origin::Entry => (COLLECTION, instance.id.clone()),
        Origin::Report => (REGISTRY, format!("{}{}", Kind::Report.prefix(), instance.id)),
        Origin::Http => (REGISTRY, text(&Kind::Service.key(&Id::new(&instance.machine.name, &instance.id)))),
    };
    let mut json = instance.to_json();
    (json["collection"], json["key"], json["lease"]) =
        (collection.into(), key.into(), lease_text(instance.stored.lease).into());
    json
}

/// The key by which instances are ordered for paging. It starts with `NAME/`, as the IDs of instances do
/// unless they were registered over HTTP.
fn position(name: &str, instance: &Instance) -> Key {
    match instance.origin {
        Origin::Entry | Origin::Report => Key::new(instance.id.as_bytes()),
        Origin::Http => Key::new(format!("{name}/{}/{}", instance.machine.name, instance.id).as_bytes()),
    }
}

/// One page of the instances whose positions have the request's `prefix`. Here and in `summary`, `more` is
/// also set if the catalog, whose size is limited, lacks instances of any service (`is_complete(None)`).
pub(super) async fn instances(reader: &mut Reader<'_>, body: &Json) -> Answer {
    let limit = body["instances_max"]
        .as_u64()
        .and_then(|n| n.try_into().ok())
        .unwrap_or(ITEMS_MAX)
        .clamp(1, ITEMS_MAX);
    let (prefix, span) = (field(body, "prefix"), span_of(body, field(body, "prefix"))?);
    let view = reader.catalog(&span).await.map_err(|e| api_error_json(&e))?;
    // The first `limit + 1` instances by position. The last of them is where the next page starts.
    let mut first = BTreeMap::new();
    // The prefix may end inside a service's name, or go beyond it and select some of its instances.
    for name in view.names().into_iter().filter(|name| name.starts_with(prefix) || prefix.starts_with(name)) {
        if first.len() > limit
            && first.keys().next_back().is_some_and(|last: &Key| last.as_bytes() < name.as_bytes())
        {
            break;
        }
        for instance in view.instances_of(name) {
            first.extend(
                Some((position(name, &instance), instance)).filter(|(position, _)| span.contains(position)),
            );
            if first.len() > limit + 1 {
                first.pop_last();
            }
        }
    }
    let (mut page, mut bytes) = (Vec::new(), 0);
    while page.len() < limit
        && bytes < PAGE_BYTES_MAX
        && let Some((_, instance)) = first.pop_first()
    {
        bytes += instance.response_bytes();
        page.push(instance_json(&instance));
    }
    Ok(
        json!({ "services": page, "more": !first.is_empty() || !view.is_complete(None), "next": first.keys().next().map(hex) }),
    )
}

/// The services whose names have the request's `prefix`, each with the number of its instances in each state
/// of health.
pub(super) async fn summary(reader: &mut Reader<'_>, body: &Json) -> Answer {
    let prefix = field(body, "prefix");
    let view = reader.catalog(&KeyRange::prefix(prefix.as_bytes())).await.map_err(|e| api_error_json(&e))?;
    let mut names = view.names().into_iter().filter(|name| format!("{name}/").starts_with(prefix));
    let service = |name| {
        let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
        view.instances_of(name)
            .iter()
            .for_each(|instance| *counts.entry(instance.status().name()).or_default() += 1);
        json!({ "name": name, "instances": counts })
    };
    let services: Json = names.by_ref().take(ITEMS_MAX).map(service).collect();
    Ok(json!({ "services": services, "more": names.next().is_some() || !view.is_complete(None) }))
}
