//! Scans a range of a collection's keys as they were at one revision, for range reads and counts.
//!
//! The keys are in a tree, and a *run* is the keys of one subtree. Its *summary* has its number of live keys
//! and its newest revision. So a scan passes a run in one step if all its keys are deleted, or if they only
//! have to be counted.
//!
//! The summaries still count the keys of a deferred deletion until its tombstones are stored.

use super::key_history::{Deletion, Histories};
use super::{Collection, KeyRange, KeyVersion, VersionRef};
use crate::key::Key;
use crate::packed_map::{Cursor, Direction, Passed, Summary};
use crate::record::Index;
use crate::usage::{Meter, Usage};
use ring::to_u64;

/// What one step of a scan has passed.
pub(super) enum Scanned<'a> {
    /// A key, with its version unless it was absent.
    Key(&'a Key, Option<VersionRef<'a>>),
    /// A run of keys, with the number of those that were present.
    Run(usize),
}

#[derive(Clone)]
pub(super) struct Scan<'a> {
    histories: &'a Histories,
    pub(super) cursor: Cursor<'a, KeyVersion<()>>,
    revision: Index,
    /// False if a deferred deletion may have taken keys of the range, which the summaries still count.
    has_exact_counts: bool,
}

impl<'a> Scan<'a> {
    /// Passes the next key, or a run with at most `run_keys_max` present keys. With 0, it skips only deleted
    /// keys.
    #[inline]
    pub(super) fn step(&mut self, direction: Direction, run_keys_max: usize) -> Option<Scanned<'a>> {
        let revision = self.revision;
        // A count that may be too high is reliable only if it is 0.
        let live_max = if self.has_exact_counts { run_keys_max } else { 0 };
        // A summary counts the last versions, so it says nothing about a subtree that has changed since.
        let can_skip = |summary: Summary| summary.newest <= revision && summary.live <= live_max;
        Some(match self.cursor.step(direction, &can_skip)? {
            Passed::Entry(stored) => {
                Scanned::Key(stored.key, self.histories.history(stored).live_at(revision))
            }
            Passed::Subtree(summary) => Scanned::Run(summary.live),
        })
    }

    /// Removes the first `len` stored keys, and returns a scan of them.
    pub(super) fn split_to(&mut self, len: usize) -> Scan<'a> {
        Scan { cursor: self.cursor.split_to(len), ..*self }
    }

    /// The number of present keys. Counting stops when they reach `keys_max`.
    pub(super) fn count(mut self, keys_max: usize) -> usize {
        let mut count = 0;
        while count < keys_max
            && let Some(scanned) = self.step(Direction::Ascending, usize::MAX)
        {
            count += match scanned {
                Scanned::Key(_, version) => usize::from(version.is_some()),
                Scanned::Run(keys) => keys,
            };
        }
        count
    }
}

impl Scan<'_> {
    /// Passes the next key, or a run whose summary is exact, and returns the number and the size of the
    /// present keys in it.
    fn measure_step(&mut self) -> Option<Usage> {
        let (revision, has_exact_counts) = (self.revision, self.has_exact_counts);
        let can_skip = |run: Summary| run.newest <= revision && (has_exact_counts || run.live == 0);
        Some(match self.cursor.step(Direction::Ascending, &can_skip)? {
            Passed::Entry(stored) => {
                let value = self.histories.history(stored).live_at(revision).and_then(VersionRef::value);
                value
                    .map(|value| Usage::of_key(stored.key, to_u64(value.as_bytes().len())))
                    .unwrap_or_default()
            }
            Passed::Subtree(summary) => Usage::of_summary(summary),
        })
    }
}

