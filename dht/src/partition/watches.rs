//! Answers the watch queries for collections at a partition's leader.
//!
//! A watch query is a long poll for the events after a revision, optionally with the keys' previous values.
//! It is *parked* while there are none. `answer_watch` normally replies at once. But a *large* revision has
//! too many events to read in one step, so `continue_large_watch` reads them in slices between the node's
//! other inputs.
//!
//! Whenever events cannot be delivered, the reply is `Compacted(n)`: nothing before revision `n` is
//! available. The watcher then reads all keys again, and watches from there.
//!
//! Invariant: a reply has whole revisions, and fits into a peer message.

use super::{AttemptCaller, Partition, ReadTarget};
use crate::config::Config;
use crate::context::Context;
use messages::collections::{Query, QueryData, QueryResult};
use messages::message::{AttemptResult, Rejection};
use paxos::Index;
use ring::Time;
use store::collection::{LargeRevision, RevisionEvents};
use store::recovery::{RECOVERY_ID_SHIFT, recovery_id};
use store::{Key, StoreError};

/// The most watches of one partition that may wait for a large revision. They are served in turn, so only the
/// first holds events.
const LARGE_WATCHES_MAX: usize = 64;
/// The approximate size limit of one batch of changes.
const CHANGES_BYTES_MAX: usize = 1 << 20;
/// A revision of more bytes is sent without previous values. The receiver reads them in pages if it needs
/// them.
const WITH_PREVIOUS_BYTES_MAX: usize = 32 << 20;

/// A watch query that waits for its collection to change.
#[derive(Debug)]
pub(super) struct ParkedWatch {
    /// The node that has sent the query, with the ids by which it recognises the reply.
    pub(super) caller: AttemptCaller,
    collection: Key,
    after: Index,
    include_previous: bool,
    /// The last log index that a follower may have known as decided when the query arrived. The watch is not
    /// woken before this node has decided that index too, so that the reply is no older than what a client
    /// may have read at a follower.
    wait_for_index: Index,
    deadline: Time,
}

/// The revisions at which the partition's history has started or restarted. Revisions are *versions*: log
/// indexes plus an offset.
#[derive(Clone, Copy, Debug)]
struct Origins {
    /// The version after which the ring has started, which need not be 0.
    ring: Index,
    /// The version at which the last forced recovery has continued, if there was one. Such a recovery
    /// restarts a partition that has lost its quorum, and may lose writes.
    recovery: Option<Index>,
}

impl Origins {
    /// The version of the forced recovery, if that may have lost writes which a watcher at revision `after`
    /// has seen.
    ///
    /// For example, the watcher has seen revision 100, but the surviving replica had only 90, and has
    /// continued at a far higher version. Without this check, the watcher would never learn that the writes
    /// from 91 to 100 are undone.
    fn recovery_unseen_by(self, after: Index, collection: &store::Collection) -> Option<Index> {
        let recovery = self.recovery?;
        // A watcher at the ring's start, or at revision 1, which asks for everything, has seen nothing that
        // could be lost.
        let has_seen_writes = after > self.ring.max(1);
        // If the collection is still at the watcher's revision, all that the watcher has seen has survived.
        let agrees_with_collection = after == collection.revision();
        if has_seen_writes && after < recovery && !agrees_with_collection { Some(recovery) } else { None }
    }
}

