//! Coordinates the restore of a backup into an empty ring. `begin`, `load` and `finish` each turn a request
//! into operations on the partitions, and `RestorePhase::end` turns their results into the reply or the next
//! phase. All state is in the partitions' logs, so any node can coordinate any step.
//!
//! A restore has three steps. `Begin` *closes* every partition to clients, `Load` adds the backup's entries,
//! and `Finish` *opens* the partitions again. Before that, an inspection checks that no partition is *in use*
//! (has a client's key, lease or lock), and looks for an interrupted restore. If a client writes before all
//! partitions are closed, `Cancel` opens them empty.
//!
//! `raise_revision` is a separate request, which moves one collection (an etcd-style key space) to a later
//! revision.
//!
//! Invariants:
//! 1. No partition is opened before all are loaded. So a restore that has opened one needs only to open the
//!    rest.
//! 2. A closed partition is opened empty only if no restore can have opened a loaded one. Clients would
//!    otherwise see a ring with only a part of the backup.

use super::{Next, Operations, Phase, Results, answer, backup_answer, on_all_leaders};
use crate::context::Context;
use crate::gateway::{GatewayOp, limits};
use messages::api::backup::{BackupError, BackupReply};
use messages::backup::{BackupOp, BackupOpResult};
use messages::message::AttemptResult;
use paxos::Index;
use rand_core::Rng;
use ring::PartitionId;
use std::collections::BTreeMap;
use store::backup::BackupEntry;
use store::restore::{FIRST_VERSION_MAX, RESTORED_VERSION_MAX, RestoreId, RestoreState, RestoreStep};
use store::{Action, CommandResult, Key};

/// The step whose results are awaited.
#[derive(Debug)]
pub(super) enum RestorePhase {
    Inspect { backup: u64, first_version: Index },
    // `may_cancel` says whether the partitions may be opened again if one of them refuses to close.
    Begin { restore: RestoreId, may_cancel: bool },
    Cancel,
    LoadOrFinish,
    RaiseRevision,
}

/// Starts a restore. `backup` is the backup's fingerprint. `first_version` is above every version in the
/// backup, and later writes get at least that version.
pub(super) fn begin(ctx: &Context, backup: u64, first_version: Index) -> Next {
    if first_version > RESTORED_VERSION_MAX {
        return Next::Reply(Err(BackupError::VersionTooHigh));
    }
    run(RestorePhase::Inspect { backup, first_version }, on_all_leaders(ctx, &BackupOp::Inspect))
}

/// Sends entries of the backup to their partitions, in batches of limited size.
pub(super) fn load(ctx: &Context, restore: RestoreId, entries: Vec<BackupEntry>) -> Next {
    if let Err(error) = check_entries(ctx, &entries) {
        return Next::Reply(Err(error));
    }
    let mut by_partition: BTreeMap<PartitionId, Vec<BackupEntry>> = BTreeMap::new();
    for entry in entries {
        by_partition.entry(ctx.partition(entry.routing_key())).or_default().push(entry);
    }
    let loads = by_partition.into_iter().flat_map(|(id, entries)| {
        let batches = split_by_size(entries, ctx.config.batch_bytes_max);
        batches.into_iter().map(move |batch| (id, execute(restore, RestoreStep::Load(batch))))
    });
    run(RestorePhase::LoadOrFinish, loads.collect())
}

/// Checks that this ring can store the entries: they keep its limits, and all members support the features
/// that they need.
pub(super) fn check_entries(ctx: &Context, entries: &[BackupEntry]) -> Result<(), BackupError> {
    for entry in entries {
        if let Some(failure) = limits::check_backup_entry(&ctx.config, entry) {
            return Err(BackupError::Failed(failure));
        } else if entry.version() >= RESTORED_VERSION_MAX {
            return Err(BackupError::VersionTooHigh);
        } else if !ctx.peers.feature_level.allows(entry) {
            return Err(BackupError::UpgradeNotFinished);
        }
    }
    Ok(())
}

/// Splits entries into batches of at most `bytes_max`, or of one entry.
pub(super) fn split_by_size(entries: Vec<BackupEntry>, bytes_max: usize) -> Vec<Vec<BackupEntry>> {
    let mut batches: Vec<Vec<BackupEntry>> = Vec::new();
    let mut bytes = 0;
    for entry in entries {
        bytes += entry.wire_bytes();
        if bytes <= bytes_max
            && let Some(batch) = batches.last_mut()
        {
            batch.push(entry);
        } else {
            bytes = entry.wire_bytes();
            batches.push(vec![entry]);
        }
    }
    batches
}

pub(super) fn finish(ctx: &Context, restore: RestoreId) -> Next {
    run(RestorePhase::LoadOrFinish, on_all_partitions(ctx, restore, &RestoreStep::Finish))
}

/// Moves a collection to a revision above `above`.
pub(super) fn raise_revision(ctx: &Context, collection: Key, above: Index) -> Next {
    // There is no edit to check, only the collection's name.
    if let Some(failure) = limits::check_edit(&ctx.config, &collection, None) {
        return Next::Reply(Err(BackupError::Failed(failure)));
    } else if above >= FIRST_VERSION_MAX {
        return Next::Reply(Err(BackupError::VersionTooHigh));
    }
    let partition = ctx.partition(&collection);
    run(
        RestorePhase::RaiseRevision,
        vec![(partition, GatewayOp::Execute(Action::RaiseRevision { collection, above }))],
    )
}

