//! Assigns replicas and leaders to nodes: consistent hashing with bounded loads. A node's *share* is the
//! number of replicas that it should hold, and its *bound* is slightly above that. There are two rules.
//!
//! *Successors.* The partitions take turns. Each walks clockwise from its position, and takes the first nodes
//! that are below their bounds and that the failure domains admit. A node therefore shares partitions only
//! with the few nodes around it.
//!
//! *Scattered.* Each node has a pseudo-random permutation of the partitions, derived from its id. The nodes
//! take turns, at rates proportional to their shares. In its turn, a node takes a replica of the next
//! partition in its permutation, if that partition lacks one and the failure domains admit the node. A node
//! stops when it has reached its bound. The other nodes' turns are the same whether or not one node is
//! present, so a join or leave changes little.
//!
//! The *failure domains* admit a node to a partition if its replicas stay spread over zones and processes.
//! Nodes of one ring must compute the same result, so a released rule never changes.
//!
//! Source: Stoica et al. 2003, Chord (replicas on the successor list); Eisenbud et al. 2016, Maglev (turns
//! and permutations); Mirrokni, Thorup and Zadimoghaddam 2018, Consistent hashing with bounded loads.

use super::domains::{Domains, ONE_REPLICA};
use super::mix;
use crate::ident::NodeId;
use crate::layout::PlacementRule;
use crate::partition::{PartitionId, Partitions};
use crate::profile::Profile;
use crate::space::Position;
use core::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

/// A node's bound, relative to its share. A tighter one moves more replicas when the members change.
const BOUND_PERCENT: u64 = 105;
/// The same under the rule of successors, where a tighter one also gives each node more neighbours.
const SUCCESSORS_BOUND_PERCENT: u64 = 110;
/// The time between two turns of a node is this divided by its share.
const TURN_TIME: u64 = 1 << 44;

/// A bijection on `0..count`, where `count` is a power of two.
struct Permutation {
    keys: [u64; 3],
    mask: u64,
    shift: u32,
}

impl Permutation {
    fn new(node: NodeId, count: u32) -> Permutation {
        let keys = [1, 2, 3].map(|round| mix(mix(node.0).wrapping_add(round)));
        Permutation { keys, mask: u64::from(count - 1), shift: count.trailing_zeros() / 2 + 1 }
    }

    fn nth(&self, n: u32) -> usize {
        // Both steps are bijections: multiplying by an odd number and adding, and the xor with the upper
        // bits.
        let round = |x: u64, key: &u64| {
            let x = x.wrapping_mul(key | 1).wrapping_add(key >> 32) & self.mask;
            x ^ (x >> self.shift)
        };
        usize::try_from(self.keys.iter().fold(u64::from(n), round)).unwrap_or(0)
    }
}

/// An assignment under construction. `replicas` is R.
struct Assignment {
    replicas: usize,
    /// R places for each partition, which hold indexes of nodes. Partition p uses its first `filled[p]`.
    members: Vec<usize>,
    filled: Vec<usize>,
    /// The number of replicas of each node.
    held: Vec<u64>,
}

/// The R members of each partition as indexes into `nodes`, which are ordered by id and number at least R.
/// The preferred leader of partition p is the member at place p mod R.
pub(super) fn assign(
    rule: PlacementRule,
    nodes: &[(NodeId, Position)],
    profiles: &[&Profile],
    partitions: &Partitions,
    replicas: usize,
) -> Vec<usize> {
    let count = partitions.all().len();
    let domains = Domains::new(profiles, replicas);
    let shares = domains.shares(profiles, partitions.count(), replicas);
    let (members, filled, held) = (vec![0; count * replicas], vec![0; count], vec![0; nodes.len()]);
    let mut assignment = Assignment { replicas, members, filled, held };
    match rule {
        PlacementRule::Scattered => assignment.take_turns(nodes, &domains, &shares, partitions.count()),
        PlacementRule::Successors => assignment.take_successors(nodes, &domains, &shares, partitions),
    }
    assignment.choose_leaders();
    assignment.members
}

/// The most replicas that each node takes. Shares are fixed-point numbers in units of `ONE_REPLICA`. At 105
/// %, a share of 100 replicas gives 105, and one of 2.5 gives 3, because a bound is never below its share.
fn bounds(shares: &[u64], percent: u64) -> Vec<u64> {
    shares
        .iter()
        .map(|share| (share * percent / 100 / ONE_REPLICA).max(share.div_ceil(ONE_REPLICA)))
        .collect()
}

impl Assignment {
    fn members_of(&self, partition: usize) -> &[usize] {
        &self.members[partition * self.replicas..][..self.filled[partition]]
    }

    fn add(&mut self, partition: usize, node: usize) {
        self.members[partition * self.replicas + self.filled[partition]] = node;
        self.filled[partition] += 1;
        self.held[node] += 1;
    }

