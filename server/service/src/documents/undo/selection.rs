//! The revisions and keys that a request asks to undo.

use core::fmt;
use core::ops::RangeInclusive;
use errors::Diagnostic;
use proto::v1;

const RANGES_MAX: usize = 1000;
/// A message names at most this many ranges.
const NAMED_MAX: usize = 5;

pub(super) struct Selection {
    /// At least one. They are in ascending order, and do not overlap.
    pub(super) ranges: Vec<RangeInclusive<u64>>,
    pub(super) prefix: String,
    /// Whether a revision may be only a part of its transaction.
    pub(super) accepts_partial: bool,
}

fn malformed(cause: impl Into<String>, fix: &str) -> Diagnostic {
    Diagnostic::new(errors::REQUEST_MALFORMED, "the revisions to undo are not valid", cause.into(), fix)
}

/// Such as "7" or "7..12".
pub(super) fn range_text(range: &RangeInclusive<u64>) -> String {
    let (first, last) = (range.start(), range.end());
    if first == last { first.to_string() } else { format!("{first}..{last}") }
}

impl Selection {
    pub(super) fn of(request: &v1::UndoRequest) -> Result<Selection, Diagnostic> {
        let v1::UndoRequest { revision, ranges, prefix, .. } = request;
        let accepts_partial = request.partial;
        if ranges.is_empty() && prefix.is_empty() {
            return Ok(Selection {
                ranges: vec![RangeInclusive::new(*revision, *revision)],
                prefix: String::new(),
                accepts_partial,
            });
        } else if ranges.is_empty() || *revision != 0 {
            let cause = "'ranges' and 'prefix' cannot be combined with 'revision'";
            return Err(malformed(cause, "name all revisions in 'ranges'"));
        } else if ranges.len() > RANGES_MAX {
            let cause = format!("there are {} ranges, and the limit is {RANGES_MAX}", ranges.len());
            return Err(malformed(cause, "undo them in several steps, starting with the last"));
        }
        let mut ranges: Vec<_> = ranges.iter().map(|range| range.first..=range.last).collect();
        ranges.sort_by_key(|range| *range.start());
        if let Some(reversed) = ranges.iter().find(|range| range.is_empty()) {
            let cause = format!("{} ends before it starts", range_text(reversed));
            return Err(malformed(cause, "name the older revision first"));
        } else if let Some(pair) = ranges.windows(2).find(|pair| pair[0].end() >= pair[1].start()) {
            let cause = format!("{} overlaps {}", range_text(&pair[0]), range_text(&pair[1]));
            return Err(malformed(cause, "name each revision once"));
        }
        Ok(Selection { ranges, prefix: prefix.clone(), accepts_partial })
    }

    pub(super) fn first(&self) -> u64 {
        self.ranges.first().map_or(0, |range| *range.start())
    }

    pub(super) fn last(&self) -> u64 {
        self.ranges.last().map_or(0, |range| *range.end())
    }

    /// The place of the range that has a revision.
    pub(super) fn place_of(&self, revision: u64) -> Option<usize> {
        let place = self.ranges.partition_point(|range| *range.end() < revision);
        self.ranges.get(place)?.contains(&revision).then_some(place)
    }

    pub(super) fn is_single(&self) -> bool {
        self.first() == self.last()
    }
}

/// Such as "revision 7" or "revisions 7..12,15".
impl fmt::Display for Selection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named: Vec<String> = self.ranges.iter().take(NAMED_MAX).map(range_text).collect();
        let noun = if self.is_single() { "revision" } else { "revisions" };
        write!(f, "{noun} {}{}", named.join(","), if self.ranges.len() > NAMED_MAX { ",…" } else { "" })
    }
}
