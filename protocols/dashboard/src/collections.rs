//! The dashboard's API for collections: the list of them, and their keys, leases, locks and services.
//!
//! Invariants:
//! 1. Every response is bounded in size and says whether there is more.
//! 2. A caller learns nothing about a collection that it may not read, not even its name.
//!
//! Revisions are sent as strings, because JavaScript would round them.

mod admin;
mod hosts;
mod keys;
mod leases;
mod locks;
mod names;
mod reader;
mod services;
mod writes;

use super::fallback::{Fallback, lacks_quorum};
use super::response::{Answer, JsonResponse, api_error_json, error_json, field, into_response};
use auth::{Caller, Permission, Scope};
use formats::discovery;
use messages::{Reply, Request};
use names::NameBudget;
use reader::Reader;
use serde_json::{Value as Json, json};
use service::Api;
use service::error::{closed, failure, unexpected};
use store::Key;

/// Limit on collections per response.
const COLLECTIONS_MAX: usize = 1000;

/// Handles `verb`, or returns `None` if it is not about collections.
pub(super) async fn handle(api: &Api, verb: &str, body: &Json) -> Option<JsonResponse> {
    let name = Key::new(field(body, "collection").as_bytes());
    let answer = match verb {
        "collections" => all(api, &name, body).await,
        "collections/quota" => admin::set_quota(api, name, body).await,
        "collections/drop" => admin::delete(api, name).await,
        "collections/changes" => keys::changes(api, &name, body).await,
        "collections/put" => writes::put(api, &name, body).await,
        "collections/delete" => writes::delete(api, &name, body).await,
        "collections/revoke" => writes::revoke(api, &name, body).await,
        verb => read(api, verb.strip_prefix("collections/")?, body).await?,
    };
    Some(into_response(answer))
}

/// Answers the views that can fall back to stale reads. `label` adds the field `stale`, which says whether
/// they did. `None` if there is no such view.
async fn read(api: &Api, view: &str, body: &Json) -> Option<Answer> {
    let collection =
        if view.starts_with("services") { discovery::COLLECTION } else { field(body, "collection") };
    let reader = &mut Reader::new(api, collection, body);
    let answer = match view {
        "keys" => keys::page(reader, body).await,
        "value" => keys::value(reader, body).await,
        "previews" => keys::previews(reader, body).await,
        "leases" => leases::page(reader, body).await,
        "lease" => leases::one(reader, body).await,
        "locks" => locks::page(reader, body).await,
        "services" => services::instances(reader, body).await,
        "services/hosts" => hosts::page(reader, body).await,
        "services/summary" => services::summary(reader, body).await,
        _ => return None,
    };
    Some(answer.map(|json| reader.label(json)))
}

/// The collections with the request's `prefix` that the caller may read. `chosen` is the collection that the
/// page has open, or empty. Without a quorum, a replica reports its collections in place of their leader.
async fn all(api: &Api, chosen: &Key, body: &Json) -> Answer {
    let chosen = Some(chosen).filter(|name| !name.as_bytes().is_empty());
    if let Some(name) = chosen {
        api.handle().caller().authorize(Permission::ReadIn(name, Scope::All)).map_err(|r| error_json(&r))?;
    }
    // The node lists all collections with its own permissions, and filters them for the caller below.
    let listed = match api.handle().on_behalf_of(Caller::default()).request(Request::ListCollections).await {
        Ok(Reply::Collections(listed)) => listed,
        Ok(Reply::Failed(f)) => return Err(api_error_json(&failure(&f, ""))),
        Ok(other) => return Err(api_error_json(&unexpected(&other))),
        Err(e) => return Err(api_error_json(&closed(e))),
    };
    let may_read = |name: &Key| api.collections().check_read_permission(name).is_ok();
    let prefix = field(body, "prefix").as_bytes();
    let readable =
        listed.collections.iter().filter(|c| c.name.as_bytes().starts_with(prefix) && may_read(&c.name));
    let one = |c| admin::summary_json(api, c);
    let chosen = chosen.map(|name| admin::chosen_json(api, name, &listed));
    let mut budget = NameBudget::default();
    let collections: Vec<Json> =
        readable.clone().take(COLLECTIONS_MAX).take_while(|c| budget.admit(&c.name)).map(one).collect();
    let is_whole = listed.is_complete && readable.count() == collections.len();
    // The page is told which collection serves the caller's etcd requests: its own key space, or the default.
    let etcd = api.handle().caller().etcd_key_space();
    let etcd = etcd.unwrap_or_else(|| Key::new(api.info().settings.etcd_collection.as_bytes()));
    let etcd = may_read(&etcd).then(|| names::text(&etcd));
    let mut fallback = Fallback::new(api, body);
    if lacks_quorum(api).await {
        // This marks the list as stale, with an unknown age.
        fallback.record(None);
    }
    Ok(fallback
        .label(json!({ "collections": collections, "whole": is_whole, "etcd": etcd, "chosen": chosen })))
}
