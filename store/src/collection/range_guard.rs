//! Detects at a transaction's commit that a range of keys has changed since the transaction read it.
//!
//! A client that lists or counts a range of a collection sends a [`RangeGuard`]
//! with its commit. The commit is applied only if [`Collection::is_unchanged`] holds for it.
//!
//! Tombstones cannot show that a key was deleted, because replicas free them at different times. The number
//! of keys can: if no key is newer than the read, each of them existed then, so the same number means the
//! same keys.
//!
//! For example, a transaction lists `a` and `b` at revision 10. If `b` is deleted, the range has one key
//! instead of two. If `c` is also created, it has two again, but `c` is newer than revision 10.
//!
//! The restore of a collection brings back no old modification revisions. All restored keys count as modified
//! by the restore (`records::admin`, invariant 3), so they are newer than any earlier read.
//!
//! Invariant: the result of the check depends only on the live keys.

use super::{Collection, KeyRange};
use crate::record::Index;
use serde::{Deserialize, Serialize};

/// A range of a collection, as a transaction has listed or counted it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeGuard {
    /// The range. If the read had a limit on the number of keys, the range ends at the last key that it
    /// returned.
    pub span: KeyRange,
    /// The number of its keys.
    pub keys: u64,
    /// The revision at which the range was listed. A transaction that has only counted the keys has none, and
    /// requires only the same number of keys.
    pub revision: Option<Index>,
}

impl Collection {
    /// Whether a range is as a transaction has read it.
    pub fn is_unchanged(&self, read: &RangeGuard) -> bool {
        let keys = usize::try_from(read.keys).unwrap_or(usize::MAX);
        // Counting one key more shows that the range has grown.
        if self.count_keys(&read.span, keys.saturating_add(1)) != keys {
            return false;
        }
        let Some(revision) = read.revision else { return true };
        let mut possibly_newer = self.modified_since(&read.span, revision.saturating_add(1));
        possibly_newer.all(|version| version.mod_revision <= revision)
    }

    /// The number of live keys in a range. Counting stops when they reach `keys_max`.
    pub(super) fn count_keys(&self, span: &KeyRange, keys_max: usize) -> usize {
        self.scan(span, Index::MAX).count(keys_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::AdminStep;
    use crate::collection::{Op, RangeEnd};
    use crate::testing::{TestLog, conclude_once, key, part, put_op, ticket, txn};
    use crate::transaction::access::Access;
    use crate::transaction::once::{CollectionDenial, CollectionPart, Guard};
    use crate::{Action, Command, CommandResult, Key, Value};
    use proptest::collection::vec;
    use proptest::prelude::*;

    fn name(number: u8) -> String {
        format!("k{number:03}")
    }

    fn span(from: u8, until: u8) -> KeyRange {
        KeyRange { from: key(&name(from)), until: RangeEnd::Before(key(&name(until))) }
    }

    fn keys(log: &TestLog, span: &KeyRange) -> Vec<(Key, Index)> {
        let collection = log.records.collections().get(&key("c"));
        collection.live_versions(span).map(|(key, version)| (key.clone(), version.mod_revision)).collect()
    }

    /// Whether a commit with this guard is applied.
    fn commits(log: &mut TestLog, read: RangeGuard) -> bool {
        let changed = CollectionDenial::Changed(vec![read.span.from.clone()]);
        let part =
            CollectionPart { guards: vec![Guard::Range(Box::new(read))], edit: None, ..part(Vec::new()) };
        let result = log.execute(conclude_once(ticket(log, log.index), "k", Access::Read, Some(part)));
        let CommandResult::Concluded(concluded) = result else { panic!("{result:?}") };
        concluded.collection.inspect_err(|denial| assert_eq!(*denial, changed)).is_ok()
    }

    fn apply(log: &mut TestLog, (kind, a, b): (u8, u8, u8)) {
        let delete = |span| txn(vec![Op::Delete { span, include_previous: false }]);
        match kind {
            0 => _ = log.execute(delete(span(a, b))),
            1 | 2 => _ = log.execute(delete(span(a, a + 1))),
            3 => _ = log.apply(&Command::Compact { collection: key("c"), first: u64::MAX }),
            4 => log.records.settle(&mut usize::from(b)),
            5 if b < 20 => {
                _ = log.execute(Action::Administer { collection: key("c"), step: AdminStep::Delete })
            }
            _ => _ = log.execute(txn(vec![put_op(&name(a), Value::int(1))])),
        }
    }

    proptest! {
        /// Large deletions are deferred here, and tombstones are stored and freed at random times.
        #[test]
        fn a_guard_holds_exactly_while_its_range_is_as_it_was_read(
            before in vec((0..9_u8, 0..200_u8, 0..200_u8), 0..8),
            after in vec((0..9_u8, 0..200_u8, 0..200_u8), 1..8),
            (from, len) in (0..150_u8, 0..100_u8),
        ) {
            let (mut log, span) = (TestLog::new(), span(from, from + len));
            log.execute(txn((0..200).step_by(2).map(|number| put_op(&name(number), Value::int(1))).collect()));
            before.into_iter().for_each(|step| apply(&mut log, step));
            let (read, revision) = (keys(&log, &span), log.records.collections().get(&key("c")).revision());
            let guard = |revision| RangeGuard { span: span.clone(), keys: ring::to_u64(read.len()), revision };
            for step in after {
                apply(&mut log, step);
                let now = keys(&log, &span);
                prop_assert_eq!(commits(&mut log, guard(Some(revision))), now == read);
                prop_assert_eq!(commits(&mut log, guard(None)), now.len() == read.len());
            }
        }
    }
}
