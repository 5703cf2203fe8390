//! Serves the commands `kvnode replicas` and `kvnode placement`, which change the ring's layout. The
//! partitions' leaders then move the replicas by themselves.
//!
//! The layout is stored as one record in the ring's own collection, and is changed by compare-and-swap:
//!
//! 1. `change_layout` starts a linearizable read of the record.
//! 2. `on_layout_read` estimates what would move (`plan`), and checks that it fits (`lack_of_room`). A dry
//!    run ends here, and so does an empty `LayoutChange`, which only asks for the progress of the moves.
//! 3. The record is replaced if it is unchanged, and `on_layout_written` replies.
//!
//! A `Configuration` has the present members of one partition, as far as this node knows them.
//!
//! Invariants:
//! 1. A node follows a new layout only after it is decided.
//! 2. A write whose outcome was unknown cannot take effect after a later request has succeeded. The later
//!    request replaces the record even if it asks for the present settings, so the earlier compare-and-swap
//!    fails, and that is never retried.

use super::configurations::Configuration;
use super::{DhtNode, zones};
use crate::admin::layout_record::{self, LayoutRecord};
use crate::context::Context;
use crate::gateway::{GatewayOp, Waiter};
use messages::api::layout::{Forecast, LayoutChange, LayoutRefusal, LayoutReport};
use messages::api::{Failure, Phase, Reply, RequestId};
use ring::layout::Layout;
use ring::members::{Disk, MemberInfo};
use ring::{Load, NodeId, NodeRef, Placement, to_u64};
use std::collections::BTreeMap;
use store::collection::{EditResult, TxnResult};

/// What a request is waiting for.
#[derive(Debug)]
pub(super) enum LayoutStep {
    Reading { change: LayoutChange, is_dry_run: bool },
    Writing(Box<LayoutReport>),
}

/// How many replicas one node has now, and how many it would gain and lose on the way to a placement.
#[derive(Clone, Copy, Debug, Default)]
struct Moves {
    held: u64,
    gained: u64,
    lost: u64,
}

/// How the present members of the partitions differ from those that a placement gives them.
#[derive(Debug, Default)]
struct Differences {
    /// The number of partitions that do not have their target members.
    partitions_pending: usize,
    moves: BTreeMap<NodeId, Moves>,
}

/// Counts the replicas that each node would gain and lose if all partitions moved to `placement`.
fn compare(ctx: &Context, placement: &Placement, configurations: &[Configuration]) -> Differences {
    let mut differences = Differences::default();
    for c in configurations {
        // An override is a list of members that the load balancer has chosen in place of the computed ones.
        let targets = placement.overridden(c.partition, ctx.placement.overrides().members(c.partition));
        // If this node does not know the members, `c` has the intended ones as a guess. Such a partition may
        // not have moved yet, so it counts as pending.
        let mut is_pending = c.is_presumed;
        for id in c.members.iter() {
            let moves = differences.moves.entry(*id).or_default();
            moves.held += 1;
            if targets.iter().all(|n| n.id != *id) {
                moves.lost += 1;
                is_pending = true;
            }
        }
        for new in targets.iter().filter(|n| !c.members.contains(&n.id)) {
            differences.moves.entry(new.id).or_default().gained += 1;
            is_pending = true;
        }
        if is_pending {
            differences.partitions_pending += 1;
        }
    }
    differences
}

