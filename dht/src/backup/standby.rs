//! Carries out the requests by which a standby applies backups and is promoted, and by which a ring is
//! demoted. `begin` turns a `StandbyRequest` into a *round* of operations on the partitions, and
//! `StandbyPhase::end` turns their results into the reply or another round. All state is in the partitions'
//! logs, so any node can coordinate any step.
//!
//! A partition refuses the steps of an earlier stage. `StandbyStep::Stage` and `stage_changes` use the word
//! as a verb: they store changes apart from the data.
//!
//! The caller decides on the order of the steps. To apply an incremental backup, it sends `Begin`, then the
//! changes in several `Stage` steps, and then `Apply`. One `Apply` installs only a bounded number of the
//! stored changes, so this module repeats it until no partition has any left.
//!
//! Source: `docs/design/standby.md`.

use super::restore::{check_entries, execute};
use super::{Next, Operations, Phase, Results, answer, backup_answer, on_all_leaders};
use crate::context::Context;
use crate::gateway::GatewayOp;
use messages::api::backup::{BackupError, BackupReply};
use messages::api::standby::{StandbyReply, StandbyRequest};
use messages::backup::{BackupOp, BackupOpResult};
use messages::compat::Capability;
use messages::message::AttemptResult;
use ring::PartitionId;
use std::collections::BTreeMap;
use store::key::RING_COLLECTION;
use store::recovery::recovery_id;
use store::restore::{RestoreStep, stage_id};
use store::standby::{StagedChange, StandbyStep};
use store::{CommandResult, Key};

/// The request whose results are awaited.
#[derive(Debug)]
pub(super) enum StandbyPhase {
    /// Reads each partition's stage, and the backup that it holds.
    Inspect,
    /// Reads pages of the standby's data, to compare it with a backup.
    Read,
    /// Reads the log index of the partition with the ring's own collection, for the recovery ID in that
    /// index.
    RecoveryId,
    /// One step of a stage. `refused` are the partitions that have refused it in earlier rounds. `sliced` is
    /// a copy of the step, if it may have to be repeated.
    Step { stage: u64, refused: Vec<PartitionId>, sliced: Option<StandbyStep> },
}

pub(super) fn begin(ctx: &Context, request: StandbyRequest) -> Result<Next, BackupError> {
    let (phase, operations) = match request {
        StandbyRequest::Inspect => (StandbyPhase::Inspect, on_all_leaders(ctx, &BackupOp::Inspect)),
        StandbyRequest::Read(pages) => {
            // Each item names a partition, and the position after which its page begins.
            let known = pages.into_iter().filter(|(id, _)| ctx.partitions.contains(*id));
            let at_leader = None;
            let read = |after| GatewayOp::Backup(at_leader, Box::new(BackupOp::StandbyPage(after)));
            (StandbyPhase::Read, known.map(|(id, after)| (id, read(after))).collect())
        }
        StandbyRequest::RecoveryId => {
            // `None` names no node, so the operation goes to the leader.
            let progress = GatewayOp::Backup(None, Box::new(BackupOp::Progress));
            (StandbyPhase::RecoveryId, vec![(ctx.partition(&Key::new(RING_COLLECTION)), progress)])
        }
        StandbyRequest::Demote(stage) => demotion_step(ctx, stage, &RestoreStep::Demote)?,
        StandbyRequest::Reopen(stage) => demotion_step(ctx, stage, &RestoreStep::Reopen)?,
        StandbyRequest::Step { stage, step } => {
            let sliced =
                matches!(step, StandbyStep::Apply | StandbyStep::Promote { .. }).then(|| step.clone());
            let operations = if let StandbyStep::Stage(changes) = step {
                stage_changes(ctx, stage, changes)?
            } else {
                ctx.partitions.all().map(|id| (id, operation(stage, step.clone()))).collect()
            };
            (StandbyPhase::Step { stage, refused: Vec::new(), sliced }, operations)
        }
    };
    Ok(Next::Run(Phase::Standby(phase), operations))
}

/// Sends all partitions the step that demotes the ring, or the one that opens it again.
fn demotion_step(
    ctx: &Context,
    stage: u64,
    step: &RestoreStep,
) -> Result<(StandbyPhase, Operations), BackupError> {
    if !ctx.ring_has(Capability::Demotion) {
        return Err(BackupError::UpgradeNotFinished);
    }
    let operations = ctx.partitions.all().map(|id| (id, execute(stage_id(stage), step.clone())));
    Ok((StandbyPhase::Step { stage, refused: Vec::new(), sliced: None }, operations.collect()))
}

