//! Reads a list of keys from a client's snapshot, one page at a time.
//!
//! A snapshot shows all keys at one instant, its *cut*. A replica that is *pinned* for the cut keeps its state of that instant
//! readable. The read is a *sweep*: the node that serves the client chooses the keys of a page with `keep_first`, and sends one
//! request to each node involved. That node answers with `read`, in one step, because a page has few keys.

use super::{PageDraft, share_of};
use crate::context::Context;
use crate::replication::Replicas;
use messages::find::Found;
use messages::sweep::{SWEEP_KEYS_MAX, SweepReply, SweepRequest};
use ring::to_u64;
use store::Key;
use store::collection::PageBudget;

/// Sorts the keys, and keeps those whose names fit into a page. Returns the first key that was removed, at which the page ends.
pub(super) fn keep_first(keys: &mut Vec<Key>, budget: PageBudget) -> Option<Key> {
    keys.sort_unstable();
    keys.dedup();
    let mut bytes = 0;
    let fitting = keys.iter().take(SWEEP_KEYS_MAX).take_while(|key| {
        // Only the keys before this one count, so a key that is larger than the budget still gets a page.
        let fits = bytes < budget.bytes_max;
        bytes += to_u64(key.as_bytes().len());
        fits
    });
    let count = fitting.count();
    keys.drain(count..).next()
}

/// Reads those of the keys whose partitions this node has pinned for the cut.
pub(super) fn read(
    ctx: &Context,
    replicas: &Replicas,
    request: &SweepRequest,
    cut: u64,
    keys: &[Key],
) -> SweepReply {
    // A share of 1 in 1 is the whole budget of the query, within this node's limits on a page.
    let mut draft =
        PageDraft::new(&request.query.target, share_of(ctx, request.query.budget, 1, 1), request.end.clone());
    let mut reply = SweepReply::default();
    for key in keys.iter().take(SWEEP_KEYS_MAX) {
        let Some(p) = replicas.for_search(ctx.partition(key), Some(cut)) else { continue };
        let Some(view) = p.at_cut(cut) else { continue };
        // The reply names the partitions that were read, so that the sender can tell an absent key from an unread one.
        reply.partitions.insert(p.id);
        // The page ends at `request.end`, or earlier if the values fill it. The keys from there on belong to the next page.
        if draft.merge.end().is_none_or(|end| key < end)
            && let Some(record) = view.get(key)
        {
            let item = Found::plain_item(key.clone(), record.version, record.to_value());
            let value_bytes = record.value.map_or(0, |value| to_u64(value.as_bytes().len()));
            let ttl = p.found_ttl(ctx, Some(view), &item);
            draft.add([Found { item, value_bytes, ttl, is_unresolved: false }], None);
        }
    }
    SweepReply { page: draft.finish(), ..reply }
}
