//! Failure domains: which nodes may hold replicas of one partition together, and each node's fair share of
//! all replicas under that constraint.
//!
//! Zones contain processes, and processes contain nodes. A process without a zone is a zone of its own.
//!
//! Invariants:
//! 1. No process has more replicas of a partition than the number of processes makes necessary.
//! 2. Within that limit, the replica counts of two zones differ by at most one, unless the smaller has no
//!    node left.
//! 3. Any set of fewer than R admitted nodes can be completed to R.

use crate::ident::NodeId;
use crate::profile::{Profile, Zone};
use std::collections::BTreeMap;

/// Shares are fixed-point numbers, in which this is one replica.
pub(super) const ONE_REPLICA: u64 = 1024;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum ZoneKey<'a> {
    Named(&'a Zone),
    Unknown(NodeId),
}

/// The failure domains of nodes, which are identified by their index.
pub(super) struct Domains {
    /// The nodes of each process of each zone.
    zones: Vec<Vec<Vec<usize>>>,
    /// The zone of each node, and its process within that zone.
    of_node: Vec<(usize, usize)>,
    /// The most replicas of a partition in one process, and in one zone.
    per_process_max: usize,
    per_zone_max: usize,
    /// How many zones have `per_zone_max` replicas of a partition. For example, five replicas in three large
    /// zones are spread as 2 + 2 + 1, so both this and `per_zone_max` are 2.
    fullest_zones: usize,
}

/// What a zone, a process or a node asks of `apportion`. This is unrelated to a leader's claim.
struct Claim {
    weight: u128,
    min: u64,
    max: u64,
}

impl Domains {
    /// There must be at least `replicas` profiles.
    pub(super) fn new(profiles: &[&Profile], replicas: usize) -> Domains {
        let mut tree: BTreeMap<ZoneKey<'_>, BTreeMap<NodeId, Vec<usize>>> = BTreeMap::new();
        for (node, p) in profiles.iter().enumerate() {
            let zone = p.zone.as_ref().map_or(ZoneKey::Unknown(p.process), ZoneKey::Named);
            tree.entry(zone).or_default().entry(p.process).or_default().push(node);
        }
        let zones: Vec<Vec<Vec<usize>>> = tree.into_values().map(|z| z.into_values().collect()).collect();
        let mut of_node = vec![(0, 0); profiles.len()];
        for (zone, processes) in zones.iter().enumerate() {
            for (process, nodes) in processes.iter().enumerate() {
                nodes.iter().for_each(|node| of_node[*node] = (zone, process));
            }
        }
        let per_process_max = least_limit(zones.iter().flatten().map(Vec::len), replicas);
        let sizes = zones.iter().map(|zone| zone_size(zone, per_process_max));
        let per_zone_max = least_limit(sizes.clone(), replicas);
        let fullest_zones = replicas - sizes.map(|size| size.min(per_zone_max - 1)).sum::<usize>();
        Domains { zones, of_node, per_process_max, per_zone_max, fullest_zones }
    }

    /// Whether `node` may be added to the fewer than R `members` of a partition.
    pub(super) fn admits(&self, members: &[usize], node: usize) -> bool {
        let zone_count =
            |n: usize| members.iter().filter(|m| self.of_node[**m].0 == self.of_node[n].0).count();
        let in_process = members.iter().filter(|m| self.of_node[**m] == self.of_node[node]).count();
        let in_zone = zone_count(node);
        if in_process >= self.per_process_max || in_zone >= self.per_zone_max || members.contains(&node) {
            return false;
        }
        // The node may bring its zone to `per_zone_max` only while fewer than `fullest_zones` are there.
        let in_fullest = || members.iter().filter(|m| zone_count(**m) == self.per_zone_max).count();
        in_zone + 1 < self.per_zone_max
            || self.per_zone_max == 1
            || in_fullest() < self.fullest_zones * self.per_zone_max
    }

    /// Each node's share of all replicas: proportional to its memory limit, as far as the domains allow.
    pub(super) fn shares(&self, profiles: &[&Profile], partitions: u32, replicas: usize) -> Vec<u64> {
        let of_all = |count: usize| u64::try_from(count).unwrap_or(0) * u64::from(partitions) * ONE_REPLICA;
        let weight = |nodes: &[usize]| -> u128 {
            nodes.iter().map(|n| u128::from(profiles[*n].memory_bytes_max.max(1))).sum()
        };
        let zone_claim = |zone: &Vec<Vec<usize>>| {
            let size = zone_size(zone, self.per_process_max);
            Claim {
                weight: zone.iter().map(|nodes| weight(nodes)).sum(),
                min: of_all(size.min(self.per_zone_max - 1)),
                max: of_all(size.min(self.per_zone_max)),
            }
        };
        let claim = |nodes: &[usize]| Claim {
            weight: weight(nodes),
            min: 0,
            max: of_all(nodes.len().min(self.per_process_max)),
        };
        // The replicas are divided among the zones, then among a zone's processes, then among their nodes.
        let mut shares = vec![0; profiles.len()];
        for (zone, share) in
            self.zones.iter().zip(apportion(of_all(replicas), self.zones.iter().map(zone_claim)))
        {
            for (nodes, share) in zone.iter().zip(apportion(share, zone.iter().map(|nodes| claim(nodes)))) {
                for (node, share) in nodes.iter().zip(apportion(share, nodes.chunks(1).map(claim))) {
                    shares[*node] = share.max(1);
                }
            }
        }
        shares
    }
}

/// The most replicas of a partition that a zone's processes can hold.
fn zone_size(processes: &[Vec<usize>], per_process_max: usize) -> usize {
    processes.iter().map(|nodes| nodes.len().min(per_process_max)).sum()
}

/// The lowest limit per domain with which domains of these sizes hold all replicas of a partition.
fn least_limit(sizes: impl Iterator<Item = usize> + Clone, replicas: usize) -> usize {
    let holds_all = |limit: &usize| sizes.clone().map(|size| size.min(*limit)).sum::<usize>() >= replicas;
    (1..replicas).find(holds_all).unwrap_or(replicas)
}

/// Divides `total` in proportion to the weights, within each claim's bounds. Each round fixes the claims that
/// are out of bounds on the side with the larger violation, and divides the rest again. For example, 90 with
/// the weights 1, 1, 4 and a `max` of 40 is first divided as 15, 15, 60, and then as 25, 25, 40.
fn apportion(mut total: u64, claims: impl Iterator<Item = Claim>) -> Vec<u64> {
    let mut open: Vec<(usize, Claim)> = claims.enumerate().collect();
    let mut shares = vec![0; open.len()];
    while !open.is_empty() {
        let weights: u128 = open.iter().map(|(_, claim)| claim.weight).sum();
        let (mut excess, mut lack) = (0, 0);
        for (i, claim) in &open {
            shares[*i] = u64::try_from(u128::from(total) * claim.weight / weights).unwrap_or(total);
            excess += shares[*i].saturating_sub(claim.max);
            lack += claim.min.saturating_sub(shares[*i]);
        }
        if excess == 0 && lack == 0 {
            break;
        }
        open.retain(|(i, claim)| {
            let is_fixed = if excess > lack { shares[*i] > claim.max } else { shares[*i] < claim.min };
            if is_fixed {
                shares[*i] = shares[*i].clamp(claim.min, claim.max);
                total = total.saturating_sub(shares[*i]);
            }
            !is_fixed
        });
    }
    shares
}
