//! Asks whether another sending of a commit was applied, before its client learns that this sending was not.
//!
//! A proxy repeats a request unchanged, and the client sees only the last response. The repetition conflicts with the
//! writes of the first sending, or fails a condition because of them.
//!
//! Invariant: the denial is sent only if no sending has committed, and none will while the id is kept.
//!
//! Source: `docs/design/transactions.md`, "Retrying a commit".

use super::results::{applied, not_applied};
use crate::context::Context;
use crate::gateway::{Gateway, GatewayOp, OperationResult, Waiter};
use messages::api::{Reply, TxOutcome, TxResponse};
use messages::compat::Capability;
use messages::message::AttemptResult;
use messages::tx::TxLog;
use ring::PartitionId;
use std::collections::BTreeSet;
use store::{Action, CommandResult, CommitId, TxStatus};

/// A denial that waits for the partitions which may have recorded the commit's id.
#[derive(Debug)]
pub(super) struct Inquiry {
    pub(super) id: CommitId,
    pub(super) deciders: BTreeSet<PartitionId>,
    /// Whether a sending that is still on its way could commit. Otherwise a read is enough, which needs no log entry.
    pub(super) needs_fence: bool,
    /// The denial, until a partition's answer replaces it.
    pub(super) reply: Reply,
    /// The results of the steps, if every sending has the same.
    pub(super) results: Vec<Reply>,
}

impl Inquiry {
    /// Asks the partitions on behalf of a job.
    pub(super) fn begin(&self, ctx: &mut Context, gateway: &mut Gateway, job: u64) {
        // `Action::Fence` would outlast the id, at the price of aborting the partition's slow transactions.
        let operation = if self.needs_fence || !ctx.all_have(Capability::TxQueries) {
            GatewayOp::Execute(Action::Resolve { op: self.id })
        } else {
            GatewayOp::CommitStatus(self.id)
        };
        for partition in &self.deciders {
            gateway.begin(ctx, Waiter::Inquiry(job), *partition, operation.clone());
        }
    }

    /// Handles one partition's answer. Returns whether the reply is known.
    pub(super) fn on_result(&mut self, result: &OperationResult) -> bool {
        // Only their number matters from here on.
        self.deciders.pop_first();
        if applied(result) == Some(&CommandResult::Committed)
            || *result == OperationResult::Answered(AttemptResult::TxStatus(TxStatus::Committed))
        {
            let (results, outcome) = (core::mem::take(&mut self.results), TxOutcome::Committed(Vec::new()));
            self.reply = Reply::Transacted(Box::new(TxResponse { log: TxLog::default(), results, outcome }));
            return true;
        } else if !matches!(result, OperationResult::Answered(_)) {
            self.reply = Reply::Failed(not_applied(result));
        }
        self.deciders.is_empty()
    }
}
