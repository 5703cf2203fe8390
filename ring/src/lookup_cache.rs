//! A cache of Chord lookup results, used for placement in rings too large to rely on the member table.

use crate::{NodeId, NodeRef, PartitionId, Slot, Time};
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

/// A client request does not trigger a new lookup for a partition that was found less than this long ago.
const FRESH: Duration = Duration::from_millis(500);

/// The successors of a partition's position in each slot.
#[derive(Debug, Default)]
struct Place {
    found: Time,
    slots: BTreeMap<Slot, Vec<NodeRef>>,
}

/// The cached results of Chord lookups, by partition.
#[derive(Debug, Default)]
pub struct Finds {
    places: BTreeMap<PartitionId, Place>,
    /// Partitions that need a lookup.
    sought: BTreeSet<PartitionId>,
}

impl Finds {
    /// A partition's target members among the nodes for which `stays` holds. `None` if a slot is unknown.
    pub fn wanted(
        &self,
        id: PartitionId,
        slots: usize,
        stays: impl Fn(NodeId) -> bool,
    ) -> Option<Vec<NodeRef>> {
        let place = self.places.get(&id).filter(|p| p.slots.len() == slots)?;
        let mut out: Vec<NodeRef> = Vec::with_capacity(slots);
        for nodes in place.slots.values() {
            let free = nodes.iter().find(|n| stays(n.id) && !out.contains(n)).copied();
            out.extend(free);
        }
        Some(out)
    }

    /// Queues a lookup for a partition, unless its cached result is recent.
    pub fn seek(&mut self, id: PartitionId, now: Time) {
        if self.places.get(&id).is_none_or(|p| now.since(p.found) >= FRESH) {
            self.sought.insert(id);
        }
    }

    /// Takes the next partition that needs a lookup.
    pub fn poll_sought(&mut self) -> Option<PartitionId> {
        self.sought.pop_first()
    }

    /// Records the successors of a partition's position in `slot`. Returns whether they changed.
    pub fn learn(&mut self, now: Time, id: PartitionId, slot: Slot, nodes: Vec<NodeRef>) -> bool {
        let place = self.places.entry(id).or_default();
        place.found = now;
        let is_news = place.slots.get(&slot) != Some(&nodes);
        place.slots.insert(slot, nodes);
        is_news
    }
}