    fn take_successors(
        &mut self,
        nodes: &[(NodeId, Position)],
        domains: &Domains,
        shares: &[u64],
        partitions: &Partitions,
    ) {
        let (bounds, replicas) = (bounds(shares, SUCCESSORS_BOUND_PERCENT), self.replicas);
        let mut clockwise: Vec<usize> = (0..nodes.len()).collect();
        clockwise.sort_by_key(|node| nodes[*node].1);
        let successors = |id| {
            let first = clockwise.partition_point(|node| nodes[*node].1 < partitions.chord_position(id));
            clockwise[first..].iter().chain(&clockwise[..first])
        };
        // With reversed bits, the turns go round the circle evenly, so all nodes fill up at the same pace.
        // Eight partitions take their turns in the order 0, 4, 2, 6, 1, 5, 3, 7.
        let turns = (0..partitions.count()).map(|turn| {
            PartitionId(turn.reverse_bits().unbounded_shr(32 - partitions.count().trailing_zeros()))
        });
        for id in turns.clone() {
            for node in successors(id) {
                if self.filled[id.index()] == self.replicas {
                    break;
                } else if self.held[*node] < bounds[*node]
                    && domains.admits(self.members_of(id.index()), *node)
                {
                    self.add(id.index(), *node);
                }
            }
        }
        self.fill_remaining(domains, shares);
        // Early partitions may have used up small zones, without which the later ones cannot be completed.
        // Nodes that have therefore exceeded their bounds pass replicas on.
        for (id, place) in turns.rev().flat_map(|id| (0..replicas).map(move |place| (id, place))) {
            let old = self.members_of(id.index())[place];
            if self.held[old] <= bounds[old] {
                continue;
            }
            let others: Vec<usize> =
                self.members_of(id.index()).iter().copied().filter(|n| *n != old).collect();
            if let Some(new) =
                successors(id).find(|n| self.held[**n] < bounds[**n] && domains.admits(&others, **n))
            {
                self.members[id.index() * replicas + place] = *new;
                self.held[old] -= 1;
                self.held[*new] += 1;
            }
        }
    }

    /// The rule *scattered*. A heap has the time of each node's next turn.
    fn take_turns(
        &mut self,
        nodes: &[(NodeId, Position)],
        domains: &Domains,
        shares: &[u64],
        partitions: u32,
    ) {
        let nodes: Vec<NodeId> = nodes.iter().map(|(id, _)| *id).collect();
        let orders: Vec<Permutation> = nodes.iter().map(|id| Permutation::new(*id, partitions)).collect();
        let bounds = bounds(shares, BOUND_PERCENT);
        let intervals: Vec<u64> = shares.iter().map(|share| TURN_TIME / share).collect();
        // A node's first turn comes after a pseudo-random fraction of its interval.
        let first_turn = |node: usize| Reverse(((intervals[node] * (mix(nodes[node].0) >> 48)) >> 16, node));
        let mut turns: BinaryHeap<_> = (0..nodes.len()).map(first_turn).collect();
        let mut turns_taken = vec![0; nodes.len()];
        let mut lacking = self.members.len();
        while let Some(mut turn) = turns.peek_mut().filter(|_| lacking > 0) {
            let Reverse((at, node)) = *turn;
            let partition = orders[node].nth(turns_taken[node]);
            turns_taken[node] += 1;
            if self.filled[partition] < self.replicas && domains.admits(self.members_of(partition), node) {
                self.add(partition, node);
                lacking -= 1;
            }
            if self.held[node] < bounds[node] && turns_taken[node] < partitions {
                *turn = Reverse((at + intervals[node], node));
            } else {
                PeekMut::pop(turn);
            }
        }
        self.fill_remaining(domains, shares);
    }

    /// Completes the few partitions that admit only nodes which have reached their bounds.
    fn fill_remaining(&mut self, domains: &Domains, shares: &[u64]) {
        for partition in 0..self.filled.len() {
            while self.filled[partition] < self.replicas {
                let admitted =
                    (0..shares.len()).filter(|node| domains.admits(self.members_of(partition), *node));
                // The node that is least full relative to its share, with the new replica. The shift keeps
                // precision.
                let emptiest = admitted.min_by_key(|node| ((self.held[*node] + 1) << 40) / shares[*node]);
                self.add(partition, emptiest.expect("admitted members can be completed"));
            }
        }
    }

    /// Moves each partition's preferred leader to place p mod R. A node should lead about one in R of the
    /// partitions that it holds. Round i tries the member at place i of each partition without a leader, and
    /// a last round takes the member that exceeds its bound the least.
    fn choose_leaders(&mut self) {
        let divisor = 100 * u64::try_from(self.replicas).unwrap_or(1);
        let bounds: Vec<u64> =
            self.held.iter().map(|held| (held * BOUND_PERCENT).div_ceil(divisor)).collect();
        let mut led = vec![0; bounds.len()];
        let mut open: Vec<usize> = (0..self.filled.len()).collect();
        for round in 0..=self.replicas {
            open.retain(|partition| {
                let members = &mut self.members[partition * self.replicas..][..self.replicas];
                let place = match members.get(round) {
                    Some(node) if led[*node] >= bounds[*node] => return true,
                    Some(_) => round,
                    None => (0..round).min_by_key(|i| led[members[*i]] - bounds[members[*i]]).unwrap_or(0),
                };
                led[members[place]] += 1;
                members.swap(place, partition % self.replicas);
                false
            });
        }
    }
}
