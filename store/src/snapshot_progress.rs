//! How far an outgoing snapshot has got. Writes update it, and [`crate::snapshot`] builds chunks from it.
//!
//! A snapshot sends keys in order while writes continue. A write to a key that was sent already *marks* that
//! key as changed, and the snapshot then sends it again.
//!
//! The plain keys come first, and then the keys of collections. The metadata, such as sessions, locks and
//! leases, follows the keys.

use crate::collection::{Collection, IMMEDIATE_KEYS_MAX, LeaseId};
use crate::garbage::Garbage;
use crate::history::snapshot::SentEvents;
use crate::key::Key;
use crate::record::Index;
use crate::snapshot_metadata::PartSender;
use std::collections::{BTreeMap, BTreeSet};

/// The most keys and leases that `mark_collection` marks. It does so while one log entry is applied, which
/// must not take long.
const MARKED_ITEMS_MAX: usize = 16 * IMMEDIATE_KEYS_MAX;

/// A snapshot that this replica is sending.
#[derive(Debug)]
pub(crate) struct OutgoingSnapshot {
    pub(crate) id: u64,
    /// Everything up to this position has been sent.
    pub(crate) sent_up_to: Option<SnapshotCursor>,
    /// The marked keys, and those that were sent only in part. A collection's key has a list of revisions, so
    /// each key comes with the first revision that has yet to be sent.
    pub(crate) changed: BTreeMap<SnapshotCursor, Index>,
    /// The number of the next chunk.
    pub(crate) next: u32,
    /// The size limit of the metadata in one chunk.
    pub(crate) metadata_bytes_max: usize,
    /// Sends metadata that is too large for one chunk. It works in *rounds*, each with what has changed since
    /// the round before.
    pub(crate) parts: PartSender,
    /// Set if there are so many leases that they are sent like keys, instead of with the other metadata.
    pub(crate) leases: Option<LeaseProgress>,
    /// How far the partition's history, its list of recent changes, has been sent.
    pub(crate) events: SentEvents,
}

/// How far the leases of a snapshot have been sent.
#[derive(Debug, Default)]
pub(crate) struct LeaseProgress {
    pub(crate) sent_up_to: Option<(Key, LeaseId)>,
    /// Leases that changed after they were sent.
    pub(crate) changed: BTreeSet<(Key, LeaseId)>,
}

/// A position in a snapshot. Plain keys are sent before the keys of collections.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SnapshotCursor {
    /// A plain key.
    Key(Key),
    /// A collection's name and one of its keys.
    CollectionKey(Key, Key),
}

impl OutgoingSnapshot {
    /// Records that a key has changed from revision `since` on. It must be sent again if it was sent already.
    pub(crate) fn mark_changed(&mut self, cursor: SnapshotCursor, since: Index) {
        let was_sent = self.sent_up_to.as_ref().is_some_and(|last| cursor <= *last);
        if was_sent {
            let first = self.changed.entry(cursor).or_insert(since);
            *first = since.min(*first);
        }
    }

    /// Records that a lease has changed. That matters only if leases are sent like keys, and this one was
    /// sent already.
    pub(crate) fn mark_lease(&mut self, name: &Key, id: LeaseId) {
        if let Some(leases) = &mut self.leases
            && leases
                .sent_up_to
                .as_ref()
                .is_some_and(|(last_name, last_id)| (name, id) <= (last_name, *last_id))
        {
            leases.changed.insert((name.clone(), id));
        }
    }

    /// Marks all keys and leases of a collection that is added or removed as a whole. Returns whether the
    /// snapshot can continue. It cannot if they are too many to mark, and it has already passed some of them.
    pub(crate) fn mark_collection(&mut self, name: &Key, collection: &Collection) -> bool {
        let cursor = |key: &Key| SnapshotCursor::CollectionKey(name.clone(), key.clone());
        if collection.item_count() > MARKED_ITEMS_MAX {
            // The snapshot can continue only if it has certainly sent nothing of this collection.
            let has_sent_no_key = self.sent_up_to < Some(cursor(&Key::new(b"")));
            // Leases travel either like keys or in the rounds of metadata, so neither may have begun.
            let has_sent_no_lease = self.leases.is_none() && self.parts.rounds == 0;
            return has_sent_no_key && has_sent_no_lease;
        }
        // These are all its keys, including the deleted ones that still have old revisions.
        let (after, first_revision) = (None, 0);
        collection.history_keys(after).for_each(|key| self.mark_changed(cursor(key), first_revision));
        collection.leases().for_each(|(id, _)| self.mark_lease(name, id));
        true
    }

    /// Hands the marks to `garbage`, which frees them a few at a time.
    pub(crate) fn discard(self, garbage: &mut Garbage) {
        garbage.add(self.changed.into_iter());
    }
}
