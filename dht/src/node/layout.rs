//! `kvnode replicas` and `kvnode placement`: checks a change of the layout, makes it, and reports its progress.
//!
//! Invariant: a node that may be cut off from the ring changes nothing.

use super::DhtNode;
use super::configurations::Configuration;
use crate::context::Context;
use messages::api::layout::{Forecast, LayoutChange, LayoutRefusal, LayoutReport};
use messages::api::{Failure, Phase, Reply};
use messages::compat::Capability;
use ring::layout::Layout;
use ring::members::{Disk, MemberInfo};
use ring::{Load, NodeId, Placement, to_u64};
use std::collections::BTreeMap;

/// How the replicas of one node change on the way to a placement.
#[derive(Clone, Copy, Debug, Default)]
struct Moves {
    held: u64,
    gained: u64,
    lost: u64,
}

/// The number of partitions that do not have their target members, and the moves of each node.
fn compare(
    ctx: &Context,
    placement: &Placement,
    configurations: &[Configuration],
) -> (usize, BTreeMap<NodeId, Moves>) {
    let (mut pending, mut moves) = (0, BTreeMap::<NodeId, Moves>::new());
    for c in configurations {
        let targets = placement.overridden(c.partition, ctx.placement.overrides().members(c.partition));
        let mut is_pending = c.is_presumed;
        for id in c.members.iter() {
            let (own, is_lost) = (moves.entry(*id).or_default(), targets.iter().all(|n| n.id != *id));
            (own.held, own.lost) = (own.held + 1, own.lost + u64::from(is_lost));
            is_pending |= is_lost;
        }
        for new in targets.iter().filter(|n| !c.members.contains(&n.id)) {
            moves.entry(new.id).or_default().gained += 1;
            is_pending = true;
        }
        pending += usize::from(is_pending);
    }
    (pending, moves)
}

/// What the layout `wanted` requires. Sizes are estimated from the mean replica.
fn plan(ctx: &Context, wanted: Layout, configurations: &[Configuration]) -> LayoutReport {
    let (before, computed) = (ctx.layout(), ctx.placement.computed());
    let changed = (wanted != before).then(|| computed.with_layout(wanted));
    let (partitions_pending, moves) = compare(ctx, changed.as_ref().unwrap_or(computed), configurations);
    let of = |m: &MemberInfo| moves.get(&m.node.id).copied().unwrap_or_default();
    let bytes = ctx.live_holders().map(|m| m.load.data_bytes).fold(0, u64::saturating_add);
    let replica_bytes = bytes / ctx.live_holders().map(|m| of(m).held).sum::<u64>().max(1);
    let forecast = |m: &MemberInfo| {
        let [gained, lost] = [of(m).gained, of(m).lost].map(|count| count.saturating_mul(replica_bytes));
        Forecast { node: m.node, data_bytes: m.load.data_bytes.saturating_add(gained).saturating_sub(lost) }
    };
    let replicas_to_copy = moves.values().map(|m| usize::try_from(m.gained).unwrap_or(0)).sum();
    LayoutReport {
        before,
        wanted,
        is_changed: false,
        refusal: None,
        holders: ctx.hash_ring().len(),
        partitions: configurations.len(),
        partitions_pending,
        replicas_to_copy,
        bytes_to_copy: to_u64(replicas_to_copy).saturating_mul(replica_bytes),
        receivers: ctx.live_holders().filter(|m| of(m).gained > 0).map(forecast).collect(),
        outdated: ctx.live_holders().filter(|m| ctx.layout_of(m) != before).map(|m| m.node).collect(),
    }
}

/// Why the members cannot take what a change requires. Fewer copies under the same rule always fit.
fn lack_of_room(ctx: &Context, report: &LayoutReport) -> Option<LayoutRefusal> {
    let (before, wanted) = (report.before.copies, report.wanted.copies);
    let durable = ctx.hash_ring().iter().filter(|(_, n)| n.id.is_durable()).count();
    if wanted < before && report.wanted.rule == report.before.rule {
        return None;
    } else if wanted > before && (1..wanted.count()).contains(&durable) {
        return Some(LayoutRefusal::TooFewDurable(durable));
    } else if let Some(f) = report.receivers.iter().find(|f| ctx.member(f.node.id).disk != Disk::Ok) {
        return Some(LayoutRefusal::Impaired(f.node));
    }
    let used = |f: &Forecast| {
        let load = ctx.member_info(f.node.id).map(|m| m.load).filter(|load| *load != Load::default())?;
        Some((Load { data_bytes: f.data_bytes, ..load }.per_mille_with(0), f.node))
    };
    let (per_mille, node) = report.receivers.iter().filter_map(used).max()?;
    (per_mille > LayoutReport::USED_PER_MILLE_MAX).then_some(LayoutRefusal::TooFull(node, per_mille))
}

impl DhtNode {
    pub(super) fn change_layout(&mut self, change: LayoutChange, is_dry_run: bool) -> Reply {
        let (ctx, before) = (&self.ctx, self.ctx.layout());
        let wanted = before.with(change.copies.unwrap_or(before.copies), change.rule.unwrap_or(before.rule));
        if ctx.phase != Phase::Member {
            return Reply::Failed(Failure::NotReady { phase: ctx.phase });
        } else if wanted != before && !ctx.ring_has(Capability::Layouts) {
            return Reply::Failed(Failure::UpgradeNotFinished);
        }
        let configurations = self.configurations();
        let mut report = plan(ctx, wanted, &configurations);
        if wanted != before {
            report.refusal = match self.has_all_quorums(&configurations) {
                true => lack_of_room(ctx, &report),
                false => Some(LayoutRefusal::NoQuorum),
            };
            report.is_changed = report.refusal.is_none() && !is_dry_run;
        }
        if report.is_changed {
            self.ctx.raise_layout(wanted);
            self.ctx.refresh_placement();
        }
        Reply::Layout(Box::new(report))
    }
}
