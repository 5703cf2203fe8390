//! A sweep of the gateway's own replicas, for a stale listing.
//!
//! Invariant: a partition is read only if its replica would answer a stale read of it. The others are reported as missing.

use super::{PageDraft, found_of, share_of, to_usize};
use crate::context::Context;
use crate::replication::Replicas;
use crate::stale::replica;
use core::time::Duration;
use messages::api::Reply;
use messages::keys::KeyQuery;
use messages::partition_set::PartitionSet;
use messages::stale::{StaleAnswer, StaleData, StaleTarget};
use messages::sweep::{LOCAL_SWEEP_PARTS, LocalSweep, SweepQuery, SweepTarget, Swept};
use ring::PartitionId;
use store::collection::PageBudget;

/// The stale read of one partition, if the query is a listing of the current keys.
fn read_of(query: &SweepQuery, partition: PartitionId, budget: PageBudget) -> Option<StaleTarget> {
    let (SweepTarget::Listing { prefix, after } | SweepTarget::ReverseListing { prefix, after }, None) =
        (&query.target, query.snapshot)
    else {
        return None;
    };
    let (prefix, after) = (prefix.clone(), after.clone());
    Some(StaleTarget::Keys(match query.target.is_reversed() {
        true => KeyQuery::ReversePage { partition, prefix, after, budget },
        false => KeyQuery::Page { partition, prefix, after, budget },
    }))
}

/// The first keys of one part of the partitions, with the age of the oldest replica that was read.
pub(crate) fn read(ctx: &mut Context, replicas: &mut Replicas, request: &LocalSweep) -> Reply {
    let (query, partitions) = (&request.query, to_usize(ctx.partitions.count().into()));
    let page_budget = share_of(ctx, query.budget, 1, 1);
    let mut draft = PageDraft::new(&query.target, page_budget, None);
    let budget = PageBudget { keys_max: draft.merge.keys_per_partition(partitions), ..page_budget };
    let (mut missing, mut oldest) = (PartitionSet::default(), Some(Duration::ZERO));
    for id in ctx.partitions.all().filter(|id| id.0 % LOCAL_SWEEP_PARTS == request.part) {
        let answer = match read_of(query, id, budget) {
            Some(target) => replica::answer(ctx, replicas, id, &target, request.age_max),
            None => StaleAnswer::NoReplica,
        };
        let StaleAnswer::Data(StaleData::Keys(page), age) = answer else {
            missing.insert(id);
            continue;
        };
        ctx.totals.stale_reads.local += 1;
        oldest = oldest.zip(age).map(|(a, b)| a.max(b));
        let end = page.end(query.target.is_reversed());
        draft.add(page.keys.into_iter().map(found_of), end);
    }
    let swept = Swept { page: draft.finish(), missing, partitions };
    Reply::Stale { age: oldest, read: Box::new(Reply::Swept(Box::new(swept))) }
}
