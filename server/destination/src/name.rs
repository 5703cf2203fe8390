//! The names of the files in a destination.

use core::fmt;
use jiff::Timestamp;
use ring::RingId;

/// The start of every name.
pub(crate) const PREFIX: &str = "kvnode-";

/// The name of a scheduled backup, such as `kvnode-r-3f9a6c01d27be845-0000000042-20261226T030002Z.backup.age`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackupName {
    /// The ring that it holds.
    pub ring: RingId,
    /// It rises with each attempt of that ring.
    pub sequence: u64,
    /// The Unix time of its instant, by the clock of the node that took it.
    pub time_s: u64,
    /// Whether it is in the `age` format.
    pub is_encrypted: bool,
}

/// The ring, the word after it and the rest of a name.
fn split(text: &str) -> Option<(RingId, &str, &str)> {
    let mut parts = text.strip_prefix(PREFIX)?.split(['-', '.']).skip(1);
    Some((RingId(u64::from_str_radix(parts.next()?, 16).ok()?), parts.next()?, parts.next()?))
}

fn parse_time(text: &str) -> Option<u64> {
    text.parse::<Timestamp>().ok()?.as_second().try_into().ok()
}

/// The time and the extension.
fn ending(time_s: u64, is_encrypted: bool) -> String {
    let time = i64::try_from(time_s).ok().and_then(|s| Timestamp::from_second(s).ok());
    let suffix = if is_encrypted { ".age" } else { "" };
    format!("{}.backup{suffix}", time.unwrap_or_default().strftime("%Y%m%dT%H%M%SZ"))
}

impl BackupName {
    /// Accepts only the exact spelling, so that a renamed copy is never taken for a file that may be deleted.
    pub fn parse(text: &str) -> Option<BackupName> {
        let ((ring, sequence, time), is_encrypted) = (split(text)?, text.ends_with(".age"));
        let name =
            BackupName { ring, sequence: sequence.parse().ok()?, time_s: parse_time(time)?, is_encrypted };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for BackupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}-{:010}-{}",
            ring_prefix(self.ring),
            self.sequence,
            ending(self.time_s, self.is_encrypted)
        )
    }
}

/// The name of a backup that a command has written, such as `kvnode-r-3f9a6c01d27be845-manual-20261226T030002Z.backup.age`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ManualName {
    pub(crate) ring: RingId,
    pub(crate) time_s: u64,
    pub(crate) is_encrypted: bool,
}

impl ManualName {
    pub(crate) fn parse(text: &str) -> Option<ManualName> {
        let (ring, _, time) = split(text).filter(|(_, word, _)| *word == "manual")?;
        let name = ManualName { ring, time_s: parse_time(time)?, is_encrypted: text.ends_with(".age") };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for ManualName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-manual-{}", ring_prefix(self.ring), ending(self.time_s, self.is_encrypted))
    }
}

/// An empty file that says from which sequence number on the backups are of two copies of a ring, or of one again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ForkMark {
    pub(crate) sequence: u64,
    pub(crate) is_start: bool,
}

impl ForkMark {
    pub(crate) fn parse(text: &str) -> Option<(RingId, ForkMark)> {
        let (ring, sequence, word) = split(text)?;
        let mark = ForkMark { sequence: sequence.parse().ok()?, is_start: word == "forked" };
        (mark.name(ring) == text).then_some((ring, mark))
    }

    pub(crate) fn name(self, ring: RingId) -> String {
        format!(
            "{}-{:010}.{}",
            ring_prefix(ring),
            self.sequence,
            if self.is_start { "forked" } else { "resumed" }
        )
    }
}

/// The start of the names of a ring's files.
pub(crate) fn ring_prefix(ring: RingId) -> String {
    format!("{PREFIX}r-{:016x}", ring.0)
}

/// The empty file by which the nodes of a ring tell that they see the same destination.
pub fn marker(ring: RingId) -> String {
    format!("{}.marker", ring_prefix(ring))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_spelling_of_names_does_not_change() {
        let text = "kvnode-r-00000000000000ab-0000000042-20270101T000001Z.backup.age";
        let name = BackupName { ring: RingId(0xab), sequence: 42, time_s: 1_798_761_601, is_encrypted: true };
        assert_eq!(BackupName::parse(text), Some(name));
        assert_eq!(marker(name.ring), "kvnode-r-00000000000000ab.marker");
        let manual = ManualName { ring: name.ring, time_s: name.time_s, is_encrypted: true };
        assert_eq!(ManualName::parse(&text.replace("0000000042", "manual")), Some(manual));
        for (word, is_start) in [("forked", true), ("resumed", false)] {
            let mark = ForkMark::parse(&format!("kvnode-r-00000000000000ab-0000000042.{word}"));
            assert_eq!(mark, Some((name.ring, ForkMark { sequence: 42, is_start })));
        }
        assert_eq!(crate::storage::receipt(text), format!("{text}.verified"));
        for other in
            [manual.to_string(), format!("{text}.keep"), text.replace("0042", "42"), marker(name.ring)]
        {
            assert_eq!(BackupName::parse(&other), None, "{other}");
        }
    }
}
