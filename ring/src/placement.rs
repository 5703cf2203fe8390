//! Replica placement. [`Placement`] has the rules that know zones and memory limits. This file has the hash
//! ring, and a simpler rule that knows only positions. The simpler rule applies while no profile is known,
//! and in a ring with at most R nodes, where it only orders the members and so chooses the preferred leaders.
//!
//! The circle of positions is divided into R equal sections, one for each slot, and a partition has one
//! position in each. By the simpler rule, replica i of a partition belongs on the first live node clockwise
//! from the partition's position in slot i that holds no other replica of the partition. A node's load is
//! therefore the arc from its predecessor to itself, and a partition's replicas are all on different nodes.
//! This *target placement* is a hint that each node computes from the members it knows. A partition's log is
//! the authority on its actual members.
//!
//! Invariants:
//! 1. A partition is placed on min(R, N) distinct nodes.
//! 2. While no arc is longer than a slot's section, a joining node takes replicas only from its successor,
//!    and a leaving node hands them only to its successor.
//!
//! Source: Stoica et al. 2001, Chord, section 4 (successors); Ghodsi 2006, symmetric replication.

mod assignment;
mod domains;
mod positions;
mod targets;

pub use positions::choose_balanced_position;
pub use targets::Placement;

use crate::ident::{NodeId, NodeRef};
use crate::partition::{PartitionId, Partitions};
use crate::space::{Position, Space};
use std::collections::BTreeMap;

/// The holders, ordered by position. Each node has one position, and nodes may share one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HashRing {
    /// Sorted by position, then by id.
    nodes: Vec<(Position, NodeRef)>,
}

impl HashRing {
    /// An empty ring.
    pub fn new() -> HashRing {
        HashRing::default()
    }

    /// Adds a node at `position`, or moves it there if it is already present.
    pub fn insert(&mut self, position: Position, node: NodeRef) {
        self.remove(node.id);
        self.nodes.insert(self.count_before(position, node.id), (position, node));
    }

    /// The number of nodes that sort before (`position`, `node`).
    fn count_before(&self, position: Position, node: NodeId) -> usize {
        self.nodes.partition_point(|(p, n)| (*p, n.id) < (position, node))
    }

    /// Removes a node and returns its position, if it was present.
    pub fn remove(&mut self, node: NodeId) -> Option<Position> {
        let i = self.nodes.iter().position(|(_, n)| n.id == node)?;
        Some(self.nodes.remove(i).0)
    }

    /// The position of `node`.
    pub fn position(&self, node: NodeId) -> Option<Position> {
        self.iter().find(|(_, n)| n.id == node).map(|(position, _)| position)
    }

    /// The number of nodes.
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Whether the ring has no nodes.
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// All nodes clockwise from the origin.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (Position, NodeRef)> {
        self.nodes.iter().copied()
    }

    /// All nodes clockwise from `position`, starting with any node exactly at it.
    pub fn successors(&self, position: Position) -> impl Iterator<Item = (Position, NodeRef)> {
        let (before, from) = self.nodes.split_at(self.count_before(position, NodeId(0)));
        from.iter().chain(before).copied()
    }

    /// The first position from `position` on that no node has.
    pub fn free_position(&self, space: &Space, mut position: Position) -> Position {
        while self.successors(position).next().is_some_and(|(taken, _)| taken == position) {
            position = space.add(position, 1);
        }
        position
    }
}

impl FromIterator<(Position, NodeRef)> for HashRing {
    fn from_iter<I: IntoIterator<Item = (Position, NodeRef)>>(nodes: I) -> HashRing {
        let by_id: BTreeMap<NodeId, (Position, NodeRef)> = nodes.into_iter().map(|n| (n.1.id, n)).collect();
        let mut nodes: Vec<_> = by_id.into_values().collect();
        nodes.sort_unstable_by_key(|(position, node)| (*position, node.id));
        HashRing { nodes }
    }
}

/// The target members of a partition, in slot order. With fewer than R nodes, all nodes are included.
pub fn compute_placement(partitions: &Partitions, partition: PartitionId, nodes: &HashRing) -> Vec<NodeRef> {
    let mut out: Vec<NodeRef> = Vec::with_capacity(usize::from(partitions.space().factor()));
    for slot in partitions.space().slots() {
        let position = partitions.position(partition, slot);
        let free = nodes.successors(position).map(|(_, node)| node).find(|node| !out.contains(node));
        out.extend(free);
    }
    out
}

/// The partitions whose target placement includes `node`. While no arc is longer than a slot, these all have
/// a position in the node's own arc, so only those partitions are checked.
fn partitions_placed_on(partitions: &Partitions, node: NodeId, nodes: &HashRing) -> Vec<PartitionId> {
    let space = partitions.space();
    let Some(end) = nodes.position(node) else { return Vec::new() };
    // `step` is the length of a slot's section, or `None` if that is the whole circle.
    let is_even =
        nodes.len() > 1 && space.step().is_none_or(|step| arcs(space, nodes).iter().all(|arc| arc.1 <= step));
    // The node's predecessor. That of the first node is the last one.
    let last = nodes.nodes[..nodes.count_before(end, node)].last().or(nodes.nodes.last());
    let before = last.map_or(end, |(position, _)| *position);
    let length = space.distance(before, end);
    let is_near = |id| space.slots().any(|slot| space.distance(partitions.position(id, slot), end) < length);
    let is_target = |id: &PartitionId| compute_placement(partitions, *id, nodes).iter().any(|n| n.id == node);
    partitions.all().filter(|id| !is_even || is_near(*id)).filter(is_target).collect()
}

