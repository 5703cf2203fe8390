//! Collection queries, parked watches and expiry in one partition.

use super::{Caller, Partition, Taken, Wanted};
use crate::collections::{LeaseView, Looked, Query, View};
use crate::context::Context;
use crate::message::Outcome;
use crate::status::{LINEAGE_SHIFT, lineage};
use core::time::Duration;
use paxos::Index;
use ring::Time;
use store::collection::{HistoryMax, Until};
use store::expiry::{Mortal, Terms};
use store::{Action, Change, Command, Edit, Fault, Key, LeaseId};

/// The approximate size limit of one batch of changes.
const CHANGES_BYTES_MAX: usize = 1 << 20;
/// A larger revision is sent without previous values. The receiver reads them in pages if it needs them.
const WITH_PREVIOUS_BYTES_MAX: usize = 32 << 20;
/// A revision that is still larger does not fit into a peer message of 64 MiB.
const REVISION_BYTES_MAX: usize = 60 << 20;

/// A watch query that waits for its collection to change.
#[derive(Debug)]
pub(super) struct Follower {
    pub(super) caller: Caller,
    collection: Key,
    after: Index,
    shows_before: bool,
    /// The last index sent when the query arrived. Followers may know it as decided, so the reply covers it.
    sent: Index,
    until: Time,
}

impl Partition {
    /// Handles a query of a collection. A watch query without changes to report is parked.
    pub(super) fn look(&mut self, ctx: &mut Context, caller: Caller, collection: Key, query: Query) -> Taken {
        if let Query::Changes { after, shows_before } = query
            && self.records.collections().get(&collection).revision() <= after
        {
            let until = ctx.now + ctx.config.news_wait;
            let sent = self.log.sent();
            let follower = Follower { caller, collection, after, shows_before, sent, until };
            self.desk.followers.push(follower);
            return Taken::Nothing;
        }
        self.take_read(ctx, caller, Wanted::Look(collection, Box::new(query)))
    }

    /// Answers a query after the leadership check. A query of a lease that is expiring waits for the expiry.
    pub(super) fn answer_look(&mut self, ctx: &mut Context, caller: Caller, name: Key, query: Query) {
        let collection = self.records.collections().get(&name);
        let revision = collection.revision();
        let term = |id: LeaseId| {
            let lease = collection.lease(id)?;
            let mortal = Mortal::Lease(name.clone(), id, lease.granted);
            let left = self.terms.as_ref().map_or(Some(Duration::ZERO), |t| t.left(ctx.lived, &mortal));
            Some((lease, mortal, left))
        };
        let view = match &query {
            Query::Page(range, budget) => collection.page(range, *budget).map(View::Page),
            Query::Changes { after, shows_before } => {
                changes(&collection, self.log.chosen(), *after, *shows_before)
            }
            Query::Leases => Ok(View::Leases(collection.leases().map(|(id, _)| id).collect())),
            Query::Lease(id) => match term(*id) {
                Some((_, _, None)) => {
                    self.read(caller, Wanted::Look(name, Box::new(query)));
                    return;
                }
                Some((lease, _, Some(left))) => Ok(View::Lease(Some(LeaseView {
                    ttl_s: lease.ttl_s,
                    left_ms: u64::try_from(left.as_millis()).unwrap_or(u64::MAX),
                    keys: lease.keys.iter().cloned().collect(),
                }))),
                None => Ok(View::Lease(None)),
            },
            Query::Renew(ids) => {
                let terms: Vec<_> =
                    ids.iter().map(|id| (*id, term(*id).map(|(l, m, left)| (l.ttl_s, m, left)))).collect();
                if terms.iter().any(|(_, t)| matches!(t, Some((_, _, None)))) {
                    self.read(caller, Wanted::Look(name, Box::new(query)));
                    return;
                }
                let all = self.terms.get_or_insert_default();
                let renew = |(id, term): (LeaseId, Option<(u64, Mortal, _)>)| {
                    let ttl_s = term.map(|(ttl_s, mortal, _)| {
                        all.expect(ctx.lived, mortal, Duration::from_secs(ttl_s));
                        ttl_s
                    });
                    (id, ttl_s)
                };
                Ok(View::Renewed(terms.into_iter().map(renew).collect()))
            }
        };
        caller.answer(ctx, Outcome::Looked(Box::new(view.map(|view| Looked { revision, view }))));
    }