/// A watch query whose next revision is being read.
#[derive(Debug)]
pub(super) struct LargeWatch {
    pub(super) caller: AttemptCaller,
    pub(super) collection: Key,
    /// Whether the watcher was up to date when its query arrived. Compactions wait only for such a watcher.
    has_kept_up: bool,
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
        let wait_for_index = self.log.highest_sent();
        let watch = ParkedWatch { caller, collection, after, include_previous, wait_for_index, deadline };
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
        // A caller repeats a query that takes long. The repetition takes over the events that were read so
        // far.
        if let Some(earlier) = watches.iter_mut().find(|watch| watch.caller.is_same_operation(caller)) {
            earlier.caller = caller;
        } else if watches.len() < LARGE_WATCHES_MAX {
            // A large deletion stores its tombstones gradually, and its events cannot be read before that.
            // Later revisions that arrive meanwhile do not show that the watcher is slow.
            let has_kept_up = collection.is_deleting() || collection.revision() == revision.read.revision;
            watches.push_back(LargeWatch {
                caller,
                has_kept_up,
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

    /// Whether compactions of a collection wait, because a watcher that has kept up is still getting a large
    /// revision.
    pub(crate) fn delays_compaction(&self, name: &Key) -> bool {
        self.pending.large_watches.iter().any(|watch| watch.has_kept_up && watch.collection == *name)
    }

    /// Reads further events for the first watch of a large revision, and answers it when it is complete. Each
    /// event uses up one of `steps`, the budget of this slice.
    pub(super) fn continue_large_watch(&mut self, ctx: &mut Context, steps: &mut usize) {
        let Some(mut watch) = self.pending.large_watches.pop_front() else { return };
        let collection = self.records.collections().get(&watch.collection);
        let is_complete = collection.read_events(&mut watch.revision, watch.include_previous, steps);
        let up_to = watch.revision.read.revision;
        let bytes = watch.revision.wire_bytes;
        // The size is checked after every slice, so that the rest of an oversized revision is not read in
        // vain.
        let must_omit_previous = watch.include_previous && bytes > with_previous_bytes_max(&ctx.config);
        let exceeds_message = bytes > revision_bytes_max(&ctx.config);
        match is_complete {
            Err(error) => respond(ctx, watch.caller, &collection, Err(error)),
            // Starts the same revision over, without previous values.
            Ok(_) if must_omit_previous => {
                let (after, include_previous) = (up_to - 1, false);
                self.answer_watch(ctx, watch.caller, watch.collection, after, include_previous);
            }
            // The revision can never be delivered, so the watcher has to go on after it.
            Ok(_) if exceeds_message => {
                respond(ctx, watch.caller, &collection, Err(StoreError::Compacted(up_to + 1)))
            }
            // The steps are used up, and events remain.
            Ok(false) => return self.pending.large_watches.push_front(watch),
            Ok(true) => {
                let data = QueryData::Changes { revisions: vec![watch.revision.read], up_to };
                return respond(ctx, watch.caller, &collection, Ok(data));
            }
        }
        // The first three cases discard the events. They are too many to free in one step, so `garbage` frees
        // them gradually.
        ctx.garbage.add(watch.revision.read.events.into_iter());
    }

    /// Answers the parked watches whose collection has changed.
    pub(super) fn notify_watches(&mut self, ctx: &mut Context) {
        if self.pending.watches.is_empty() {
            return;
        }
        let (collections, chosen) = (self.records.collections(), self.log.chosen());
        let has_changes = |watch: &mut ParkedWatch| {
            watch.wait_for_index <= chosen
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
        // The upper bits of a log index are its *recovery id*, which is 0 at first. A forced recovery
        // continues the log at the first index with a higher id, so clearing the lower bits gives that index.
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

    /// Turns the parked watches that have timed out into ordinary reads. A deposed leader sees no changes
    /// either, so a quorum has to confirm this leader before it replies that there are none.
    pub(super) fn time_out_watches(&mut self, now: Time) {
        let late: Vec<ParkedWatch> =
            self.pending.watches.extract_if(.., |watch| watch.deadline <= now).collect();
        for watch in late {
            let query = Query::Changes { after: watch.after, include_previous: watch.include_previous };
            self.queue_read(watch.caller, ReadTarget::Query(watch.collection, Box::new(query)));
        }
    }
}

/// Replies to a watch query, and adds the collection's current revision.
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

/// The size of the largest revision that fits into a message after a full batch. A 32nd of the message is
/// left for the headers, and for events that encode to slightly more than they count.
fn revision_bytes_max(config: &Config) -> usize {
    config.message_bytes_max / 32 * 31 - batch_bytes_max(config)
}

/// The size of the largest revision that is sent with previous values.
fn with_previous_bytes_max(config: &Config) -> usize {
    WITH_PREVIOUS_BYTES_MAX.min(revision_bytes_max(config))
}

/// One batch of the changes after revision `after`. It ends before a large revision, and so is empty if that
/// comes first.
fn changes(
    config: &Config,
    collection: &store::Collection,
    origins: Origins,
    mut after: Index,
    include_previous: bool,
) -> Result<QueryData, StoreError> {
    // In a ring that has started at version 500, a new collection counts as compacted at 500, although no
    // event was lost. So a watcher that asks for everything starts there.
    let asks_for_everything = after <= 1;
    if asks_for_everything && collection.compacted() == origins.ring {
        after = after.max(origins.ring);
    }
    if let Some(recovery) = origins.recovery_unseen_by(after, collection) {
        // Which writes were lost is unknown, so the history counts as compacted for this watcher.
        return Err(StoreError::Compacted(recovery + 1));
    }
    let mut revisions = collection.changes(after, include_previous, batch_bytes_max(config))?;
    fit_into_message(config, &mut revisions)?;
    let up_to = revisions.last().map_or(collection.revision(), |last| last.revision);
    Ok(QueryData::Changes { revisions, up_to: up_to.max(after) })
}

/// Shrinks a batch that may not fit into a message. Only its last revision can be too big, since such a
/// revision ends the batch.
///
/// That revision first loses its previous values. If it is still too big, it is removed. The watcher then
/// gets the earlier revisions, or `Compacted` if there are none.
fn fit_into_message(config: &Config, revisions: &mut Vec<RevisionEvents>) -> Result<(), StoreError> {
    if let Some(last) = revisions.last_mut()
        && last.wire_bytes() > with_previous_bytes_max(config)
    {
        last.events.iter_mut().for_each(|event| event.previous = None);
    }
    if let Some(oversized) = revisions.pop_if(|revision| revision.wire_bytes() > revision_bytes_max(config))
        && revisions.is_empty()
    {
        return Err(StoreError::Compacted(oversized.revision + 1));
    }
    Ok(())
}
