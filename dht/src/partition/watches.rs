//! The watches of collections at a leader: those that wait for a change, and those whose next revision is read in slices.
//!
//! A watch query is a long poll for the changes after a revision. It is *parked* while there are none. A *large* revision has
//! too many events to read in one step, so they are read in *slices* between the node's other inputs.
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

/// The watches of one partition that may wait for a large revision. Only the first of them holds events.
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
    /// The last index that followers may have known as decided when the query arrived. The reply covers it.
    sent: Index,
    deadline: Time,
}

/// The revisions at which a partition's history has begun.
#[derive(Clone, Copy, Debug)]
struct Origins {
    /// The version after which the ring has started.
    ring: Index,
    /// The version at which the last forced recovery has continued, if there was one.
    recovery: Option<Index>,
}

/// A watch query whose next revision is being read.
#[derive(Debug)]
pub(super) struct LargeWatch {
    pub(super) caller: AttemptCaller,
    pub(super) collection: Key,
    /// Whether its watcher had kept up when the revision was written.
    is_current: bool,
    include_previous: bool,
    revision: LargeRevision,
}

impl Partition {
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

    /// Reads further events for the first watch of a large revision.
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
                && !self.records.is_closed(&watch.collection)
                && collections.get(&watch.collection).revision() > watch.after
        };
        let ready: Vec<ParkedWatch> = self.pending.watches.extract_if(.., has_changes).collect();
        for watch in ready {
            self.answer_watch(ctx, watch.caller, watch.collection, watch.after, watch.include_previous);
        }
    }

    fn origins(&self, ctx: &Context) -> Origins {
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

fn batch_bytes_max(config: &Config) -> usize {
    CHANGES_BYTES_MAX.min(config.message_bytes_max / 16)
}

/// The margin is for the headers, and for events that encode to slightly more than they count.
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
        // The whole history is there, although its first revision is not 1.
        after = after.max(origins.ring);
    }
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
