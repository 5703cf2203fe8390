//! How many zones the ring can lose, as this node sees it.
//!
//! A *zone* is a group of nodes that one fault is likely to stop at once, such as a rack. A node without a named zone may have
//! its machine as its zone.

use super::DhtNode;
use super::configurations::Configuration;
use crate::context::Context;
use messages::api::ZoneStatus;
use ring::{NodeId, Placement, Zone};
use std::collections::BTreeSet;

fn zone_of(ctx: &Context, node: NodeId) -> Option<&Zone> {
    ctx.present_profile(node)?.zone.as_ref()
}

/// How many zones may fail before these members lose their quorum; `None` if the zone of a live one is unknown.
fn tolerated(ctx: &Context, members: &[NodeId]) -> Option<usize> {
    let live = members.iter().copied().filter(|id| ctx.member(*id).takes_replicas());
    tolerated_among(ctx, live, members.len())
}

/// How many zones may fail once every partition has its members in this placement, and all of them are live.
pub(super) fn tolerated_by(ctx: &Context, placement: &Placement) -> Option<usize> {
    let of_partition = |partition| {
        let members = placement.members(partition);
        tolerated_among(ctx, members.iter().map(|n| n.id), members.len())
    };
    // `None` is the minimum.
    ctx.partitions.all().map(of_partition).min().flatten()
}

/// How many zones may fail, those with the most of the `live` members first, while a majority of `member_count` remains.
fn tolerated_among(ctx: &Context, live: impl Iterator<Item = NodeId>, member_count: usize) -> Option<usize> {
    let mut zones = live.map(|n| zone_of(ctx, n)).collect::<Option<Vec<&Zone>>>()?;
    zones.sort_unstable();
    let mut sizes: Vec<usize> = zones.chunk_by(|a, b| a == b).map(<[_]>::len).collect();
    sizes.sort_unstable();
    let mut left = zones.len();
    let keeps_quorum = |size: &&usize| {
        left -= **size;
        left > member_count / 2
    };
    Some(sizes.iter().rev().take_while(keeps_quorum).count())
}

impl DhtNode {
    /// The report on zones. `tolerated_nodes` is the number of nodes that the ring can lose, which also bounds the number of
    /// zones.
    pub(super) fn zone_status(&self, configurations: &[Configuration], tolerated_nodes: usize) -> ZoneStatus {
        let ctx = &self.ctx;
        let holders = ctx.hash_ring().iter().map(|(_, n)| n).filter(|n| ctx.member(n.id).is_live());
        let mut zones: Vec<Option<&Zone>> = holders.map(|n| zone_of(ctx, n.id)).collect();
        // Machines count as zones only if there are several, and no node names a zone. A ring on one machine cannot survive its
        // loss, and a machine may be in any of the named zones.
        let is_on_one_machine =
            ctx.hash_ring().iter().all(|(_, n)| zones.first() == Some(&zone_of(ctx, n.id)));
        if is_on_one_machine || zones.iter().flatten().any(|zone| !zone.is_machine()) {
            zones.iter_mut().for_each(|zone| _ = zone.take_if(|zone| zone.is_machine()));
        }
        let members_without_zone = zones.iter().filter(|zone| zone.is_none()).count();
        let of_partition = |c: &Configuration| Some(tolerated(ctx, &c.members)?.min(tolerated_nodes));
        let is_known = members_without_zone == 0 && !zones.is_empty();
        ZoneStatus {
            zone: zone_of(ctx, ctx.me.id).or(ctx.config.zone.as_ref()).cloned(),
            zones: zones.into_iter().flatten().collect::<BTreeSet<_>>().len(),
            members_without_zone,
            // `None` is the minimum.
            tolerated_failures: is_known
                .then(|| configurations.iter().map(of_partition).min().flatten())
                .flatten(),
        }
    }
}
