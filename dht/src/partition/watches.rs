//! Answers the watch queries for collections at a partition's leader.
//!
//! A collection is a key space with etcd's data model: each write makes a *revision*, and old revisions are readable until they
//! are *compacted*. A watch query is a long poll for the events after a revision, optionally with the keys' previous values. It
//! is *parked* while there are none. `answer_watch` normally replies at once. But a *large* revision has too many events to
//! read in one step, so `continue_large_watch` reads them in slices between the node's other inputs.
//!
//! Whenever events cannot be delivered, the reply is `Compacted`. The watcher then reads all keys again, and watches from
//! there.
//!
//! Invariant: a reply has whole revisions, and fits into a peer message.

use super::{AttemptCaller, Partition, ReadTarget};
use crate::config::Config;
use crate::context::Context;
use messages::collections::{Query, QueryData, QueryResult};
use messages::message::{AttemptResult, Rejection};
use paxos::Index;
use ring::Time;
use store::collection::LargeRevision;
use store::recovery::{RECOVERY_ID_SHIFT, recovery_id};
use store::{Key, StoreError};

/// The most watches of one partition that may wait for a large revision. They are served in turn, so only the first holds
/// events.
const LARGE_WATCHES_MAX: usize = 64;
/// The approximate size limit of one batch of changes.
const CHANGES_BYTES_MAX: usize = 1 << 20;
/// A larger revision is sent without previous values. The receiver reads them in pages if it needs them.
const WITH_PREVIOUS_BYTES_MAX: usize = 32 << 20;

/// A watch query that waits for its collection to change.
#[derive(Debug)]
pub(super) struct ParkedWatch {
    pub(super) caller: AttemptCaller,
    collection: Key,
    after: Index,
    include_previous: bool,
    /// The last log index that a follower may have known as decided when the query arrived. The watch is not woken before this
    /// node has decided that index too, so that the reply is no older than what a client may have read at a follower.
    sent: Index,
    deadline: Time,
}

/// The points before which a watcher's revision needs special treatment. Revisions are *versions*: log indexes plus an offset.
#[derive(Clone, Copy, Debug)]
struct Origins {
    /// The version after which the ring has started, which need not be 0.
    ring: Index,
    /// The version at which the last forced recovery has continued, if there was one. Such a recovery restarts a partition that
    /// has lost its quorum, and may lose writes.
    recovery: Option<Index>,
}

/// A watch query whose next revision is being read.
#[derive(Debug)]
pub(super) struct LargeWatch {
    pub(super) caller: AttemptCaller,
    pub(super) collection: Key,
    /// Whether its watcher has kept up: the revision was the collection's latest, or a large deletion was still being stored.
    is_current: bool,
    include_previous: bool,
    revision: LargeRevision,
}

impl Partition {
    /// Keeps a query until its collection has a revision after `after`, or the poll times out.
    pub(super) fn park_watch(
        &mut self,
        ctx: &Context,
        caller: AttemptCaller,
        collection: Key,
        after: Index,
        include_previous: bool,
    ) {
        let deadline = ctx.now + ctx.config.watch_poll_timeout;
        let sent = self.log.highest_sent();
        let watch = ParkedWatch { caller, collection, after, include_previous, sent, deadline };
        self.pending.watches.push(watch);
    }

    /// Answers a watch with the changes after a revision, or begins to read them if they are many.
    pub(super) fn answer_watch(
        &mut self,
        ctx: &mut Context,
        caller: AttemptCaller,
        name: Key,
        after: Index,
        include_previous: bool,
    ) {
        let collection = self.records.collections().get(&name);
        let data = changes(&ctx.config, &collection, self.origins(ctx), after, include_previous);
        let is_empty = matches!(&data, Ok(QueryData::Changes { revisions, .. }) if revisions.is_empty());
        // An empty result can also mean that the next revision is large.
        let large_revision = if is_empty { collection.large_revision_after(after) } else { None };
        let Some(revision) = large_revision else {
            return respond(ctx, caller, &collection, data);
        };
        let watches = &mut self.pending.large_watches;
        // A retry takes over the work of its earlier attempt.
        if let Some(earlier) = watches.iter_mut().find(|watch| watch.caller.is_same_operation(caller)) {
            earlier.caller = caller;
        } else if watches.len() < LARGE_WATCHES_MAX {
            let is_current = collection.is_deleting() || collection.revision() == revision.read.revision;
            watches.push_back(LargeWatch {
                caller,
                is_current,
                collection: name,
                include_previous,
                revision,
            });
        } else {
            caller.respond(ctx, AttemptResult::Rejected(Rejection::Overloaded));
        }
    }

    #[inline]
    pub(crate) fn has_large_watches(&self) -> bool {
        !self.pending.large_watches.is_empty()
    }

    /// Whether compactions of a collection wait, because a watcher that has kept up is still getting a large revision.
    pub(crate) fn delays_compaction(&self, name: &Key) -> bool {
        self.pending.large_watches.iter().any(|watch| watch.is_current && watch.collection == *name)
    }

