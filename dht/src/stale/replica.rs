//! Answers a stale read from this node's replica.
//!
//! A *stale read* asks no quorum. Its answer has the replica's age, or `None` if that is unknown. The client
//! can set a limit on the age. The read's *target* is either plain keys, or a page or the leases of a
//! collection.
//!
//! Invariant: only a voting member with a complete state answers. A future member that is still catching up,
//! a replica that is being restored from a backup, and a replica of a new ring that has never seen a leader
//! do not. [`Replicas`] does not return damaged replicas or incomplete snapshots in the first place.

use crate::context::Context;
use crate::partition::Partition;
use crate::replication::Replicas;
use core::time::Duration;
use messages::collections::{QueryData, QueryResult};
use messages::keys::KeyQuery;
use messages::stale::{StaleAnswer, StaleData, StaleTarget};
use paxos::Index;
use ring::PartitionId;
use store::{Intent, Lock, Records, StoreError};

/// Checks that this node's replica may serve a stale read, and returns it with its age. The error is the
/// refusal to send.
pub(crate) fn admit<'a>(
    ctx: &Context,
    replicas: &'a mut Replicas,
    id: PartitionId,
    target: &StaleTarget,
    age_max: Option<Duration>,
) -> Result<(&'a Partition, Option<Duration>), StaleAnswer> {
    // A replica is stopped after it has violated an invariant.
    let replica = replicas.get_mut(id).filter(|p| p.log.is_member(&ctx.process) && !p.is_stopped);
    // During a restore, only pages of the ring's own collection, which has the users and settings, stay
    // readable.
    let is_closed = |p: &Partition| {
        if let StaleTarget::Page(name, ..) = target {
            p.records.is_closed(name)
        } else {
            p.records.is_restoring()
        }
    };
    // A replica without any decided entry has never seen a leader.
    let Some(p) = replica.filter(|p| p.log.chosen() > 0 && !is_closed(p)) else {
        return Err(StaleAnswer::NoReplica);
    };
    // If a lock may hide a committed write, the data was current only before that lock was taken.
    let age = p.age(ctx, oldest_write_lock(&p.records, target));
    if age_max.is_some_and(|max| age.is_none_or(|age| age > max)) {
        return Err(StaleAnswer::Behind(age));
    }
    Ok((&*p, age))
}

/// This node's answer to a stale read.
pub(crate) fn answer(
    ctx: &mut Context,
    replicas: &mut Replicas,
    id: PartitionId,
    target: &StaleTarget,
    age_max: Option<Duration>,
) -> StaleAnswer {
    let (p, age) = match admit(ctx, replicas, id, target, age_max) {
        Ok(admitted) => admitted,
        Err(answer) => return answer,
    };
    let Some(data) = read(ctx, p, target) else { return StaleAnswer::NoReplica };
    let error = match &data {
        StaleData::Queried(result) => result.as_ref().as_ref().err(),
        StaleData::Scanned(result) => result.as_ref().as_ref().err(),
        StaleData::Key(_) | StaleData::Keys(_) => None,
    };
    // The read asks for a revision that this replica has not reached. Others may have, so that is no error.
    if matches!(error, Some(StoreError::FutureRevision(_))) {
        return StaleAnswer::Behind(age);
    }
    StaleAnswer::Data(data, age)
}

/// The version of the oldest lock that may hide a committed write from this read. A transaction's new value
/// stays in its lock for a short time after the commit. Collections have no such locks.
fn oldest_write_lock(records: &Records, target: &StaleTarget) -> Option<Index> {
    let version = |lock: &Lock| (lock.intent != Intent::Keep).then_some(lock.version);
    match target {
        StaleTarget::Key(key) | StaleTarget::Keys(KeyQuery::One(key)) => {
            records.lookup(key).lock.and_then(version)
        }
        StaleTarget::Scan(scan) if scan.collection().is_some() => None,
        StaleTarget::Scan(scan) => records
            .locks()
            .filter(|(key, _)| scan.span.contains(key))
            .filter_map(|(_, lock)| version(lock))
            .min(),
        StaleTarget::Keys(KeyQuery::Page { .. } | KeyQuery::ReversePage { .. }) => {
            records.locks().filter_map(|(_, lock)| version(lock)).min()
        }
        StaleTarget::Page(..) | StaleTarget::Leases(_) | StaleTarget::LeasesAfter(..) => None,
    }
}

/// `None` for a scan whose filter is malformed.
fn read(ctx: &mut Context, replica: &Partition, target: &StaleTarget) -> Option<StaleData> {
    let records = &replica.records;
    let collection = || records.collections().get(target.name());
    let data = match target {
        StaleTarget::Key(key) => {
            let record = records.lookup(key).record;
            return Some(StaleData::Key(record.and_then(|r| Some((r.version, r.to_value()?)))));
        }
        StaleTarget::Keys(query) => return Some(StaleData::Keys(replica.query_keys(ctx, query))),
        StaleTarget::Scan(scan) => return Some(StaleData::Scanned(Box::new(replica.scan_stale(ctx, scan)?))),
        StaleTarget::Page(_, range, budget) => collection().page(range, *budget).map(QueryData::Page),
        StaleTarget::LeasesAfter(name, after) => Ok(replica.lease_page(name, *after)),
        StaleTarget::Leases(_) => Ok(QueryData::Leases(collection().leases().map(|(id, _)| id).collect())),
    };
    Some(StaleData::Queried(Box::new(
        data.map(|data| QueryResult { revision: collection().revision(), data }),
    )))
}
