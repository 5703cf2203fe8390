//! Replication health: how many up-to-date members each partition has beyond its quorum.
//!
//! Invariants:
//! 1. A node counts as a member only if the newest membership names it and it has that membership itself.
//! 2. A proposed membership may already be chosen, so it needs a quorum too.
//! 3. A lost member and a lost ready learner count as two losses: a leader that has detected neither may
//!    propose a membership with both.

use dht::partition::Partition;
use paxos::{EntryPayload, Membership};
use ring::{NodeId, PartitionId};
use std::collections::{BTreeMap, BTreeSet};

/// The replication health of a ring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicationHealth {
    /// The fewest members that any partition has beyond its quorum; negative if one has no quorum.
    pub spare_min: i64,
    /// Describes a partition that is under-replicated or leaderless, if there is one.
    pub unhealthy: Option<String>,
    /// Describes a partition whose replicas disagree on the membership, if there is one.
    pub membership_mismatch: Option<String>,
}

impl ReplicationHealth {
    /// Whether every partition is fully replicated, has a leader and agrees on its membership.
    pub fn is_settled(&self) -> bool {
        self.unhealthy.is_none() && self.membership_mismatch.is_none()
    }

    /// Computes the health of `count` partitions of `members` replicas each, treating `without` as down.
    pub fn of<'a>(
        nodes: &[(NodeId, Vec<&'a Partition>)],
        without: &BTreeSet<NodeId>,
        count: u32,
        members: usize,
    ) -> ReplicationHealth {
        let mut held: BTreeMap<PartitionId, Vec<(NodeId, &'a Partition)>> = BTreeMap::new();
        for (node, partitions) in nodes {
            for p in partitions {
                held.entry(p.id).or_default().push((*node, p));
            }
        }
        let mut out = ReplicationHealth { spare_min: i64::MAX, unhealthy: None, membership_mismatch: None };
        for id in (0..count).map(PartitionId) {
            let all = held.get(&id).map_or(&[][..], Vec::as_slice);
            let newest: Option<&Membership> =
                all.iter().map(|(_, p)| p.log.members()).max_by_key(|m| m.index);
            let Some(newest) = newest else {
                out.unhealthy = Some(format!("{id} has no replica"));
                out.spare_min = -1;
                continue;
            };
            let is_up = |n: &NodeId| !without.contains(n);
            let has = |n: NodeId| {
                all.iter().any(|(holder, p)| *holder == n && p.log.members().index == newest.index)
            };
            let up = newest.nodes.iter().filter(|n| is_up(&n.id) && has(n.id)).count();
            let leads = |(n, p): &&(NodeId, &Partition)| is_up(n) && p.log.is_serving();
            let leaders = all.iter().filter(leads).count();
            if up < members || newest.nodes.len() != up {
                out.unhealthy = Some(format!("{id} has {up} of {members} members, {newest:?}"));
            } else if leaders == 0 {
                // More than one is fine: a deposed leader may not know yet that it was deposed.
                out.unhealthy = Some(format!("{id} has no leader"));
            }
            if all.iter().any(|(_, p)| p.log.members().index != newest.index) || up < newest.nodes.len() {
                out.membership_mismatch = Some(format!("{id}: not every replica has {newest:?}"));
            }
            let spare = i64::try_from(up).unwrap_or(0) - i64::try_from(newest.quorum()).unwrap_or(0);
            let is_gone = |n: &NodeId| !is_up(n) || nodes.iter().all(|(holder, _)| holder != n);
            let learners = all.iter().flat_map(|(_, p)| p.log.ready_learners()).map(|n| n.id);
            let gone: BTreeSet<NodeId> = learners.filter(|n| up < newest.nodes.len() && is_gone(n)).collect();
            out.spare_min = out.spare_min.min(spare - i64::try_from(gone.len()).unwrap_or(0));
            for next in all.iter().flat_map(|(_, p)| proposed(p)) {
                let up = next
                    .nodes
                    .iter()
                    .filter(|n| is_up(&n.id) && all.iter().any(|(holder, _)| *holder == n.id));
                let spare =
                    i64::try_from(up.count()).unwrap_or(0) - i64::try_from(next.quorum()).unwrap_or(0);
                out.spare_min = out.spare_min.min(spare);
            }
        }
        out
    }
}

/// The memberships in a replica's log that it does not yet know to be chosen.
fn proposed(p: &Partition) -> impl Iterator<Item = Membership> + '_ {
    p.log.undecided().filter_map(|(index, entry)| match &entry.command {
        EntryPayload::Reconfigure(nodes) => Some(Membership { index, nodes: nodes.clone() }),
        EntryPayload::NewLeader | EntryPayload::Apply(_) | EntryPayload::Join | EntryPayload::Shared(_) => {
            None
        }
    })
}
