//! Checks that no other sending of a commit was applied, before the client gets the reply that its commit was
//! not.
//!
//! The decision partition keeps a commit's id for a limited time. A proxy may repeat a request unchanged, and
//! the client then sees only the reply to the last sending. For example:
//!
//! 1. A client reads `stock` at version 7, and commits a new value with the id X.
//! 2. Node A applies the commit, which gives `stock` version 8. The reply is lost.
//! 3. The proxy sends the request to node B, whose coordinator finds version 8 instead of 7.
//! 4. If B reported that conflict, the client would run its transaction a second time. So B first asks the
//!    decision partition about X, learns that X has committed, and reports that instead.
//!
//! Reading the id is enough here: version 7 never returns, so no further sending can commit. Other reasons
//! for a denial can end. A ring that was full for this sending may have room for one that is still on its
//! way. The question is then a log entry that fences the id, so that the partition refuses later sendings.
//!
//! Invariant: the denial is sent only if no sending has committed, and none will while the id is kept.
//!
//! A commit may also carry a point (`coordinator::once`). The denial of such a commit is always fenced, and
//! holds even after the id is forgotten.
//!
//! Source: `docs/design/commits.md`.

use super::results::{applied, not_applied};
use crate::context::Context;
use crate::gateway::{Gateway, GatewayOp, OperationResult, Waiter};
use messages::api::{Failure, Reply, TxOutcome, TxResponse};
use messages::message::AttemptResult;
use ring::PartitionId;
use std::collections::BTreeSet;
use store::transaction::once::OnceTicket;
use store::{Action, CommandResult, CommitId, TxStatus};

/// What an inquiry asks.
#[derive(Clone, Copy, Debug)]
pub(super) enum Question {
    /// Looks an id up, which needs no log entry. That is enough if no further sending can commit.
    LookUp(CommitId),
    /// Fences an id for as long as it is kept.
    Fence(CommitId),
    /// Fences a commit that carries a point. The ticket has its id and that point.
    FenceOnce(OnceTicket),
}

/// A denial that waits for the partitions which may have recorded the commit's id.
#[derive(Debug)]
pub(super) struct Inquiry {
    pub(super) question: Question,
    /// The partitions to ask. Once they are asked, only their number matters: each answer removes any one.
    pub(super) deciders: BTreeSet<PartitionId>,
    /// The denial. If a partition does not answer, that failure replaces it.
    pub(super) reply: Reply,
    /// The results to report if another sending has committed. Empty unless every sending computes the same.
    pub(super) results: Vec<Reply>,
}

impl Inquiry {
    /// Asks the partitions. `job` is the number under which the caller gets their answers, and passes them to
    /// `on_result`.
    pub(super) fn begin(&self, ctx: &mut Context, gateway: &mut Gateway, job: u64) {
        let operation = match self.question {
            Question::LookUp(id) => GatewayOp::CommitStatus(id),
            // `Action::Resolve` records the id as aborted unless it has committed, which is the fence. The
            // similar `Action::Fence` would last longer, but makes the partition's slow transactions
            // conflict.
            Question::Fence(id) => GatewayOp::Execute(Action::Resolve { op: id }),
            Question::FenceOnce(ticket) => GatewayOp::Execute(Action::FenceOnce(ticket)),
        };
        for partition in &self.deciders {
            gateway.begin(ctx, Waiter::Inquiry(job), *partition, operation.clone());
        }
    }

    /// Handles one partition's answer. Returns the reply to the client, once it is known.
    pub(super) fn on_result(&mut self, result: &OperationResult) -> Option<Reply> {
        self.deciders.pop_first();
        // A fence is answered with the result of its log entry (`applied`), and a look-up with a status.
        if applied(result) == Some(&CommandResult::Committed)
            || *result == OperationResult::Answered(AttemptResult::TxStatus(TxStatus::Committed))
        {
            let committed = TxResponse::ended(TxOutcome::Committed(Vec::new()));
            return Some(TxResponse { results: core::mem::take(&mut self.results), ..committed }.into());
        } else if applied(result) == Some(&CommandResult::Forgotten) {
            // The partition may have forgotten the id, so an earlier sending may have committed.
            self.reply = Reply::Failed(Failure::CommitUnknown);
        } else if !matches!(result, OperationResult::Answered(_)) {
            // The partition has not answered, and may have recorded the id. Reporting a conflict would make
            // the client run its transaction again. This failure says only that this one sending was not
            // applied.
            self.reply = Reply::Failed(not_applied(result));
        }
        if self.deciders.is_empty() { Some(self.reply.clone()) } else { None }
    }
}