/// The report on what a change to `wanted` would copy, and to which nodes. Sizes are estimated from the mean
/// replica.
fn plan(ctx: &Context, wanted: Layout, configurations: &[Configuration]) -> LayoutReport {
    let before = ctx.layout();
    // Both placements are as computed from their layouts, without overrides.
    let present_placement = ctx.placement.computed();
    let new_placement = if wanted == before { None } else { Some(present_placement.with_layout(wanted)) };
    let Differences { partitions_pending, moves } =
        compare(ctx, new_placement.as_ref().unwrap_or(present_placement), configurations);
    let moves_of = |m: &MemberInfo| moves.get(&m.node.id).copied().unwrap_or_default();

    let total_bytes = ctx.live_holders().map(|m| m.load.data_bytes).fold(0, u64::saturating_add);
    let total_replicas: u64 = ctx.live_holders().map(|m| moves_of(m).held).sum();
    let replica_bytes = total_bytes / total_replicas.max(1);
    let forecast = |m: &MemberInfo| {
        let gained_bytes = moves_of(m).gained.saturating_mul(replica_bytes);
        let lost_bytes = moves_of(m).lost.saturating_mul(replica_bytes);
        let data_bytes = m.load.data_bytes.saturating_add(gained_bytes).saturating_sub(lost_bytes);
        Forecast { node: m.node, data_bytes }
    };
    let replicas_to_copy = moves.values().map(|m| usize::try_from(m.gained).unwrap_or(0)).sum();
    LayoutReport {
        before,
        wanted,
        is_changed: false,
        refusal: None,
        // How many zones (failure domains) may fail, before and after a change.
        tolerated_zones_before: if new_placement.is_some() {
            zones::tolerated_by(ctx, present_placement)
        } else {
            None
        },
        tolerated_zones: new_placement.as_ref().and_then(|placement| zones::tolerated_by(ctx, placement)),
        holders: ctx.hash_ring().len(),
        partitions: configurations.len(),
        partitions_pending,
        replicas_to_copy,
        bytes_to_copy: to_u64(replicas_to_copy).saturating_mul(replica_bytes),
        receivers: ctx.live_holders().filter(|m| moves_of(m).gained > 0).map(forecast).collect(),
        // The holders that do not follow the present layout yet.
        outdated: ctx
            .live_holders()
            .filter(|m| !ctx.layout_of(m).has_settings_of(before))
            .map(|m| m.node)
            .collect(),
    }
}

/// Why the members cannot take the replicas that a change requires, or `None` if they can.
fn lack_of_room(ctx: &Context, report: &LayoutReport) -> Option<LayoutRefusal> {
    let (copies_before, copies_wanted) = (report.before.copies, report.wanted.copies);
    let durable_holders = ctx.hash_ring().iter().filter(|(_, n)| n.id.is_durable()).count();
    // Fewer copies under the same rule always fit.
    if copies_wanted < copies_before && report.wanted.rule == report.before.rule {
        return None;
    }
    // Some holders have a disk, but too few for all copies, so some copies would be only in memory.
    let has_too_few_durable = (1..copies_wanted.count()).contains(&durable_holders);
    if copies_wanted > copies_before && has_too_few_durable {
        return Some(LayoutRefusal::TooFewDurable(durable_holders));
    }
    if let Some(receiver) = report.receivers.iter().find(|f| ctx.member(f.node.id).disk != Disk::Ok) {
        return Some(LayoutRefusal::Impaired(receiver.node));
    }
    if let Some((per_mille, fullest)) = fullest_receiver(ctx, &report.receivers)
        && per_mille > LayoutReport::USED_PER_MILLE_MAX
    {
        return Some(LayoutRefusal::TooFull(fullest, per_mille));
    }
    None
}

/// The highest share of its memory for data that a receiver would use after the moves, in thousandths, with
/// that receiver.
fn fullest_receiver(ctx: &Context, receivers: &[Forecast]) -> Option<(u64, NodeRef)> {
    let used_per_mille = |forecast: &Forecast| {
        let load = ctx.member_info(forecast.node.id)?.load;
        // A member that has reported no load yet cannot be judged, and is left out.
        if load == Load::default() {
            return None;
        }
        let load_after = Load { data_bytes: forecast.data_bytes, ..load };
        Some((load_after.per_mille_with(0), forecast.node))
    };
    receivers.iter().filter_map(used_per_mille).max()
}

/// The layout that results from a change.
fn after_change(layout: Layout, change: LayoutChange) -> Layout {
    layout.with(change.copies.unwrap_or(layout.copies), change.rule.unwrap_or(layout.rule))
}

/// Whether a request names no setting, and so only asks for the progress of the moves.
fn asks_only_for_progress(change: LayoutChange) -> bool {
    change == LayoutChange::default()
}

impl DhtNode {
    /// Begins a request by reading the record, unless this node has to refuse it at once.
    pub(super) fn change_layout(&mut self, id: RequestId, change: LayoutChange, is_dry_run: bool) {
        let ctx = &self.ctx;
        let is_change = after_change(ctx.layout(), change) != ctx.layout();
        let reply = if ctx.phase != Phase::Member {
            Reply::Failed(Failure::NotReady { phase: ctx.phase })
        } else if is_change && !self.has_all_quorums(&self.configurations()) {
            // A partition without a quorum could not move, and the others would be moved in the middle of an
            // outage.
            self.refuse_without_quorum(change)
        } else if let Some(failure) = self.admission_failure() {
            self.reply_without_record(change, failure)
        } else {
            return self.begin_layout_step(
                id,
                LayoutStep::Reading { change, is_dry_run },
                layout_record::read(),
            );
        };
        self.ctx.reply(id, reply);
    }

