//! The target placement of all partitions, as a function of the nodes that hold replicas.
//!
//! Invariants:
//! 1. It depends only on the layout, the current nodes, their positions and their profiles, so nodes with the
//!    same member table agree on it.
//! 2. For nodes that all hold every partition, and while no profile is known, it is that of
//!    [`compute_placement`].
//! 3. An override never makes a partition's members share more failure domains than the computed ones do.

use super::assignment::assign;
use super::{HashRing, compute_placement, partitions_placed_on};
use crate::ident::{NodeId, NodeRef};
use crate::layout::{Copies, Layout};
use crate::partition::{PartitionId, Partitions};
use crate::profile::{Overlap, Profile};
use crate::space::Position;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The members that each partition should have.
#[derive(Clone, Debug)]
pub struct Placement {
    partitions: Partitions,
    layout: Layout,
    hash_ring: HashRing,
    profiles: BTreeMap<NodeId, Arc<Profile>>,
    /// The nodes of `hash_ring`, ordered by id.
    nodes: Vec<NodeRef>,
    /// Each partition's members, as indexes into `nodes`. Empty where `compute_placement` applies instead
    /// (invariant 2).
    table: Vec<usize>,
}

impl Placement {
    /// Computes the placement on the nodes of `hash_ring`. If only some of them have a profile, the others
    /// count as being in no zone and as large as the largest.
    pub fn new(
        partitions: Partitions,
        layout: Layout,
        hash_ring: HashRing,
        profiles: BTreeMap<NodeId, Arc<Profile>>,
    ) -> Placement {
        let mut nodes: Vec<(NodeRef, Position)> = hash_ring.iter().map(|(at, node)| (node, at)).collect();
        nodes.sort_unstable();
        let (copies, founding) = (layout.copies, Copies::founding(partitions.space()));
        let mut table = Vec::new();
        // The table stays empty if every node holds every partition, also with the founding number of copies.
        // It also stays empty if no profile is known and the ring still has that number, which is the only
        // one that `compute_placement` knows (invariant 2).
        if nodes.len() > copies.min(founding).count() && (!profiles.is_empty() || copies != founding) {
            let memory_bytes_max = profiles.values().map(|p| p.memory_bytes_max).max().unwrap_or(1);
            let ids: Vec<(NodeId, Position)> = nodes.iter().map(|(n, at)| (n.id, *at)).collect();
            let assumed: Vec<Profile> =
                ids.iter().map(|(id, _)| Profile { zone: None, process: *id, memory_bytes_max }).collect();
            let all: Vec<&Profile> =
                assumed.iter().map(|p| profiles.get(&p.process).map_or(p, |p| p)).collect();
            table = assign(layout.rule, &ids, &all, &partitions, copies.count().min(nodes.len()));
        }
        let nodes = nodes.into_iter().map(|(node, _)| node).collect();
        Placement { partitions, layout, hash_ring, profiles, nodes, table }
    }

    /// The placement on the same nodes with another layout.
    pub fn with_layout(&self, layout: Layout) -> Placement {
        Placement::new(self.partitions, layout, self.hash_ring.clone(), self.profiles.clone())
    }

    /// Whether [`Placement::new`] would return this placement again.
    pub fn is_of(
        &self,
        partitions: Partitions,
        layout: Layout,
        hash_ring: &HashRing,
        profiles: &BTreeMap<NodeId, Arc<Profile>>,
    ) -> bool {
        (self.partitions, self.layout, &self.hash_ring, &self.profiles)
            == (partitions, layout, hash_ring, profiles)
    }

    /// The layout that it follows.
    pub fn layout(&self) -> Layout {
        self.layout
    }

    /// The nodes that hold replicas.
    pub fn hash_ring(&self) -> &HashRing {
        &self.hash_ring
    }

    /// The node with this id, if it is one that holds replicas.
    pub fn holder(&self, id: NodeId) -> Option<NodeRef> {
        self.nodes.binary_search_by_key(&id, |n| n.id).ok().map(|i| self.nodes[i])
    }

    /// Whether every node has a profile.
    pub fn has_all_profiles(&self) -> bool {
        self.profiles.len() == self.nodes.len()
    }

    /// A partition's computed members in slot order. See [`super::pick_preferred_leader`] for their leader.
    pub fn members(&self, partition: PartitionId) -> Vec<NodeRef> {
        match self.rows().nth(usize::try_from(partition.0).unwrap_or(usize::MAX)) {
            Some(row) => row.iter().map(|i| self.nodes[*i]).collect(),
            None => compute_placement(&self.partitions, partition, &self.hash_ring),
        }
    }

    fn rows(&self) -> core::slice::ChunksExact<'_, usize> {
        self.table.chunks_exact(self.layout.copies.count().min(self.nodes.len()).max(1))
    }

    /// The partitions whose computed members include `node`.
    pub fn partitions_on(&self, node: NodeId) -> Vec<PartitionId> {
        if self.table.is_empty() {
            return partitions_placed_on(&self.partitions, node, &self.hash_ring);
        }
        let Ok(i) = self.nodes.binary_search_by_key(&node, |n| n.id) else { return Vec::new() };
        self.partitions.all().zip(self.rows()).filter(|(_, row)| row.contains(&i)).map(|(id, _)| id).collect()
    }

    /// A partition's members under an override that names `wanted`. Computed members take the places of nodes
    /// that no longer hold replicas. The computed members are returned if `wanted` is empty, or if the result
    /// would share more failure domains than they do.
    pub fn overridden(&self, partition: PartitionId, wanted: &[NodeId]) -> Vec<NodeRef> {
        let computed = self.members(partition);
        if wanted.is_empty() {
            return computed;
        }
        let mut places: Vec<Option<NodeRef>> = vec![None; computed.len()];
        for (slot, id) in wanted.iter().enumerate().take(places.len()) {
            // A slot stays free if its node is no holder, or is named twice.
            places[slot] = self.holder(*id).filter(|node| !places.contains(&Some(*node)));
        }
        // Each free slot gets the computed member that shares the fewest failure domains with those chosen so
        // far.
        while let Some(slot) = places.iter().position(Option::is_none) {
            let unused = computed.iter().filter(|node| !places.contains(&Some(**node)));
            let best = unused.min_by_key(|node| self.overlap(places.iter().flatten().chain([*node])));
            let Some(best) = best.copied() else { return computed };
            places[slot] = Some(best);
        }
        let members: Vec<NodeRef> = places.into_iter().flatten().collect();
        if self.overlap(members.iter()) <= self.overlap(computed.iter()) { members } else { computed }
    }

    /// How far these nodes share failure domains.
    pub fn overlap<'a>(&self, nodes: impl Iterator<Item = &'a NodeRef> + Clone) -> Overlap {
        Overlap::of(nodes.filter_map(|node| self.profiles.get(&node.id).map(Arc::as_ref)))
    }
}

#[cfg(test)]
mod tests;
