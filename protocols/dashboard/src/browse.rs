//! Lists plain keys by prefix for the dashboard, a page at a time and in key order. If the request allows it,
//! the listing falls back to stale reads when no quorum answers (`fallback`).
//!
//! Invariants:
//! 1. Partitions that a stale listing could not reach are counted, never skipped silently.
//! 2. The work of a page does not depend on the number of keys in its folders.

use super::fallback::Fallback;
use super::response::{Answer, api_error_json, bad_request, field};
use messages::find::Found;
use messages::partition_set::PartitionSet;
use messages::stale::Staleness;
use serde_json::{Value as Json, json};
use service::Api;
use service::collections::Stale;
use service::plain_keys::milliseconds;
use service::scan::ScanQuery;
use store::Key;

/// Limit on keys per response, whatever the request says.
const KEYS_MAX: usize = 100;
/// A cursor is this mark and the last key or folder of the previous page. The mark tells the empty key from
/// the empty cursor of the first page.
const CURSOR_MARK: char = '>';

/// The key up to the first slash after the prefix, if it has one and that part is text.
pub(super) fn folder_of<'a>(key: &'a [u8], prefix: &str) -> Option<&'a str> {
    let slash = key.strip_prefix(prefix.as_bytes())?.iter().position(|byte| *byte == b'/')?;
    str::from_utf8(key.get(..=prefix.len() + slash)?).ok()
}

fn key_json(Found { item, value_bytes, ttl, .. }: &Found) -> Json {
    let (key, version) = (String::from_utf8_lossy(item.key.as_bytes()), item.mod_revision.to_string());
    json!({ "key": key, "version": version, "bytes": value_bytes, "ttl_milliseconds": ttl.map(milliseconds) })
}

/// Lists the keys that start with `prefix`, beginning at the cursor `from`. With `folders`, the keys that
/// share the next part of their path are one entry.
pub(super) async fn page(api: &Api, body: &Json) -> Answer {
    let (prefix, from) = (field(body, "prefix"), field(body, "from"));
    let after = from.strip_prefix(CURSOR_MARK);
    if after.is_none() && !from.is_empty() {
        return Err(bad_request("\"from\" is not the \"next\" of an earlier page"));
    }
    let limit = body["keys_max"].as_u64().and_then(|n| usize::try_from(n).ok());
    let limit = limit.unwrap_or(KEYS_MAX).clamp(1, KEYS_MAX);
    let mut fallback = Fallback::new(api, body);
    let query = &ScanQuery {
        prefix: prefix.to_owned(),
        after: after.map(str::to_owned),
        delimiter: if body["folders"] == true { "/" } else { "" }.to_owned(),
        limit,
        ..ScanQuery::default()
    };
    let read = |staleness: Option<Staleness>| async move {
        // A stale listing may skip partitions that it cannot reach. The empty set makes it try all of them.
        let partial = staleness.map(|_| PartitionSet::default());
        let page = api.scan(&ScanQuery { staleness, partial, ..query.clone() }).await?;
        Ok(Stale { age: page.age, value: page })
    };
    let page = fallback.read(read).await.map_err(|e| api_error_json(&e))?;
    let folder = |name: &Key| json!({ "key": String::from_utf8_lossy(name.as_bytes()), "folder": true });
    let mut entries: Vec<Json> =
        page.found.iter().map(key_json).chain(page.folders.iter().map(folder)).collect();
    entries.sort_by(|a, b| a["key"].as_str().cmp(&b["key"].as_str()));
    // A slow scan can end a page without any entry. The next page then starts at the same cursor.
    let last = entries.last().and_then(|entry| entry["key"].as_str()).or(after);
    let next = page.next.as_ref().map(|_| last.map(|key| format!("{CURSOR_MARK}{key}")).unwrap_or_default());
    // The progress of a listing is not measured, so `percent` only tells whether this page is the last.
    let (percent, unseen) = (if next.is_some() { 0 } else { 100 }, page.missing.iter().count());
    Ok(fallback.label(json!({ "keys": entries, "next": next, "percent": percent, "parts_unseen": unseen })))
}
