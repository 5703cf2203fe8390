//! A cache of Chord lookup results, by which a gateway finds a partition when its member table is stale.

use crate::{NodeRef, PartitionId, Time};
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

/// A client request does not trigger a new lookup for a partition that was found less than this long ago.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// A result is used for this long. An older one may name nodes that have gone since.
const RECENT: Duration = Duration::from_secs(5);

/// The successors of a partition's own position.
#[derive(Debug)]
struct CachedPlacement {
    updated_at: Time,
    successors: Vec<NodeRef>,
}

/// The cached results of Chord lookups, by partition.
#[derive(Debug, Default)]
pub struct LookupCache {
    placements: BTreeMap<PartitionId, CachedPlacement>,
    /// Partitions that need a lookup.
    pending: BTreeSet<PartitionId>,
}

impl LookupCache {
    /// The nodes that a recent lookup of a partition has found, clockwise.
    pub fn successors(&self, id: PartitionId, now: Time) -> &[NodeRef] {
        let recent = self.placements.get(&id).filter(|p| now.since(p.updated_at) < RECENT);
        recent.map_or(&[], |p| p.successors.as_slice())
    }

    /// Queues a lookup for a partition, unless one has succeeded within `REFRESH_INTERVAL_MIN`.
    pub fn request_lookup(&mut self, id: PartitionId, now: Time) {
        if self.placements.get(&id).is_none_or(|p| now.since(p.updated_at) >= REFRESH_INTERVAL_MIN) {
            self.pending.insert(id);
        }
    }

    /// Takes the next partition that needs a lookup.
    #[inline]
    pub fn poll_pending(&mut self) -> Option<PartitionId> {
        // The core asks after every input, and there is rarely one.
        if self.pending.is_empty() { None } else { self.pending.pop_first() }
    }

    /// Records the successors of a partition's position.
    pub fn record(&mut self, now: Time, id: PartitionId, successors: Vec<NodeRef>) {
        self.placements.insert(id, CachedPlacement { updated_at: now, successors });
    }
}
