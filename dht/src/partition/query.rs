//! Collection queries, parked watches and expiry in one partition.

use super::{AttemptEffect, Caller, Partition, ReadTarget};
use super::{RECOVERY_EPOCH_SHIFT, recovery_epoch};
use crate::context::Context;
use core::time::Duration;
use messages::collections::{LeaseView, Query, QueryData, QueryResult};
use messages::message::AttemptResult;
use paxos::Index;
use ring::Time;
use store::collection::{HistoryLimits, RangeEnd};
use store::expiry::{Expiring, ExpiryTimers};
use store::restore::RestoreStep;
use store::{Action, Change, Command, Edit, Key, LeaseId, StoreError};

/// The approximate size limit of one batch of changes.
const CHANGES_BYTES_MAX: usize = 1 << 20;
/// A larger revision is sent without previous values. The receiver reads them in pages if it needs them.
const WITH_PREVIOUS_BYTES_MAX: usize = 32 << 20;
/// A revision that is still larger does not fit into a peer message of 64 MiB.
const REVISION_BYTES_MAX: usize = 60 << 20;

/// A watch query that waits for its collection to change.
#[derive(Debug)]
pub(super) struct ParkedWatch {
    pub(super) caller: Caller,
    collection: Key,
    after: Index,
    include_previous: bool,
    /// The last index sent when the query arrived. Followers may know it as decided, so the reply covers it.
    sent: Index,
    deadline: Time,
}

