//! The state of one lease: a TTL that a client renews, and whose end deletes the keys that are attached to
//! it.

use super::key_history::KeyTotals;
use crate::record::Index;

/// The value of [`Lease::granted`] for a *revived* lease: one that had ended, and that a restore from a
/// backup has brought back. No log entry has this index.
pub(super) const REVIVED: Index = 0;

/// A lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The index of the log entry that granted the lease, or 0 if it [is revived](Lease::is_revived).
    pub granted: Index,
    /// The lease expires if it is not renewed for this long.
    pub ttl_s: u64,
    /// The remaining time as last written to the log. `None` if it never was, or if the lease was renewed
    /// since.
    pub remaining_ms: Option<u64>,
    /// Whether it also ends when a transaction takes its last key away.
    pub ends_with_keys: bool,
    /// The number and size of its keys. A large deletion of a range takes effect at once, but stores the
    /// deletion of each key later. Until then, those keys still count here.
    pub(super) attached: KeyTotals,
}

impl Lease {
    pub(crate) fn new(granted: Index, ttl_s: u64, remaining_ms: Option<u64>) -> Lease {
        Lease { granted, ttl_s, remaining_ms, ends_with_keys: false, attached: KeyTotals::default() }
    }

    /// Whether it had ended, and a restore of its collection has brought it back. It keeps its keys, but a
    /// commit that requires this lease is refused.
    pub fn is_revived(&self) -> bool {
        self.granted == REVIVED
    }
}
