//! Chooses the keys that the readiness probe reads if its usual key, `PROBE_KEY`, gets no answer. That key's
//! partition may be down while others still serve, so these keys are from partitions that seem to work.

use messages::api::{Impairment, NodeStatus, PartitionView};
use ring::{NodeId, Partitions};
use runtime::event_loop::PROBE_KEY;
use std::collections::{BTreeMap, BTreeSet};
use store::Key;

/// So many keys for each partition almost certainly include one of any given partition.
const CANDIDATES_PER_PARTITION: usize = 16;
/// The most keys of one probe.
const KEYS_MAX: usize = 4;

/// A few keys whose partitions have a quorum and, as far as this node knows, different leaders.
pub(crate) fn with_quorum(status: &NodeStatus, views: &[PartitionView]) -> Vec<Key> {
    let is_gone =
        |id| status.availability.impaired.iter().any(|(n, why)| n.id == id && *why == Impairment::DiskGone);
    let has_quorum = |view: &&PartitionView| {
        // A member fills several slots if there are too few.
        let votes: BTreeMap<NodeId, bool> =
            view.members.iter().map(|(n, is_alive)| (n.id, *is_alive && !is_gone(n.id))).collect();
        votes.values().filter(|can_vote| **can_vote).count() > votes.len() / 2
    };
    // If this node has no replica of a partition, its view shows the target members, which soon leave out
    // those that are down. A known leader is better evidence of a quorum. So partitions without one are used
    // only if no partition with a quorum has one.
    let with_quorum = views.iter().filter(has_quorum);
    let has_leader = with_quorum.clone().any(|view| view.leader.is_some());
    let served: BTreeMap<_, _> = with_quorum
        .filter(|view| view.leader.is_some() == has_leader)
        .map(|view| (view.partition, view.leader))
        .collect();
    let partitions = u32::try_from(views.len()).ok().and_then(|count| Partitions::new(status.space, count));
    let Some(partitions) = partitions else { return Vec::new() };
    let mut leaders: BTreeSet<_> = served.values().flatten().collect();
    let count = KEYS_MAX.min(if has_leader { leaders.len() } else { served.len() });
    // Keys are hashed, so candidates are tried until enough fall into partitions of `served`. `remove`
    // succeeds only once for each leader, so that the keys have different leaders.
    let is_wanted = |key: &Vec<u8>| {
        served
            .get(&partitions.locate(key).0)
            .is_some_and(|leader| leader.as_ref().is_none_or(|l| leaders.remove(l)))
    };
    let keys =
        (0..CANDIDATES_PER_PARTITION * views.len()).map(|n| [PROBE_KEY, format!("/{n}").as_bytes()].concat());
    keys.filter(is_wanted).take(count).map(|key| Key::new(&key)).collect()
}
