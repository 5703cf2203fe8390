//! What the log records of running TTLs, so that a new leader need not restart them in full.
//!
//! A lease has a checkpoint of its own, because a renewal changes no state otherwise. A key's TTL restarts only with a
//! write, which gives it a higher version. So a short list that maps versions to ages covers any number of keys.
//!
//! Invariants:
//! 1. A recorded age is never above the true one, and a recorded remaining time never below.
//! 2. In a list of ages, versions ascend and ages do not.
//!
//! Source: etcd's lease checkpoints.

use crate::collection::LeaseId;
use crate::record::Index;
use serde::{Deserialize, Serialize};

/// A lower bound of the age of some keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyAge {
    /// It holds for the TTLs that were started up to this version.
    pub up_to: Index,
    /// The time that has counted against their TTLs.
    pub age_ms: u64,
}

impl KeyAge {
    /// The largest encoding.
    pub(crate) const BYTES: usize = 20;

    /// The age that a list gives a key with this version.
    pub(crate) fn lookup_ms(ages: &[KeyAge], version: Index) -> u64 {
        let first_covering = ages.partition_point(|age| age.up_to < version);
        // A key that was written after the list was recorded counts as new.
        ages.get(first_covering).map_or(0, |age| age.age_ms)
    }

    /// Whether a list keeps invariant 2.
    pub(crate) fn are_ordered(ages: &[KeyAge]) -> bool {
        ages.is_sorted_by(|a, b| a.up_to < b.up_to && a.age_ms >= b.age_ms)
    }
}

/// The remaining time of one lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseCheckpoint {
    /// The lease.
    pub lease: LeaseId,
    /// The index of the entry that granted the lease. A later lease with the same ID is unaffected.
    pub granted: Index,
    /// `None` if the lease was renewed, so that a new leader gives it its full TTL.
    pub remaining_ms: Option<u64>,
}

impl LeaseCheckpoint {
    /// The largest encoding.
    pub(crate) const BYTES: usize = 31;
}
