//! Lists plain keys by prefix, a page at a time and in key order.
//!
//! Invariants:
//! 1. Partitions that a stale listing could not reach are counted, never skipped silently.
//! 2. The work of a page does not depend on the number of keys in its folders.

use super::fallback::Fallback;
use super::response::{Answer, api_error_json, bad_request, field};
use core::time::Duration;
use messages::stale::Staleness;
use serde_json::{Value as Json, json};
use service::Api;
use service::plain_keys::{PlainKey, milliseconds};
use tokio::time::Instant;

/// Limit on keys per response, whatever the request says.
const KEYS_MAX: usize = 100;
/// The size of the keys at which a page ends.
const PAGE_BYTES_MAX: usize = 1 << 20;
/// Each large folder takes one listing of the ring. A page ends after so many, or after this time.
const LISTINGS_MAX: usize = 25;
const PAGE_TIME_MAX: Duration = Duration::from_secs(2);
/// A cursor is this mark and the last key of the previous page, which may be the empty key.
const CURSOR_MARK: char = '>';

/// The key up to the first slash after the prefix, if it has one and that part is text.
pub(super) fn folder_of<'a>(key: &'a [u8], prefix: &str) -> Option<&'a str> {
    let slash = key.strip_prefix(prefix.as_bytes())?.iter().position(|byte| *byte == b'/')?;
    str::from_utf8(key.get(..=prefix.len() + slash)?).ok()
}

/// A valid key that sorts after nearly all others of a folder. The few that can follow it are read and left out.
fn near_end_of(folder: &str, key_bytes_max: usize) -> String {
    let highest = [char::MAX, '\u{ffff}', '\u{7ff}', '\u{7f}']
        .into_iter()
        .find(|c| folder.len() + c.len_utf8() <= key_bytes_max);
    folder.chars().chain(highest).collect()
}

fn key_json(k: &PlainKey) -> Json {
    json!({ "key": k.key, "version": k.version.to_string(), "bytes": k.value_bytes, "ttl_milliseconds": k.ttl.map(milliseconds) })
}

/// Lists the keys that start with `prefix`, beginning at the cursor `from`. With `folders`, the keys that share the next part of
/// their path are one entry.
pub(super) async fn page(api: &Api, body: &Json) -> Answer {
    let (prefix, from) = (field(body, "prefix"), field(body, "from"));
    let after = from.strip_prefix(CURSOR_MARK);
    if after.is_none() && !from.is_empty() {
        return Err(bad_request("\"from\" is not the \"next\" of an earlier page"));
    }
    let limit = body["keys_max"].as_u64().and_then(|n| usize::try_from(n).ok());
    let limit = limit.unwrap_or(KEYS_MAX).clamp(1, KEYS_MAX);
    let mut fallback = Fallback::new(api, body);
    let has_folders = body["folders"] == true;
    let folder = |key: &str| folder_of(key.as_bytes(), prefix).filter(|_| has_folders).map(str::to_owned);
    let (mut last, mut entries, mut has_more, mut unseen) = (after.map(str::to_owned), Vec::new(), true, 0);
    let (began, key_bytes_max) = (Instant::now(), api.info().settings.core.key_bytes_max);
    let mut bytes = 0;
    'page: for _ in 0..LISTINGS_MAX {
        let after =
            last.as_deref().and_then(folder).map(|name| near_end_of(&name, key_bytes_max)).max(last.clone());
        let listed = fallback
            .read(|staleness: Option<Staleness>| api.list_keys(prefix, after.as_deref(), limit, staleness));
        let listed = listed.await.map_err(|e| api_error_json(&e))?;
        unseen = listed.partitions_missing().max(unseen);
        for k in listed.keys {
            let name = folder(&k.key);
            if name.is_none() || name != last.as_deref().and_then(folder) {
                if entries.len() == limit || bytes >= PAGE_BYTES_MAX {
                    break 'page;
                }
                bytes += k.key.len();
                entries
                    .push(name.map_or_else(|| key_json(&k), |name| json!({ "key": name, "folder": true })));
            }
            last = Some(k.key);
        }
        has_more = listed.has_more;
        // After a folder, only another listing shows whether anything follows.
        let is_full = entries.len() == limit && last.as_deref().and_then(folder).is_none();
        if !has_more || !has_folders || is_full || began.elapsed() >= PAGE_TIME_MAX {
            break;
        }
    }
    let next = last.filter(|_| has_more).map(|key| format!("{CURSOR_MARK}{key}"));
    Ok(fallback.label(json!({
        "keys": entries, "next": next, "percent": if has_more { 0 } else { 100 }, "parts_unseen": unseen,
    })))
}
