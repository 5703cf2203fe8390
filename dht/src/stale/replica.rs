//! Answers a stale read from this node's replica.
//!
//! Invariant: only a member with a complete state answers. A learner, a replica that is being restored and a founder's
//! replica that has never seen a leader do not. Damaged replicas and incomplete snapshots are not in [`Replicas::get`].

use crate::context::Context;
use crate::replication::Replicas;
use core::time::Duration;
use messages::collections::{QueryData, QueryResult};
use messages::stale::{StaleAnswer, StaleData, StaleTarget};
use ring::PartitionId;
use store::{Intent, Records, StoreError};

/// This node's answer to a stale read.
pub(crate) fn answer(
    ctx: &Context,
    replicas: &mut Replicas,
    id: PartitionId,
    target: &StaleTarget,
    age_max: Option<Duration>,
) -> StaleAnswer {
    let replica = replicas.get_mut(id).filter(|p| p.log.is_member(&ctx.process) && !p.is_stopped);
    let Some(p) = replica.filter(|p| p.log.chosen() > 0 && !p.records.is_restoring()) else {
        return StaleAnswer::NoReplica;
    };
    let lock = if let StaleTarget::Key(key) = target { p.records.lookup(key).lock } else { None };
    let write_lock = lock.filter(|lock| lock.intent != Intent::Keep).map(|lock| lock.version);
    let age = p.age(ctx, write_lock);
    if age_max.is_some_and(|max| age.is_none_or(|age| age > max)) {
        return StaleAnswer::Behind(age);
    }
    let data = read(&p.records, target);
    // The revision may be in the future of this replica only.
    if matches!(&data, StaleData::Queried(result) if matches!(**result, Err(StoreError::FutureRevision(_)))) {
        return StaleAnswer::Behind(age);
    }
    StaleAnswer::Data(data, age)
}

fn read(records: &Records, target: &StaleTarget) -> StaleData {
    let collection = || records.collections().get(target.name());
    let data = match target {
        StaleTarget::Key(key) => {
            let record = records.lookup(key).record;
            return StaleData::Key(record.and_then(|r| Some((r.version, r.value.clone()?))));
        }
        StaleTarget::Page(_, range, budget) => collection().page(range, *budget).map(QueryData::Page),
        StaleTarget::Leases(_) => Ok(QueryData::Leases(collection().leases().map(|(id, _)| id).collect())),
    };
    StaleData::Queried(Box::new(data.map(|data| QueryResult { revision: collection().revision(), data })))
}
