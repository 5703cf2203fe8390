//! How many zones the ring can lose, as this node sees it.

use super::DhtNode;
use crate::context::Context;
use messages::api::ZoneStatus;
use ring::{NodeRef, Zone};
use std::collections::BTreeSet;

fn zone_of<'a>(ctx: &'a Context, node: &NodeRef) -> Option<&'a Zone> {
    ctx.member_info(node.id)?.profile.as_ref()?.zone.as_ref()
}

/// How many zones may fail before these members lose their quorum; `None` if the zone of a live one is unknown.
fn tolerated(ctx: &Context, members: &[NodeRef]) -> Option<usize> {
    let live = members.iter().filter(|n| ctx.is_healthy(n.id) && !ctx.process.is_dead(n.id));
    let mut zones = live.map(|n| zone_of(ctx, n)).collect::<Option<Vec<&Zone>>>()?;
    zones.sort_unstable();
    let mut sizes: Vec<usize> = zones.chunk_by(|a, b| a == b).map(<[_]>::len).collect();
    sizes.sort_unstable();
    let mut left = zones.len();
    let keeps_quorum = |size: &&usize| {
        left -= **size;
        left > members.len() / 2
    };
    Some(sizes.iter().rev().take_while(keeps_quorum).count())
}

impl DhtNode {
    pub(super) fn zone_status(&self) -> ZoneStatus {
        let ctx = &self.ctx;
        let holders = ctx.hash_ring().iter().map(|(_, n)| n).filter(|n| ctx.is_live(n.id));
        let zones: Vec<Option<&Zone>> = holders.map(|n| zone_of(ctx, &n)).collect();
        let members_without_zone = zones.iter().filter(|zone| zone.is_none()).count();
        let of_partition = |id| match self.replicas.get(id) {
            Some(p) => tolerated(ctx, &p.log.members().nodes),
            None => tolerated(ctx, &ctx.table_placement(id)),
        };
        let is_known = members_without_zone == 0 && !zones.is_empty();
        ZoneStatus {
            zone: ctx.config.zone.clone(),
            zones: zones.into_iter().flatten().collect::<BTreeSet<_>>().len(),
            members_without_zone,
            // `None` is the minimum.
            tolerated_failures: is_known
                .then(|| ctx.partitions.all().map(of_partition).min().flatten())
                .flatten(),
        }
    }
}