impl<'a> Meter<'a> for Scan<'a> {
    fn next_key(&mut self) -> Option<&'a Key> {
        self.cursor.first_key()
    }

    fn pass_key(&mut self) -> Usage {
        self.split_to(self.cursor.len().min(1)).measure_step().unwrap_or_default()
    }

    fn pass_before(&mut self, end: Option<&Key>, steps: &mut usize) -> Usage {
        let len = self.cursor.len_before(end);
        // This measures a copy, and then advances the scan only as far as the steps have sufficed.
        let (mut part, mut usage) = (self.clone().split_to(len), Usage::default());
        while let Some(passed) = part.measure_step() {
            usage.add(passed);
            *steps = steps.saturating_sub(1);
            if *steps == 0 {
                break;
            }
        }
        self.split_to(len - part.cursor.len());
        usage
    }
}

impl Collection {
    /// Measures a range as it was at a revision that is not compacted.
    pub fn meter<'a>(&'a self, span: &KeyRange, revision: Index) -> impl Meter<'a> + use<'a> {
        self.scan(span, revision)
    }

    /// Begins a scan of a range as it was at `revision`.
    pub(super) fn scan(&self, span: &KeyRange, revision: Index) -> Scan<'_> {
        let hides_keys =
            |deletion: &Deletion| deletion.tombstone.mod_revision <= revision && deletion.may_touch(span);
        let has_exact_counts = !self.histories.deletions.iter().any(hides_keys);
        Scan { histories: &self.histories, cursor: self.histories.cursor(span), revision, has_exact_counts }
    }

    /// The number of keys in a range whose last stored version has a value. A scan may have to visit each of
    /// them.
    pub(super) fn stored_keys(&self, span: &KeyRange) -> usize {
        let mut cursor = self.histories.cursor(span);
        let mut count = 0;
        while let Some(passed) = cursor.step(Direction::Ascending, &|_| true) {
            count += match passed {
                Passed::Entry(stored) => {
                    let (_, value) = stored.last();
                    usize::from(value.is_some())
                }
                Passed::Subtree(summary) => summary.live,
            };
        }
        count
    }

    /// The keys of a range with their versions at a revision that is not compacted. Some absent keys are
    /// included, with `None`, so that one call of `next` never has to pass many of them.
    pub fn versions_at<'a>(
        &'a self,
        span: &KeyRange,
        revision: Index,
    ) -> impl Iterator<Item = (&'a Key, Option<VersionRef<'a>>)> + use<'a> {
        self.versions_in_order(span, revision, false)
    }

    /// Like [`Collection::versions_at`], in either order.
    pub fn versions_in_order<'a>(
        &'a self,
        span: &KeyRange,
        revision: Index,
        is_reversed: bool,
    ) -> impl Iterator<Item = (&'a Key, Option<VersionRef<'a>>)> + use<'a> {
        let mut scan = self.scan(span, revision);
        core::iter::from_fn(move || {
            loop {
                if let Scanned::Key(key, version) = scan.step(Direction::of(is_reversed), 0)? {
                    return Some((key, version));
                }
            }
        })
    }

    /// The live versions of a range, without the runs of keys that were all last modified before `revision`.
    pub(super) fn modified_since<'a>(
        &'a self,
        span: &KeyRange,
        revision: Index,
    ) -> impl Iterator<Item = VersionRef<'a>> + use<'a> {
        let histories = &self.histories;
        let mut cursor = histories.cursor(span);
        // After a restore from a backup, all keys count as modified at `restored_at`, which their summaries
        // do not show.
        let can_skip = move |run: Summary| run.live == 0 || run.newest.max(histories.restored_at) < revision;
        core::iter::from_fn(move || cursor.step(Direction::Ascending, &can_skip)).filter_map(|passed| {
            match passed {
                Passed::Entry(stored) => histories.history(stored).live(),
                Passed::Subtree(_) => None,
            }
        })
    }

    /// The live keys of a range.
    pub(super) fn live_versions<'a>(
        &'a self,
        span: &KeyRange,
    ) -> impl Iterator<Item = (&'a Key, VersionRef<'a>)> + use<'a> {
        self.versions_at(span, Index::MAX).filter_map(|(key, version)| Some((key, version?)))
    }
}
