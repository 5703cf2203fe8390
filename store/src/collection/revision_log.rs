//! The keys that each revision of a collection has changed, in order. Watches read their events through this
//! log, and compaction uses it to find the keys that have old versions.
//!
//! The log is a sorted list in chunks, so that an insertion in the middle moves at most one chunk's changes.
//! Writes append. Two things insert anywhere: a snapshot that is being received, and a large deletion, whose
//! tombstones may be stored after later revisions were written.
//!
//! Invariants:
//! 1. No chunk is empty.
//! 2. Exactly one change of a revision has the sub-revision 0. Counting those changes therefore counts the
//!    revisions.

use crate::garbage::Garbage;
use crate::key::Key;
use crate::record::Index;
use std::collections::VecDeque;

const CHUNK_LEN_MAX: usize = if cfg!(test) { 4 } else { 256 };

/// One change of one key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ChangedKey {
    pub(super) revision: Index,
    pub(super) sub_revision: u32,
    pub(super) key: Key,
}

impl ChangedKey {
    /// The position before all changes of a revision.
    pub(super) fn start_of(revision: Index) -> ChangedKey {
        ChangedKey { revision, sub_revision: 0, key: Key::new(b"") }
    }

    fn begins_revision(&self) -> bool {
        self.sub_revision == 0
    }
}

#[derive(Clone, Debug, Default)]
struct Chunk {
    changes: VecDeque<ChangedKey>,
    /// The number of revisions that begin in it.
    revisions: usize,
}

/// Where a change is, or would be inserted. If `locate` passes the last change, `chunk` is the number of
/// chunks.
#[derive(Clone, Copy)]
struct Place {
    chunk: usize,
    offset: usize,
}

/// A sorted set of changes, with the number of changes (`len`) and of distinct revisions in it.
#[derive(Clone, Debug, Default)]
pub(super) struct RevisionLog {
    chunks: VecDeque<Chunk>,
    len: usize,
    revisions: usize,
}

impl RevisionLog {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn revision_count(&self) -> usize {
        self.revisions
    }

    pub(super) fn last(&self) -> Option<&ChangedKey> {
        self.chunks.back()?.changes.back()
    }

    /// The place of the first change that is not before this one.
    fn locate(&self, change: &ChangedKey) -> Place {
        // Watchers read near the end, so the last chunk is tried before the binary search.
        let is_in_last_chunk =
            self.chunks.back().is_some_and(|last| last.changes[0] <= *change) && self.last() >= Some(change);
        let chunk = if is_in_last_chunk {
            self.chunks.len() - 1
        } else {
            self.chunks.partition_point(|chunk| chunk.changes.back() < Some(change))
        };
        let offset = match self.chunks.get(chunk) {
            Some(found) => found.changes.partition_point(|other| other < change),
            None => 0,
        };
        Place { chunk, offset }
    }

