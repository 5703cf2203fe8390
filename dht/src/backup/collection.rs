//! Handles an operator's request to delete a collection, to set its quotas, or to take one step of its
//! restore.
//!
//! `begin` turns the request into commands for the log of the collection's partition. The parent module runs
//! them, and passes their results to `end`, which makes the reply. This node keeps nothing between requests,
//! so each step may go to another node.
//!
//! A restore is `BeginRestore`, any number of `Load`s into a hidden copy, and `FinishRestore`, which replaces
//! the collection with that copy. The partition discards the copy if the restore makes no progress for a
//! minute.

use super::restore::{check_entries, split_by_size};
use super::{Next, Phase, Results, answer};
use crate::context::Context;
use crate::gateway::{GatewayOp, limits};
use messages::api::backup::{BackupError, BackupReply};
use messages::message::AttemptResult;
use store::admin::AdminStep;
use store::restore::RESTORED_VERSION_MAX;
use store::{Action, CommandResult, Key};

/// Checks the collection's name and the step, and returns the commands to run.
pub(super) fn begin(ctx: &Context, collection: &Key, step: AdminStep) -> Result<Next, BackupError> {
    if let Some(failure) = limits::check_edit(&ctx.config, collection, None) {
        return Err(BackupError::Failed(failure));
    } else if matches!(step, AdminStep::BeginRestore { first_version } if first_version > RESTORED_VERSION_MAX)
    {
        return Err(BackupError::VersionTooHigh);
    }
    // The partition's result does not say why it has aborted a step, so the error follows from the kind of
    // step.
    let if_aborted = if step == AdminStep::Delete {
        BackupError::CollectionNotFound
    } else {
        BackupError::CollectionRestoreEnded
    };
    let steps = if let AdminStep::Load { restore, entries } = step {
        check_entries(ctx, &entries)?;
        // Each batch becomes a log entry of limited size.
        let mut batches = split_by_size(entries, ctx.config.batch_bytes_max);
        // A load without entries is still logged, because it keeps the hidden copy from being discarded.
        batches.resize_with(batches.len().max(1), Vec::new);
        batches.into_iter().map(|entries| AdminStep::Load { restore, entries }).collect()
    } else if let AdminStep::FinishRestore { restore, may_overwrite } = step {
        // This form of the step lets clients keep the locks that they hold in the collection.
        vec![AdminStep::FinishKeepingLocks { restore, may_overwrite }]
    } else {
        vec![step]
    };
    let execute = |step| GatewayOp::Execute(Action::Administer { collection: collection.clone(), step });
    let operations = steps.into_iter().map(|step| (ctx.partition(collection), execute(step)));
    Ok(Next::Run(Phase::Collection { if_aborted }, operations.collect()))
}

/// Replies with the highest revision among the results, or with the first error. `if_aborted` is the error
/// that `begin` chose.
pub(super) fn end(if_aborted: &BackupError, results: Results) -> Result<BackupReply, BackupError> {
    let mut revision = 0;
    for (_, result) in results {
        // `answer` turns a failed operation into an error. A command that was answered should have the result
        // of its log entry.
        let AttemptResult::Applied(result) = answer(result)? else { return Err(BackupError::Lost) };
        if let CommandResult::Done { version, .. } = result {
            revision = revision.max(version);
        } else if matches!(result, CommandResult::Conflict(_)) {
            // Only the last step of a restore conflicts, if it may not overwrite the collection.
            return Err(BackupError::CollectionNotEmpty);
        } else {
            return Err(if_aborted.clone());
        }
    }
    Ok(BackupReply::Revision(revision))
}
