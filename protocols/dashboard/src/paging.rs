//! Pages of the lists that a node has in its own memory. A cursor is the number of items before the page.

use super::response::{Answer, bad_request, field};
use serde_json::{Value as Json, json};

const ITEMS_MAX: usize = 50;
/// The size at which a page ends.
const PAGE_BYTES_MAX: usize = 512 << 10;

/// The page of `items` that starts at the request's cursor `from`.
pub(super) fn page<T>(body: &Json, items: &[T], to_json: fn(&T) -> Json) -> Answer {
    let from: usize = match field(body, "from") {
        "" => 0,
        from => from.parse().map_err(|_| bad_request("\"from\" is not the \"next\" of an earlier page"))?,
    };
    let (mut page, mut bytes) = (Vec::new(), 0);
    for item in items.iter().skip(from).take(ITEMS_MAX).map(to_json) {
        bytes += item.to_string().len();
        page.push(item);
        if bytes >= PAGE_BYTES_MAX {
            break;
        }
    }
    let next = Some(from + page.len()).filter(|next| *next < items.len());
    Ok(json!({ "items": page, "count": items.len(), "next": next.map(|next| next.to_string()) }))
}