    pub(super) fn iter_from(&self, first: &ChangedKey) -> impl Iterator<Item = &ChangedKey> + use<'_> {
        let Place { chunk: first_chunk, mut offset } = self.locate(first);
        // `take` leaves 0, so the offset applies only to the first chunk.
        self.chunks
            .range(first_chunk..)
            .flat_map(move |chunk| chunk.changes.range(core::mem::take(&mut offset)..))
    }

    /// The changes before this one, the latest first.
    pub(super) fn iter_before(&self, end: &ChangedKey) -> impl Iterator<Item = &ChangedKey> + use<'_> {
        let Place { chunk, offset } = self.locate(end);
        let last = self.chunks.get(chunk).into_iter().flat_map(move |last| last.changes.range(..offset));
        self.chunks.range(..chunk).flat_map(|chunk| &chunk.changes).chain(last).rev()
    }

    /// The changes of this and all later revisions.
    pub(super) fn since(&self, revision: Index) -> impl Iterator<Item = &ChangedKey> {
        self.iter_from(&ChangedKey::start_of(revision))
    }

    /// The number of changes of one revision.
    pub(super) fn count(&self, revision: Index) -> usize {
        let start = self.locate(&ChangedKey::start_of(revision));
        let end = self.locate(&ChangedKey::start_of(revision.saturating_add(1)));
        let whole_chunks: usize =
            self.chunks.range(start.chunk..end.chunk).map(|chunk| chunk.changes.len()).sum();
        whole_chunks + end.offset - start.offset
    }

    /// The revision that has `earlier` revisions before it in the log, so 0 gives the oldest.
    pub(super) fn nth_revision(&self, mut earlier: usize) -> Option<Index> {
        for chunk in &self.chunks {
            if earlier < chunk.revisions {
                let mut beginnings = chunk.changes.iter().filter(|change| change.begins_revision());
                return beginnings.nth(earlier).map(|change| change.revision);
            }
            earlier -= chunk.revisions;
        }
        None
    }

    /// Adds a change, unless it is there already.
    pub(super) fn insert(&mut self, change: ChangedKey) {
        // Writes append, which needs no search and leaves the earlier chunks full.
        let place = if self.last() < Some(&change) { self.make_room_at_end() } else { self.locate(&change) };
        let chunk = &mut self.chunks[place.chunk];
        if chunk.changes.get(place.offset) == Some(&change) {
            return;
        }
        if chunk.changes.len() == CHUNK_LEN_MAX {
            self.split(place.chunk);
            return self.insert(change);
        }
        chunk.revisions += usize::from(change.begins_revision());
        self.revisions += usize::from(change.begins_revision());
        self.len += 1;
        chunk.changes.insert(place.offset, change);
    }

    /// Returns the place after the last change, in a new chunk if the last one is full.
    fn make_room_at_end(&mut self) -> Place {
        if self.chunks.back().is_none_or(|last| last.changes.len() == CHUNK_LEN_MAX) {
            self.chunks.push_back(Chunk::default());
        }
        let chunk = self.chunks.len() - 1;
        Place { chunk, offset: self.chunks[chunk].changes.len() }
    }

    /// Splits the full chunk at `index`. Both halves get new buffers, because either may never grow again.
    fn split(&mut self, index: usize) {
        let mut changes = core::mem::take(&mut self.chunks[index].changes).into_iter();
        let mut next_half = || {
            let half: VecDeque<_> = changes.by_ref().take(CHUNK_LEN_MAX / 2).collect();
            let revisions = half.iter().filter(|change| change.begins_revision()).count();
            Chunk { changes: half, revisions }
        };
        self.chunks[index] = next_half();
        self.chunks.insert(index + 1, next_half());
    }

    pub(super) fn remove(&mut self, change: &ChangedKey) {
        let place = self.locate(change);
        if self.chunks.get(place.chunk).is_some_and(|chunk| chunk.changes[place.offset] == *change) {
            self.remove_at(place);
        }
    }

    /// Removes the first change, if it is before this revision.
    pub(super) fn pop_before(&mut self, revision: Index) -> Option<ChangedKey> {
        let first = &self.chunks.front()?.changes[0];
        if first.revision >= revision {
            return None;
        }
        self.remove_at(Place { chunk: 0, offset: 0 })
    }

    fn remove_at(&mut self, place: Place) -> Option<ChangedKey> {
        let chunk = &mut self.chunks[place.chunk];
        let change = chunk.changes.remove(place.offset)?;
        chunk.revisions -= usize::from(change.begins_revision());
        self.revisions -= usize::from(change.begins_revision());
        self.len -= 1;
        // Buffers shrink once the whole log would fill less than a quarter of them.
        if chunk.changes.is_empty() {
            self.chunks.remove(place.chunk);
        } else if self.len < chunk.changes.capacity() / 4 {
            chunk.changes.shrink_to_fit();
        }
        if self.chunks.len() < self.chunks.capacity() / 4 {
            self.chunks.shrink_to_fit();
        }
        Some(change)
    }

    /// Hands the chunks to `garbage`, which frees them a few at a time, so that a long log does not stall the
    /// event loop.
    pub(super) fn discard(self, garbage: &mut Garbage) {
        garbage.add_pieces(self.len, self.chunks.into_iter().map(|chunk| chunk.changes.len()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    proptest! {
        #[test]
        fn it_behaves_like_a_sorted_set(steps in proptest::collection::vec((0..6u8, 0..12u64, 0..5u32), 1..150)) {
            let (mut log, mut model) = (RevisionLog::default(), BTreeSet::new());
            for (kind, revision, sub_revision) in steps {
                let change = ChangedKey { revision, sub_revision, key: Key::new(b"k") };
                if kind == 0 {
                    log.remove(&change);
                    model.remove(&change);
                } else if kind == 1 {
                    let is_due = model.first().is_some_and(|first: &ChangedKey| first.revision < revision);
                    prop_assert_eq!(log.pop_before(revision), if is_due { model.pop_first() } else { None });
                } else {
                    log.insert(change.clone());
                    model.insert(change.clone());
                }
                prop_assert!(log.iter_before(&change).eq(model.range(..change.clone()).rev()));
                prop_assert!(log.since(0).eq(&model) && log.iter_from(&change).eq(model.range(change..)));
                prop_assert_eq!(log.count(revision), model.iter().filter(|c| c.revision == revision).count());
                let revisions: Vec<_> = model.iter().filter(|c| c.sub_revision == 0).map(|c| c.revision).collect();
                prop_assert_eq!((log.len(), log.revision_count()), (model.len(), revisions.len()));
                prop_assert_eq!((0..).map_while(|n| log.nth_revision(n)).collect::<Vec<_>>(), revisions);
            }
        }
    }
}
