//! Measures the trees of `kvnode.v1.Value` that stored values become, which can be many times their size.

use messages::Reply;
use messages::collections::QueryData;
use proto::client_api::{CONFLICT_VALUE_BYTES_MAX, wire_tree_bytes};
use store::collection::{CollectionItem, RevisionEvents, TxnOpResult, TxnResult};

/// The memory for the lists and objects of a reply as `kvnode.v1.Value`.
pub fn reply_bytes(reply: &Reply) -> usize {
    let reply = reply.without_age();
    if let Reply::Value { value, .. } = reply {
        value.as_ref().map_or(0, wire_tree_bytes)
    } else if let Reply::Refused { value, .. } = reply {
        // The error of a refused write leaves out a larger value.
        value.iter().filter(|v| v.as_bytes().len() <= CONFLICT_VALUE_BYTES_MAX).map(wire_tree_bytes).sum()
    } else if let Reply::Keys(page) = reply {
        page.keys.iter().flat_map(|k| &k.value).map(wire_tree_bytes).sum()
    } else if let Reply::Transacted(done) = reply {
        let edited = done.edit_result().into_iter().flat_map(|edited| &edited.txn).map(txn_tree_bytes);
        done.results.iter().map(reply_bytes).chain(edited).sum()
    } else if let Reply::Edited(edited) = reply {
        edited.iter().flat_map(|e| &e.txn).map(txn_tree_bytes).sum()
    } else if let Reply::Queried(queried) = reply
        && let Ok(queried) = queried.as_ref()
        && let QueryData::Page(page) = &queried.data
    {
        items_tree_bytes(&page.items)
    } else {
        0
    }
}

/// Like `reply_bytes`, for the events of a watch.
pub fn revision_bytes(revision: &RevisionEvents) -> usize {
    revision.events.iter().map(|e| items_tree_bytes([&e.current]) + items_tree_bytes(&e.previous)).sum()
}

fn txn_tree_bytes(txn: &TxnResult) -> usize {
    let result_bytes = |done: &TxnOpResult| match done {
        TxnOpResult::Range(ranged) => items_tree_bytes(&ranged.items),
        TxnOpResult::Put { previous: before } => items_tree_bytes(before),
        TxnOpResult::Deleted { previous: before, .. } => items_tree_bytes(before),
        TxnOpResult::Updated { .. } => 0,
        TxnOpResult::Txn(nested) => txn_tree_bytes(nested),
    };
    txn.results.iter().map(result_bytes).sum()
}

/// Like `reply_bytes`, for keys of a collection.
pub fn items_tree_bytes<'a>(items: impl IntoIterator<Item = &'a CollectionItem>) -> usize {
    items.into_iter().flat_map(|item| &item.value).map(wire_tree_bytes).sum()
}
