//! Chooses the key that the readiness probe reads.

use messages::api::{Impairment, NodeStatus, PartitionView};
use ring::{NodeId, Partitions, Space};
use runtime::event_loop::PROBE_KEY;
use std::collections::{BTreeMap, BTreeSet};
use store::Key;

/// So many keys for each partition almost certainly include one of any given partition.
const CANDIDATES_PER_PARTITION: usize = 16;

/// A key whose partition has a quorum, if there is one. A node that serves the other partitions is ready without the rest.
pub(crate) fn with_quorum(status: &NodeStatus, views: &[PartitionView]) -> Option<Key> {
    let is_gone =
        |id| status.availability.impaired.iter().any(|(n, why)| n.id == id && *why == Impairment::DiskGone);
    let has_quorum = |view: &&PartitionView| {
        // A member fills several slots if there are too few.
        let votes: BTreeMap<NodeId, bool> =
            view.members.iter().map(|(n, is_alive)| (n.id, *is_alive && !is_gone(n.id))).collect();
        votes.values().filter(|can_vote| **can_vote).count() > votes.len() / 2
    };
    // Without a replica, a view shows the target placement, which soon leaves out the members that are down. So a known
    // leader is better evidence of a quorum.
    let with_quorum = views.iter().filter(has_quorum);
    let has_leader = with_quorum.clone().any(|view| view.leader.is_some());
    let served: BTreeSet<_> =
        with_quorum.filter(|view| view.leader.is_some() == has_leader).map(|view| view.partition).collect();
    if served.is_empty() {
        return None;
    }
    let partitions =
        Partitions::new(Space::new(status.replication_factor)?, u32::try_from(views.len()).ok()?)?;
    let mut keys =
        (0..CANDIDATES_PER_PARTITION * views.len()).map(|n| [PROBE_KEY, format!("/{n}").as_bytes()].concat());
    keys.find(|key| served.contains(&partitions.locate(key).0)).map(|key| Key::new(&key))
}
