//! The second phase of a commit: the decision, and the release of the locks.
//!
//! In the first phase, the other partitions have locked their keys, and stored the new values in the locks as
//! write intents. Now one log entry in the decision partition, the conclusion, checks and writes that
//! partition's keys, and commits. Other nodes may log an abort there, and only the first decision counts.
//!
//! Each request (`decide`, `confirm`, `abort`, `unlock`) submits a round of operations, and an `on_*`
//! function takes its results. Each operation has an index, which is 0 in a round with only one:
//!
//! | case | rounds |
//! |---|---|
//! | the usual commit | `decide`, the reply to the client, `unlock` |
//! | the conclusion's outcome is unknown | `decide`, the reply "unknown", `abort` until it is answered, `unlock` |
//! | the transaction has only read under locks | `confirm`, in place of `decide` |
//!
//! A commit may carry a point, by which the decision partition recognises repetitions (`once`). Its conflict
//! or failed condition is reported only after a fence there has made the partition refuse later sendings. If
//! the conclusion has found that conflict or condition, it is itself the fence (`is_fenced`).
//!
//! `self.log` is the transaction log, not a partition's log. A run ends in one of three ways: `end` replies
//! with an outcome, `on_changed` reports a conflict, and `on_interrupted` usually asks for another run. Each
//! leads to `unlock`.
//!
//! Invariant: locks are released only when the decision is known, or if none was proposed.

use super::plan::Participant;
use super::{Coordinator, CoordinatorOutput, Operations, Round, Stage, applied, not_applied};
use crate::gateway::{GatewayOp, OperationResult};
use crate::txn::quota::{CALL_VALUE_BYTES, STEP_VALUE_BYTES};
use messages::api::{Failure, Reply, TxOutcome};
use messages::message::{AttemptResult, Rejection};
use smallvec::SmallVec;
use store::transaction::access::{Evaluated, Evaluation};
use store::{Action, CommandResult, SessionSeq, TxStatus};

impl Coordinator {
    /// The place of the decision partition in `participants`, which are sorted by partition.
    pub(super) fn decider_index(&self) -> usize {
        self.participants.partition_point(|participant| participant.id < self.decider)
    }

    /// Asks whether a transaction that writes nothing is still pending, in which case its reads were
    /// consistent. Other nodes release a transaction's locks only after they have aborted it, so a pending
    /// one still has all of them.
    pub(super) fn confirm(&mut self) {
        let tx = self.tx.expect("it holds locks");
        self.submit(Stage::Confirming, SmallVec::from([(0, self.decider, GatewayOp::TxStatus(tx))]));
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
        // A transaction that has listed plain keys first checks that those ranges are unchanged, and then
        // comes back here.
        if self.has_unchecked_ranges() {
            return self.check_ranges(Coordinator::decide);
        }
        let keys = self.participants[self.decider_index()].keys.clone();
        let action = self.conclusion(self.accesses(keys));
        let operation = match self.tx {
            // This node's gateway numbers its writes in a client session with each partition, so that each is
            // applied once. The transaction's id is such a number, reserved for the conclusion. The gateway
            // fills in `acked_up_to`.
            Some(tx) => GatewayOp::ExecuteWithSeq(
                SessionSeq { session: tx.session, seq: tx.seq, acked_up_to: 0 },
                action,
            ),
            // A commit that has taken no locks has no id, and is an ordinary write.
            None => GatewayOp::Execute(action),
        };
        self.submit(Stage::Deciding, SmallVec::from([(0, self.decider, operation)]));
    }