/// The operation that logs a step in a partition. It is logged as a step of a restore, whose id carries the
/// stage's number.
fn operation(stage: u64, step: StandbyStep) -> GatewayOp {
    execute(stage_id(stage), RestoreStep::Standby(step))
}

/// Sends changes to their partitions, in batches of limited size.
fn stage_changes(ctx: &Context, stage: u64, changes: Vec<StagedChange>) -> Result<Operations, BackupError> {
    // The batch that is being filled for each partition, with its size.
    let mut open: BTreeMap<PartitionId, (Vec<StagedChange>, usize)> = BTreeMap::new();
    let mut batches = Vec::new();
    for change in changes {
        let id = match &change {
            StagedChange::Put(entry) => {
                check_entries(ctx, core::slice::from_ref(entry))?;
                ctx.partition(entry.routing_key())
            }
            // Backups leave out the ring's users and settings (its own collection) and internal (reserved)
            // keys, so no backup may delete them here.
            StagedChange::Delete(position)
                if position.routing_key().is_ring_collection() || position.routing_key().is_reserved() =>
            {
                continue;
            }
            StagedChange::Delete(position) => ctx.partition(position.routing_key()),
        };
        let (batch, bytes) = open.entry(id).or_default();
        if !batch.is_empty() && *bytes + change.wire_bytes() > ctx.config.batch_bytes_max {
            batches.push((id, core::mem::take(batch)));
            *bytes = 0;
        }
        *bytes += change.wire_bytes();
        batch.push(change);
    }
    batches.extend(open.into_iter().map(|(id, (batch, _))| (id, batch)));
    Ok(batches.into_iter().map(|(id, batch)| (id, operation(stage, StandbyStep::Stage(batch)))).collect())
}

impl StandbyPhase {
    /// Handles the results of all operations of a round.
    pub(super) fn end(self, ctx: &mut Context, results: Results) -> Result<Next, BackupError> {
        let reply = match self {
            StandbyPhase::Inspect => {
                let mut states = Vec::new();
                for (_, result) in results {
                    let BackupOpResult::Inspected { restore, is_in_use } = backup_answer(result)? else {
                        return Err(BackupError::Lost);
                    };
                    // This updates whether the node refuses clients. One without replicas has no other way to
                    // learn of a demotion.
                    ctx.restore_wait.observe(restore, || is_in_use);
                    states.push(restore);
                }
                StandbyReply::States { partitions: ctx.partitions, states }
            }
            StandbyPhase::RecoveryId => {
                let (_, result) = results.into_iter().next().ok_or(BackupError::Lost)?;
                let BackupOpResult::Progress { progress, .. } = backup_answer(result)? else {
                    return Err(BackupError::Lost);
                };
                StandbyReply::RecoveryId(recovery_id(progress.mark.index))
            }
            StandbyPhase::Read => {
                let mut pages = Vec::new();
                for (id, result) in results {
                    let BackupOpResult::Page(page) = backup_answer(result)? else {
                        // A partition has pages only while it belongs to a standby.
                        return Err(BackupError::Superseded);
                    };
                    pages.push((id, page));
                }
                StandbyReply::Pages(pages)
            }
            StandbyPhase::Step { stage, mut refused, sliced } => {
                let mut unfinished = Vec::new();
                for (id, result) in results {
                    let answer = answer(result)?;
                    if matches!(answer, AttemptResult::Applied(CommandResult::Done { .. })) {
                        // The step is complete. Mark the ring as having data, so that its members never
                        // abandon it for another.
                        ctx.members.set_has_data(true);
                    } else if matches!(answer, AttemptResult::Applied(CommandResult::Committed))
                        && let Some(step) = &sliced
                    {
                        // `Committed` here means that the partition has made some changes, and has more left.
                        unfinished.push((id, operation(stage, step.clone())));
                    } else {
                        refused.push(id);
                    }
                }
                if !unfinished.is_empty() {
                    return Ok(Next::Run(
                        Phase::Standby(StandbyPhase::Step { stage, refused, sliced }),
                        unfinished,
                    ));
                }
                if refused.is_empty() { StandbyReply::Done } else { StandbyReply::Refused(refused) }
            }
        };
        Ok(Next::Reply(Ok(BackupReply::Standby(reply))))
    }
}
