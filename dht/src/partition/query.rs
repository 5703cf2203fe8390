//! Answers the queries of a collection: ranges, watches, leases and transactions that only read.
//!
//! The leader takes a query in `handle_query`, and answers it in `answer_query` after a leadership check.
//! `page` and `lease_page` read the local state without that check, so a follower can serve them too.
//!
//! A lease is *expiring* from when the leader proposes its expiry until that entry is applied.
//!
//! Invariant: the reply to a query fits into a peer message.

use super::{AttemptCaller, AttemptEffect, Partition, ReadTarget};
use crate::context::Context;
use messages::collections::{
    CollectionSummary, LEASE_SUMMARIES_MAX, LeaseSummary, LeaseView, Query, QueryData, QueryResult,
};
use messages::message::{AttemptResult, Rejection};
use ring::{NodeRef, to_u64};
use store::collection::{KeyRange, LEASE_PAGE_LEN, PageBudget, RangeEnd, RangePage, RangeQuery};
use store::{Index, Key, LeaseId, StoreError};

/// The keys of a lease that a query asks for. `Lease` gets all of them, and `LeaseKeysAfter` one page.
/// `LeaseOutside` gets at most one: the first key that is under none of the query's prefixes.
fn selected_keys(collection: &store::Collection, lease: LeaseId, query: &Query) -> Vec<Key> {
    if let Query::LeaseKeysAfter(_, after) = query {
        // `after` has the revision of the first page and the last key so far. All pages are read at that
        // revision.
        let revision = after.as_ref().map_or(collection.revision(), |(revision, _)| *revision);
        return collection.lease_keys_at(lease, revision, after.as_ref().map(|(_, key)| key));
    }
    let mut keys = collection.lease_keys(lease, Key::new(b""));
    let Query::LeaseOutside(_, prefixes) = query else { return keys.cloned().collect() };
    // The prefixes are sorted, so one pass is enough. Jumping to the end of a prefix keeps the cost
    // independent of the number of keys under it.
    let mut candidate = keys.next();
    for prefix in prefixes.iter().map(Key::as_bytes) {
        if candidate.is_some_and(|key| key.as_bytes().starts_with(prefix)) {
            // A prefix without an end, such as the empty one, covers all remaining keys.
            let RangeEnd::Before(end) = KeyRange::prefix(prefix).until else { return Vec::new() };
            candidate = collection.lease_keys(lease, end).next();
        }
    }
    candidate.into_iter().cloned().collect()
}

impl Partition {
    /// One page of a collection's leases. All pages show the leases as they were at the first page, so
    /// `after` has the `index` in that page's reply, and the last lease so far. The page is empty if this
    /// replica has yet to reach that index.
    pub(crate) fn lease_page(&self, name: &Key, after: Option<(Index, LeaseId)>) -> QueryData {
        let (collection, index) =
            (self.records.collections().get(name), self.records.version_at(self.log.chosen()));
        let leases = match after {
            None => collection.leases_after(None).take(LEASE_PAGE_LEN).map(|(id, _)| id).collect(),
            Some((first_page_index, last_lease)) if first_page_index <= index => {
                collection.leases_at(first_page_index, Some(last_lease))
            }
            Some(_) => Vec::new(),
        };
        QueryData::LeasePage { index, total: to_u64(collection.lease_count()), leases }
    }

    /// Summarizes leases, each with its number of keys and its first key. An expiring lease is reported with
    /// no time left. Unlike a query of one lease, this does not wait for the expiry, because waiting for many
    /// could outlast the deadline.
    fn lease_summaries(&self, ctx: &Context, name: &Key, ids: &[LeaseId]) -> Result<QueryData, StoreError> {
        let collection = self.records.collections().get(name);
        // A large deletion stores its tombstones in the background (`is_deleting`). Meanwhile, counting a
        // lease's keys would visit all keys of that deletion, so the query is refused as too large.
        if ids.len() > LEASE_SUMMARIES_MAX || collection.is_deleting() {
            return Err(StoreError::TooLarge);
        }
        let mut summaries = Vec::with_capacity(ids.len());
        for &id in ids {
            let Some(lease) = collection.lease(id) else { continue };
            let left = self.lease_remaining(ctx, name, id).unwrap_or_default();
            let view = LeaseView {
                ttl_s: lease.ttl_s,
                remaining_ms: u64::try_from(left.as_millis()).unwrap_or(u64::MAX),
                keys: collection.lease_keys(id, Key::new(b"")).take(1).cloned().collect(),
            };
            summaries.push(LeaseSummary { id, key_count: to_u64(collection.lease_key_count(id)), view });
        }
        Ok(QueryData::LeaseSummaries(summaries))
    }