    /// Handles the result of the conclusion. An error means that the run ends with that failure.
    pub(super) fn on_decided(&mut self, result: OperationResult) -> Result<(), Failure> {
        let index = self.decider_index();
        match result {
            OperationResult::Answered(AttemptResult::Applied(CommandResult::Evaluated(evaluated))) => {
                return self.on_concluded(&evaluated);
            }
            // The commit also uses a collection. Unless the collection refuses it, this goes on to
            // `on_concluded` too.
            OperationResult::Answered(AttemptResult::Applied(CommandResult::Concluded(concluded))) => {
                return self.on_concluded_with_collection(*concluded);
            }
            // The partition may have forgotten the commit's id, so it cannot tell whether an earlier sending
            // was applied.
            OperationResult::Answered(AttemptResult::Applied(CommandResult::Forgotten)) => {
                return Err(Failure::CommitUnknown);
            }
            // The partition has found the commit's id, so another sending has committed, and this one has
            // written nothing.
            OperationResult::Answered(AttemptResult::Applied(CommandResult::Committed)) => {
                self.on_committed_earlier()
            }
            OperationResult::Answered(AttemptResult::Applied(CommandResult::Conflict(keys))) => {
                // The failed conclusion is the fence. Commits without a point ignore this flag.
                self.is_fenced = true;
                self.on_changed(keys)
            }
            OperationResult::Answered(AttemptResult::Applied(
                CommandResult::Aborted | CommandResult::Closed,
            )) => {
                // Another node has logged an abort first, or has closed the session, which aborts its
                // transactions too.
                let contended_keys = Vec::new();
                self.on_interrupted(contended_keys);
            }
            // Another transaction has locked one of the decision partition's keys. The answer does not say
            // which.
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

    /// Handles a conclusion that has met no conflict. The decision partition has then *evaluated* the updates
    /// of its own keys, such as "add 1" or "set if absent", and has committed if all of them apply. It
    /// returns the values that it has read, so that `execute` can run the steps on them here, which yields
    /// the results for the client.
    pub(super) fn on_concluded(&mut self, evaluated: &Evaluated) -> Result<(), Failure> {
        // This puts the returned values into `self.log`, and notes the entry's version for the keys that it
        // writes.
        self.record_answer(self.decider_index(), evaluated.point.version, &evaluated.reads);
        self.on_evaluated(evaluated)
    }

    /// Ends the run as the deciding entry says, once its reads and versions are recorded.
    pub(super) fn on_evaluated(&mut self, evaluated: &Evaluated) -> Result<(), Failure> {
        let index = self.decider_index();
        self.is_fenced = evaluated.evaluation == Evaluation::Refused;
        // The entry's position can be the point of the client's next commit.
        self.next_position = Some(evaluated.point);
        match evaluated.evaluation {
            Evaluation::Complete => {
                // The conclusion has released the decision partition's locks itself.
                self.participants[index].may_hold_locks = false;
                // `execute` fails if the steps exceed a size limit. That is ignored, because the commit has
                // happened.
                _ = self.execute();
                self.on_committed();
            }
            Evaluation::Refused => {
                // The partition does not say which condition has failed. Executing the steps on the values
                // that it has returned finds the key. If it finds none, `Busy` still says that nothing was
                // applied.
                self.execute()?;
                let key = self.log.failed.clone().ok_or(Failure::Busy)?;
                self.end(TxOutcome::Failed(key));
            }
            Evaluation::TooLarge => {
                // The values were too large for the partition to evaluate, and it has written nothing. The
                // next run reads them under locks, and computes the writes itself.
                self.call.locks_decider = true;
                self.outputs.push_back(CoordinatorOutput::Restart);
                self.unlock();
            }
        }
        Ok(())
    }

    /// Replies that the transaction has committed, with the new versions of the keys that it has written.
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
        self.submit(
            Stage::Aborting,
            SmallVec::from([(0, self.decider, GatewayOp::Execute(Action::Abort { tx }))]),
        );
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
        // The finishes of a commit carry its places. If some are unknown, this round asks for them first.
        if commits && self.ask_for_places() {
            return;
        }
        // A leader may delay a deferrable release, to replicate it together with its next entry. This run and
        // its values stay in memory until then, so large commits do not allow it.
        let is_deferrable = commits && self.has_small_values();
        let mut releases = Operations::new();
        if let Some(tx) = self.tx {
            for (index, participant) in self.participants.iter().enumerate() {
                if participant.may_hold_locks {
                    let release = GatewayOp::FinishTx {
                        tx,
                        commits,
                        is_deferrable,
                        places: self.places_to_finish(participant.id),
                    };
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

    /// Whether the values fit the memory that every call is charged for in `txn::quota`. Larger ones must not
    /// stay in memory after the reply, because the server counts a request's values only until then.
    fn has_small_values(&self) -> bool {
        let wire_bytes: usize = self.participants.iter().map(Participant::wire_bytes).sum();
        wire_bytes + self.collection_bytes() <= CALL_VALUE_BYTES + STEP_VALUE_BYTES * self.participants.len()
    }

    /// Repeats the unanswered releases of a committed transaction. After an abort they are not repeated,
    /// because `txn::recovery` drops those locks when their partition has a leader again.
    pub(super) fn on_unlocked(&mut self, round: &Round) {
        for (index, result) in round {
            self.participants[*index].may_hold_locks = self.is_committed && applied(result).is_none();
        }
        self.unlock();
    }
}
