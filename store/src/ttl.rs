//! The checkpoints of running TTLs, which a leader writes to its partition's log.
//!
//! Only the leader has timers for the TTLs of keys and leases. Without checkpoints, each new leader would
//! restart them in full.
//!
//! Each lease needs a checkpoint of its own, because nothing else in the log shows when it was renewed. A
//! key's TTL restarts only with a write, which gives the key a higher version. So a short list that maps
//! versions to ages covers any number of keys. For example, take the list
//! `[(up to 100, 60 s), (up to 250, 20 s)]`. A key with version 180 has used at least 20 s of its TTL, and
//! one with version 300 counts as new.
//!
//! Invariants:
//! 1. A recorded age is never above the true one, and a recorded remaining time never below.
//! 2. In a list of ages, versions ascend and ages do not.
//!
//! Source: etcd's lease checkpoints.

use crate::collection::LeaseId;
use crate::record::Index;
use serde::{Deserialize, Serialize};

/// One item of a list of ages: a lower bound of the age of the keys up to a version.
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