    /// Begins the leadership check for a query. A watch (`Query::Changes`) with nothing to report is *parked*
    /// instead: it waits for a change or a timeout.
    pub(super) fn handle_query(
        &mut self,
        ctx: &mut Context,
        caller: AttemptCaller,
        collection: Key,
        query: Query,
    ) -> AttemptEffect {
        if let Query::Changes { after, include_previous } = query
            && self.records.collections().get(&collection).revision() <= after
        {
            self.park_watch(ctx, caller, collection, after, include_previous);
            return AttemptEffect::Nothing;
        } else if let Query::Txn(txn) = &query {
            // All transactions that wait for one leadership check run at once when it ends, which blocks the
            // event loop. Their total cost is therefore bounded, by the same limit as that of the log's
            // undecided entries.
            let pending_write_bytes = 0;
            let cost_bytes = txn.wire_bytes()
                + self.records.collections().get(&collection).txn_work_bytes(txn, pending_write_bytes);
            if self.pending.read_cost_bytes >= ctx.config.undecided_bytes_max {
                caller.respond(ctx, AttemptResult::Rejected(Rejection::Overloaded));
                return AttemptEffect::Nothing;
            }
            self.pending.read_cost_bytes += cost_bytes;
            return self.handle_read(ctx, caller, ReadTarget::Txn(collection, Box::new(query), cost_bytes));
        }
        self.handle_read(ctx, caller, ReadTarget::Query(collection, Box::new(query)))
    }

