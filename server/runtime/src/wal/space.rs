//! How a WAL shares its volume: the size of its segments, and the free space that it reserves.
//!
//! Space is freed only by writing more: deletes are logged, and checkpoints make old segments obsolete. So
//! the disk counts as full while there is still space for the WAL to reach the largest size that its current
//! data can take.

use storage::SEGMENT_BYTES_DEFAULT;

/// On a disk that another program has filled, one segment has to hold several elections in every partition.
const SEGMENT_BYTES_MIN: u64 = 1 << 20;
/// A segment takes at most this share of a small volume.
const SEGMENTS_PER_VOLUME: u64 = 64;
/// Space beyond the records: the partly obsolete oldest segment, the unused part of the active one, the
/// preallocated next one, the free one without which checkpoints pause, and one for the writes that are
/// admitted before all nodes know that the disk is full.
const RESERVE_SEGMENTS: u64 = 5;

/// The sizes with which a WAL is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalSizes {
    /// The size of a new segment.
    pub segment_bytes: u64,
}

impl WalSizes {
    /// The sizes for a WAL that has this much space, including what it already uses.
    pub fn for_capacity(capacity_bytes: u64) -> WalSizes {
        let share = (capacity_bytes / SEGMENTS_PER_VOLUME).clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_DEFAULT);
        WalSizes { segment_bytes: 1 << share.ilog2() }
    }

    /// Limits `Config::wal_slack_bytes` to what suits the volume.
    pub fn slack_bytes(self, configured: usize) -> usize {
        configured.min(usize::try_from(4 * self.segment_bytes).unwrap_or(usize::MAX))
    }

    /// The disk is full with less free space than this. A disk that was full needs room for one more segment,
    /// so that the state does not flap. `peak_bytes` is the largest size that the WAL's records can reach
    /// with the present data.
    pub(super) fn reserve_bytes(self, used_bytes: u64, peak_bytes: u64, was_full: bool) -> u64 {
        let limit_bytes = peak_bytes.saturating_add(RESERVE_SEGMENTS * self.segment_bytes);
        // After many deletes the WAL is above that limit, and needs new segments in order to shrink.
        let growth_bytes = limit_bytes.saturating_sub(used_bytes).max(2 * self.segment_bytes);
        growth_bytes.saturating_add(u64::from(was_full) * self.segment_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_small_volume_keeps_most_of_its_space_for_data() {
        for capacity in [64 * MIB, 100 * MIB, 1024 * MIB, u64::MAX] {
            let sizes = WalSizes::for_capacity(capacity);
            let slack = u64::try_from(sizes.slack_bytes(32 << 20)).unwrap();
            assert!(sizes.reserve_bytes(0, slack, true) < capacity / 6, "{capacity}");
        }
        assert_eq!(WalSizes::for_capacity(u64::MAX).segment_bytes, SEGMENT_BYTES_DEFAULT);
    }

    #[test]
    fn the_reserve_covers_the_growth_to_the_peak_size() {
        let sizes = WalSizes { segment_bytes: MIB };
        // Whether the data fits does not depend on how much of the WAL is obsolete.
        for used in [10 * MIB, 50 * MIB, 90 * MIB] {
            assert_eq!(used + sizes.reserve_bytes(used, 90 * MIB, false), 95 * MIB);
            assert_eq!(used + sizes.reserve_bytes(used, 90 * MIB, true), 96 * MIB);
        }
        assert_eq!(sizes.reserve_bytes(90 * MIB, MIB, false), 2 * MIB);
    }
}
