//! Lists plain keys by prefix, a page at a time and in key order.
//!
//! Invariant: partitions that a stale listing could not reach are counted, never skipped silently.

use super::fallback::Fallback;
use super::response::{Answer, api_error_json, bad_request, field};
use messages::stale::Staleness;
use serde_json::{Value as Json, json};
use service::Api;
use service::plain_keys::{PlainKey, milliseconds};

/// Limit on keys per response, whatever the request says.
const KEYS_MAX: usize = 100;
/// A cursor is this mark and the last key of the previous page, which may be the empty key.
const CURSOR_MARK: char = '>';

/// Lists the keys that start with `prefix`, beginning at the cursor `from`.
pub(super) async fn page(api: &Api, body: &Json) -> Answer {
    let (prefix, from) = (field(body, "prefix"), field(body, "from"));
    let after = from.strip_prefix(CURSOR_MARK);
    if after.is_none() && !from.is_empty() {
        return Err(bad_request("\"from\" is not the \"next\" of an earlier page"));
    }
    let limit = body["keys_max"].as_u64().and_then(|n| usize::try_from(n).ok());
    let limit = limit.unwrap_or(KEYS_MAX).clamp(1, KEYS_MAX);
    let mut fallback = Fallback::new(api, body);
    let page = fallback.read(|staleness: Option<Staleness>| api.list_keys(prefix, after, limit, staleness));
    let page = page.await.map_err(|e| api_error_json(&e))?;
    let key_json = |k: &PlainKey| {
        json!({
            "key": k.key, "version": k.version.to_string(), "bytes": k.value_bytes,
            "ttl_milliseconds": k.ttl.map(milliseconds),
        })
    };
    let next = page.keys.last().filter(|_| page.has_more).map(|k| format!("{CURSOR_MARK}{}", k.key));
    Ok(fallback.label(json!({
        "keys": page.keys.iter().map(key_json).collect::<Json>(), "next": next,
        "percent": if page.has_more { 0 } else { 100 }, "parts_unseen": page.partitions_missing,
    })))
}
