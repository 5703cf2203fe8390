//! The second phase of a commit: the decision, and the release of the locks.
//!
//! In the first phase, the other partitions have locked their keys, and stored the new values in the locks as *write intents*.
//! Now one log entry in the *decision partition*, the *conclusion*, checks and writes that partition's keys, and commits. Other
//! nodes may log an abort there, and only the first decision counts.
//!
//! Each request (`decide`, `confirm`, `abort`, `unlock`) submits a round of operations, and an `on_*` function takes its results:
//!
//! | case | rounds |
//! |---|---|
//! | the usual commit | `decide`, the reply to the client, `unlock` |
//! | the conclusion's outcome is unknown | `decide`, the reply "unknown", `abort` until it is answered, `unlock` |
//! | the transaction has only read under locks | `confirm`, in place of `decide` |
//!
//! A client or a proxy may repeat a commit, and each copy is a *sending*. A commit may carry a *point*, a position in the
//! decision partition's log, by which that partition recognises repetitions (`once`). A *fence* is an entry that makes it
//! refuse later sendings. `self.log` is not a partition's log, but the record of what the transaction has read and written. Its
//! *steps* are the operations that the client has asked for, and a *run* is one attempt at them.
//!
//! Invariant: locks are released only when the decision is known, or if none was proposed.

use super::plan::Participant;
use super::{Coordinator, CoordinatorOutput, Operations, Round, Stage, applied, not_applied};
use crate::gateway::{GatewayOp, OperationResult};
use crate::txn::quota::{CALL_VALUE_BYTES, STEP_VALUE_BYTES};
use messages::api::{Failure, Reply, TxOutcome};
use messages::message::{AttemptResult, Rejection};
use smallvec::smallvec;
use store::transaction::access::{Evaluated, Evaluation};
use store::{Action, CommandResult, SessionSeq, TxStatus};

impl Coordinator {
    /// The place of the decision partition in `participants`, which are sorted by partition.
    pub(super) fn decider_index(&self) -> usize {
        self.participants.partition_point(|participant| participant.id < self.decider)
    }

    /// Asks whether a transaction that writes nothing is still pending, in which case its reads were consistent. Other nodes
    /// release a transaction's locks only after they have aborted it, so a pending one still has all of them.
    pub(super) fn confirm(&mut self) {
        let tx = self.tx.expect("it holds locks");
        self.submit(Stage::Confirming, smallvec![(0, self.decider, GatewayOp::TxStatus(tx))]);
    }

    pub(super) fn on_confirmed(&mut self, result: &OperationResult) -> Result<(), Failure> {
        let OperationResult::Answered(AttemptResult::TxStatus(status)) = result else {
            return Err(not_applied(result));
        };
        if *status == TxStatus::Pending {
            self.log.has_consistent_reads = true;
            self.end_without_writes();
        } else {
            self.on_interrupted(Vec::new());
        }
        Ok(())
    }

    /// Sends the conclusion to the decision partition.
    pub(super) fn decide(&mut self) {
        let keys = self.participants[self.decider_index()].keys.clone();
        let action = self.conclusion(self.accesses(keys));
        let operation = match self.tx {
            // The transaction's id is a sequence number in the gateway's session with that partition, and the conclusion is sent
            // under that number. The gateway fills in `acked_up_to`.
            Some(tx) => GatewayOp::ExecuteWithSeq(
                SessionSeq { session: tx.session, seq: tx.seq, acked_up_to: 0 },
                action,
            ),
            None => GatewayOp::Execute(action),
        };
        self.submit(Stage::Deciding, smallvec![(0, self.decider, operation)]);
    }

    /// Handles the result of the conclusion. An error means that the run ends with that failure.
    pub(super) fn on_decided(&mut self, result: OperationResult) -> Result<(), Failure> {
        let index = self.decider_index();
        match result {
            OperationResult::Answered(AttemptResult::Applied(CommandResult::Evaluated(evaluated))) => {
                return self.on_concluded(&evaluated);
            }
            OperationResult::Answered(AttemptResult::Applied(CommandResult::Concluded(concluded))) => {
                return self.on_concluded_with_collection(*concluded);
            }
            // The partition may have forgotten the commit's id, so it cannot tell whether an earlier sending was applied.
            OperationResult::Answered(AttemptResult::Applied(CommandResult::Forgotten)) => {
                return Err(Failure::CommitUnknown);
            }
            OperationResult::Answered(AttemptResult::Applied(CommandResult::Committed)) => {
                self.on_committed_earlier()
            }
            OperationResult::Answered(AttemptResult::Applied(CommandResult::Conflict(keys))) => {
                // For a commit with a point, the conclusion has recorded the conflict, and later sendings are refused.
                self.is_fenced = true;
                self.on_changed(keys)
            }
            OperationResult::Answered(AttemptResult::Applied(
                CommandResult::Aborted | CommandResult::Closed,
            )) => {
                // The transactions of a closed session count as aborted too.
                self.on_interrupted(Vec::new());
            }
            OperationResult::Rejected(Rejection::Locked) => {
                self.on_interrupted(self.participants[index].keys.iter().map(|k| k.key.clone()).collect());
            }
            OperationResult::Unavailable(_) | OperationResult::Rejected(_) => {
                return Err(not_applied(&result));
            }
            OperationResult::Unknown(_) | OperationResult::Answered(_) => {
                let unknown = Failure::Unknown { waited: result.waited() };
                self.outputs.push_back(CoordinatorOutput::Reply(Reply::Failed(unknown)));
                // The locks must stay until the decision is known. An abort either comes first in the log,
                // or is answered with the commit.
                self.abort();
            }
        }
        Ok(())
    }

