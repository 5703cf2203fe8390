//! Reads named keys in a snapshot. They are so few that this needs no time slices.
//!
//! A client's snapshot shows all keys at one instant, its *cut*. A replica that is *pinned* for the cut keeps its state of that
//! instant readable.

use super::{PageDraft, share_of};
use crate::context::Context;
use crate::replication::Replicas;
use messages::find::Found;
use messages::sweep::{SWEEP_KEYS_MAX, SweepReply, SweepRequest};
use ring::to_u64;
use store::Key;
use store::collection::PageBudget;

/// Sorts the keys, and keeps those whose names fit into a page. Returns the first of the others.
pub(super) fn keep_first(keys: &mut Vec<Key>, budget: PageBudget) -> Option<Key> {
    keys.sort_unstable();
    keys.dedup();
    let mut bytes = 0;
    let fitting = keys.iter().take(SWEEP_KEYS_MAX).take_while(|key| {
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
    let mut draft =
        PageDraft::new(&request.query.target, share_of(ctx, request.query.budget, 1, 1), request.end.clone());
    let mut reply = SweepReply::default();
    for key in keys.iter().take(SWEEP_KEYS_MAX) {
        let Some(p) = replicas.get(ctx.partition(key)) else { continue };
        let Some(view) = p.at_cut(cut) else { continue };
        reply.partitions.insert(p.id);
        // The keys from the end of the page on are left to the next page.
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
