//! What one replica contributes to a *listing*, the list of all collections in the ring.
//!
//! For a listing, one node asks every node for the collections of the partitions that it leads
//! (`admin::listing`), and each builds its reply with the functions here.

use super::Partition;
use super::query::summary;
use crate::context::Context;
use crate::context::timing::Timing;
use messages::collections::CollectionSummary;

/// The most collections in one member's reply.
pub(crate) const COLLECTIONS_MAX: usize = 50_000;

/// Whether this node has led a partition so recently that it still has to report its collections. The new
/// leader may have replied to the same listing before it was elected, and the partition would then be in
/// neither reply.
pub(crate) fn has_just_led(ctx: &Context, replica: &Partition) -> bool {
    replica.led_until.is_some_and(|end| ctx.now.since(end) <= ctx.timeout(Timing::AdminReply))
}

/// The clients' collections in a replica that have keys, leases or a quota. It yields up to one more than
/// `COLLECTIONS_MAX`, so that the caller can tell that its reply is incomplete.
pub(crate) fn summaries<'a>(
    ctx: &Context,
    replica: &'a Partition,
) -> impl Iterator<Item = CollectionSummary> + use<'a> {
    let leader = replica.log.is_leader().then_some(ctx.me);
    replica
        .records
        .collections()
        .of_clients()
        .filter(|(_, collection)| {
            !collection.is_empty() || collection.lease_count() > 0 || collection.quota().is_set()
        })
        .take(COLLECTIONS_MAX + 1)
        .map(move |(name, collection)| summary(name, collection, leader))
}