    /// The report on a change, relative to the layout that this node follows now.
    fn plan_layout(&self, change: LayoutChange) -> Box<LayoutReport> {
        Box::new(plan(&self.ctx, after_change(self.ctx.layout(), change), &self.configurations()))
    }

    fn refuse_without_quorum(&self, change: LayoutChange) -> Reply {
        let mut report = self.plan_layout(change);
        report.refusal = Some(LayoutRefusal::NoQuorum);
        Reply::Layout(report)
    }

    /// The reply to a request that could not read the record.
    fn reply_without_record(&self, change: LayoutChange, failure: Failure) -> Reply {
        if asks_only_for_progress(change) {
            // A request for the progress has to work during an outage too, so it gets this node's own view.
            Reply::Layout(self.plan_layout(change))
        } else if matches!(failure, Failure::Unavailable { .. }) {
            self.refuse_without_quorum(change)
        } else {
            Reply::Failed(failure)
        }
    }

    /// Sends an operation to the record's partition, as for a client. Its outcome arrives in
    /// `on_layout_record`.
    fn begin_layout_step(&mut self, id: RequestId, step: LayoutStep, operation: GatewayOp) {
        self.layout_requests.insert(id, step);
        let partition = layout_record::partition(&self.ctx);
        self.gateway.begin(&mut self.ctx, Waiter::Layout(id), partition, operation);
    }

    /// Continues a request with the outcome of its operation on the record.
    pub(super) fn on_layout_record(&mut self, id: RequestId, outcome: Reply) {
        let Some(step) = self.layout_requests.remove(&id) else { return };
        let result = if let Reply::Failed(failure) = outcome {
            Err(failure)
        } else if let Reply::Edited(edited) = outcome
            && let Ok(EditResult { txn: Some(result), .. }) = *edited
        {
            Ok(result)
        } else {
            // The store has refused the transaction, and applied nothing.
            Err(Failure::Busy)
        };
        match (step, result) {
            (LayoutStep::Reading { change, is_dry_run }, Ok(result)) => {
                self.on_layout_read(id, change, is_dry_run, LayoutRecord::in_result(&result));
            }
            (LayoutStep::Reading { change, .. }, Err(failure)) => {
                let reply = self.reply_without_record(change, failure);
                self.ctx.reply(id, reply);
            }
            (LayoutStep::Writing(report), Ok(result)) => self.on_layout_written(id, report, &result),
            (LayoutStep::Writing(_), Err(failure)) => self.ctx.reply(id, Reply::Failed(failure)),
        }
    }

    /// Replies with the plan, or starts to write the new layout.
    fn on_layout_read(
        &mut self,
        id: RequestId,
        change: LayoutChange,
        is_dry_run: bool,
        record: LayoutRecord,
    ) {
        // Layouts have versions, and `follow_layout` adopts only a higher one. This node's may be higher than
        // the record's: the ring may be older than the record, or a forced recovery may have lost it.
        if let Some(layout) = record.layout {
            self.ctx.follow_layout(layout);
        }
        let mut report = self.plan_layout(change);
        if report.wanted != report.before {
            report.refusal = lack_of_room(&self.ctx, &report);
        }
        if is_dry_run || report.refusal.is_some() || asks_only_for_progress(change) {
            return self.ctx.reply(id, Reply::Layout(report));
        }
        // This gives the new layout its version.
        report.wanted = report.before.followed_by(report.wanted);
        let write = record.replace(report.wanted);
        self.begin_layout_step(id, LayoutStep::Writing(report), write);
    }

    /// Adopts the layout that the record now has, which is another request's if the compare-and-swap has
    /// failed, and replies.
    fn on_layout_written(&mut self, id: RequestId, mut report: Box<LayoutReport>, result: &TxnResult) {
        let decided =
            if result.succeeded { Some(report.wanted) } else { LayoutRecord::in_result(result).layout };
        if let Some(layout) = decided {
            self.ctx.follow_layout(layout);
        }
        // A request that has lost the race still succeeds if the winner has set the same settings.
        let has_wanted_settings = decided.is_some_and(|layout| layout.has_settings_of(report.wanted));
        if !has_wanted_settings {
            report.refusal = Some(LayoutRefusal::Overtaken);
        }
        report.is_changed = result.succeeded && !report.wanted.has_settings_of(report.before);
        self.ctx.reply(id, Reply::Layout(report));
    }
}
