//! What the upper bits of a log index say about forced recoveries.
//!
//! After a forced recovery, a partition may lack its last entries. So that their indexes are not used again,
//! the log continues at a far higher index:
//!
//! | bits | meaning |
//! |---|---|
//! | 52 to 63 | the *recovery epoch*, which each forced recovery raises |
//! | 44 to 51 | a random number, which tells two concurrent recoveries apart |
//! | 0 to 43 | the count of entries |
//!
//! The epoch and the random number together are the recovery ID.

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
