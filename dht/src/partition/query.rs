//! Collection queries and parked watches in one partition.
//!
//! Invariant: the reply to a query fits into a peer message.

use super::{AttemptEffect, Caller, Partition, ReadTarget};
use super::{RECOVERY_EPOCH_SHIFT, recovery_epoch};
use crate::config::Config;
use crate::context::Context;
use messages::collections::{CollectionSummary, LeaseView, Query, QueryData, QueryResult};
use messages::message::AttemptResult;
use paxos::Index;
use ring::{NodeRef, Time, to_u64};
use std::collections::BTreeSet;
use store::collection::{KeyRange, PageBudget, RangeEnd};
use store::{Key, StoreError};

/// The approximate size limit of one batch of changes.
const CHANGES_BYTES_MAX: usize = 1 << 20;
/// A larger revision is sent without previous values. The receiver reads them in pages if it needs them.
const WITH_PREVIOUS_BYTES_MAX: usize = 32 << 20;

/// A watch query that waits for its collection to change.
#[derive(Debug)]
pub(super) struct ParkedWatch {
    pub(super) caller: Caller,
    collection: Key,
    after: Index,
    include_previous: bool,
    /// The last index that followers may have known as decided when the query arrived. The reply covers it.
    sent: Index,
    deadline: Time,
}

/// The last entry of a partition's log, and the difference between a revision and the index of its entry.
#[derive(Clone, Copy, Debug)]
struct LogPosition {
    chosen: Index,
    version_offset: Index,
}

/// The keys of a lease that a query asks for. Those with a prefix are skipped in one step.
fn selected_keys(keys: &BTreeSet<Key>, query: &Query) -> Vec<Key> {
    let Query::LeaseOutside(_, prefixes) = query else { return keys.iter().cloned().collect() };
    let mut first = keys.first();
    for prefix in prefixes.iter().map(Key::as_bytes) {
        if first.is_some_and(|key| key.as_bytes().starts_with(prefix)) {
            let RangeEnd::Before(end) = KeyRange::prefix(prefix).until else { return Vec::new() };
            first = keys.range(end..).next();
        }
    }
    first.into_iter().cloned().collect()
}

impl Partition {
    /// Handles a query of a collection. A watch query without changes to report is parked.
    pub(super) fn handle_query(
        &mut self,
        ctx: &mut Context,
        caller: Caller,
        collection: Key,
        query: Query,
    ) -> AttemptEffect {
        if let Query::Changes { after, include_previous } = query
            && self.records.collections().get(&collection).revision() <= after
        {
            let until = ctx.now + ctx.config.watch_poll_timeout;
            let sent = self.log.highest_sent();
            let watch = ParkedWatch { caller, collection, after, include_previous, sent, deadline: until };
            self.pending.watches.push(watch);
            return AttemptEffect::Nothing;
        }
        self.handle_read(ctx, caller, ReadTarget::Query(collection, Box::new(query)))
    }

