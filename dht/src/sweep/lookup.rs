//! Reads a list of named keys from a client's snapshot, one page at a time.
//!
//! The gateway chooses the keys of a page with `keep_first`, and sends one request to each node involved.
//! That node answers with `read`, in one step, because a page has few keys.

use crate::context::Context;
use crate::partition::find::limited;
use crate::replication::Replicas;
use messages::find::Found;
use messages::page_merge::PageMerge;
use messages::scan::{NAMED_KEYS_MAX, Scan, ScanPage, ScanSpace, Shows};
use messages::sweep::ScanReply;
use ring::to_u64;
use store::Key;
use store::collection::PageBudget;

/// Sorts the keys, and keeps those whose names fit into a page. Returns the first key that was removed, at
/// which the page ends.
pub(super) fn keep_first(keys: &mut Vec<Key>, budget: PageBudget) -> Option<Key> {
    keys.sort_unstable();
    keys.dedup();
    let mut bytes = 0;
    let fitting = keys.iter().take(NAMED_KEYS_MAX).take_while(|key| {
        // Only the keys before this one count, so a key that is larger than the budget still gets a page.
        let fits = bytes < budget.bytes_max;
        bytes += to_u64(key.as_bytes().len());
        fits
    });
    let count = fitting.count();
    keys.drain(count..).next()
}

/// Reads those of the keys whose partitions this node has pinned for the cut.
pub(super) fn read(ctx: &Context, replicas: &Replicas, scan: &Scan, cut: u64, keys: &[Key]) -> ScanReply {
    let of_values = Scan::new(ScanSpace::Plain, scan.span.clone(), limited(ctx, scan.budget));
    let mut merge = PageMerge::new(Scan { shows: Shows::Values, ..of_values });
    let mut reply = ScanReply::default();
    for key in keys.iter().take(NAMED_KEYS_MAX) {
        let Some(p) = replicas.for_scan(ctx.partition(key), scan.at) else { continue };
        let Some(view) = p.at_cut(cut) else { continue };
        // The reply names the partitions that were read, so that the sender can tell an absent key from an
        // unread one.
        reply.partitions.insert(p.id);
        // The page ends where the values fill it. The keys from there on belong to the next page.
        if merge.scan().span.contains(key)
            && let Some(record) = view.get(key)
        {
            let item = Found::plain_item(key.clone(), record.version, record.to_value());
            let value_bytes = record.value.map_or(0, |value| to_u64(value.as_bytes().len()));
            let ttl = p.found_ttl(ctx, Some(view), &item);
            let found = vec![Found { item, value_bytes, ttl, is_unresolved: false }];
            merge.add(ScanPage { found, ..ScanPage::default() });
        }
    }
    ScanReply { page: merge.finish(), ..reply }
}
