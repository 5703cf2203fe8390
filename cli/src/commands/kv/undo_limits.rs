//! Predicts whether the deletion of a prefix will be too large to undo. An undo reads the deleted keys from
//! the collection's history. So they must fit into that history, and the events of each revision must fit
//! into one message.
//!
//! It cannot foresee that other writes or a lack of memory push the deletion out of the history.

use client::{Client, Error, Find};
use errors::rounded_size_text;
use formats::key_costs::{DELETION_OVERHEAD_BYTES, deletion_bytes};
use ring::to_u64;
use store::collection::KEYS_MAX;

const PAGE_KEYS: u32 = 10_000;
/// What the event of a deleted key takes in a message, beyond its name.
const EVENT_BYTES: u64 = 40;

/// The sizes of some keys.
#[derive(Default)]
struct Size {
    keys: u64,
    name_bytes: u64,
    /// What they count towards the history once they are deleted.
    history_bytes: u64,
}

/// The limits of a collection.
struct Limits {
    config: dht::Config,
    quota_bytes: Option<u64>,
    data_bytes: u64,
}

impl Limits {
    /// Why the deletion of keys of this size could not be undone.
    fn obstacle(&self, size: &Size) -> Option<String> {
        let Limits { config, quota_bytes, data_bytes } = self;
        let freed = size.history_bytes.saturating_sub(size.keys * to_u64(DELETION_OVERHEAD_BYTES));
        let bytes_max = config.collection_history_bytes_max(*quota_bytes, data_bytes.saturating_sub(freed));
        // A node reads a revision's events in one message. A deletion of `KEYS_MAX` or more keys is split
        // into small revisions, which fit.
        let event_bytes = if size.keys < KEYS_MAX { size.name_bytes + size.keys * EVENT_BYTES } else { 0 };
        if size.history_bytes > to_u64(bytes_max) {
            let limit = if bytes_max < config.history_bytes_max {
                "the collection's quota"
            } else {
                "--history-bytes-max"
            };
            let [needed, kept] = [size.history_bytes, to_u64(bytes_max)].map(rounded_size_text);
            Some(format!("they need {needed} in the history, which {limit} limits to {kept}"))
        } else if event_bytes > to_u64(config.payload_bytes_max()) {
            Some(format!(
                "their names need {} in one revision, which is too much to read back; delete longer prefixes instead",
                rounded_size_text(event_bytes)
            ))
        } else {
            None
        }
    }
}

/// Why the deletion of the keys with a prefix could not be undone, if it could not.
pub(super) async fn obstacle(kv: &Client, name: &str, prefix: &str) -> Result<Option<String>, Error> {
    let mut limits = Limits { config: dht::Config::default(), quota_bytes: None, data_bytes: 0 };
    // The defaults have to do for a user who may read only a part of the collection.
    if let Ok(described) = kv.describe_collection_with_limits(name).await {
        let all = described.collection.unwrap_or_default();
        (limits.quota_bytes, limits.data_bytes) = (all.quota_bytes, all.data_bytes);
        if let Ok(bytes @ 1..) = usize::try_from(described.history_bytes_max) {
            limits.config.history_bytes_max = bytes;
        }
        // Most collections fit into their history as a whole, and their keys need not be listed.
        let least_bytes = limits.config.collection_history_bytes_max(all.quota_bytes, all.data_bytes);
        let least_bytes = least_bytes.min(limits.config.payload_bytes_max());
        if all.data_bytes + all.keys * to_u64(DELETION_OVERHEAD_BYTES) <= to_u64(least_bytes) {
            return Ok(None);
        }
    }
    Ok(limits.obstacle(&measure(kv, name, prefix).await?))
}

async fn measure(kv: &Client, name: &str, prefix: &str) -> Result<Size, Error> {
    let (mut size, mut next) = (Size::default(), Some(Find::prefix(prefix).keys_only().limit(PAGE_KEYS)));
    while let Some(find) = next {
        let page = kv.collection(name).find(&find).await?;
        for document in &page.documents {
            size.keys += 1;
            size.name_bytes += to_u64(document.key.len());
            size.history_bytes += to_u64(deletion_bytes(document.key.len(), 0)) + document.value_bytes;
        }
        next = page.next;
    }
    Ok(size)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_names_prevent_an_undo_only_if_they_are_in_one_revision() {
        let limits = Limits { config: dht::Config::default(), quota_bytes: None, data_bytes: 0 };
        let obstacle = |keys: u64, name_bytes| {
            let history_bytes = keys * to_u64(deletion_bytes(name_bytes, 1));
            limits.obstacle(&Size { keys, name_bytes: keys * to_u64(name_bytes), history_bytes })
        };
        assert_eq!(obstacle(190_000, 200), None);
        assert!(obstacle(190_000, 350).is_some_and(|reason| reason.contains("in one revision")));
        assert_eq!(obstacle(210_000, 350), None);
        assert!(obstacle(210_000, 500).is_some_and(|reason| reason.contains("--history-bytes-max")));
    }
}
