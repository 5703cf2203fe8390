//! Forced recovery (`kvnode salvage`): an operator's command that restarts the partitions which have lost
//! their quorum.
//!
//! The node that receives the command *surveys* all members of the ring for their replicas. For each
//! partition whose latest known membership has no quorum left, it sends `ForceRecovery` to the most
//! up-to-date replica. That replica continues as the only member (`recover_partition`), and rebalancing then
//! replicates it. A partition without any replica restarts empty.
//!
//! Acknowledged writes may be lost, so log indexes and versions must jump above all that the lost replicas
//! may have used. From its highest bits down, a log index consists of the recovery epoch, some random bits,
//! and the entry's number. A key's version is the index of its log entry plus an offset, which a recovery
//! sets again (`versions`).
//!
//! Invariants:
//! 1. A partition that has a quorum is never touched, unless all its replicas are out of step with their
//!    shared log.
//! 2. The log continues at an index whose upper bits are the ring's next recovery epoch and some random bits,
//!    so no earlier index or membership recurs. Of two concurrent recoveries, the higher index wins. The
//!    versions continue from the clock, so they rise even if no replica remembers an earlier recovery.
//! 3. Nothing is recovered while a silent durable member could return to a partition that lacks a quorum. A
//!    member whose removal is pending is retired first, so it cannot.
//!
//! Source: `docs/design/reconfiguration.md`, "Forced recovery".

mod versions;

use crate::admin::removal;
use crate::admin::survey::{Survey, SurveyReply};
use crate::context::Context;
use crate::replication::Replicas;
use messages::api::{Event, Phase, RecoveryReport, Reply, RequestId};
use messages::message::Message;
use paxos::Index;
use rand_core::Rng;
use ring::{NodeRef, PartitionId, Time};
use std::collections::BTreeMap;
use store::recovery::{RECOVERY_EPOCH_SHIFT, RECOVERY_ID_SHIFT, recovery_epoch};
use versions::continued_version;

/// The bits of a start index, between its epoch and its entry number, that tell concurrent recoveries apart.
const RANDOM_BITS: u32 = RECOVERY_EPOCH_SHIFT - RECOVERY_ID_SHIFT;

#[derive(Debug)]
struct PendingRecovery {
    request: RequestId,
    is_dry_run: bool,
    survey: Survey,
}

/// The forced recovery that this node coordinates, if any.
#[derive(Debug, Default)]
pub(crate) struct ForcedRecovery {
    pending: Option<PendingRecovery>,
}

impl ForcedRecovery {
    /// Handles the operator's command by surveying all live members.
    pub(crate) fn begin(&mut self, ctx: &mut Context, request: RequestId, is_dry_run: bool) {
        if ctx.phase != Phase::Member || self.pending.is_some() {
            let report = RecoveryReport { is_refused: true, ..RecoveryReport::default() };
            return ctx.reply(request, Reply::Recovered(Box::new(report)));
        }
        self.pending = Some(PendingRecovery { request, is_dry_run, survey: Survey::begin(ctx) });
    }

    /// Handles a member's reply to a survey.
    pub(crate) fn on_survey_reply(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        reply: &SurveyReply,
    ) {
        if self.pending.as_mut().is_some_and(|pending| pending.survey.on_reply(ctx, reply)) {
            self.finish(ctx, replicas);
        }
    }

    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        if self.next_timeout().is_some_and(|at| at <= ctx.now) {
            self.finish(ctx, replicas);
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.pending.as_ref().map(|pending| pending.survey.deadline)
    }

