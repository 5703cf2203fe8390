//! Which ring came after which. A *line* is a succession of rings, each of which began with the data of the
//! one before, by a promotion or a restore. A *tenure* is the period in which one ring serves the line. A
//! ring writes empty files, its *marks*, into its destination where each of its tenures begins, and where a
//! demotion ends one.
//!
//! For example, the ring A is demoted, its standby B is promoted, and later they swap back. The first tenure
//! of a line needs no mark of its beginning, so the files of earlier releases count as first tenures.
//!
//! | destination | marks |
//! |---|---|
//! | of A | the end of A's first tenure, and the beginning of its second, after B |
//! | of B | the beginning of B's tenure, after A, and its end |
//!
//! Invariants:
//! 1. A tenure begins later than the one that it continues, whatever the clocks say.
//! 2. A ring marks the beginning of a tenure before its first scheduled backup in it, and no mark is deleted.
//! 3. A ring that has gone on serving after its successor began still counts among the `heads`, unless it was
//!    demoted in favour of that successor.
//!
//! Source: `docs/design/standby.md`, "Lines".

#[cfg(test)]
mod tests;

use crate::name::{BackupName, DeltaName, tag};
use crate::sign_of_life::SignOfLife;
use crate::storage::Storage;
use crate::stored_backup::StoredBackup;
use core::fmt;
use errors::Diagnostic;
use ring::RingId;
use std::collections::BTreeSet;

/// The listing of the full backups includes the marks, and they can also be listed alone.
const PREFIX: &str = "kvnode-line-";

/// A period in which one ring serves a line. Tenures are ordered by their beginnings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tenure {
    /// About the Unix time at which it began, or 0 for the first of a line.
    pub since_ms: u64,
    /// The ring.
    pub ring: RingId,
    /// Its backups have at least this sequence number.
    pub sequence: u64,
    /// The ring with whose data it began.
    pub predecessor: RingId,
    /// The earliest ring of the line that was known then. It connects tenures between which one has saved
    /// elsewhere.
    pub origin: RingId,
}

impl Tenure {
    /// The tenure of a ring that continues no other.
    pub fn first(ring: RingId) -> Tenure {
        Tenure { since_ms: 0, ring, sequence: 0, predecessor: ring, origin: ring }
    }

    /// The tenure in which `ring` continues this one, from about `since_ms` and the backup `sequence` on.
    pub fn next(self, ring: RingId, since_ms: u64, sequence: u64) -> Tenure {
        let since_ms = since_ms.max(self.since_ms.saturating_add(1));
        Tenure { since_ms, ring, sequence, predecessor: self.ring, origin: self.origin }
    }

    /// The inverse of `to_string`, which is the name of its mark.
    pub fn parse(text: &str) -> Option<Tenure> {
        let parts: Vec<&str> = text.strip_prefix(PREFIX)?.strip_suffix(".began")?.split('-').collect();
        let ["r", ring, since_ms, sequence, "after", "r", predecessor, "of", "r", origin] = parts[..] else {
            return None;
        };
        let tenure = Tenure {
            since_ms: since_ms.parse().ok()?,
            ring: ring.parse().ok()?,
            sequence: sequence.parse().ok()?,
            predecessor: predecessor.parse().ok()?,
            origin: origin.parse().ok()?,
        };
        (tenure.to_string() == text).then_some(tenure)
    }

    /// Marks its beginning, unless it is the first of its line. It may be repeated.
    pub fn mark_beginning(self, storage: &dyn Storage) -> Result<(), Diagnostic> {
        let name = self.to_string();
        if self.since_ms == 0 || storage.read(&name).is_ok() { Ok(()) } else { storage.touch(&name) }
    }

    /// Marks that the file `last` has all its writes, and that no more will follow. `successor` has caused
    /// that, if any tenure has.
    pub fn mark_end(
        self,
        storage: &dyn Storage,
        last: &str,
        successor: Option<Tenure>,
    ) -> Result<(), Diagnostic> {
        self.mark_beginning(storage)?;
        storage.touch(&self.end_name(last, successor))
    }

