//! The names of the files in a destination.

use core::fmt;
use jiff::Timestamp;
use ring::RingId;
use sha2::{Digest, Sha256};

/// The start of every name but those of deltas.
pub(crate) const PREFIX: &str = "kvnode-";
/// A prefix of their own keeps the many deltas out of a listing of the full backups.
const DELTA_PREFIX: &str = "delta-";

/// The name of a scheduled backup, such as
/// `kvnode-r-3f9a6c01d27be845-0000000042-20261226T030002Z.backup.age`.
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

/// The name of a backup that a command has written, such as
/// `kvnode-r-3f9a6c01d27be845-manual-20261226T030002Z.backup.age`.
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

/// The name of a delta, such as
/// `delta-r-3f9a6c01d27be845-0000000042-00017-3-42-20261226T030252.250Z-81920-5c1e07aa.delta.age`.
///
/// It has all that a listing, the choice of a point and the retention need, so these read no file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DeltaName {
    pub(crate) ring: RingId,
    /// The sequence number of its base.
    pub(crate) sequence: u64,
    /// Its place in the chain, from 1.
    pub(crate) number: u32,
    /// It rises whenever another node begins to write the ring's deltas.
    pub(crate) term: u64,
    /// The sequence number of the ring's latest attempt at a full backup.
    pub(crate) attempt: u64,
    pub(crate) time_ms: u64,
    /// The size of the whole ring, in any unit that stays the same.
    pub(crate) ring_size: u64,
    /// The [`tag`] of the link before it.
    pub(crate) parent: u32,
    pub(crate) is_encrypted: bool,
}

/// A short hash of a link's name, which tells the links with the same number apart. It only selects a file,
/// whose SHA-256 is then checked.
pub(crate) fn tag(name: &impl fmt::Display) -> u32 {
    let [a, b, c, d, ..]: [u8; 32] = Sha256::digest(name.to_string()).into();
    u32::from_be_bytes([a, b, c, d])
}

/// Whether a file is named like a delta.
pub fn is_delta(text: &str) -> bool {
    DeltaName::parse(text).is_some()
}

/// The start of the names of a ring's deltas.
pub(crate) fn delta_prefix(ring: RingId) -> String {
    format!("{DELTA_PREFIX}r-{:016x}-", ring.0)
}

impl DeltaName {
    pub(crate) fn parse(text: &str) -> Option<DeltaName> {
        let mut parts = text.strip_prefix(DELTA_PREFIX)?.split('-').skip(1);
        let name = DeltaName {
            ring: RingId(u64::from_str_radix(parts.next()?, 16).ok()?),
            sequence: parts.next()?.parse().ok()?,
            number: parts.next()?.parse().ok()?,
            term: parts.next()?.parse().ok()?,
            attempt: parts.next()?.parse().ok()?,
            time_ms: parts.next()?.parse::<Timestamp>().ok()?.as_millisecond().try_into().ok()?,
            ring_size: parts.next()?.parse().ok()?,
            parent: u32::from_str_radix(parts.next()?.split_once('.')?.0, 16).ok()?,
            is_encrypted: text.ends_with(".age"),
        };
        ((1..=backup::DELTAS_MAX).contains(&name.number) && name.to_string() == text).then_some(name)
    }

    pub(crate) fn time_s(&self) -> u64 {
        self.time_ms / 1000
    }
}

impl fmt::Display for DeltaName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let DeltaName { ring, sequence, number, term, attempt, ring_size, parent, .. } = *self;
        let time = i64::try_from(self.time_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
        write!(
            f,
            "{}{sequence:010}-{number:05}-{term}-{attempt}-{}-{ring_size}-{parent:08x}.delta{}",
            delta_prefix(ring),
            time.unwrap_or_default().strftime("%Y%m%dT%H%M%S%.3fZ"),
            if self.is_encrypted { ".age" } else { "" }
        )
    }
}

/// An empty file that says by how much the ring shrank during the chain of a base.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LossMark {
    pub(crate) sequence: u64,
    /// In the unit of [`DeltaName::ring_size`].
    pub(crate) lost: u64,
}

impl LossMark {
    pub(crate) fn parse(text: &str) -> Option<LossMark> {
        let (ring, sequence, lost) = split(text)?;
        let mark = LossMark { sequence: sequence.parse().ok()?, lost: lost.parse().ok()? };
        (mark.name(ring) == text).then_some(mark)
    }

    pub(crate) fn name(self, ring: RingId) -> String {
        format!("{}-{:010}-{}.shrunk", ring_prefix(ring), self.sequence, self.lost)
    }
}

/// An empty file that says from which sequence number on the backups are of two copies of a ring, or of one
/// again.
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

    #[test]
    fn the_spelling_of_a_chain_does_not_change() {
        let base = "kvnode-r-00000000000000ab-0000000042-20270101T000001Z.backup.age";
        let text =
            "delta-r-00000000000000ab-0000000042-00001-3-43-20270101T000011.050Z-900-1df936fc.delta.age";
        let name = DeltaName {
            ring: RingId(0xab),
            sequence: 42,
            number: 1,
            term: 3,
            attempt: 43,
            time_ms: 1_798_761_611_050,
            ring_size: 900,
            parent: tag(&base),
            is_encrypted: true,
        };
        assert_eq!(DeltaName::parse(text), Some(name));
        for other in [format!("{text}.keep"), text.replace("-00001-", "-00000-"), text.replace(".050", ".05")]
        {
            assert!(!is_delta(&other), "{other}");
        }
        let mark = LossMark::parse("kvnode-r-00000000000000ab-0000000042-900.shrunk");
        assert_eq!(mark, Some(LossMark { sequence: 42, lost: 900 }));
    }
}
