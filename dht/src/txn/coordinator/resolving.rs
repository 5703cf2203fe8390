//! Answers a commit that its client has sent before, or that a proxy may have sent more than once.
//!
//! `request.log` is the transaction log as the client has sent it, and `self.log` also has what this call's
//! steps have added. `self.results`, the steps' results, is `Some` once they are executed. *New keys* are
//! those that a step names and that are not in `request.log`. Each sending reads them anew, and may find
//! other values.
//!
//! The client may declare a sending as a repetition. One written key's partition, the decision partition,
//! records the commit's id, and forgets it after a minute or two.
//!
//! For example, a client has read at position 100 of the decision partition's log, and has lost the reply to
//! its commit X. It declares a repetition, which finds that a key has changed. The coordinator fences X:
//!
//! | the partition | reply |
//! |---|---|
//! | has recorded X as committed | committed |
//! | lacks X, and has forgotten ids up to position 90 | a conflict, because X can only be after 100 |
//! | lacks X, and has forgotten ids up to position 120 | unknown, because X may have been one of them |
//!
//! Invariants for a commit that is declared as a repetition:
//! 1. It runs again only if a second application is impossible, however late it comes.
//! 2. It is denied only after its id is fenced, and with proof that the id was not forgotten. The proof is
//!    the read point, or without one a key that the commit would have written and that is still unchanged.
//!
//! A declared repetition that cannot run, or meets a conflict, goes through `resolve`, `on_resolved` and
//! perhaps `on_reread`. Any other commit with an id is denied only after an [`Inquiry`] has asked the
//! decision partition for that id (`deny_with_id`). The answer is reliable for as long as the partition keeps
//! ids.

use super::{Coordinator, CoordinatorOutput, Fetched, Round, Stage, applied};
use crate::gateway::GatewayOp;
use crate::txn::inquiry::{Inquiry, Question};
use core::time::Duration;
use messages::api::{Failure, Reply, TxOutcome};
use messages::tx::KeyState;
use ring::PartitionId;
use std::collections::BTreeSet;
use store::transaction::commit_id::ReadPoint;
use store::{Action, CommandResult, CommitId, Key, ObservedState};

/// What the failure of this sending implies for the other sendings of the same request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OtherSendings {
    /// None can commit any more, and the decision partition has just found no record of the id.
    NotApplied,
    /// None can commit any more, but one may have committed already.
    MayHaveCommitted,
    /// The cause of the failure, such as full memory, may pass, so a delayed sending could still commit.
    MayStillCommit,
}

impl Coordinator {
    /// Replies with a denial once the partitions that may have the commit's id have shown that no other
    /// sending was applied.
    pub(super) fn deny_with_id(&mut self, id: CommitId, denial: Reply, sendings: OtherSendings) {
        let request = &self.call.request;
        // No sending can have written if an earlier call has failed or the request only reads. With
        // `NotApplied`, the decision partition has already looked for the id.
        if request.log.failed.is_some() || !request.may_write() || sendings == OtherSendings::NotApplied {
            return self.outputs.push_back(CoordinatorOutput::Reply(denial));
        }
        let deciders = self.possible_deciders();
        if deciders.is_empty() {
            // Its steps write nothing, in any sending.
            return self.outputs.push_back(CoordinatorOutput::Reply(denial));
        }
        // The inquiry returns these results with the reply "committed", if it finds the id.
        let mut results = self.results.take().unwrap_or_default();
        if request.has_new_keys() {
            // If another sending has committed, it may have read other values of the new keys, so these
            // results are not its own.
            results = Vec::new();
        }
        // A look-up is only a read, and is enough if no further sending can commit. Otherwise the fence has
        // to prevent that.
        let question = if sendings == OtherSendings::MayStillCommit {
            Question::Fence(id)
        } else {
            Question::LookUp(id)
        };
        let inquiry = Inquiry { question, deciders, reply: denial, results };
        self.outputs.push_back(CoordinatorOutput::Inquire(Box::new(inquiry)));
    }

    /// Whether the client has declared a repetition, and an earlier sending may have written something.
    pub(super) fn is_repetition(&self) -> bool {
        let request = &self.call.request;
        // Once the steps are executed, the log shows what they really write.
        let writes = if self.results.is_some() {
            self.log.written_keys().next().is_some()
        } else {
            request.may_write()
        };
        self.kind.repeated_id().is_some() && writes
    }

    /// Where the transaction has read in a partition before this call.
    pub(super) fn read_point(&self, partition: PartitionId) -> Option<ReadPoint> {
        self.call.request.log.read_point(partition)
    }