    fn end_prefix(self) -> String {
        format!("{PREFIX}{}-{}-", self.ring, self.since_ms)
    }

    fn end_prefix_with(self, last: &str) -> String {
        format!("{}{:08x}-", self.end_prefix(), tag(&last))
    }

    fn end_name(self, last: &str, successor: Option<Tenure>) -> String {
        format!("{}{}.ended", self.end_prefix_with(last), successor.map_or(0, |successor| successor.since_ms))
    }
}

impl fmt::Display for Tenure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Tenure { since_ms, ring, sequence, predecessor, origin } = self;
        write!(f, "{PREFIX}{ring}-{since_ms}-{sequence:010}-after-{predecessor}-of-{origin}.began")
    }
}

/// The marks of one or more destinations.
#[derive(Clone, Debug, Default)]
pub struct Lines {
    tenures: BTreeSet<Tenure>,
    /// The names of the marks of ends.
    ends: BTreeSet<String>,
}

impl Lines {
    /// Lists only the marks.
    pub fn read(storage: &dyn Storage) -> Result<Lines, Diagnostic> {
        Ok(Lines::of(storage.list(PREFIX)?.keys()))
    }

    pub(crate) fn of<'a>(names: impl Iterator<Item = &'a String>) -> Lines {
        let mut lines = Lines::default();
        for name in names.filter(|name| name.starts_with(PREFIX)) {
            lines.tenures.extend(Tenure::parse(name));
            lines.ends.extend(name.ends_with(".ended").then(|| name.clone()));
        }
        lines
    }

    /// Adds the marks of another destination.
    pub fn merged(mut self, other: &Lines) -> Lines {
        self.tenures.extend(&other.tenures);
        self.ends.extend(other.ends.iter().cloned());
        self
    }

    /// Adds a tenure that may not be marked.
    pub fn with(mut self, tenure: Tenure) -> Lines {
        self.tenures.insert(tenure);
        self
    }

    /// The last tenure of a ring.
    pub fn latest(&self, ring: RingId) -> Tenure {
        self.tenures.iter().rfind(|tenure| tenure.ring == ring).copied().unwrap_or(Tenure::first(ring))
    }

    /// The rings of the same line as `ring`, including itself.
    pub fn related(&self, ring: RingId) -> BTreeSet<RingId> {
        let mut related = BTreeSet::from([ring]);
        loop {
            let before = related.len();
            for tenure in &self.tenures {
                let rings = [tenure.ring, tenure.predecessor, tenure.origin];
                if rings.iter().any(|ring| related.contains(ring)) {
                    related.extend(rings);
                }
            }
            if related.len() == before {
                return related;
            }
        }
    }

    /// The tenures of the same line that began after one, with the oldest first.
    pub fn after(&self, tenure: Tenure) -> impl DoubleEndedIterator<Item = Tenure> {
        let related = self.related(tenure.ring);
        self.tenures.iter().copied().filter(move |other| *other > tenure && related.contains(&other.ring))
    }

    /// The last tenure of a ring's line, if that is another ring's.
    pub fn successor(&self, ring: RingId) -> Option<Tenure> {
        self.after(self.latest(ring)).next_back()
    }

    /// The tenure in which a *point*, which is a full backup or a delta, was saved. A manual backup has no
    /// sequence number, so its time decides.
    pub fn tenure_of(&self, point: &StoredBackup) -> Tenure {
        let of_base = BackupName::parse(&point.name).map(|name| name.sequence);
        let sequence = of_base.or(DeltaName::parse(&point.name).map(|name| name.sequence));
        let has_begun = |tenure: &Tenure| match sequence {
            Some(sequence) => tenure.sequence <= sequence,
            None => tenure.since_ms <= point.latest_time_ms,
        };
        let found = self.tenures.iter().rfind(|tenure| tenure.ring == point.ring && has_begun(tenure));
        found.copied().unwrap_or(Tenure::first(point.ring))
    }

    /// The earliest ring of a ring's line.
    pub fn origin(&self, ring: RingId) -> RingId {
        let related = self.related(ring);
        self.tenures.iter().find(|tenure| related.contains(&tenure.ring)).map_or(ring, |tenure| tenure.origin)
    }

    /// Whether a demotion has ended a tenure.
    pub fn has_ended(&self, tenure: Tenure) -> bool {
        let prefix = tenure.end_prefix();
        self.ends.iter().any(|name| name.starts_with(&prefix))
    }

    /// Whether a point has the last writes of its tenure.
    pub fn ends_with(&self, point: &StoredBackup) -> bool {
        let prefix = self.tenure_of(point).end_prefix_with(&point.name);
        self.ends.iter().any(|name| name.starts_with(&prefix))
    }

    /// Whether an operator has ended a tenure in favour of `later`, or of one before that. The mark of an end
    /// has the successor's `since_ms`, or 0 if there was none.
    fn has_yielded(&self, tenure: Tenure, later: Tenure) -> bool {
        let prefix = tenure.end_prefix();
        let since_ms =
            |name: &String| name.strip_prefix(&prefix)?.split(['-', '.']).nth(1)?.parse::<u64>().ok();
        self.ends.iter().filter_map(since_ms).any(|since_ms| (1..=later.since_ms).contains(&since_ms))
    }

    /// The newest of some points of one ring, which are in order.
    ///
    /// A base that was being written during a demotion may be listed after the delta that has the last
    /// writes.
    pub fn newest<'a>(&self, of_ring: &[&'a StoredBackup]) -> Option<&'a StoredBackup> {
        let last = *of_ring.last()?;
        let tenure = self.tenure_of(last);
        if !self.has_ended(tenure) || last.is_forked {
            return Some(last);
        }
        let mut of_tenure = of_ring.iter().rev().take_while(|point| self.tenure_of(point) == tenure);
        Some(of_tenure.find(|point| self.ends_with(point)).unwrap_or(&last))
    }

    /// The newest point of each ring that no other has replaced, with the newest first. `points` are by ring
    /// and in order.
    ///
    /// `active_ms` gives the last time at which the ring of a point is known to have served.
    pub fn heads<'a>(
        &self,
        points: impl Iterator<Item = &'a StoredBackup>,
        active_ms: impl Fn(&StoredBackup) -> u64,
    ) -> Vec<&'a StoredBackup> {
        let points = Vec::from_iter(points);
        let newest = points.chunk_by(|a, b| a.ring == b.ring).filter_map(|of_ring| self.newest(of_ring));
        let newest: Vec<_> = newest.map(|point| (point, self.tenure_of(point))).collect();
        let is_replaced = |point: &StoredBackup, tenure: Tenure| {
            let related = self.related(point.ring);
            let last =
                newest.iter().map(|(_, other)| *other).filter(|other| related.contains(&other.ring)).max();
            last.is_some_and(|last| {
                last.since_ms > tenure.since_ms
                    && (self.has_yielded(tenure, last) || active_ms(point) <= last.since_ms)
            })
        };
        let heads = newest.iter().filter(|(point, tenure)| !is_replaced(point, *tenure));
        let mut heads: Vec<_> = heads.map(|(point, _)| *point).collect();
        heads.sort_by_key(|point| core::cmp::Reverse(point.time_s));
        heads
    }

    /// A tenure after `head` that has no backup yet, and began with data that is not among `points`.
    pub fn continued_elsewhere(&self, head: &StoredBackup, points: &[StoredBackup]) -> Option<Tenure> {
        let is_here = |ring: RingId| points.iter().any(|point| point.ring == ring);
        self.after(self.tenure_of(head)).rfind(|tenure| !is_here(tenure.predecessor))
    }
}

/// The last Unix time at which the ring of its newest point is known to have served.
pub fn active_ms(storage: &dyn Storage, newest: &StoredBackup) -> u64 {
    let alive_ms = SignOfLife::read(storage, newest.ring).map_or(0, |sign| sign.time_ms);
    alive_ms.max(newest.time_s.saturating_mul(1000))
}
