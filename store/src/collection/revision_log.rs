//! The keys that each revision of a collection has changed, in order.
//!
//! A *sub-revision* orders the changes within one revision. A *deferred* deletion is a large one whose tombstones are stored
//! after later revisions may have been written.
//!
//! It is a sorted list in chunks. Writes append to it, while snapshots and deferred deletions insert anywhere.
//!
//! Invariants:
//! 1. No chunk is empty.
//! 2. Exactly one change of a revision has the sub-revision 0.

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
    /// The revisions that begin in it.
    revisions: usize,
}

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

    /// The chunk and the position of the first change that is not before this one.
    fn locate(&self, change: &ChangedKey) -> (usize, usize) {
        // Watchers read near the end.
        let is_recent =
            self.chunks.back().is_some_and(|last| last.changes[0] <= *change) && self.last() >= Some(change);
        let at = if is_recent {
            self.chunks.len() - 1
        } else {
            self.chunks.partition_point(|chunk| chunk.changes.back() < Some(change))
        };
        (at, self.chunks.get(at).map_or(0, |chunk| chunk.changes.partition_point(|other| other < change)))
    }

    pub(super) fn iter_from(&self, first: &ChangedKey) -> impl Iterator<Item = &ChangedKey> + use<'_> {
        let (at, mut position) = self.locate(first);
        self.chunks.range(at..).flat_map(move |chunk| chunk.changes.range(core::mem::take(&mut position)..))
    }

    /// The changes of this and all later revisions.
    pub(super) fn since(&self, revision: Index) -> impl Iterator<Item = &ChangedKey> {
        self.iter_from(&ChangedKey::start_of(revision))
    }

    /// The number of changes of one revision.
    pub(super) fn count(&self, revision: Index) -> usize {
        let [start, end] =
            [revision, revision.saturating_add(1)].map(|r| self.locate(&ChangedKey::start_of(r)));
        self.chunks.range(start.0..end.0).map(|chunk| chunk.changes.len()).sum::<usize>() + end.1 - start.1
    }

    /// The revision that has this many before it.
    pub(super) fn nth_revision(&self, mut earlier: usize) -> Option<Index> {
        for chunk in &self.chunks {
            if earlier < chunk.revisions {
                return Some(
                    chunk.changes.iter().filter(|change| change.begins_revision()).nth(earlier)?.revision,
                );
            }
            earlier -= chunk.revisions;
        }
        None
    }

    /// Adds a change, unless it is there already.
    pub(super) fn insert(&mut self, change: ChangedKey) {
        // Writes append, which needs no search and leaves the earlier chunks full.
        let (at, position) = if self.last() < Some(&change) {
            if self.chunks.back().is_none_or(|last| last.changes.len() == CHUNK_LEN_MAX) {
                self.chunks.push_back(Chunk::default());
            }
            let at = self.chunks.len() - 1;
            (at, self.chunks[at].changes.len())
        } else {
            self.locate(&change)
        };
        let chunk = &mut self.chunks[at];
        if chunk.changes.get(position) == Some(&change) {
            return;
        } else if chunk.changes.len() == CHUNK_LEN_MAX {
            self.split(at);
            return self.insert(change);
        }
        chunk.revisions += usize::from(change.begins_revision());
        self.revisions += usize::from(change.begins_revision());
        self.len += 1;
        chunk.changes.insert(position, change);
    }

    /// Both halves get new buffers, because either may never grow again.
    fn split(&mut self, at: usize) {
        let mut changes = core::mem::take(&mut self.chunks[at].changes).into_iter();
        let mut half = || {
            let changes: VecDeque<_> = changes.by_ref().take(CHUNK_LEN_MAX / 2).collect();
            Chunk { revisions: changes.iter().filter(|change| change.begins_revision()).count(), changes }
        };
        self.chunks[at] = half();
        self.chunks.insert(at + 1, half());
    }

    pub(super) fn remove(&mut self, change: &ChangedKey) {
        let (at, position) = self.locate(change);
        if self.chunks.get(at).is_some_and(|chunk| chunk.changes[position] == *change) {
            self.remove_at(at, position);
        }
    }

    /// Removes the first change, if it is before this revision.
    pub(super) fn pop_before(&mut self, revision: Index) -> Option<ChangedKey> {
        if self.chunks.front()?.changes[0].revision < revision { self.remove_at(0, 0) } else { None }
    }

    fn remove_at(&mut self, at: usize, position: usize) -> Option<ChangedKey> {
        let chunk = &mut self.chunks[at];
        let change = chunk.changes.remove(position)?;
        chunk.revisions -= usize::from(change.begins_revision());
        self.revisions -= usize::from(change.begins_revision());
        self.len -= 1;
        if chunk.changes.is_empty() {
            self.chunks.remove(at);
        } else if self.len < chunk.changes.capacity() / 4 {
            chunk.changes.shrink_to_fit();
        }
        if self.chunks.len() < self.chunks.capacity() / 4 {
            self.chunks.shrink_to_fit();
        }
        Some(change)
    }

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
                prop_assert!(log.since(0).eq(&model) && log.iter_from(&change).eq(model.range(change..)));
                prop_assert_eq!(log.count(revision), model.iter().filter(|c| c.revision == revision).count());
                let revisions: Vec<_> = model.iter().filter(|c| c.sub_revision == 0).map(|c| c.revision).collect();
                prop_assert_eq!((log.len(), log.revision_count()), (model.len(), revisions.len()));
                prop_assert_eq!((0..).map_while(|n| log.nth_revision(n)).collect::<Vec<_>>(), revisions);
            }
        }
    }
}
