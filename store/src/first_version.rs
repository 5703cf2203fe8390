//! Chooses the version from which a cluster (a *ring*) counts when it is new, is restored from a backup, or is salvaged.
//!
//! A partition is *salvaged* by a forced recovery, which continues it from one replica after its quorum was lost. In all three
//! cases, versions that were issued earlier may be unknown. Clients can still hold those versions, for example as fencing
//! tokens, so they must not be issued again.
//!
//! The first version is therefore derived from the wall clock, at a rate that writes never reach. For example, a ring that is
//! created one second after another starts about a million versions higher.

use crate::record::Index;
use crate::recovery::{RECOVERY_EPOCH_SHIFT, recovery_epoch};

/// No partition writes this many versions a second, so a ring's versions never overtake the clock's.
const VERSIONS_PER_SECOND: u64 = 1 << 20;
/// What is added to a version that is already ahead of the clock: more than a partition writes in 12 days.
const MARGIN: u64 = 1 << 40;

/// The version that stands for this time. Until the year 2242 it is below 2^53, which JavaScript's numbers hold exactly.
pub fn clock_version(unix_ms: u64) -> Index {
    let of_seconds = (unix_ms / 1000).saturating_mul(VERSIONS_PER_SECOND);
    let of_milliseconds = (unix_ms % 1000) * VERSIONS_PER_SECOND / 1000;
    of_seconds.saturating_add(of_milliseconds)
}

/// The first version after a restore or a salvage at `unix_ms`, from data that has no version above `floor`.
///
/// Exceeding `floor` is not enough: the original ring went on writing after that data was copied, and so did any ring that was
/// restored from it before. The clock's version is above both.
///
/// The exception is a `floor` with a *recovery epoch*, which is a count of forced recoveries in the bits from 52 up. Rings that
/// do not yet use the clock (below feature level 7) raise their versions that way, far ahead of the clock. The clock's version
/// is then added to the start of the next epoch.
pub fn first_version(floor: Index, unix_ms: u64) -> Index {
    let epoch = recovery_epoch(floor);
    let epoch_start = if epoch == 0 { 0 } else { (epoch + 1).saturating_mul(1 << RECOVERY_EPOCH_SHIFT) };
    let first = epoch_start.saturating_add(clock_version(unix_ms));
    if first > floor { first } else { floor.saturating_add(MARGIN) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_continues_above_its_source_and_above_earlier_continuations() {
        let now = 1_790_000_000_000;
        let first = first_version(5000, now);
        assert!(first == (now / 1000) << 20 && first < 1 << 53);
        assert!(first_version(5000, now + 1) > first + 1000);
        assert!(first_version(first + 10, now + 60_000) > first + 60_000_000);
        assert_eq!(first_version(first, 0), first + (1 << 40), "the clock is wrong");
        assert_eq!(first_version((2 << 52) + 77, now), (3 << 52) + first, "the source was salvaged");
        assert_eq!(first_version(u64::MAX, now), u64::MAX);
    }
}