impl RestorePhase {
    pub(super) fn end(self, ctx: &mut Context, results: Results) -> Next {
        let reply = match self {
            RestorePhase::Inspect { backup, first_version } => {
                return on_inspected(ctx, backup, first_version, results)
                    .unwrap_or_else(|e| Next::Reply(Err(e)));
            }
            RestorePhase::Begin { restore, may_cancel } => match applied(results) {
                Ok(_) => {
                    // Members may abandon an empty ring to join another one. That must not happen once the
                    // load has begun.
                    ctx.members.set_has_data(true);
                    Ok(BackupReply::RestoreBegun { restore, is_loaded: false })
                }
                // A client has written since the inspection.
                Err(BackupError::Superseded) if may_cancel => {
                    return run(RestorePhase::Cancel, on_all_partitions(ctx, restore, &RestoreStep::Cancel));
                }
                Err(error) => Err(error),
            },
            // A restore is cancelled only because the ring has data, so that is the error even if the
            // cancellation succeeds.
            RestorePhase::Cancel => {
                let first_error = results.into_iter().find_map(|(_, result)| answer(result).err());
                Err(first_error.unwrap_or(BackupError::NotEmpty))
            }
            RestorePhase::LoadOrFinish => applied(results).map(|_| BackupReply::Done),
            RestorePhase::RaiseRevision => applied(results).map(BackupReply::Revision),
        };
        Next::Reply(reply)
    }
}

/// Decides from the states of all partitions whether to begin a restore, to resume one, or to refuse. A
/// restore is *half finished* if it has opened some partitions, and is still `Loading` in others. The first
/// matching row applies:
///
/// | found | outcome |
/// |---|---|
/// | a *standby*, a ring that stays closed while it applies another ring's backups | refuse |
/// | a half-finished restore of the same backup | resume it: the caller skips `load`, and calls `finish` |
/// | a half-finished restore of another backup, and a partition in use | refuse, and cancel nothing (invariant 2) |
/// | a partition in use | open any closed partitions, and refuse |
/// | no partition in use | begin a new restore, which discards what an earlier one has loaded |
fn on_inspected(
    ctx: &mut Context,
    backup: u64,
    first_version: Index,
    results: Results,
) -> Result<Next, BackupError> {
    let mut is_any_in_use = false;
    let mut loading = Vec::new();
    let mut finished = Vec::new();
    for (partition, result) in results {
        let BackupOpResult::Inspected { is_in_use, restore } = backup_answer(result)? else {
            return Err(BackupError::Lost);
        };
        is_any_in_use |= is_in_use;
        match restore {
            RestoreState::None => {}
            RestoreState::Loading(id) => loading.push((partition, id)),
            RestoreState::Finished(id) => finished.push(id),
            RestoreState::Standby(_) => return Err(BackupError::Standby),
            RestoreState::Demoted { .. } => return Err(BackupError::NotEmpty),
        }
    }
    // A half-finished restore has loaded all its entries (invariant 1).
    let half_finished = loading.iter().map(|(_, id)| *id).find(|id| finished.contains(id));
    if let Some(restore) = half_finished {
        if restore.backup == backup {
            return Ok(Next::Reply(Ok(BackupReply::RestoreBegun { restore, is_loaded: true })));
        }
        if is_any_in_use {
            return Err(BackupError::NotEmpty);
        }
    } else if is_any_in_use {
        // A client wrote before an interrupted restore had closed every partition. That restore can never go
        // on.
        let cancel = loading.into_iter().map(|(partition, id)| (partition, execute(id, RestoreStep::Cancel)));
        return Ok(run(RestorePhase::Cancel, cancel.collect()));
    }
    let restore = RestoreId { backup, run: ctx.rng.next_u64() };
    // `Begin` caps the first version at `FIRST_VERSION_MAX`. A ring that was raised that far goes on to issue
    // higher versions, so its backups need `BeginHigh`, the same step with the higher cap
    // `RESTORED_VERSION_MAX`.
    let begin = if first_version > FIRST_VERSION_MAX {
        RestoreStep::BeginHigh { first_version }
    } else {
        RestoreStep::Begin { first_version }
    };
    let operations = on_all_partitions(ctx, restore, &begin);
    // An earlier restore that is still `Loading` somewhere may open other partitions with their data, or have
    // done so. A cancellation would open the rest empty (invariant 2).
    Ok(run(RestorePhase::Begin { restore, may_cancel: loading.is_empty() }, operations))
}

/// Checks that every partition has applied its step, and returns the highest of their versions. A refusal is
/// `Superseded`: another restore has taken over or, for `Begin`, the partition is in use.
fn applied(results: Results) -> Result<Index, BackupError> {
    let mut highest: Index = 0;
    for (_, result) in results {
        let AttemptResult::Applied(CommandResult::Done { version, .. }) = answer(result)? else {
            return Err(BackupError::Superseded);
        };
        highest = highest.max(version);
    }
    Ok(highest)
}

fn run(phase: RestorePhase, operations: Operations) -> Next {
    Next::Run(Phase::Restore(phase), operations)
}

pub(super) fn execute(id: RestoreId, step: RestoreStep) -> GatewayOp {
    GatewayOp::Execute(Action::Restore { id, step })
}

fn on_all_partitions(ctx: &Context, restore: RestoreId, step: &RestoreStep) -> Operations {
    ctx.partitions.all().map(|id| (id, execute(restore, step.clone()))).collect()
}