    /// Handles a conclusion whose updates the decision partition has evaluated on its own values.
    pub(super) fn on_concluded(&mut self, evaluated: &Evaluated) -> Result<(), Failure> {
        let index = self.decider_index();
        // For a commit with a point, the conclusion has recorded a refusal itself, so that needs no fence. The entry's position
        // can be the point of the client's next commit.
        self.is_fenced = evaluated.evaluation == Evaluation::Refused;
        self.next_position = Some(evaluated.point);
        self.record_answer(index, evaluated.point.version, &evaluated.reads);
        match evaluated.evaluation {
            Evaluation::Complete => {
                // The conclusion has released the decision partition's locks itself.
                self.participants[index].may_hold_locks = false;
                // The steps only reproduce the results now, and no limit on them can undo the commit.
                _ = self.execute();
                self.on_committed();
            }
            Evaluation::Refused => {
                // The partition does not say which condition has failed. Executing the steps on the values
                // that it has returned finds the key.
                self.execute()?;
                let key = self.log.failed.clone().ok_or(Failure::Busy)?;
                self.end(TxOutcome::Failed(key));
            }
            Evaluation::TooLarge => {
                // The values were too large for the partition to evaluate, and it has written nothing. The next run reads them
                // under locks, and computes the writes itself.
                self.call.locks_decider = true;
                self.outputs.push_back(CoordinatorOutput::Restart);
                self.unlock();
            }
        }
        Ok(())
    }

    fn on_committed(&mut self) {
        self.is_committed = true;
        let mut versions = core::mem::take(&mut self.versions);
        // A key may have been locked for a change that has left it as it was.
        versions.retain(|key, _| self.log.entries.get(key).is_some_and(|entry| entry.write.is_some()));
        // The results were computed from the log, which does not know the new versions.
        for (step, result) in self.call.request.steps.iter().zip(self.results.iter_mut().flatten()) {
            if let Reply::Changed { version, .. } = result {
                *version = versions.get(&step.key).copied().unwrap_or(*version);
            }
        }
        self.end(TxOutcome::Committed(versions.into_iter().collect()));
    }

    /// Logs an abort in the decision partition. Its answer shows whether the conclusion has committed first.
    fn abort(&mut self) {
        // Without an id, the transaction has taken no locks that depend on its decision.
        let Some(tx) = self.tx else { return self.unlock() };
        self.submit(Stage::Aborting, smallvec![(0, self.decider, GatewayOp::Execute(Action::Abort { tx }))]);
    }

    pub(super) fn on_aborted(&mut self, result: &OperationResult) {
        // There is no deadline, because the decision may be a commit, which has to reach the participants.
        let Some(answer) = applied(result) else { return self.abort() };
        self.is_committed = *answer == CommandResult::Committed;
        self.unlock();
    }

    /// Releases the remaining locks, and then the id.
    pub(super) fn unlock(&mut self) {
        let commits = self.is_committed;
        // A leader may keep a deferrable release back until its partition's next entry. The values stay in memory for that
        // long.
        let is_deferrable = commits && self.has_small_values();
        let mut releases = Operations::new();
        if let Some(tx) = self.tx {
            for (index, participant) in self.participants.iter().enumerate() {
                if participant.may_hold_locks {
                    let release = GatewayOp::FinishTx { tx, commits, is_deferrable };
                    releases.push((index, participant.id, release));
                }
            }
        }
        if releases.is_empty() {
            self.stage = Stage::Done;
            self.outputs.extend(self.tx.take().map(CoordinatorOutput::ReleaseId));
        } else {
            self.submit(Stage::Unlocking, releases);
        }
    }

    /// Whether the values fit the memory that every call is charged for in `txn::quota`. Larger ones must not stay in memory
    /// after the reply, because the server counts a request's values only until then.
    fn has_small_values(&self) -> bool {
        let size_bytes: usize = self.participants.iter().map(Participant::size_bytes).sum();
        size_bytes + self.collection_bytes() <= CALL_VALUE_BYTES + STEP_VALUE_BYTES * self.participants.len()
    }

    /// Repeats the unanswered releases of a committed transaction. After an abort they are not repeated, because
    /// `txn::recovery` drops those locks when their partition has a leader again.
    pub(super) fn on_unlocked(&mut self, round: &Round) {
        for (index, result) in round {
            self.participants[*index].may_hold_locks = self.is_committed && applied(result).is_none();
        }
        self.unlock();
    }
}
