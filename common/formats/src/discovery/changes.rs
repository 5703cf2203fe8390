//! Bounded records of when something has changed. They also cover what no longer exists, and a clone takes
//! constant time.
//!
//! Invariant: they may report a change that has not happened, but never miss one.

use core::hash::{BuildHasher, BuildHasherDefault};
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};
use std::collections::BTreeSet;
use std::hash::DefaultHasher;

/// Names with the same remainder of their hash share a revision.
const BUCKETS: u64 = 1 << 14;
/// The most changes that `RecentChanges` keeps.
const LOG_ENTRIES_MAX: usize = 1024;

/// The revision of the last change, by name.
#[derive(Clone, Debug)]
pub struct LastChanges {
    known_after: u64,
    by_bucket: RedBlackTreeMapSync<u64, u64>,
}

fn bucket(name: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(name) % BUCKETS
}

impl LastChanges {
    /// Anything may have changed up to `revision`.
    pub fn new(revision: u64) -> LastChanges {
        LastChanges { known_after: revision, by_bucket: RedBlackTreeMapSync::new_sync() }
    }

    /// The revision after which all changes are noted.
    pub fn known_after(&self) -> u64 {
        self.known_after
    }

    /// Notes a change at the latest revision.
    pub fn note(&mut self, name: &str, revision: u64) {
        if revision > self.of(name) {
            self.by_bucket.insert_mut(bucket(name), revision);
        }
    }

    /// A revision since which `name` has not changed.
    pub fn of(&self, name: &str) -> u64 {
        self.by_bucket.get(&bucket(name)).copied().unwrap_or(self.known_after)
    }
}

/// The names that have changed most recently.
#[derive(Clone, Debug)]
pub struct RecentChanges {
    known_after: u64,
    entries: RedBlackTreeSetSync<(u64, String)>,
}

impl RecentChanges {
    pub(super) fn new(revision: u64) -> RecentChanges {
        RecentChanges { known_after: revision, entries: RedBlackTreeSetSync::new_sync() }
    }

    pub(super) fn note(&mut self, name: &str, revision: u64) {
        self.entries.insert_mut((revision, name.to_owned()));
        if let Some(oldest) = self.entries.first().filter(|_| self.entries.size() > LOG_ENTRIES_MAX).cloned()
        {
            self.entries.remove_mut(&oldest);
            self.known_after = oldest.0;
        }
    }

    /// The names that have changed after `revision`. `None` if that is too long ago.
    pub fn after(&self, revision: u64) -> Option<BTreeSet<&str>> {
        let later = self.entries.range((revision + 1, String::new())..);
        (revision >= self.known_after).then(|| later.map(|(_, name)| name.as_str()).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_that_were_dropped_are_reported_as_unknown() {
        let mut recent = RecentChanges::new(1);
        (2..2000).for_each(|revision| recent.note(&revision.to_string(), revision));
        assert_eq!(recent.after(1997), Some(BTreeSet::from(["1998", "1999"])));
        assert_eq!((recent.after(975).unwrap().len(), recent.after(974)), (LOG_ENTRIES_MAX, None));
    }
}
