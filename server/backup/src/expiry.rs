//! When the plain keys of a backup expire, and what that means for a ring that loads them later.
//!
//! Invariant: a key never gets more than the TTL that it was written with, whatever the clocks say.

use std::collections::BTreeMap;
use store::Key;

/// The Unix time in milliseconds at which each of some plain keys expires.
pub type ExpiryTimes = BTreeMap<Key, u64>;

/// Which TTL a key of a backup gets in the ring that loads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TtlRule {
    /// What is left at this Unix time in milliseconds. A key for which the file has no time of expiry gets its full TTL.
    LeftAt(u64),
    /// The TTL that it was written with, even if it has expired.
    Full,
}

impl TtlRule {
    /// The TTL of a key, or `None` if it has expired.
    pub fn ttl_ms(self, full_ms: u64, expires_at_ms: Option<u64>) -> Option<u64> {
        let (TtlRule::LeftAt(now_ms), Some(at_ms)) = (self, expires_at_ms) else { return Some(full_ms) };
        (at_ms > now_ms).then(|| full_ms.min(at_ms - now_ms))
    }
}
