//! The rule of successors, on rings whose nodes have joined one by one.

use super::{Nodes, held, imbalance, led, moved, node, partitions};
use crate::ident::{NodeId, NodeRef};
use crate::layout::{Layout, PlacementRule};
use crate::partition::Partitions;
use crate::placement::{HashRing, Placement, choose_balanced_position, mix};
use std::collections::BTreeSet;

#[derive(Clone, Default)]
struct Ring {
    positions: HashRing,
    profiles: Nodes,
}

fn layout(partitions: &Partitions) -> Layout {
    Layout::founding(partitions.space(), PlacementRule::Successors)
}

impl Ring {
    /// Equal nodes that take turns among the zones, of which there may be none.
    fn of(seed: u64, size: usize, zones: usize) -> Ring {
        let mut ring = Ring::default();
        (0..size).for_each(|_| _ = ring.join(seed, zones, 1));
        ring
    }

    fn join(&mut self, seed: u64, zones: usize, memory_bytes: u64) -> NodeId {
        let (nth, p) = (self.profiles.len(), partitions(3, Partitions::COUNT_DEFAULT));
        let (id, profile) = node(seed << 32 | crate::to_u64(nth), nth.checked_rem(zones), memory_bytes);
        self.profiles.insert(id, profile);
        let zone_of = |id| self.profiles[&id].zone.as_ref();
        let position = choose_balanced_position(&self.positions, &p, layout(&p).copies, zone_of, id, seed);
        self.positions.insert(position, NodeRef { id, addr: ([127, 0, 0, 1], 1).into() });
        id
    }

    fn place(&self, replicas: u8) -> Placement {
        let p = partitions(replicas, Partitions::COUNT_DEFAULT);
        Placement::new(p, layout(&p), self.positions.clone(), self.profiles.clone())
    }
}

/// The means over several rings, in thousandths: the pairs that share a partition, the replicas and the
/// leaders of the fullest node over the mean, and the replicas that a join and a leave move over the minimum.
fn measure(size: usize, zones: usize) -> [usize; 5] {
    const RINGS: usize = 8;
    let mut sums = [0; 5];
    for seed in 0..crate::to_u64(RINGS) {
        let ring = Ring::of(seed, size, zones);
        let (placement, mut larger, mut smaller) = (ring.place(3), ring.clone(), ring.clone());
        let new = larger.join(seed, zones, 1);
        let (gone, _) = smaller.profiles.pop_first().expect("a node");
        smaller.positions.remove(gone);
        let pairs =
            placement.rows().flat_map(|row| row.iter().flat_map(move |a| row.iter().map(move |b| (*a, *b))));
        let figures = [
            pairs.filter(|(a, b)| a != b).collect::<BTreeSet<_>>().len() * 1000 / (size * (size - 1)),
            imbalance(&held(&placement), size),
            imbalance(&led(&placement), size),
            moved(&placement, &larger.place(3)) * 1000 / held(&larger.place(3))[&new],
            moved(&placement, &smaller.place(3)) * 1000 / held(&placement)[&gone],
        ];
        sums.iter_mut().zip(figures).for_each(|(sum, figure)| *sum += figure);
    }
    sums.map(|sum| sum / RINGS)
}

/// `cargo test --workspace --test ring_units few_nodes_share -- --nocapture` prints the figures.
#[test]
#[ignore = "slow, but in the gate"]
fn few_nodes_share_partitions_and_few_replicas_move() {
    println!("| nodes | zones | pairs | fullest | most leaders | join | leave |  (in thousandths)");
    for (size, zones) in [(9, 0), (20, 0), (21, 3), (27, 0), (100, 0), (99, 3), (300, 0)] {
        let [pairs, fullest, leaders, join, leave] = measure(size, zones);
        println!("| {size} | {zones} | {pairs} | {fullest} | {leaders} | {join} | {leave} |");
        assert!(fullest <= 1100 && leaders <= 1500, "{size} nodes: {fullest} {leaders}");
        assert!(pairs * (size - 1) <= 7000, "{size} nodes have too many neighbours: {pairs}");
        assert!(size > 21 || join.max(leave) <= 2000, "{size} nodes: {join} {leave}");
    }
}

#[test]
fn a_partition_is_on_its_successors_while_they_have_room() {
    let placement = Ring::of(1, 16, 0).place(3);
    for id in placement.partitions.all() {
        let successors = placement.hash_ring.successors(placement.partitions.chord_position(id));
        assert_eq!(BTreeSet::from_iter(placement.members(id)), successors.take(3).map(|(_, n)| n).collect());
    }
}

fn unequal_ring(zones: usize) -> Ring {
    let mut ring = Ring::default();
    (0..14).for_each(|nth| _ = ring.join(1, zones, 1 << (nth % 3)));
    ring
}

#[test]
fn no_node_exceeds_its_share_of_the_memory_by_more_than_a_tenth() {
    let ring = unequal_ring(0);
    let total: u64 = ring.profiles.values().map(|p| p.memory_bytes_max).sum();
    for (id, count) in held(&ring.place(3)) {
        assert!(
            crate::to_u64(count) * total * 10 <= 3072 * ring.profiles[&id].memory_bytes_max * 11,
            "{count}"
        );
    }
}

/// Every partition needs one of the two small zones, so hardly any may take both.
#[test]
fn small_zones_beside_large_ones_keep_their_bounds() {
    for seed in 0..8 {
        let zones = [0, 0, 0, 0, 1, 1, 1, 1, 2, 3];
        let profiles: Nodes =
            (0..).zip(zones).map(|(nth, zone)| node(seed << 32 | nth, Some(zone), 1)).collect();
        let fullest =
            held(&Ring { positions: super::hash_ring(&profiles), profiles }.place(3)).into_values().max();
        assert!(fullest <= Some(512 * 11 / 10), "{fullest:?}");
    }
}

/// Nodes of different releases must compute the same placement.
#[test]
fn the_placement_on_successors_never_changes() {
    let profiles = unequal_ring(4).profiles;
    let ring = Ring { positions: super::hash_ring(&profiles), profiles };
    let digest = |replicas: u8| {
        let placement = ring.place(replicas);
        placement.table.iter().fold(0, |digest, at| mix(digest ^ placement.nodes[*at].id.0))
    };
    assert_eq!(
        [1, 3, 5].map(digest),
        [11_695_447_840_601_727_607, 1_507_064_959_565_755_300, 13_994_489_421_782_116_374]
    );
}
