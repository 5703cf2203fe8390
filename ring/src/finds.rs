//! Where lookups found partitions to belong, in a ring that is too large for the table of all members to say so.

use crate::{NodeId, NodeRef, PartitionId, Slot, Time};
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

/// What was found is not looked up again for a client within this.
const FRESH: Duration = Duration::from_millis(500);

/// The nodes from the place of a partition on, in each slot.
#[derive(Debug, Default)]
struct Place {
    found: Time,
    slots: BTreeMap<Slot, Vec<NodeRef>>,
}

/// What Chord found.
#[derive(Debug, Default)]
pub struct Finds {
    places: BTreeMap<PartitionId, Place>,
    /// What is to be looked up.
    sought: BTreeSet<PartitionId>,
}

impl Finds {
    /// Who should hold a partition, of those who stay; none while some of its slots are not found.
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

    /// Asks for a partition's place, unless it was found a moment ago.
    pub fn seek(&mut self, id: PartitionId, now: Time) {
        if self.places.get(&id).is_none_or(|p| now.since(p.found) >= FRESH) {
            self.sought.insert(id);
        }
    }

    /// The next partition that is to be looked up.
    pub fn poll_sought(&mut self) -> Option<PartitionId> {
        self.sought.pop_first()
    }

    /// These nodes come from a partition's place in a slot on. Tells whether that is news.
    pub fn learn(&mut self, now: Time, id: PartitionId, slot: Slot, nodes: Vec<NodeRef>) -> bool {
        let place = self.places.entry(id).or_default();
        place.found = now;
        let is_news = place.slots.get(&slot) != Some(&nodes);
        place.slots.insert(slot, nodes);
        is_news
    }
}