    /// Whether to serve a query by a follower read, which saves transferring a range of keys from the leader.
    /// That requires a quorum of two at most, since only then does a follower learn decisions without delay.
    pub(crate) fn is_near(&self, query: &Query) -> bool {
        let is_long = matches!(query, Query::Page(range, _) if range.span.until != Until::Itself);
        is_long && !self.log.is_leader() && self.log.leader().is_some() && self.log.members().quorum() <= 2
    }

    /// Reads a range of a collection from this replica's state.
    pub(crate) fn page(&self, name: &Key, query: &Query) -> Option<Result<Looked, Fault>> {
        let Query::Page(range, budget) = query else { return None };
        let collection = self.records.collections().get(name);
        let page = collection.page(range, *budget).map(View::Page);
        Some(page.map(|view| Looked { revision: collection.revision(), view }))
    }

    /// Answers a query from this replica's state, which may be stale. Only ranges and the list of leases need
    /// no leader.
    pub(crate) fn look_local(
        &self,
        ctx: &Context,
        name: &Key,
        query: &Query,
    ) -> Option<Result<Looked, Fault>> {
        if !self.log.is_member(&ctx.process) {
            return None;
        }
        if *query != Query::Leases {
            return self.page(name, query);
        }
        let collection = self.records.collections().get(name);
        let view = View::Leases(collection.leases().map(|(id, _)| id).collect());
        Some(Ok(Looked { revision: collection.revision(), view }))
    }

    /// Answers the parked watches whose collection has changed.
    pub(super) fn tell_followers(&mut self, ctx: &mut Context) {
        let (collections, chosen) = (self.records.collections(), self.log.chosen());
        let has_news =
            |f: &mut Follower| f.sent <= chosen && collections.get(&f.collection).revision() > f.after;
        let told: Vec<Follower> = self.desk.followers.extract_if(.., has_news).collect();
        for f in told {
            let collection = collections.get(&f.collection);
            let revision = collection.revision();
            let view = changes(&collection, chosen, f.after, f.shows_before);
            let looked = view.map(|view| Looked { revision, view });
            f.caller.answer(ctx, Outcome::Looked(Box::new(looked)));
        }
    }

    /// Starts the expiry timers of all keys and leases when this node becomes the leader.
    pub(crate) fn begin_terms(&mut self, ctx: &Context) {
        let terms = Terms::begin(ctx.lived, &self.records);
        self.terms = (!terms.is_empty()).then(|| Box::new(terms));
    }

    /// Starts the timers that an applied command requires, and compacts a history that has grown too large.
    pub(super) fn follow_terms(&mut self, ctx: &Context, index: Index, command: &Command) {
        let collection = match command {
            Command::Do {
                action: Action::Change { key, change: Change::PutFor { ttl_ms, .. }, .. }, ..
            } => {
                if self.records.mortal().get(key).is_some_and(|(v, _)| *v == index) {
                    let mortal = Mortal::Key(key.clone(), index);
                    let terms = self.terms.get_or_insert_default();
                    terms.expect(ctx.lived, mortal, Duration::from_millis(*ttl_ms));
                }
                return;
            }
            Command::Do { action: Action::Edit { collection, edit }, .. } => {
                if let Edit::Grant { lease, ttl_s } = edit
                    && self
                        .records
                        .collections()
                        .get(collection)
                        .lease(*lease)
                        .is_some_and(|l| l.granted == index)
                {
                    let mortal = Mortal::Lease(collection.clone(), *lease, index);
                    let terms = self.terms.get_or_insert_default();
                    terms.expect(ctx.lived, mortal, Duration::from_secs(*ttl_s));
                }
                collection
            }
            Command::Tidy { collection, .. } | Command::EndLease { collection, .. } => collection,
            Command::Do { .. }
            | Command::Open { .. }
            | Command::Close { .. }
            | Command::End { .. }
            | Command::Settled { .. }
            | Command::ForgetCommits { .. }
            | Command::Expire { .. } => return,
        };
        let all = self.records.collections();
        let Some(now) = all.iter().find(|(name, _)| *name == collection).map(|(_, c)| c) else { return };
        let history = ctx.config.history_time;
        if now.revision() == index {
            self.terms.get_or_insert_default().note_age(ctx.lived, collection, index, history);
        }
        let max =
            HistoryMax { revisions: ctx.config.history_revisions_max, bytes: ctx.config.history_bytes_max };
        if now.has_leftovers() {
            // Compacted versions count as history until they have been freed.
            let first = now.compacted();
            self.terms.get_or_insert_default().note_leftovers(ctx.lived, collection, first);
        } else if let Some(first) = now.excess(max) {
            self.propose_own(Command::Tidy { collection: collection.clone(), first });
        }
    }