    /// Answers a query after the leadership check. A query of a lease that is expiring waits for the expiry.
    /// `is_logged` is for a renewal, as in `renew`.
    pub(super) fn answer_query(
        &mut self,
        ctx: &mut Context,
        caller: AttemptCaller,
        name: Key,
        query: Query,
        is_logged: bool,
    ) {
        let is_expiring = |id| self.lease_remaining(ctx, &name, id).is_none();
        let waits = match &query {
            Query::Lease(id) | Query::LeaseOutside(id, _) | Query::LeaseKeysAfter(id, _) => is_expiring(*id),
            Query::Renew(ids) => ids.iter().copied().any(is_expiring),
            Query::Page(..)
            | Query::Changes { .. }
            | Query::Leases
            | Query::LeasesAfter(_)
            | Query::LeaseSummaries(_)
            | Query::Txn(_)
            | Query::Summary
            | Query::JointRevisions(_)
            | Query::Revisions(..)
            | Query::Versions(..) => false,
        };
        // The lease is still in the records, but a renewal could no longer save it. So the query is queued
        // for another leadership check, which also waits for the entries that were sent before it, and
        // returns here.
        if waits {
            self.queue_read(caller, ReadTarget::Query(name, Box::new(query)));
            return;
        }
        if let Query::Renew(ids) = &query {
            // `renew` restarts the timers, and returns the log index that the reply has to wait for. Most
            // renewals need no entry.
            match self.renew(ctx, &name, ids, is_logged) {
                Ok(index) if index <= self.log.chosen() => {}
                // This renewal must be in the log before it is acknowledged, or the next leader could end the
                // lease early. The query returns here once that entry is applied.
                Ok(index) => {
                    return self.defer_read(caller, ReadTarget::LoggedRenewal(name, Box::new(query)), index);
                }
                Err(rejection) => return caller.respond(ctx, AttemptResult::Rejected(rejection)),
            }
        }
        let collection = self.records.collections().get(&name);
        let bytes_max = ctx.config.payload_bytes_max();
        let data = match &query {
            Query::Page(range, budget) => self.page(ctx, &name, range, *budget).map(QueryData::Page),
            Query::Versions(key, before, budget) => {
                let bytes_max = budget.bytes_max.min(to_u64(bytes_max / 2));
                Ok(QueryData::Versions(collection.versions(
                    key,
                    *before,
                    PageBudget { bytes_max, ..*budget },
                )))
            }
            Query::Revisions(wanted, budget) => {
                let budget = PageBudget { bytes_max: budget.bytes_max.min(to_u64(bytes_max / 2)), ..*budget };
                Ok(QueryData::Revisions(collection.summaries(&wanted.0, &wanted.1, budget)))
            }
            Query::Changes { after, include_previous } => {
                return self.answer_watch(ctx, caller, name, *after, *include_previous);
            }
            // Those of the given revisions whose commits also wrote keys outside the collection.
            Query::JointRevisions(among) => collection.joint_revisions(among).map(QueryData::JointRevisions),
            Query::Txn(txn) => collection.read_txn(txn).map(QueryData::Txn),
            Query::LeasesAfter(after) => Ok(self.lease_page(&name, *after)),
            Query::LeaseSummaries(ids) => self.lease_summaries(ctx, &name, ids),
            Query::Leases => Ok(QueryData::Leases(collection.leases().map(|(id, _)| id).collect())),
            Query::Summary => Ok(QueryData::Summary(Box::new(summary(&name, &collection, Some(ctx.me))))),
            Query::Lease(id) | Query::LeaseOutside(id, _) | Query::LeaseKeysAfter(id, _) => {
                let lease = collection.lease(*id).zip(self.lease_remaining(ctx, &name, *id));
                let view = lease.map(|(lease, left)| LeaseView {
                    ttl_s: lease.ttl_s,
                    remaining_ms: u64::try_from(left.as_millis()).unwrap_or(u64::MAX),
                    keys: selected_keys(&collection, *id, &query),
                });
                Ok(match view {
                    Some(view) if matches!(query, Query::LeaseKeysAfter(..)) => {
                        QueryData::LeaseKeyPage { total: to_u64(collection.lease_key_count(*id)), view }
                    }
                    view => QueryData::Lease(view),
                })
            }
            Query::Renew(ids) => Ok(QueryData::Renewed(
                ids.iter().map(|id| (*id, collection.lease(*id).map(|l| l.ttl_s))).collect(),
            )),
        };
        // These queries have no budget in bytes, so their size is checked afterwards. They may fill only
        // three quarters of a message, because `wire_bytes` counts 8 bytes for a lease ID, whose encoding can
        // take 10.
        let has_no_budget = matches!(
            query,
            Query::Leases
                | Query::Lease(_)
                | Query::LeaseKeysAfter(..)
                | Query::LeaseSummaries(_)
                | Query::Renew(_)
                | Query::Txn(_)
        );
        let result =
            data.map(|data| QueryResult { revision: collection.revision(), data }).and_then(|result| {
                if has_no_budget && result.wire_bytes() > bytes_max / 4 * 3 {
                    Err(StoreError::TooLarge)
                } else {
                    Ok(result)
                }
            });
        self.respond_to_read(ctx, caller, AttemptResult::Queried(Box::new(result)));
    }

    /// Reads a page of a range from this replica's state.
    pub(super) fn page(
        &self,
        ctx: &Context,
        name: &Key,
        range: &RangeQuery,
        budget: PageBudget,
    ) -> Result<RangePage, StoreError> {
        // Only half of a message is used, because the last item of a page may exceed the budget.
        let bytes_max = budget.bytes_max.min(to_u64(ctx.config.payload_bytes_max() / 2));
        self.records.collections().get(name).page(range, PageBudget { bytes_max, ..budget })
    }
}

/// Describes a collection. `operations_per_second` is not measured here, and is left at 0.
pub(super) fn summary(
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
        quota: collection.quota(),
        leader,
        operations_per_second: 0,
    }
}
