//! Tells the ring which partitions this node leads.

use super::DhtNode;
use ring::members::Claims;
use ring::{NodeId, PartitionId};
use std::collections::BTreeMap;

impl DhtNode {
    /// The partitions that this node serves as leader, with their members.
    pub(super) fn claims(&self) -> Claims {
        let mut led: BTreeMap<Vec<NodeId>, Vec<PartitionId>> = BTreeMap::new();
        for p in self.replicas.iter().filter(|p| p.log.is_serving() && !p.is_stopped) {
            let mut members: Vec<NodeId> = p.log.members().nodes.iter().map(|n| n.id).collect();
            members.sort_unstable();
            led.entry(members).or_default().push(p.id);
        }
        Claims::new(led, false)
    }
}