/// The preferred leader among a partition's target members: the one in the preferred slot. With fewer than R
/// nodes, leadership is spread round-robin by partition id.
pub fn pick_preferred_leader(partition: PartitionId, target: &[NodeRef]) -> Option<NodeRef> {
    let nth = usize::try_from(partition.0).unwrap_or(0).checked_rem(target.len())?;
    target.get(nth).copied()
}

/// The start and length of each arc between adjacent nodes.
fn arcs(space: &Space, hash_ring: &HashRing) -> Vec<(Position, u128)> {
    let Some((mut before, _)) = hash_ring.iter().next_back() else { return Vec::new() };
    let alone = hash_ring.len() == 1;
    let arc = |(position, _): (Position, NodeRef)| {
        let length = if alone { u128::MAX } else { space.distance(before, position) };
        (core::mem::replace(&mut before, position), length)
    };
    hash_ring.iter().map(arc).collect()
}

/// Mixes the bits of a number (the finalizer of SplitMix64).
fn mix(x: u64) -> u64 {
    let x = x.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

#[cfg(test)]
mod tests {
    use super::positions::random_position;
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn node(id: u64) -> NodeRef {
        NodeRef { id: NodeId(id), addr: ([127, 0, 0, 1], 1).into() }
    }

    fn partitions(r: u8) -> Partitions {
        Partitions::new(Space::new(r).expect("a valid factor"), Partitions::COUNT_DEFAULT)
            .expect("a valid count")
    }

    /// Releases that disagreed on this order would pass leadership back and forth.
    #[test]
    fn three_nodes_keep_their_order_in_each_partition() {
        let p = Partitions::new(Space::new(3).expect("a valid factor"), 16).expect("a valid count");
        let hash_ring: HashRing =
            [(5 << 122, node(3)), (14 << 122, node(1)), (51 << 122, node(2))].into_iter().collect();
        let order =
            |id| compute_placement(&p, id, &hash_ring).iter().map(|n| n.id.0.to_string()).collect::<String>();
        let orders: Vec<String> = p.all().map(order).collect();
        assert_eq!(orders.join(" "), "321 321 321 321 123 123 123 123 123 123 123 231 231 231 231 231");
        let leader =
            |id| pick_preferred_leader(id, &compute_placement(&p, id, &hash_ring)).expect("a leader").id.0;
        assert_eq!(p.all().take(3).map(leader).collect::<Vec<_>>(), [3, 2, 1]);
    }

    #[test]
    fn concurrent_joins_get_distinct_positions() {
        let p = partitions(3);
        let mut hash_ring = HashRing::new();
        for id in 1..50 {
            let copies = crate::layout::Copies::founding(p.space());
            let places = [0, 1000]
                .map(|more| choose_balanced_position(&hash_ring, &p, copies, |_| None, NodeId(id + more), 7));
            assert_ne!(places[0], places[1]);
            hash_ring.insert(places[0], node(id));
        }
    }

    #[test]
    fn placement_matches_a_linear_scan() {
        let p = partitions(3);
        let hash_ring: HashRing = (1..=1000).map(|id| (random_position(p.space(), id), node(id))).collect();
        for partition in p.all() {
            let naive: Vec<NodeRef> = p.space().slots().fold(Vec::new(), |mut out, slot| {
                let start = p.position(partition, slot);
                let free = hash_ring.iter().filter(|(_, n)| !out.contains(n));
                out.extend(
                    free.min_by_key(|(position, _)| p.space().distance(start, *position)).map(|(_, n)| n),
                );
                out
            });
            assert_eq!(compute_placement(&p, partition, &hash_ring), naive);
        }
    }

    proptest! {
        #[test]
        fn a_partition_is_placed_on_as_many_distinct_nodes_as_possible(
            r in 0usize..5, ends in proptest::collection::vec(any::<u128>(), 0..12), number: u32,
        ) {
            let p = partitions([1, 3, 4, 5, 7][r]);
            let hash_ring: HashRing = ends.iter().zip(1..).map(|(p, id)| (*p, node(id))).collect();
            let got = compute_placement(&p, PartitionId(number % p.count()), &hash_ring);
            let distinct: BTreeSet<NodeRef> = got.iter().copied().collect();
            prop_assert_eq!(got.len(), distinct.len());
            prop_assert_eq!(got.len(), hash_ring.len().min(usize::from(p.space().factor())));
        }

        #[test]
        #[ignore = "slow, but in the gate"]
        fn a_node_finds_the_partitions_that_are_placed_on_it(
            r in 0usize..5, ends in proptest::collection::vec(any::<u128>(), 0..40), is_even: bool,
        ) {
            let p = Partitions::new(Space::new([1, 3, 4, 5, 7][r]).expect("a valid factor"), 64).expect("a valid count");
            let position = |nth: u64, end: u128| if is_even { u128::from(nth) << 122 | end >> 8 } else { end };
            let hash_ring: HashRing = ends.iter().zip(1..).map(|(end, id)| (position(id, *end), node(id))).collect();
            for (_, n) in hash_ring.iter() {
                let is_target = |id: &PartitionId| compute_placement(&p, *id, &hash_ring).contains(&n);
                prop_assert_eq!(partitions_placed_on(&p, n.id, &hash_ring), p.all().filter(is_target).collect::<Vec<_>>());
            }
        }
    }
}