    /// The time of the next expiry or timeout of a parked watch.
    pub(crate) fn next_end(&self, ctx: &Context) -> Option<Time> {
        let follower = self.desk.followers.iter().map(|f| f.until).min();
        let lived = self.terms.as_ref().and_then(|t| t.next(ctx.config.history_time));
        lived.map(|at| ctx.now + at.since(ctx.lived)).into_iter().chain(follower).min()
    }

    /// Proposes the expiries that are due, and answers parked watches that have timed out. A reply without
    /// changes needs a leadership check like any other read.
    pub(crate) fn end_due(&mut self, ctx: &Context) {
        if !self.log.serves() {
            self.terms = None;
        }
        let now = ctx.now;

        let late: Vec<Follower> = self.desk.followers.extract_if(.., |f| f.until <= now).collect();
        for f in late {
            let query = Query::Changes { after: f.after, shows_before: f.shows_before };
            self.read(f.caller, Wanted::Look(f.collection, Box::new(query)));
        }
        let due = self.terms.as_mut().map(|t| t.due(ctx.lived, &self.records, ctx.config.history_time));
        for command in due.unwrap_or_default() {
            self.propose_own(command);
        }
        self.terms.take_if(|t| t.is_empty());
    }
}

/// Whether a watcher that has seen revision `after` may have seen writes that a forced recovery has since
/// lost. It cannot be told which, so the history counts as compacted for it.
fn crosses_recovery(chosen: Index, revision: Index, after: Index) -> bool {
    let has_seen_writes = after > 1;
    has_seen_writes
        && lineage(after) < lineage(chosen)
        && (after > revision || lineage(after) < lineage(revision))
}

/// The first changes after revision `after`. `chosen` is the last entry of the partition's log.
fn changes(
    collection: &store::Collection,
    chosen: Index,
    after: Index,
    shows_before: bool,
) -> Result<View, Fault> {
    if crosses_recovery(chosen, collection.revision(), after) {
        return Err(Fault::Compacted((lineage(chosen) << LINEAGE_SHIFT) + 1));
    }
    let mut revisions = collection.changes(after, shows_before, CHANGES_BYTES_MAX)?;
    // Only the last revision can be large, since it ends the batch.
    if let Some(last) = revisions.last_mut().filter(|r| r.size_bytes() > WITH_PREVIOUS_BYTES_MAX) {
        last.events.iter_mut().for_each(|event| event.before = None);
    }
    if let Some(oversized) = revisions.pop_if(|r| r.size_bytes() > REVISION_BYTES_MAX)
        && revisions.is_empty()
    {
        // It cannot be delivered. Watchers respond to a compaction by listing again.
        return Err(Fault::Compacted(oversized.revision + 1));
    }
    let is_all = revisions.last().is_none_or(|r| r.revision == collection.revision());
    let up_to = if is_all { collection.revision() } else { revisions.last().map_or(after, |r| r.revision) };
    Ok(View::Changes { revisions, up_to: up_to.max(after) })
}
