//! Chooses the version from which a ring counts when it is new, is restored from a backup, or is salvaged.
//!
//! In all three cases, versions that were issued earlier may be unknown. Clients can still hold those
//! versions, for example as fencing tokens, so they must not be issued again. The first version is therefore
//! derived from the wall clock, at a rate that a partition's writes do not keep up. For example, a ring that
//! is created one second after another starts 65,536 versions higher.
//!
//! Invariants:
//! 1. Until 2048, the sum of two versions of a new ring is below 10^14, which Lua prints exactly. Consul's
//!    index is such a sum.
//! 2. Data keeps its [`VersionScale`] through restores and salvages.

use crate::record::Index;
use crate::recovery::{RECOVERY_EPOCH_SHIFT, recovery_epoch};
use core::ops::Range;

/// The versions of the short scale. The long scale has been above them since 2004.
const SHORT_VERSIONS: Range<Index> = 1 << 40..1 << 50;
/// The short scale begins on 1 January 2025.
const SHORT_START_UNIX_MS: u64 = 1_735_689_600_000;
/// A version that is already ahead of the clock is raised by this time, which is about 12 days.
const MARGIN_S: u64 = 1 << 20;
/// The length of a [`VersionScale::period`], which is about an hour.
const PERIOD_S: u64 = 1 << 12;

/// How the wall clock maps to versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VersionScale {
    /// That of a new ring, with 13 or 14 digits.
    Short,
    /// That of release 0.9, with 16 digits. Until the year 2242 it is below 2^53, which JavaScript's numbers
    /// hold exactly.
    Long,
}

impl VersionScale {
    /// The scale on which data with this version continues. A ring that counts from 1 is older than the short
    /// scale, so its clients may hold long versions from an earlier restore of its backups.
    pub fn of(version: Index) -> VersionScale {
        if SHORT_VERSIONS.contains(&version) { VersionScale::Short } else { VersionScale::Long }
    }

    /// A partition's versions overtake the clock only if it has written more than this on average since it
    /// began.
    const fn versions_per_second(self) -> u64 {
        match self {
            VersionScale::Short => 1 << 16,
            VersionScale::Long => 1 << 20,
        }
    }

    /// The version that stands for this time.
    pub fn version_at(self, unix_ms: u64) -> Index {
        let (start, elapsed_ms) = match self {
            VersionScale::Short => (SHORT_VERSIONS.start, unix_ms.saturating_sub(SHORT_START_UNIX_MS)),
            VersionScale::Long => (0, unix_ms),
        };
        let of_seconds = (elapsed_ms / 1000).saturating_mul(self.versions_per_second());
        let of_milliseconds = (elapsed_ms % 1000) * self.versions_per_second() / 1000;
        start.saturating_add(of_seconds).saturating_add(of_milliseconds)
    }

    /// A round number of versions. A salvage moves the registry's revision into a later period, which its
    /// agents notice.
    pub const fn period(self) -> u64 {
        PERIOD_S * self.versions_per_second()
    }
}

/// The first version after a restore or a salvage at `unix_ms`, from data that has no version above `floor`.
///
/// Exceeding `floor` is not enough: the original ring went on writing after that data was copied, and so did
/// any ring that was restored from it before. The clock's version is above both.
///
/// The exception is a `floor` with a recovery epoch in the bits from 52 up. Releases before 0.9 raised their
/// versions that way, far ahead of the clock. The clock's version is then added to the start of the next
/// epoch.
pub fn first_version(floor: Index, unix_ms: u64) -> Index {
    let (scale, epoch) = (VersionScale::of(floor), recovery_epoch(floor));
    let epoch_start = if epoch == 0 { 0 } else { (epoch + 1).saturating_mul(1 << RECOVERY_EPOCH_SHIFT) };
    let first = epoch_start.saturating_add(scale.version_at(unix_ms));
    // If the data is ahead of the clock, a fixed margin has to cover the versions that were issued since.
    if first > floor { first } else { floor.saturating_add(MARGIN_S * scale.versions_per_second()) }
}

/// Like [`first_version`], for data that no ring has held, such as a snapshot of etcd.
pub fn first_version_of_foreign(floor: Index, unix_ms: u64) -> Index {
    first_version(floor.max(SHORT_VERSIONS.start), unix_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;
    const YEAR_MS: u64 = 31_557_600_000;

    #[test]
    fn a_history_continues_above_its_source_and_above_earlier_continuations() {
        let first = first_version(5000, NOW_MS);
        assert!(first == (NOW_MS / 1000) << 20 && first < 1 << 53);
        assert!(first_version(5000, NOW_MS + 1) > first + 1000);
        assert!(first_version(first + 10, NOW_MS + 60_000) > first + 60_000_000);
        assert_eq!(first_version(first, 0), first + (1 << 40), "the clock is wrong");
        assert_eq!(first_version((2 << 52) + 77, NOW_MS), (3 << 52) + first, "the source was salvaged");
        assert_eq!(first_version(u64::MAX, NOW_MS), u64::MAX);
    }

    #[test]
    fn a_new_ring_and_its_restores_have_at_most_14_digits_for_twenty_years() {
        let first = VersionScale::Short.version_at(NOW_MS);
        assert!(VersionScale::Short.version_at(NOW_MS + 1) > first + 60);
        let restored = first_version(first + 10, NOW_MS + 20 * YEAR_MS);
        assert!(restored > first && 2 * restored < 10_u64.pow(14));
        assert_eq!(first_version(first, 0), first + (1 << 36), "the clock is wrong");
        assert_eq!(VersionScale::of(VersionScale::Short.version_at(0)), VersionScale::Short);
    }

    #[test]
    fn foreign_data_gets_short_versions_unless_its_own_are_higher() {
        assert_eq!(first_version_of_foreign(5000, NOW_MS), VersionScale::Short.version_at(NOW_MS));
        assert!([1 << 45, 1 << 58].into_iter().all(|floor| first_version_of_foreign(floor, NOW_MS) > floor));
    }

    #[test]
    fn agents_see_the_periods_of_release_0_9() {
        assert_eq!(VersionScale::Long.period(), 1 << 32);
    }
}
