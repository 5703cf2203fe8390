//! Tells clients the leader of each partition, so that they can send a call straight to it. If one node leads
//! all partitions, the response also names *readers*: the nodes over which clients should spread their reads.

use crate::Api;
use crate::error::unexpected;
use messages::api::PartitionView;
use messages::{Reply, Request};
use proto::error::ApiError;
use proto::v1;
use ring::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// With more members, a follower and the leader are no quorum, so a read at a follower would take a further
/// round trip.
const READERS_MAX: usize = 3;

impl Api {
    /// The leaders, as far as this node knows or expects them.
    pub async fn leaders(&self) -> Result<v1::LeadersResponse, ApiError> {
        let api = self.for_placement();
        let reply = api.call_core(Request::Ring).await?;
        let Reply::Ring(partitions) = reply else { return Err(unexpected(&reply)) };
        let status = api.node_status().await?;
        let replication_factor = u32::from(status.space.factor());
        let ring = status.ring.map(|ring| ring.to_string()).unwrap_or_default();
        // Each node is named once in `nodes`, and each partition has an index into that list. An empty name
        // stands for an unknown leader.
        let (mut nodes, mut indexes) = (Vec::new(), BTreeMap::new());
        let index_of = |leader: Option<NodeId>| {
            *indexes.entry(leader).or_insert_with(|| {
                nodes.push(leader.map(|id| id.to_string()).unwrap_or_default());
                crate::convert::to_u32(nodes.len() - 1)
            })
        };
        let leaders = partitions.iter().map(leader).map(index_of).collect();
        let readers = readers(&partitions).iter().map(NodeId::to_string).collect();
        Ok(v1::LeadersResponse { replication_factor, nodes, leaders, ring, readers })
    }
}

/// The members of all partitions, if one node leads them all and would otherwise get every call. It is empty
/// unless all members are near this node and fit to lead (`has_equal_members`).
fn readers(partitions: &[PartitionView]) -> BTreeSet<NodeId> {
    let Some(leader) = partitions.first().and_then(|view| view.leader) else { return BTreeSet::new() };
    if !partitions.iter().all(|view| view.leader == Some(leader) && view.has_equal_members) {
        return BTreeSet::new();
    }
    let members: BTreeSet<NodeId> =
        partitions.iter().flat_map(|view| &view.members).map(|(node, _)| node.id).collect();
    if (2..=READERS_MAX).contains(&members.len()) { members } else { BTreeSet::new() }
}

/// The leader that the local replica follows, or that claims the partition. Otherwise the preferred leader
/// or, if that is down, the next member.
fn leader(view: &PartitionView) -> Option<NodeId> {
    let preferred = usize::try_from(view.partition.0).ok()?.checked_rem(view.members.len())?;
    let members = view.members.iter().cycle().skip(preferred).take(view.members.len());
    let mut live = members.filter(|(_, is_live)| *is_live).map(|(node, _)| node.id);
    let known = view.leader.map(|node| node.id).filter(|id| live.clone().any(|member| member == *id));
    known.or_else(|| live.next())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ring::{Extent, NodeRef, PartitionId};

    #[test]
    fn reads_are_spread_only_over_the_few_equal_members_of_one_leader() {
        let node = |id| NodeRef { id: NodeId(id), addr: ([127, 0, 0, 1], 14195).into() };
        let view = |leader, members: &[u64], has_equal_members| PartitionView {
            partition: PartitionId(0),
            extent: Extent::point(0),
            members: members.iter().map(|id| (node(*id), true)).collect(),
            leader: Some(node(leader)),
            has_equal_members,
        };
        let beside = |other| readers(&[view(1, &[1, 2, 3], true), other]).len();
        let others = [
            view(1, &[2, 3, 1], true),
            view(2, &[1, 2, 3], true),
            view(1, &[1, 2, 4], true),
            view(1, &[1, 2, 3], false),
        ];
        assert_eq!(others.map(beside), [3, 0, 0, 0]);
    }

    #[test]
    fn a_known_leader_outranks_the_preferred_one_and_neither_may_be_down() {
        let node = |id| NodeRef { id: NodeId(id), addr: ([127, 0, 0, 1], 14195).into() };
        let of = |known: Option<u64>, down: &[u64]| {
            let members = (1..=3).map(|id| (node(id), !down.contains(&id))).collect();
            let view = PartitionView {
                partition: PartitionId(4),
                extent: Extent::point(0),
                members,
                leader: known.map(node),
                has_equal_members: true,
            };
            leader(&view).map(|id| id.0)
        };
        assert_eq!(of(None, &[]), Some(2));
        assert_eq!(of(Some(1), &[]), Some(1));
        assert_eq!(of(Some(1), &[1, 2]), Some(3));
        assert_eq!(of(None, &[1, 2, 3]), None);
    }
}