/// The last entry of a partition's log, and the difference between a revision and the index of its entry.
#[derive(Clone, Copy, Debug)]
struct LogPosition {
    chosen: Index,
    version_offset: Index,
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
        let collection = self.records.collections().get(&name);
        let revision = collection.revision();
        let lease_timer = |id: LeaseId| {
            let lease = collection.lease(id)?;
            let expiring = Expiring::Lease(name.clone(), id, lease.granted);
            let left = self
                .expiry
                .as_ref()
                .map_or(Some(Duration::ZERO), |t| t.remaining(ctx.running_time, &expiring));
            Some((lease, expiring, left))
        };
        let data = match &query {
            Query::Page(range, budget) => collection.page(range, *budget).map(QueryData::Page),
            Query::Changes { after, include_previous } => {
                changes(&collection, self.position(), *after, *include_previous)
            }
            Query::Leases => Ok(QueryData::Leases(collection.leases().map(|(id, _)| id).collect())),
            Query::Lease(id) => match lease_timer(*id) {
                Some((_, _, None)) => {
                    self.queue_read(caller, ReadTarget::Query(name, Box::new(query)));
                    return;
                }
                Some((lease, _, Some(left))) => Ok(QueryData::Lease(Some(LeaseView {
                    ttl_s: lease.ttl_s,
                    remaining_ms: u64::try_from(left.as_millis()).unwrap_or(u64::MAX),
                    keys: lease.keys.iter().cloned().collect(),
                }))),
                None => Ok(QueryData::Lease(None)),
            },
            Query::Renew(ids) => {
                let timers: Vec<_> = ids
                    .iter()
                    .map(|id| (*id, lease_timer(*id).map(|(l, m, left)| (l.ttl_s, m, left))))
                    .collect();
                if timers.iter().any(|(_, t)| matches!(t, Some((_, _, None)))) {
                    self.queue_read(caller, ReadTarget::Query(name, Box::new(query)));
                    return;
                }
                let all = self.expiry.get_or_insert_default();
                let renew = |(id, lease_timer): (LeaseId, Option<(u64, Expiring, _)>)| {
                    let ttl_s = lease_timer.map(|(ttl_s, expiring, _)| {
                        all.schedule(ctx.running_time, expiring, Duration::from_secs(ttl_s));
                        ttl_s
                    });
                    (id, ttl_s)
                };
                Ok(QueryData::Renewed(timers.into_iter().map(renew).collect()))
            }
        };
        caller
            .respond(ctx, AttemptResult::Queried(Box::new(data.map(|data| QueryResult { revision, data }))));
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
        if self.records.is_restoring() {
            return;
        }
        let (collections, position) = (self.records.collections(), self.position());
        let chosen = position.chosen;
        let has_changes =
            |f: &mut ParkedWatch| f.sent <= chosen && collections.get(&f.collection).revision() > f.after;
        let ready: Vec<ParkedWatch> = self.pending.watches.extract_if(.., has_changes).collect();
        for f in ready {
            let collection = collections.get(&f.collection);
            let revision = collection.revision();
            let data = changes(&collection, position, f.after, f.include_previous);
            let result = data.map(|data| QueryResult { revision, data });
            f.caller.respond(ctx, AttemptResult::Queried(Box::new(result)));
        }
    }

    fn position(&self) -> LogPosition {
        LogPosition { chosen: self.log.chosen(), version_offset: self.records.version_at(0) }
    }

    /// Starts the expiry timers of all keys and leases when this node becomes the leader.
    pub(crate) fn start_expiry(&mut self, ctx: &Context) {
        let timers = ExpiryTimers::start(ctx.running_time, &self.records);
        self.expiry = (!timers.is_empty()).then(|| Box::new(timers));
    }

    /// Starts the timers that an applied command requires, and compacts a history that has grown too large.
    pub(super) fn track_expiry(&mut self, ctx: &Context, index: Index, command: &Command) {
        let collection = match command {
            Command::Execute {
                action: Action::Change { key, change: Change::PutFor { .. } | Change::Patch { .. }, .. },
                ..
            } => {
                if let Some((_, ttl_ms)) = self.records.expiring().get(key).filter(|(v, _)| *v == index) {
                    let expiring = Expiring::Key(key.clone(), index);
                    let timers = self.expiry.get_or_insert_default();
                    timers.schedule(ctx.running_time, expiring, Duration::from_millis(*ttl_ms));
                }
                return;
            }
            Command::Execute { action: Action::Edit { collection, edit }, .. } => {
                if let Edit::Grant { lease, ttl_s } = edit
                    && self
                        .records
                        .collections()
                        .get(collection)
                        .lease(*lease)
                        .is_some_and(|l| l.granted == index)
                {
                    let expiring = Expiring::Lease(collection.clone(), *lease, index);
                    let timers = self.expiry.get_or_insert_default();
                    timers.schedule(ctx.running_time, expiring, Duration::from_secs(*ttl_s));
                }
                collection
            }
            Command::Execute { action: Action::Restore { step: RestoreStep::Finish, .. }, .. } => {
                return self.start_expiry(ctx);
            }
            Command::Execute { action: Action::RaiseRevision { collection, .. }, .. }
            | Command::Compact { collection, .. }
            | Command::ExpireLease { collection, .. } => collection,
            Command::Execute { .. }
            | Command::OpenSession { .. }
            | Command::CloseSession { .. }
            | Command::FinishTxn { .. }
            | Command::ForgetDecision { .. }
            | Command::ForgetCommits { .. }
            | Command::OverridePlacement { .. }
            | Command::Expire { .. } => return,
        };
        let all = self.records.collections();
        let Some(now) = all.iter().find(|(name, _)| *name == collection).map(|(_, c)| c) else { return };
        let history = ctx.config.history_retention;
        if now.revision() == index {
            self.expiry.get_or_insert_default().sample_revision(ctx.running_time, collection, index, history);
        }
        let max = HistoryLimits {
            revisions: ctx.config.history_revisions_max,
            bytes: ctx.config.history_bytes_max,
        };
        if now.needs_purge() {
            // Compacted versions count as history until they have been freed.
            let first = now.compacted();
            self.expiry.get_or_insert_default().schedule_purge(ctx.running_time, collection, first);
        } else if let Some(first) = now.retention_compaction_point(max) {
            self.propose_internal(Command::Compact { collection: collection.clone(), first });
        }
    }

    /// The time of the next expiry, or timeout of a parked watch or a hold.
    pub(crate) fn next_expiry(&self, ctx: &Context) -> Option<Time> {
        let watch = self.pending.watches.iter().map(|f| f.deadline).min();
        let running_time = self.expiry.as_ref().and_then(|t| t.next_deadline(ctx.config.history_retention));
        running_time
            .map(|at| ctx.now + at.since(ctx.running_time))
            .into_iter()
            .chain(watch)
            .chain(self.pending.holds.next_deadline())
            .min()
    }

    /// Proposes the expiries that are due, and answers parked watches that have timed out. A reply without
    /// changes needs a leadership check like any other read.
    pub(crate) fn expire_due(&mut self, ctx: &Context) {
        if !self.log.is_serving() {
            self.expiry = None;
        }
        let now = ctx.now;

        let late: Vec<ParkedWatch> = self.pending.watches.extract_if(.., |f| f.deadline <= now).collect();
        for f in late {
            let query = Query::Changes { after: f.after, include_previous: f.include_previous };
            self.queue_read(f.caller, ReadTarget::Query(f.collection, Box::new(query)));
        }
        let due = self
            .expiry
            .as_mut()
            .map(|t| t.due(ctx.running_time, &self.records, ctx.config.history_retention));
        for command in due.unwrap_or_default() {
            self.propose_internal(command);
        }
        self.expiry.take_if(|t| t.is_empty());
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
    let mut revisions = collection.changes(after, include_previous, CHANGES_BYTES_MAX)?;
    // Only the last revision can be large, since it ends the batch.
    if let Some(last) = revisions.last_mut().filter(|r| r.size_bytes() > WITH_PREVIOUS_BYTES_MAX) {
        last.events.iter_mut().for_each(|event| event.previous = None);
    }
    if let Some(oversized) = revisions.pop_if(|r| r.size_bytes() > REVISION_BYTES_MAX)
        && revisions.is_empty()
    {
        // It cannot be delivered. Watchers respond to a compaction by listing again.
        return Err(StoreError::Compacted(oversized.revision + 1));
    }
    let is_all = revisions.last().is_none_or(|r| r.revision == collection.revision());
    let up_to = if is_all { collection.revision() } else { revisions.last().map_or(after, |r| r.revision) };
    Ok(QueryData::Changes { revisions, up_to: up_to.max(after) })
}
