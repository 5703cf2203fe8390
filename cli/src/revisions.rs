//! Parses the ranges of revisions that `kvnode undo` takes, and builds the `undo` command that other commands
//! suggest after they have changed a collection.

use errors::text::shell_word;
use std::ops::RangeInclusive;

/// A longer list of revisions is named by its first and its last.
const LISTED_MAX: usize = 32;
/// The upper bound of a range that reaches up to the latest revision.
pub(crate) const OPEN_END: u64 = u64::MAX;

/// Parses "7", "7..12" or "7..".
pub(crate) fn parse_range(text: &str) -> Result<RangeInclusive<u64>, String> {
    let number = |text: &str| {
        text.trim().parse::<u64>().map_err(|_| "pass a revision such as 4711, or a range such as 4711..4720")
    };
    let range = match text.split_once("..") {
        None => number(text)?..=number(text)?,
        Some((first, "")) => number(first)?..=OPEN_END,
        Some((first, last)) => number(first)?..=number(last)?,
    };
    if range.is_empty() {
        return Err(format!("name the older revision first: {}..{}", range.end(), range.start()));
    }
    Ok(range)
}

/// Such as "7..12,15".
pub(crate) fn ranges_text(ranges: &[RangeInclusive<u64>]) -> String {
    let text = |range: &RangeInclusive<u64>| match (range.start(), range.end()) {
        (first, last) if first == last => first.to_string(),
        (first, last) => format!("{first}..{last}"),
    };
    ranges.iter().map(text).collect::<Vec<_>>().join(",")
}

/// Such as "revision 7" or "revisions 7..12,15".
pub(crate) fn ranges_phrase(ranges: &[RangeInclusive<u64>]) -> String {
    let is_single = matches!(ranges, [only] if only.start() == only.end());
    format!("{} {}", if is_single { "revision" } else { "revisions" }, ranges_text(ranges))
}

/// The undo of the revisions in which one command has changed the keys with a prefix.
pub(crate) struct UndoCommand<'a> {
    pub(crate) collection: &'a str,
    pub(crate) ranges: Vec<RangeInclusive<u64>>,
    pub(crate) prefix: &'a str,
}

impl<'a> UndoCommand<'a> {
    /// The undo of `revisions`, which are in ascending order, or `None` if there are none. A few revisions
    /// are listed one by one, and need no prefix. Many are named as one range, which also has the revisions
    /// of other clients, so `prefix` then limits the undo to the command's keys.
    pub(crate) fn new(collection: &'a str, prefix: &'a str, revisions: &[u64]) -> Option<UndoCommand<'a>> {
        let all = *revisions.first()?..=*revisions.last()?;
        Some(match revisions.len() {
            ..=LISTED_MAX => {
                UndoCommand { collection, ranges: revisions.iter().map(|r| *r..=*r).collect(), prefix: "" }
            }
            _ => UndoCommand { collection, ranges: vec![all], prefix },
        })
    }

    pub(crate) fn text(&self) -> String {
        let command =
            format!("kvnode undo {} --collection {}", ranges_text(&self.ranges), shell_word(self.collection));
        if self.prefix.is_empty() {
            command
        } else {
            format!("{command} --prefix={}", shell_word(self.prefix))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_of_revisions_becomes_a_range_that_is_limited_to_the_prefix() {
        let command = |revisions: &[u64]| UndoCommand::new("c", "-a/", revisions).map(|undo| undo.text());
        assert_eq!(command(&[]), None);
        assert_eq!(command(&[4, 9]).as_deref(), Some("kvnode undo 4,9 --collection c"));
        let many = Vec::from_iter(10..=50);
        assert_eq!(command(&many).as_deref(), Some("kvnode undo 10..50 --collection c --prefix=-a/"));
    }
}
