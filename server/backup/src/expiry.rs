//! When the plain keys and the TTL leases of a backup expire, and what that means for a ring that loads them
//! later.
//!
//! Invariant: a key never gets more than the TTL that it was written with, whatever the clocks say.

use std::collections::BTreeMap;
use store::backup::BackupPosition;
use store::{Key, LeaseId};

/// The Unix time in milliseconds at which each of some plain keys and leases expires.
pub type ExpiryTimes = BTreeMap<BackupPosition, u64>;

/// Which TTL a key of a backup gets in the ring that loads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TtlRule {
    /// What is left at this Unix time in milliseconds. A key for which the file has no time of expiry gets
    /// its full TTL.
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

/// The leases of a backup that have expired. A lease and its keys can be in any blocks, so these are
/// collected in a pass of their own. Each takes eight bytes.
#[derive(Debug, Default)]
pub struct ExpiredLeases(BTreeMap<Key, Vec<LeaseId>>);

impl ExpiredLeases {
    pub(crate) fn new(mut expired: BTreeMap<Key, Vec<LeaseId>>) -> ExpiredLeases {
        expired.values_mut().for_each(|ids| ids.sort_unstable());
        ExpiredLeases(expired)
    }

    pub(crate) fn contains(&self, collection: &Key, id: LeaseId) -> bool {
        self.0.get(collection).is_some_and(|ids| ids.binary_search(&id).is_ok())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