    /// Answers a query after the leadership check. A query of a lease that is expiring waits for the expiry.
    pub(super) fn answer_query(&mut self, ctx: &mut Context, caller: Caller, name: Key, query: Query) {
        let is_expiring = |id| self.lease_remaining(ctx, &name, id).is_none();
        let waits = match &query {
            Query::Lease(id) | Query::LeaseOutside(id, _) => is_expiring(*id),
            Query::Renew(ids) => ids.iter().copied().any(is_expiring),
            Query::Page(..)
            | Query::Changes { .. }
            | Query::Leases
            | Query::Summary
            | Query::Versions(..) => false,
        };
        if waits {
            self.queue_read(caller, ReadTarget::Query(name, Box::new(query)));
            return;
        }
        if let Query::Renew(ids) = &query {
            match self.renew(ctx, &name, ids) {
                Ok(index) if index <= self.log.chosen() => {}
                Ok(index) => return self.defer_read(caller, ReadTarget::Query(name, Box::new(query)), index),
                Err(rejection) => return caller.respond(ctx, AttemptResult::Rejected(rejection)),
            }
        }
        let collection = self.records.collections().get(&name);
        let bytes_max = ctx.config.payload_bytes_max();
        let data = match &query {
            Query::Page(range, budget) => {
                // The last item of a page may exceed the budget.
                let bytes_max = budget.bytes_max.min(u64::try_from(bytes_max / 2).unwrap_or(u64::MAX));
                collection.page(range, PageBudget { bytes_max, ..*budget }).map(QueryData::Page)
            }
            Query::Versions(key, before, budget) => {
                let bytes_max = budget.bytes_max.min(to_u64(bytes_max / 2));
                Ok(QueryData::Versions(collection.versions(
                    key,
                    *before,
                    PageBudget { bytes_max, ..*budget },
                )))
            }
            Query::Changes { after, include_previous } => {
                changes(&ctx.config, &collection, self.position(), *after, *include_previous)
            }
            Query::Leases => Ok(QueryData::Leases(collection.leases().map(|(id, _)| id).collect())),
            Query::Summary => Ok(QueryData::Summary(Box::new(summary(&name, &collection, Some(ctx.me))))),
            Query::Lease(id) | Query::LeaseOutside(id, _) => {
                let lease = collection.lease(*id).zip(self.lease_remaining(ctx, &name, *id));
                Ok(QueryData::Lease(lease.map(|(lease, left)| LeaseView {
                    ttl_s: lease.ttl_s,
                    remaining_ms: u64::try_from(left.as_millis()).unwrap_or(u64::MAX),
                    keys: selected_keys(&lease.keys, &query),
                })))
            }
            Query::Renew(ids) => Ok(QueryData::Renewed(
                ids.iter().map(|id| (*id, collection.lease(*id).map(|l| l.ttl_s))).collect(),
            )),
        };
        // These have no pages. An ID encodes to a quarter more than it counts.
        let is_list = matches!(query, Query::Leases | Query::Lease(_) | Query::Renew(_));
        let result =
            data.map(|data| QueryResult { revision: collection.revision(), data }).and_then(|result| {
                if is_list && result.size_bytes() > bytes_max / 4 * 3 {
                    Err(StoreError::TooLarge)
                } else {
                    Ok(result)
                }
            });
        caller.respond(ctx, AttemptResult::Queried(Box::new(result)));
    }

    /// Whether to serve a query by a follower read, which saves transferring a range of keys from the leader.
    /// That requires a quorum of two at most, since only then does a follower learn decisions without delay.
    pub(crate) fn prefers_follower_read(&self, query: &Query) -> bool {
        let is_range = matches!(query, Query::Page(range, _) if range.span.until != RangeEnd::SingleKey);
        is_range && !self.log.is_leader() && self.log.leader().is_some() && self.log.members().quorum() <= 2
    }

    /// Reads a range of a collection from this replica's state.
    pub(crate) fn page(&self, name: &Key, query: &Query) -> Option<Result<QueryResult, StoreError>> {
        let (Query::Page(range, budget), false) = (query, self.records.is_restoring()) else { return None };
        let collection = self.records.collections().get(name);
        let page = collection.page(range, *budget).map(QueryData::Page);
        Some(page.map(|data| QueryResult { revision: collection.revision(), data }))
    }

    /// Answers the parked watches whose collection has changed.
    pub(super) fn notify_watches(&mut self, ctx: &mut Context) {
        if self.pending.watches.is_empty() {
            return;
        }
        let (collections, position) = (self.records.collections(), self.position());
        let chosen = position.chosen;
        let has_changes = |f: &mut ParkedWatch| {
            f.sent <= chosen
                && !self.records.is_closed(&f.collection)
                && collections.get(&f.collection).revision() > f.after
        };
        let ready: Vec<ParkedWatch> = self.pending.watches.extract_if(.., has_changes).collect();
        for f in ready {
            let collection = collections.get(&f.collection);
            let revision = collection.revision();
            let data = changes(&ctx.config, &collection, position, f.after, f.include_previous);
            let result = data.map(|data| QueryResult { revision, data });
            f.caller.respond(ctx, AttemptResult::Queried(Box::new(result)));
        }
    }

