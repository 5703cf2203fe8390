//! What a transaction has read of a range, and the check that the range is still so.
//!
//! Tombstones cannot show that a key was deleted, because replicas free them at different times. The number of keys can: if no key
//! is newer than the read, each of them existed then, so the same number means the same keys.
//!
//! Invariant: the result of the check depends only on the live keys.

use super::{Collection, KeyRange};
use crate::record::Index;
use serde::{Deserialize, Serialize};

/// A range of a collection, as a transaction has listed or counted it. Needs feature level 7.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeGuard {
    /// The range. That of a listing with a limit ends at its last key.
    pub span: KeyRange,
    /// The number of its keys.
    pub keys: u64,
    /// The revision at which it was listed. A count has none, and holds whichever keys the range has.
    pub revision: Option<Index>,
}

impl Collection {
    /// Whether a range is as a transaction has read it.
    pub fn is_unchanged(&self, read: &RangeGuard) -> bool {
        let keys = usize::try_from(read.keys).unwrap_or(usize::MAX);
        self.count_keys(&read.span, keys.saturating_add(1)) == keys
            && read.revision.is_none_or(|revision| {
                let mut newer = self.modified_since(&read.span, revision.saturating_add(1));
                newer.all(|version| version.mod_revision <= revision)
            })
    }

    /// The number of live keys in a range. Counting stops when they reach `keys_max`.
    pub(super) fn count_keys(&self, span: &KeyRange, keys_max: usize) -> usize {
        self.scan(span, Index::MAX).count(keys_max)
    }
}
