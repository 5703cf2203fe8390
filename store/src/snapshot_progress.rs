//! How far an outgoing snapshot has got. Writes update it, and [`crate::snapshot`] builds chunks from it.

use crate::key::Key;
use crate::record::Index;
use crate::snapshot_metadata::PartSender;
use std::collections::BTreeMap;

/// A snapshot that this replica is sending.
#[derive(Debug)]
pub(crate) struct OutgoingSnapshot {
    pub(crate) id: u64,
    /// Everything up to this position has been sent.
    pub(crate) sent_up_to: Option<SnapshotCursor>,
    /// Keys that changed after they were sent or were sent only in part, each with the first revision to send.
    pub(crate) changed: BTreeMap<SnapshotCursor, Index>,
    /// The number of the next chunk.
    pub(crate) next: u32,
    /// The size limit of the metadata in one chunk.
    pub(crate) metadata_bytes_max: usize,
    /// Whether large metadata may travel in parts.
    pub(crate) may_split: bool,
    pub(crate) parts: PartSender,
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
    /// Records that the entry at `index` changed a key, which must be sent again if it was sent already.
    pub(crate) fn mark_changed(&mut self, cursor: SnapshotCursor, index: Index) {
        if self.sent_up_to.as_ref().is_some_and(|g| cursor <= *g) {
            self.changed.entry(cursor).and_modify(|first| *first = index.min(*first)).or_insert(index);
        }
    }
}