    /// Whether a repetition may run like a first sending, because it would fail if an earlier sending had
    /// been applied.
    ///
    /// This holds if it overwrites a key that it has read at some version: an earlier sending would have
    /// changed that version, and a version never recurs. A key that it creates is no proof, since that can be
    /// deleted again. It also holds with read points, from which the partition sees whether it may have
    /// forgotten the id.
    pub(super) fn may_commit_again(&self) -> bool {
        let mut entries = self.log.entries.values();
        entries.any(|entry| entry.write.is_some() && matches!(entry.seen, ObservedState::Version(_)))
            || self.has_read_points()
    }

    /// Whether each partition that may have recorded the id has a read point.
    fn has_read_points(&self) -> bool {
        self.possible_deciders().into_iter().all(|partition| self.read_point(partition).is_some())
    }

    /// The partitions in which an earlier sending may have recorded the id.
    fn possible_deciders(&self) -> BTreeSet<PartitionId> {
        let request = &self.call.request;
        let writes: BTreeSet<&Key> = request.possible_writes().collect();
        let first_written = self.log.written_keys().next();
        // This repeats how the module `plan` chooses the key whose partition decides.
        let keys: Vec<&Key> = if request.has_new_keys() {
            // The key is chosen from the request alone, before the steps are executed, so all sendings choose
            // the same.
            self.deciding_key(|| writes.iter().copied()).into_iter().collect()
        } else if self.results.is_some() {
            // Without new keys, the steps write the same keys in all sendings, and the lowest of those
            // decides.
            first_written.into_iter().collect()
        } else {
            // The steps could not be executed, because a value that the transaction log omits has changed. So
            // it is unknown which key was the lowest that an earlier sending wrote. For example, if earlier
            // calls have written `m`, and the steps may write `c` and `x`, it was `c` or `m`.
            writes.into_iter().take_while(|key| first_written.is_none_or(|first| *key <= first)).collect()
        };
        keys.into_iter().map(|key| self.partition(key)).collect()
    }

    /// Fences the id of a declared repetition, which also finds out whether it has committed.
    pub(super) fn resolve(&mut self) {
        let id = self.kind.repeated_id().expect("a repetition has an id");
        let fence = |partition| {
            let read = self.read_point(partition);
            // `on_resolved` does not need to tell the results apart, so all have the same index.
            let op_index = 0;
            (op_index, partition, GatewayOp::Execute(Action::Fence { id, read }))
        };
        self.submit(Stage::Resolving, self.possible_deciders().into_iter().map(fence).collect());
    }

    /// Handles the answers to the fences of `resolve`, as in the table at the top.
    pub(super) fn on_resolved(&mut self, round: &Round) -> Result<(), Failure> {
        let any_is = |answer: CommandResult| round.iter().any(|(_, result)| applied(result) == Some(&answer));
        if any_is(CommandResult::Committed) {
            self.on_committed_earlier();
        } else if let Some((_, result)) = round.iter().find(|(_, result)| applied(result).is_none()) {
            // A fence was not confirmed, so that partition may have the id, or may still accept a sending.
            return Err(Failure::Unknown { waited: result.waited() });
        } else if !self.has_read_points() {
            // The id may have been forgotten. A written key that is still unchanged would prove otherwise.
            self.read(Stage::Rereading, self.log.written_keys().cloned().collect());
        } else if any_is(CommandResult::Forgotten) {
            // Ids after the read point were forgotten. Unlike with `Unknown`, asking again would not help.
            return Err(Failure::CommitUnknown);
        } else {
            // No sending was applied, and none can be any more. The conflict makes the client run its
            // transaction again.
            self.end(TxOutcome::Conflict(self.conflict_keys.clone()));
        }
        Ok(())
    }

    /// Handles the reads of the written keys that `on_resolved` has started. One unchanged key proves that no
    /// sending has committed.
    pub(super) fn on_reread(&mut self, reads: Result<Fetched, Failure>) -> Result<(), Failure> {
        let reads = reads.map_err(|_| Failure::Unknown { waited: Duration::ZERO })?;
        let is_unchanged = |(key, now): &(Key, KeyState)| {
            self.log.entries.get(key).is_some_and(|entry| entry.seen.still_holds(now.seen))
        };
        if !reads.iter().any(is_unchanged) {
            return Err(Failure::CommitUnknown);
        }
        self.end(TxOutcome::Conflict(self.conflict_keys.clone()));
        Ok(())
    }

    /// Reports that an earlier sending has committed. With new keys, the steps' results are left out, because
    /// that sending may have read other values.
    pub(super) fn on_committed_earlier(&mut self) {
        if self.call.request.has_new_keys() {
            self.results = None;
        }
        // Only the sending that commits knows the new versions of the written keys, so that list is empty.
        self.end(TxOutcome::Committed(Vec::new()));
    }
}