    /// Evaluates the survey, orders the recovery of each partition without a quorum, and replies with the
    /// report.
    fn finish(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        let Some(PendingRecovery { request, is_dry_run, survey }) = self.pending.take() else { return };
        // `survey.awaited` has all members that have not replied. `absent` has only nodes that could return
        // with their votes.
        let absent = silent_durable_members(ctx, &survey);
        // Invariant 3: while such a member could return, the command only reports what it would do.
        let is_dry_run = is_dry_run || !absent.is_empty();
        if !is_dry_run {
            // Retires the nodes whose removal is pending, so that they cannot return.
            removal::finalize(ctx, replicas);
        }
        let mut report =
            RecoveryReport { unresponsive: survey.awaited.len(), absent, ..RecoveryReport::default() };
        // One value for all partitions, so two concurrent recoveries differ in all of them or in none.
        let random_bits = ctx.rng.next_u64() >> (u64::BITS - RANDOM_BITS);
        let membership_index = |id| survey.newest_members(id).map_or(0, |m| m.index);
        // A partition without survivors may have been in any epoch that another has reached.
        let old_epoch =
            ctx.partitions.all().map(|id| recovery_epoch(membership_index(id))).max().unwrap_or(0);
        let new_epoch = old_epoch + 1;
        let start_index = (new_epoch << RECOVERY_EPOCH_SHIFT) | (random_bits << RECOVERY_ID_SHIFT);
        // The ring stays in its epoch unless a partition is recovered.
        report.recovery_epoch = old_epoch;
        for id in ctx.partitions.all() {
            if survey.can_continue(id) {
                continue;
            }
            report.partitions += 1;
            if !survey.in_step(id).all(|is_in_step| is_in_step) {
                report.out_of_step.push(id);
            }
            // The latest membership wins, and then the most recent log. The node's id breaks ties, so that
            // every coordinator picks the same replica.
            let best = survey
                .replicas(id)
                .iter()
                .max_by_key(|(node, replica)| (replica.members.index, replica.recency, node.id));
            match best {
                Some((_, replica)) => report.keys += usize::try_from(replica.keys).unwrap_or(0),
                None => report.partitions_lost += 1,
            }
            if is_dry_run {
                continue;
            }
            // Without a surviving replica, the partition restarts at a node that should hold it. That node
            // must have replied: one that has just failed is still listed, and would never get the command.
            let replacement = || ctx.target_members(id).into_iter().find(|n| !survey.awaited.contains(&n.id));
            let to = best.map(|(n, _)| *n).or_else(replacement);
            let Some(to) = to else {
                report.failed += 1;
                continue;
            };
            report.recovery_epoch = recovery_epoch(start_index);
            ctx.send(
                to,
                Message::ForceRecovery { partition: id, lost_membership: membership_index(id), start_index },
            );
        }
        // The share of the partitions without a quorum, in parts per million.
        let share = ring::to_u64(report.partitions) * 1_000_000 / u64::from(ctx.partitions.count());
        report.share_ppm = u32::try_from(share).unwrap_or(u32::MAX);
        ctx.reply(request, Reply::Recovered(Box::new(report)));
    }
}

/// The durable nodes that have neither replied nor been removed, if any partition lacks a quorum. That
/// includes nodes outside the partition's latest reported membership, because they may be in a later one that
/// no survivor knows of.
fn silent_durable_members(ctx: &Context, survey: &Survey) -> Vec<NodeRef> {
    let mut silent = BTreeMap::new();
    for partition in ctx.partitions.all().filter(|partition| !survey.can_continue(*partition)) {
        // A member of the partition that is missing from this node's member table was not even asked.
        let is_unknown = |n: &&NodeRef| n.id != ctx.me.id && ctx.members.get(n.id).is_none();
        let unknown =
            survey.newest_members(partition).into_iter().flat_map(|m| &m.nodes).filter(is_unknown).copied();
        let awaited = survey.awaited.iter().filter_map(|id| Some(ctx.members.get(*id)?.info.node));
        let nodes = unknown.chain(awaited).filter(|n| n.id.is_durable() && !ctx.process.is_dead(n.id));
        silent.extend(nodes.map(|n| (n.id, n)));
    }
    for node in removal::pending(ctx) {
        silent.remove(&node.id);
    }
    silent.into_values().collect()
}

/// Restarts a partition with this node as its only member, unless the command is stale. `lost_membership` is
/// the log index of the latest membership that the survey has found. If this node has a later one, the
/// partition has moved on since.
pub(crate) fn recover_partition(
    ctx: &mut Context,
    replicas: &mut Replicas,
    id: PartitionId,
    lost_membership: Index,
    start_index: Index,
) {
    if ctx.phase == Phase::Left || !ctx.partitions.contains(id) {
        return;
    }
    let own_membership = replicas.get(id).map_or(0, |p| p.log.members().index);
    if own_membership > lost_membership {
        return;
    }
    // Invariant 2: the log must not continue at an index that it has used.
    if start_index <= lost_membership {
        return;
    }
    let version = continued_version(ctx, replicas, id, start_index);
    let keys = replicas.force_recover(ctx, id, start_index, version);
    ctx.emit(Event::PartitionRecovered { partition: id, recovery_epoch: recovery_epoch(start_index), keys });
}