    fn position(&self) -> LogPosition {
        LogPosition { chosen: self.log.chosen(), version_offset: self.records.version_at(0) }
    }

    /// When the next parked watch times out.
    pub(super) fn next_watch_timeout(&self) -> Option<Time> {
        self.pending.watches.iter().map(|f| f.deadline).min()
    }

    /// Answers the parked watches that have timed out. A reply without changes needs a leadership check like any other read.
    pub(super) fn time_out_watches(&mut self, now: Time) {
        let late: Vec<ParkedWatch> = self.pending.watches.extract_if(.., |f| f.deadline <= now).collect();
        for f in late {
            let query = Query::Changes { after: f.after, include_previous: f.include_previous };
            self.queue_read(f.caller, ReadTarget::Query(f.collection, Box::new(query)));
        }
    }
}

/// Describes a collection, without its rate.
pub(crate) fn summary(
    name: &Key,
    collection: &store::Collection,
    leader: Option<NodeRef>,
) -> CollectionSummary {
    CollectionSummary {
        name: name.clone(),
        revision: collection.revision(),
        keys: to_u64(collection.len()),
        leases: to_u64(collection.lease_count()),
        bytes: to_u64(collection.bytes()),
        data_bytes: to_u64(collection.data_bytes()),
        quota_bytes: collection.quota_bytes(),
        leader,
        operations_per_second: 0,
    }
}

/// Whether a watcher that has seen revision `after` may have seen writes that a forced recovery has since
/// lost. The lost writes are unknown, so the history counts as compacted for it.
fn crosses_recovery(chosen: Index, revision: Index, after: Index) -> bool {
    let has_seen_writes = after > 1;
    has_seen_writes
        && recovery_epoch(after) < recovery_epoch(chosen)
        && (after > revision || recovery_epoch(after) < recovery_epoch(revision))
}

/// The first changes after revision `after`.
fn changes(
    config: &Config,
    collection: &store::Collection,
    LogPosition { chosen, version_offset }: LogPosition,
    after: Index,
    include_previous: bool,
) -> Result<QueryData, StoreError> {
    let index = |revision: Index| revision.saturating_sub(version_offset);
    if crosses_recovery(chosen, index(collection.revision()), index(after)) {
        return Err(StoreError::Compacted(
            (recovery_epoch(chosen) << RECOVERY_EPOCH_SHIFT) + 1 + version_offset,
        ));
    }
    let batch_bytes_max = CHANGES_BYTES_MAX.min(config.message_bytes_max / 16);
    // The margin is for the headers, and for events that encode to slightly more than they count.
    let revision_bytes_max = config.message_bytes_max / 32 * 31 - batch_bytes_max;
    let mut revisions = collection.changes(after, include_previous, batch_bytes_max)?;
    // Only the last revision can be large, since it ends the batch.
    if let Some(last) =
        revisions.last_mut().filter(|r| r.size_bytes() > WITH_PREVIOUS_BYTES_MAX.min(revision_bytes_max))
    {
        last.events.iter_mut().for_each(|event| event.previous = None);
    }
    if let Some(oversized) = revisions.pop_if(|r| r.size_bytes() > revision_bytes_max)
        && revisions.is_empty()
    {
        // It cannot be delivered. Watchers respond to a compaction by listing again.
        return Err(StoreError::Compacted(oversized.revision + 1));
    }
    let is_all = revisions.last().is_none_or(|r| r.revision == collection.revision());
    let up_to = if is_all { collection.revision() } else { revisions.last().map_or(after, |r| r.revision) };
    Ok(QueryData::Changes { revisions, up_to: up_to.max(after) })
}
