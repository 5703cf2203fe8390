//! Finds the collections whose history is kept only because a rule needs it.
//!
//! For a collection, a rule's event only names a revision, and a watch reads the changed keys from the
//! collection's own history. The leader therefore compacts no revision that still has an event. A collection
//! is *held* if its *own limits*, those on the size and age of any collection's history, would have compacted
//! it. A *survey* visits the collections under a rule, and measures what is held.
//!
//! Invariants:
//! 1. A collection's history counts towards a rule only while it exceeds the collection's own limits.
//! 2. A rule never makes a collection keep less than those limits allow.
//!
//! Source: `docs/design/watches.md`, "The revisions of collections".

use super::Partition;
use crate::config::Config;
use crate::context::Context;
use core::time::Duration;
use paxos::Index;
use ring::{PartitionId, to_u64};
use store::Key;
use store::collection::{Collection, HistoryLimits};
use store::history::{Cause, Queue, Rule, Scope};

/// How many events are searched for a collection's last one before its compaction revision.
const SEARCHED_EVENTS_MAX: usize = 64;

/// A collection that would have been compacted without a rule.
#[derive(Debug)]
pub(crate) struct HeldCollection<'a> {
    pub(crate) partition: PartitionId,
    pub(crate) name: &'a Key,
    pub(crate) collection: &'a Collection,
    /// The revision at which its own limits would compact it.
    pub(crate) own_first: Index,
}

/// What a visit of the collections under a rule has found in one replica.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Survey {
    /// The log index of the last event whose revision was compacted all the same, if there is one.
    pub(crate) last_compacted_event: Option<Index>,
    /// The history of the held collections.
    pub(crate) held_bytes: usize,
}

/// The limits on the size of a collection's history, where no rule holds it.
pub(crate) fn own_limits(config: &Config, collection: &Collection) -> HistoryLimits {
    let bytes =
        config.collection_history_bytes_max(collection.quota_bytes(), to_u64(collection.data_bytes()));
    HistoryLimits { revisions: config.history_revisions_max, bytes }
}

impl Partition {
    fn collections_under<'a>(&'a self, rule: &'a Rule) -> impl Iterator<Item = (&'a Key, &'a Collection)> {
        let from_prefix = self.records.collections().of_clients_from(&rule.prefix);
        from_prefix.take_while(|(name, _)| rule.covers(Scope::Collections, name))
    }

    /// Visits all collections under the queue's rule.
    pub(crate) fn survey(&self, ctx: &Context, queue: &Queue) -> Survey {
        let held = self.held_collections(ctx, queue);
        Survey {
            last_compacted_event: self.last_compacted_event(queue),
            held_bytes: held.iter().map(|held| held.collection.history_bytes()).sum(),
        }
    }

    /// Renews the surveys that status reports use. Returns the number of collections that it has visited.
    pub(crate) fn renew_surveys(&mut self, ctx: &Context) -> usize {
        let queues = self.records.history().queues().iter();
        let queues = queues.filter(|queue| queue.rule().scope == Scope::Collections && !queue.is_empty());
        let visited = queues.clone().map(|queue| self.collections_under(queue.rule()).count()).sum();
        let surveys = queues.map(|queue| (queue.id(), self.survey(ctx, queue))).collect();
        self.surveys = surveys;
        visited
    }

    /// The collections whose compaction this queue holds back.
    pub(crate) fn held_collections<'a>(&'a self, ctx: &Context, queue: &'a Queue) -> Vec<HeldCollection<'a>> {
        if queue.is_empty() {
            return Vec::new();
        }
        let own_retention = ctx.config.history_retention;
        // `young_from` is the first revision that the own limit on age would keep. It stays `None` if the
        // rule keeps events no longer than that limit does, or if that revision is unknown.
        let mut young_from = None;
        if own_retention < Duration::from_millis(queue.rule().retention_ms)
            && let Some(old) = self.last_entry_older_than(ctx, own_retention)
            // If events after `old` were trimmed, the first remaining one is not the first young one.
            && old >= queue.floor().index
        {
            young_from = Some(queue.first_after(old).map_or(Index::MAX, |event| event.version));
        }
        // A client's snapshot keeps its revisions with or without the rule.
        let oldest_read = self.records.oldest_cut_revision().unwrap_or(Index::MAX);
        let held = |(name, collection): (&'a Key, &'a Collection)| {
            let by_size = collection.retention_compaction_point(own_limits(&ctx.config, collection));
            let by_age =
                young_from.map(|from| collection.revision_from(from).unwrap_or(collection.revision()));
            let own_first = by_size.max(by_age)?.min(oldest_read);
            // The collection is held if it still has a revision that its own limits would discard.
            let is_held = collection.revision_from(collection.compacted())? < own_first;
            is_held.then_some(HeldCollection { partition: self.id, name, collection, own_first })
        };
        self.collections_under(queue.rule()).filter_map(held).collect()
    }

    /// The log index of the last event that a watch cannot get any more, because its revision was compacted.
    fn last_compacted_event(&self, queue: &Queue) -> Option<Index> {
        let oldest = queue.oldest()?.version;
        let last_lost = |(name, collection): (&Key, &Collection)| {
            let first = collection.compacted();
            // No event is lost if the queue begins at or after the compaction revision. A new collection has
            // a compaction revision too, without having lost anything, but that is hardly ever one of its own
            // revisions.
            if first <= oldest || collection.revision_from(first) != Some(first) {
                return None;
            }
            // The collection's last event before `first` is the last one that is lost.
            let mut earlier = queue.back_from_version(first);
            let previous = (earlier.by_ref().take(SEARCHED_EVENTS_MAX)).find(|event| {
                event.key == *name && (event.version < first || event.cause != Cause::CollectionChanged)
            });
            match previous {
                // A deletion or a restore discards the earlier revisions by design.
                Some(event) => (event.cause == Cause::CollectionChanged).then_some(event.index),
                // The search has ended early, so the lost event may be any earlier one. The latest is
                // assumed.
                None => earlier.next().map(|event| event.index),
            }
        };
        self.collections_under(queue.rule()).filter_map(last_lost).max()
    }
}
