//! The version at which a restored ring continues.

use store::recovery::{RECOVERY_EPOCH_SHIFT, recovery_epoch};

/// No partition writes 2^20 versions a second, so a ring's versions never overtake the clock's.
const SECOND_SHIFT: u32 = 20;
/// The margin if the clock does not help: more than a partition writes in 12 days.
const MARGIN: u64 = 1 << 40;

/// The first version of a ring that is restored at `unix_s` from a backup with no version above `floor`.
///
/// The source went on after the backup, and so did any ring that was restored from it before. The clock puts the result
/// above both. Without a forced recovery it stays below 2^53, which JavaScript's numbers hold exactly.
pub fn first_version(floor: u64, unix_s: u64) -> u64 {
    let epoch = recovery_epoch(floor);
    let base = if epoch == 0 { 0 } else { (epoch + 1).saturating_mul(1 << RECOVERY_EPOCH_SHIFT) };
    let first = base.saturating_add(unix_s.saturating_mul(1 << SECOND_SHIFT));
    if first > floor { first } else { floor.saturating_add(MARGIN) }
}
