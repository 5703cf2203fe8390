//! Chooses the position of a joining node on the hash ring. It splits one *arc*, the interval between two
//! adjacent nodes.
//!
//! `jitter` picks among arcs that are about equally good, and shifts the position slightly, so that two nodes
//! that join at once never get the same one. They may split the same arc. The arcs are more even if one
//! member chooses for all nodes that join through it, and includes those that are still joining.
//!
//! Invariant: a joining node gets a position that no holder of replicas has.
//!
//! Source: de Bruijn and Erdős 1949, Sequences of points on a circle.

use super::{HashRing, arcs, mix};
use crate::ident::NodeId;
use crate::layout::Copies;
use crate::partition::Partitions;
use crate::profile::Zone;
use crate::space::{Position, Space};
use std::collections::BTreeSet;

/// An arc's neighbourhood has up to this many arcs on each side.
const NEIGHBOURHOOD_ARCS: usize = 16;

/// The position of a joining node. It halves the arc that, with its neighbourhood, is longest. The
/// neighbourhood counts because a node takes only a bounded number of partitions, and the rest of a long arc
/// spill over to the following nodes.
///
/// While every partition has a replica in each zone, only the nodes of the new one's zone count: they share
/// their load with it.
pub fn choose_balanced_position<'a>(
    hash_ring: &HashRing,
    partitions: &Partitions,
    copies: Copies,
    zone_of: impl Fn(NodeId) -> Option<&'a Zone>,
    new: NodeId,
    jitter: u64,
) -> Position {
    let zones: Option<BTreeSet<&Zone>> =
        hash_ring.iter().map(|(_, n)| n.id).chain([new]).map(&zone_of).collect();
    let in_zone: HashRing = hash_ring.iter().filter(|(_, n)| zone_of(n.id) == zone_of(new)).collect();
    // `zones` is `None` if some node has no zone. The first node of a new zone has no arcs of that zone to
    // split.
    let is_by_zone = zones.is_some_and(|zones| zones.len() <= copies.count()) && !in_zone.is_empty();
    let arcs = arcs(partitions.space(), if is_by_zone { &in_zone } else { hash_ring });
    // An arc that is d places away counts 1/(d+1)² of its length. The shift keeps the sum from overflowing.
    let with_neighbourhood = |i: usize| -> u128 {
        let length = |i: usize| arcs[i % arcs.len()].1 >> 8;
        let distances = (1..=NEIGHBOURHOOD_ARCS.min(arcs.len() / 2)).zip(2u128..);
        length(i)
            + distances.map(|(d, n)| (length(i + d) + length(i + arcs.len() - d)) / (n * n)).sum::<u128>()
    };
    let weights: Vec<u128> = (0..arcs.len()).map(with_neighbourhood).collect();
    let random = mix(new.0 ^ mix(jitter));
    let arc = one_of_highest(&weights, random).map(|i| (arcs[i], arcs[i].1 / 2));
    position_in(arc, hash_ring, partitions.space(), random)
}

/// The index of a random weight among those that are within 1/64 of the highest.
fn one_of_highest(weights: &[u128], random: u64) -> Option<usize> {
    let highest = *weights.iter().max()?;
    let best: Vec<usize> = (0..weights.len()).filter(|i| weights[*i] >= highest - highest / 64).collect();
    Some(best[usize::try_from(random >> 32).unwrap_or(0) % best.len()])
}

/// A free position near an offset in an arc, which is given by its start and length. Without an arc, it is a
/// random one.
fn position_in(
    arc: Option<((Position, u128), u128)>,
    hash_ring: &HashRing,
    space: &Space,
    random: u64,
) -> Position {
    let Some(((from, length), offset)) = arc else { return random_position(space, random) };
    // A random distance of less than 1/64 of the arc.
    let shift = (length >> 38).saturating_mul(u128::from(random & 0xffff_ffff));
    hash_ring.free_position(space, space.add(from, offset + shift))
}

pub(super) fn random_position(space: &Space, random: u64) -> Position {
    let (slot, offset) = space.split(u128::from(random) << 64 | u128::from(mix(random)));
    space.position(slot, offset)
}
