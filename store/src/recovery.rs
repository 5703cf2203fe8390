//! What the upper bits of a log index say about forced recoveries.
//!
//! A forced recovery continues the log at an index that has the next *recovery epoch* in its bits from 52 up, and a random
//! number in the 8 bits below. Both together are the *recovery ID*, which also tells two concurrent recoveries apart.

use crate::record::Index;

/// The bits of a log index from this one up are its recovery epoch.
pub const RECOVERY_EPOCH_SHIFT: u32 = 52;
/// The bits of a log index from this one up are its recovery ID.
pub const RECOVERY_ID_SHIFT: u32 = 44;

/// How many forced recoveries preceded this index. `kvnode status` calls it `lineage`.
#[inline]
pub fn recovery_epoch(index: Index) -> u64 {
    index >> RECOVERY_EPOCH_SHIFT
}

/// Identifies the last forced recovery before this index.
#[inline]
pub fn recovery_id(index: Index) -> u64 {
    index >> RECOVERY_ID_SHIFT
}
