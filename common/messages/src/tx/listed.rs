//! The ranges of plain keys that a transaction has listed or counted, and the scans that serve them.
//!
//! A listing returns the read point of each partition. The client carries those in its log, as the guard of
//! the range, and the commit asks each leader whether a key of the range has changed since.
//!
//! Invariant: a guard's read point is no later than any read of that partition on which the listing rests.
//!
//! Source: `docs/design/transactions.md`, "Listing plain keys".

use crate::tx::{Turn, TxLog};
use core::fmt;
use ring::{PartitionId, Partitions};
use serde::de::{Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::sync::Arc;
use store::TxId;
use store::collection::KeyRange;
use store::transaction::commit_id::ReadPoint;

/// The most ranges of plain keys in one transaction. The pages of one listing count as one.
pub const LISTED_RANGES_MAX: usize = 100;

/// A read point for each partition, in the order of their ids.
///
/// The partitions' versions are close to each other, so each is encoded as its difference from the one
/// before, usually in one to three bytes. The lowest bit says whether another recovery id follows.
/// For example, the versions 100 and 103 with the recovery id 0 are encoded as 200 and 6.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadPoints(Arc<[ReadPoint]>);

impl ReadPoints {
    /// Sorts the read points of some pages, and keeps the earliest of each partition.
    pub fn keep_earliest(points: &mut Vec<(PartitionId, ReadPoint)>) {
        points.sort_unstable_by_key(|(id, point)| (*id, point.recovery_id, point.version));
        points.dedup_by_key(|(id, _)| *id);
    }

    /// Takes the earliest point of each partition. The list ends before the first partition that has no
    /// point, so that the check of that partition fails.
    pub fn earliest(mut points: Vec<(PartitionId, ReadPoint)>) -> ReadPoints {
        ReadPoints::keep_earliest(&mut points);
        let without_gap = points.iter().enumerate().take_while(|(position, (id, _))| id.index() == *position);
        ReadPoints(without_gap.map(|(_, (_, point))| *point).collect())
    }

    /// The read point of one partition.
    pub fn get(&self, partition: PartitionId) -> Option<ReadPoint> {
        self.0.get(partition.index()).copied()
    }
}

const ORIGIN: ReadPoint = ReadPoint { recovery_id: 0, version: 0 };

impl Serialize for ReadPoints {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (mut numbers, mut last) = (Vec::with_capacity(self.0.len()), ORIGIN);
        for point in self.0.iter() {
            let has_other_id = point.recovery_id != last.recovery_id;
            numbers
                .push(2 * (i128::from(point.version) - i128::from(last.version)) + i128::from(has_other_id));
            if has_other_id {
                numbers.push(i128::from(point.recovery_id));
            }
            last = *point;
        }
        serializer.collect_seq(numbers)
    }
}

struct PointsVisitor;

impl<'de> Visitor<'de> for PointsVisitor {
    type Value = ReadPoints;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a read point for each partition")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut numbers: A) -> Result<ReadPoints, A::Error> {
        let unsigned = |number: Option<i128>| {
            number
                .and_then(|n| u64::try_from(n).ok())
                .ok_or_else(|| A::Error::custom("a read point is invalid"))
        };
        let (mut points, mut last) = (Vec::new(), ORIGIN);
        while let Some(number) = numbers.next_element::<i128>()? {
            if ring::to_u64(points.len()) >= u64::from(Partitions::COUNT_MAX) {
                return Err(A::Error::custom("there are more read points than partitions"));
            }
            last.version = unsigned(i128::from(last.version).checked_add(number >> 1))?;
            if number & 1 == 1 {
                last.recovery_id = unsigned(numbers.next_element()?)?;
            }
            points.push(last);
        }
        Ok(ReadPoints(points.into()))
    }
}

impl<'de> Deserialize<'de> for ReadPoints {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<ReadPoints, D::Error> {
        deserializer.deserialize_seq(PointsVisitor)
    }
}

/// The guard of a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedRange {
    /// The keys that the listing has asked for.
    pub asked: KeyRange,
    /// The part of `asked` that its pages have covered so far. Only these keys have to stay unchanged.
    pub passed: KeyRange,
    /// Where it has read.
    pub points: ReadPoints,
}

impl ListedRange {
    /// Its memory, which is also an upper bound of its usual encoded size.
    pub fn memory_bytes(&self) -> usize {
        self.asked.wire_bytes() + self.passed.wire_bytes() + size_of_val::<[ReadPoint]>(&self.points.0)
    }
}

/// Whether `outer` has every key of `inner`.
pub fn covers(outer: &KeyRange, inner: &KeyRange) -> bool {
    let reaches_end = outer.end().is_none_or(|limit| inner.end().is_some_and(|end| end <= limit));
    outer.from <= inner.from && reaches_end
}

/// Whether a key lies between two ranges.
fn are_apart(a: &KeyRange, b: &KeyRange) -> bool {
    a.end().is_some_and(|end| end < b.from) || b.end().is_some_and(|end| end < a.from)
}

