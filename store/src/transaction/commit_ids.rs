//! A table of commit IDs, each with its outcome.
//!
//! A client chooses an ID for each commit, so that a partition recognises a repeated request and gives it the
//! same outcome.
//!
//! Invariant: IDs are forgotten in the order in which they were recorded, and forgetting visits no other ID.

use super::CommitId;
use crate::record::Index;
use std::collections::{BTreeMap, VecDeque};

/// The IDs that a partition has not forgotten yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CommitIds {
    /// The version of the entry that recorded each ID, and whether its commit was applied.
    by_id: BTreeMap<CommitId, (Index, bool)>,
    /// The same IDs, oldest first, each after the version that recorded it.
    by_age: VecDeque<(Index, CommitId)>,
}

/// What a table knows about a commit ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IdStatus {
    /// Its commit was applied.
    Committed,
    /// Its commit was not applied, and must not be.
    Denied,
    /// It was never recorded, or it is forgotten.
    Missing,
}

impl CommitIds {
    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(crate) fn status(&self, id: &CommitId) -> IdStatus {
        match self.by_id.get(id) {
            Some((_, true)) => IdStatus::Committed,
            Some((_, false)) => IdStatus::Denied,
            None => IdStatus::Missing,
        }
    }

    /// Records an outcome, unless the ID has one. Returns whether the outcome that counts is a commit.
    pub(crate) fn record(&mut self, version: Index, id: CommitId, is_committed: bool) -> bool {
        let (_, was_committed) = self.by_id.entry(id).or_insert_with(|| {
            self.by_age.push_back((version, id));
            (version, is_committed)
        });
        *was_committed
    }

    /// The IDs from `first` on, in ascending order. Each has the version that recorded it, and whether its
    /// commit was applied.
    pub(crate) fn iter_from(&self, first: CommitId) -> impl Iterator<Item = (CommitId, (Index, bool))> {
        self.by_id.range(first..).map(|(id, outcome)| (*id, *outcome))
    }

    /// The version that recorded the newest ID.
    pub(crate) fn newest(&self) -> Option<Index> {
        self.by_age.back().map(|(version, _)| *version)
    }

    /// The number of IDs that were recorded up to a version.
    pub(crate) fn count_up_to(&self, up_to: Index) -> usize {
        self.by_age.partition_point(|(version, _)| *version <= up_to)
    }

    /// The version that recorded the ID at this position, where the oldest ID has position 0.
    pub(crate) fn recorded_at(&self, position: usize) -> Option<Index> {
        self.by_age.get(position).map(|(version, _)| *version)
    }

    /// Forgets this many of the oldest IDs. Returns the version that recorded the last of them.
    pub(crate) fn forget_oldest(&mut self, count: usize) -> Option<Index> {
        let mut last = None;
        for (version, id) in self.by_age.drain(..count.min(self.by_age.len())) {
            self.by_id.remove(&id);
            last = Some(version);
        }
        if self.by_age.capacity() > 4 * self.by_age.len() {
            self.by_age.shrink_to(2 * self.by_age.len());
        }
        last
    }
}

impl FromIterator<(CommitId, (Index, bool))> for CommitIds {
    fn from_iter<T: IntoIterator<Item = (CommitId, (Index, bool))>>(ids: T) -> CommitIds {
        let by_id = BTreeMap::from_iter(ids);
        let mut by_age: Vec<_> = by_id.iter().map(|(id, (version, _))| (*version, *id)).collect();
        // A log entry records at most one ID, so this restores the order in which they were recorded.
        by_age.sort_unstable();
        CommitIds { by_id, by_age: by_age.into() }
    }
}
