//! How many zones the ring can lose, as this node sees it.
//!
//! A node without a named zone may have its machine as its zone.
//!
//! A partition *tolerates* the loss of n zones if a majority of its members is left, whichever n zones fail.
//! For example, five members in the zones A, A, B, B and C tolerate one: three are left without A, but only
//! one without A and B. The ring tolerates as many as its weakest partition does.

use super::DhtNode;
use super::configurations::Configuration;
use crate::context::Context;
use messages::api::ZoneStatus;
use ring::{NodeId, Placement, Zone};
use std::collections::BTreeSet;

fn zone_of(ctx: &Context, node: NodeId) -> Option<&Zone> {
    ctx.present_profile(node)?.zone.as_ref()
}

/// How many zones a partition with `member_count` members tolerates, if only the `healthy` ones vote. `None`
/// if the zone of one of those is unknown.
fn tolerated_by_partition(
    ctx: &Context,
    healthy: impl Iterator<Item = NodeId>,
    member_count: usize,
) -> Option<usize> {
    let mut zones = healthy.map(|id| zone_of(ctx, id)).collect::<Option<Vec<&Zone>>>()?;
    zones.sort_unstable();
    let mut members_per_zone: Vec<usize> = zones.chunk_by(|a, b| a == b).map(|same| same.len()).collect();
    members_per_zone.sort_unstable();

    // In the worst case, the zones with the most members fail first.
    let mut survivors = zones.len();
    let mut tolerated = 0;
    for lost in members_per_zone.into_iter().rev() {
        survivors -= lost;
        if survivors <= member_count / 2 {
            break;
        }
        tolerated += 1;
    }
    Some(tolerated)
}

/// The lowest of the partitions' tolerances, or `None` if any of them is unknown.
fn weakest(tolerances: impl Iterator<Item = Option<usize>>) -> Option<usize> {
    // `None` is less than any `Some`.
    tolerances.min().flatten()
}

/// How many zones the ring tolerates once every partition has its members in this placement, and all of them
/// are healthy.
pub(super) fn tolerated_by(ctx: &Context, placement: &Placement) -> Option<usize> {
    weakest(ctx.partitions.all().map(|partition| {
        let members = placement.members(partition);
        tolerated_by_partition(ctx, members.iter().map(|n| n.id), members.len())
    }))
}

/// How many zones the ring tolerates with the present members of its partitions.
fn tolerated_now(ctx: &Context, configurations: &[Configuration]) -> Option<usize> {
    weakest(configurations.iter().map(|configuration| {
        let healthy = configuration.members.iter().copied().filter(|id| ctx.member(*id).takes_replicas());
        tolerated_by_partition(ctx, healthy, configuration.members.len())
    }))
}

/// The zone of each live holder, or `None` for one whose zone is unknown or does not count.
fn zones_of_live_holders(ctx: &Context) -> Vec<Option<&Zone>> {
    let holders = || ctx.hash_ring().iter().map(|(_, node)| node.id);
    let mut zones: Vec<Option<&Zone>> =
        holders().filter(|id| ctx.member(*id).is_live()).map(|id| zone_of(ctx, id)).collect();

    // Machines count as zones only if there are several, and no node names a zone. A ring on one machine
    // cannot survive its loss, and a machine may be in any of the named zones.
    let is_single_zone = holders().all(|id| zones.first() == Some(&zone_of(ctx, id)));
    let has_named_zone = zones.iter().flatten().any(|zone| !zone.is_machine());
    if is_single_zone || has_named_zone {
        for zone in &mut zones {
            if zone.is_some_and(|zone| zone.is_machine()) {
                *zone = None;
            }
        }
    }
    zones
}

impl DhtNode {
    /// The report on zones. `tolerated_nodes` is the number of nodes that the ring can lose, which also
    /// bounds the number of zones.
    pub(super) fn zone_status(&self, configurations: &[Configuration], tolerated_nodes: usize) -> ZoneStatus {
        let ctx = &self.ctx;
        let zones = zones_of_live_holders(ctx);
        let members_without_zone = zones.iter().filter(|zone| zone.is_none()).count();
        let are_zones_known = members_without_zone == 0 && !zones.is_empty();
        let tolerated_zones = if are_zones_known { tolerated_now(ctx, configurations) } else { None };
        ZoneStatus {
            zone: zone_of(ctx, ctx.me.id).or(ctx.config.zone.as_ref()).cloned(),
            zones: zones.into_iter().flatten().collect::<BTreeSet<_>>().len(),
            members_without_zone,
            tolerated_failures: tolerated_zones.map(|count| count.min(tolerated_nodes)),
        }
    }
}