impl TxLog {
    /// Adds the guard of a range. A further page only extends the guard of its listing, whose read points are
    /// earlier.
    pub fn record_range(&mut self, new: ListedRange) {
        // A listing reads the partitions at different times, so the reads are no longer those of one instant.
        self.has_consistent_reads = false;
        // An adjacent range that the old listing did not ask for gets its own guard. Under the old guard it
        // would be checked from earlier read points, when a retry had not yet reserved it.
        let is_continued =
            |old: &&mut ListedRange| covers(&old.asked, &new.passed) && !are_apart(&old.passed, &new.passed);
        let Some(old) = self.trailer.ranges.iter_mut().find(is_continued) else {
            return self.trailer.ranges.push(new);
        };
        // The union of the two passed ranges, within what was asked for. An end of `None` is unbounded.
        let mut both = old.asked.clone();
        both.start_at((&old.passed.from).min(&new.passed.from));
        if let (Some(old_end), Some(new_end)) = (old.passed.end(), new.passed.end()) {
            both.end_before(&old_end.max(new_end));
        }
        old.passed = both;
    }

    /// Whether the transaction has listed or counted plain keys.
    pub fn has_ranges(&self) -> bool {
        !self.trailer.ranges.is_empty()
    }

    /// The memory of the guards of its ranges.
    pub fn range_bytes(&self) -> usize {
        self.trailer.ranges.iter().map(ListedRange::memory_bytes).sum()
    }

    /// Where the transaction has read in a partition. A listing reads all of them.
    pub fn read_point(&self, partition: PartitionId) -> Option<ReadPoint> {
        let of_key = self.trailer.read_points.get(&partition).copied();
        of_key.or_else(|| self.trailer.ranges.first()?.points.get(partition))
    }
}

/// A range that a retried transaction reserves at every node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeReservation {
    /// The keys. The scans of one listing may each read only a part of them.
    pub span: KeyRange,
    /// The transaction's turn, which has begun.
    pub turn: Turn,
}

/// Asks whether the ranges of a transaction are unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeCheck {
    /// The guards.
    pub ranges: Vec<ListedRange>,
    /// The id under which the transaction holds locks. Its own write intents are no changes.
    pub tx: Option<TxId>,
    /// Its age. It waits for the write intents of younger transactions, and conflicts with those of the
    /// others.
    pub started_us: u64,
}

/// What a scan of the current plain keys does for a transaction, or for a watch of whole transactions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScanRole {
    /// It lists or counts, and its page has the read points. A retried transaction also reserves the range.
    Listing(Option<Arc<RangeReservation>>),
    /// It reads no keys. Its page has at least one key if a range has changed, or may have.
    Check(Arc<RangeCheck>),
    /// It reads no keys. Its page has the ends of the logs. Only a sweep serves it.
    Ends,
}

impl ScanRole {
    /// The approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        let of_range = |range: &ListedRange| {
            range.asked.wire_bytes() + range.passed.wire_bytes() + 3 * range.points.0.len()
        };
        match self {
            ScanRole::Listing(reservation) => reservation.as_ref().map_or(0, |own| own.span.wire_bytes()),
            ScanRole::Check(check) => check.ranges.iter().map(of_range).sum(),
            ScanRole::Ends => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use store::Key;
    use store::collection::RangeEnd;

    fn point(recovery_id: u64, version: u64) -> ReadPoint {
        ReadPoint { recovery_id, version }
    }

    #[test]
    fn read_points_take_few_bytes_and_keep_their_extremes() {
        let usual = ReadPoints((0..1024).map(|n| point(0, (1 << 44) + n * 37 % 2000)).collect());
        let extreme = ReadPoints([point(0, u64::MAX), point(u64::MAX, 0), point(0, u64::MAX)].into());
        assert!(postcard::to_vec(&usual).unwrap().len() < 2100);
        for points in [usual, extreme] {
            assert_eq!(postcard::from_bytes(&postcard::to_vec(&points).unwrap()), Ok(points));
        }
        assert!(postcard::from_bytes::<ReadPoints>(&[1, 3]).is_err(), "a version below zero");
    }

    #[test]
    fn a_guard_has_the_earliest_point_of_each_partition_and_none_after_a_gap() {
        let read = [(1, 9), (0, 5), (1, 7), (3, 2)].map(|(id, version)| (PartitionId(id), point(0, version)));
        assert_eq!(ReadPoints::earliest(read.into()), ReadPoints([point(0, 5), point(0, 7)].into()));
    }

    #[test]
    fn only_the_pages_of_one_listing_share_a_guard() {
        let span = |from: &str, end: &str| KeyRange {
            from: Key::new(from.as_bytes()),
            until: RangeEnd::Before(Key::new(end.as_bytes())),
        };
        let mut log = TxLog::default();
        let pages = [
            (span("a", "k"), span("e", "k")),
            (span("a", "e"), span("c", "e")),
            (span("a", "b"), span("a", "b")),
            (span("k", "m"), span("k", "m")),
            (span("d", "f"), span("d", "f")),
        ];
        for (version, (asked, passed)) in (1..).zip(pages) {
            log.record_range(ListedRange { asked, passed, points: ReadPoints([point(0, version)].into()) });
        }
        let guards: Vec<_> =
            log.trailer.ranges.iter().map(|r| (r.passed.clone(), r.points.0[0].version)).collect();
        assert_eq!(guards, [(span("c", "k"), 1), (span("a", "b"), 3), (span("k", "m"), 4)]);
    }
}
