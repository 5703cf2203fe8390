//! Lists keys from this node's own replicas, for a client that accepts stale data. It sends no message.
//!
//! Keys are hashed to partitions, so one page of the sorted keys can come from any of them. A *sweep* reads that page from
//! many partitions at once. A *stale* read asks no quorum, and reports the *age* of its replica: the time since that was last
//! known to be current. To keep each request short, the partitions are divided into `LOCAL_SWEEP_PARTS` *parts* by the
//! remainder of their number. The caller sends one request for each part, and reads the partitions that are reported as
//! missing in another way.
//!
//! Invariant: a partition is read only if its replica would answer a stale read of it. The others are reported as missing.

use super::{merge, share_of, span_of, to_usize};
use crate::context::Context;
use crate::replication::Replicas;
use crate::stale::replica;
use core::hint::black_box;
use core::time::Duration;
use messages::api::Reply;
use messages::keys::KeyQuery;
use messages::partition_set::PartitionSet;
use messages::stale::StaleTarget;
use messages::sweep::{LOCAL_SWEEP_PARTS, LocalSweep, SweepQuery, SweepTarget, Swept};
use ring::PartitionId;
use store::collection::PageBudget;

/// The stale read of one partition that a query amounts to, by which `replica::admit` decides whether the replica may answer.
/// `None` if the query is no listing of keys, or reads a client's snapshot instead of the current state.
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

/// Loads the fields that [`replica::admit`] reads into the CPU's cache. In these short loops, the cache misses of successive
/// replicas overlap, which they cannot in that long function. The second loop follows pointers that the first has loaded.
fn prefetch(replicas: &Replicas, ids: &[PartitionId]) {
    let all = || ids.iter().filter_map(|id| replicas.get(*id));
    for p in all() {
        black_box((p.is_stopped, p.log.chosen(), p.records.is_restoring(), p.freshness.is_confirmed()));
    }
    for p in all() {
        black_box((p.log.votes_end(), p.log.members().nodes.first().map(|member| member.id)));
    }
}

/// The first keys of one part of the partitions, with the age of the oldest replica that was read.
pub(crate) fn read(ctx: &mut Context, replicas: &mut Replicas, request: &LocalSweep) -> Reply {
    let (query, partitions) = (&request.query, to_usize(ctx.partitions.count().into()));
    let ids: Vec<PartitionId> =
        ctx.partitions.all().filter(|id| id.0 % LOCAL_SWEEP_PARTS == request.part).collect();
    prefetch(replicas, &ids);
    let (mut admitted, mut missing, mut oldest) = (Vec::new(), PartitionSet::default(), Some(Duration::ZERO));
    for id in ids {
        let Some(target) = read_of(query, id, query.budget) else {
            missing.insert(id);
            continue;
        };
        let Ok((_, age)) = replica::admit(ctx, replicas, id, &target, request.age_max) else {
            missing.insert(id);
            continue;
        };
        ctx.totals.stale_reads.local += 1;
        // One unknown age makes the age of the whole page unknown.
        oldest = oldest.zip(age).map(|(a, b)| a.max(b));
        admitted.push(id);
    }
    let admitted: Vec<_> = admitted.into_iter().filter_map(|id| replicas.get(id)).collect();
    // These partitions get about their proportional share of the page's limits.
    let budget = share_of(ctx, query.budget, admitted.len(), partitions);
    let page = merge::first_keys(ctx, &admitted, query, &span_of(&query.target), budget);
    let swept = Swept { page, missing, partitions };
    Reply::Stale { age: oldest, read: Box::new(Reply::Swept(Box::new(swept))) }
}
