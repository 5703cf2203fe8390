//! The state of one lease: a TTL that a client renews, and whose end deletes the keys that are attached to it.

use super::history::KeyTotals;
use crate::record::Index;

/// Stands for [`Lease::granted`] of a revived lease. No entry has this index.
pub(super) const REVIVED: Index = 0;

/// A lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The index of the log entry that granted the lease, or 0 if it [is revived](Lease::is_revived).
    pub granted: Index,
    /// The lease expires if it is not renewed for this long.
    pub ttl_s: u64,
    /// The remaining time as last logged, unless the lease was renewed since.
    pub remaining_ms: Option<u64>,
    /// Whether it also ends when a transaction takes its last key away.
    pub ends_with_keys: bool,
    /// Its keys, with those of deleted ranges whose tombstones are not stored yet.
    pub(super) attached: KeyTotals,
}

impl Lease {
    pub(crate) fn new(granted: Index, ttl_s: u64, remaining_ms: Option<u64>) -> Lease {
        Lease { granted, ttl_s, remaining_ms, ends_with_keys: false, attached: KeyTotals::default() }
    }

    /// Whether it had ended, and a restore of its collection has brought it back. It keeps its keys, but a commit that requires
    /// this lease is refused.
    pub fn is_revived(&self) -> bool {
        self.granted == REVIVED
    }
}