    /// Reads further events for the first watch of a large revision, one for each of `steps`, and answers it when it is
    /// complete.
    pub(super) fn continue_large_watch(&mut self, ctx: &mut Context, steps: &mut usize) {
        let Some(mut watch) = self.pending.large_watches.pop_front() else { return };
        let collection = self.records.collections().get(&watch.collection);
        let is_complete = collection.read_events(&mut watch.revision, watch.include_previous, steps);
        let up_to = watch.revision.read.revision;
        let bytes = watch.revision.size_bytes;
        let bytes_max = revision_bytes_max(&ctx.config);
        match is_complete {
            Err(error) => respond(ctx, watch.caller, &collection, Err(error)),
            // The revision is too large with its previous values, so it is read again without them.
            Ok(_) if watch.include_previous && bytes > WITH_PREVIOUS_BYTES_MAX.min(bytes_max) => {
                self.answer_watch(ctx, watch.caller, watch.collection, up_to - 1, false);
            }
            // The revision fits into no message. Watchers respond to a compaction by listing again.
            Ok(_) if bytes > bytes_max => {
                respond(ctx, watch.caller, &collection, Err(StoreError::Compacted(up_to + 1)))
            }
            // The steps are used up, and events remain.
            Ok(false) => return self.pending.large_watches.push_front(watch),
            Ok(true) => {
                let data = QueryData::Changes { revisions: vec![watch.revision.read], up_to };
                return respond(ctx, watch.caller, &collection, Ok(data));
            }
        }
        // The events were not sent, and are too many to free in one step.
        ctx.garbage.add(watch.revision.read.events.into_iter());
    }

    /// Answers the parked watches whose collection has changed.
    pub(super) fn notify_watches(&mut self, ctx: &mut Context) {
        if self.pending.watches.is_empty() {
            return;
        }
        let (collections, chosen) = (self.records.collections(), self.log.chosen());
        let has_changes = |watch: &mut ParkedWatch| {
            watch.sent <= chosen
                // A restore closes a collection while it replaces the keys.
                && !self.records.is_closed(&watch.collection)
                && collections.get(&watch.collection).revision() > watch.after
        };
        let ready: Vec<ParkedWatch> = self.pending.watches.extract_if(.., has_changes).collect();
        for watch in ready {
            self.answer_watch(ctx, watch.caller, watch.collection, watch.after, watch.include_previous);
        }
    }

    fn origins(&self, ctx: &Context) -> Origins {
        // A forced recovery continues the log at an index with new upper bits. Clearing the lower bits gives that index.
        let recovered_at = recovery_id(self.log.chosen()) << RECOVERY_ID_SHIFT;
        Origins {
            ring: ctx.first_version,
            recovery: (recovered_at > 0).then(|| self.records.version_at(recovered_at)),
        }
    }

    /// When the next parked watch times out.
    pub(super) fn next_watch_timeout(&self) -> Option<Time> {
        self.pending.watches.iter().map(|watch| watch.deadline).min()
    }

    /// Answers the parked watches that have timed out. A reply without changes needs a leadership check like any other read.
    pub(super) fn time_out_watches(&mut self, now: Time) {
        let late: Vec<ParkedWatch> =
            self.pending.watches.extract_if(.., |watch| watch.deadline <= now).collect();
        for watch in late {
            let query = Query::Changes { after: watch.after, include_previous: watch.include_previous };
            self.queue_read(watch.caller, ReadTarget::Query(watch.collection, Box::new(query)));
        }
    }
}

fn respond(
    ctx: &mut Context,
    caller: AttemptCaller,
    collection: &store::Collection,
    data: Result<QueryData, StoreError>,
) {
    let result = data.map(|data| QueryResult { revision: collection.revision(), data });
    caller.respond(ctx, AttemptResult::Queried(Box::new(result)));
}

/// The size at which a reply takes no further revision.
fn batch_bytes_max(config: &Config) -> usize {
    CHANGES_BYTES_MAX.min(config.message_bytes_max / 16)
}

/// The size of the largest revision that fits into a message after a full batch. A 32nd of the message is left for the headers,
/// and for events that encode to slightly more than they count.
fn revision_bytes_max(config: &Config) -> usize {
    config.message_bytes_max / 32 * 31 - batch_bytes_max(config)
}

/// The first changes after revision `after`.
fn changes(
    config: &Config,
    collection: &store::Collection,
    origins: Origins,
    mut after: Index,
    include_previous: bool,
) -> Result<QueryData, StoreError> {
    if after <= 1 && collection.compacted() == origins.ring {
        // The watcher asks for everything. The whole history is there, although the ring's revisions did not start at 1.
        after = after.max(origins.ring);
    }
    // A watcher at the ring's start has seen nothing that could be lost. One at the collection's present revision agrees with
    // it.
    let has_seen_writes = after > origins.ring.max(1);
    if let Some(recovery) = origins.recovery
        && has_seen_writes
        && after < recovery
        && after != collection.revision()
    {
        // The watcher may have seen writes that the recovery has lost. They are unknown, so the history counts as compacted for it.
        return Err(StoreError::Compacted(recovery + 1));
    }
    let revision_bytes_max = revision_bytes_max(config);
    let mut revisions = collection.changes(after, include_previous, batch_bytes_max(config))?;
    // Only the last revision can be large, since it ends the batch.
    if let Some(last) = revisions
        .last_mut()
        .filter(|revision| revision.size_bytes() > WITH_PREVIOUS_BYTES_MAX.min(revision_bytes_max))
    {
        last.events.iter_mut().for_each(|event| event.previous = None);
    }
    if let Some(oversized) = revisions.pop_if(|revision| revision.size_bytes() > revision_bytes_max)
        && revisions.is_empty()
    {
        // It cannot be delivered. Watchers respond to a compaction by listing again.
        return Err(StoreError::Compacted(oversized.revision + 1));
    }
    let up_to = revisions.last().map_or(collection.revision(), |last| last.revision);
    Ok(QueryData::Changes { revisions, up_to: up_to.max(after) })
}
