//! Answers a commit that its client has sent before, or that a proxy may have sent more than once.
//!
//! Each copy of the request is a *sending*, and the client may *declare* one as a repetition. The *decision partition* records
//! the ids of commits, and forgets them after a minute or two. To *fence* an id is to log an entry that makes the partition
//! refuse later sendings. A *read point* is the log position at which an earlier call has read, and is kept in the client's log
//! of the transaction. To *deny* a commit is to report that it was not applied.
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
//! 2. It is reported as not applied only after its id is fenced, and with proof that the id was not forgotten: from
//!    the log's read point, or without one from a key that the commit would have changed.
//!
//! Any other commit with an id is denied through an [`Inquiry`], which is right for as long as the id is kept.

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

/// What the reason for which a commit has failed says about other sendings of the same request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OtherSendings {
    /// None can commit any more, and the decision partition has just found no record of the id.
    NotApplied,
    /// None can commit any more.
    MayHaveCommitted,
    /// The reason may end, so one that is still on its way could commit.
    MayStillCommit,
}

impl Coordinator {
    /// Replies with a denial once the partitions that may have the commit's id have shown that no other sending was applied.
    pub(super) fn deny_with_id(&mut self, id: CommitId, denial: Reply, sendings: OtherSendings) {
        let request = &self.call.request;
        // No sending can have written if an earlier call has failed or the request only reads. With `NotApplied`, the decision
        // partition has already looked for the id.
        if request.log.failed.is_some() || !request.may_write() || sendings == OtherSendings::NotApplied {
            return self.outputs.push_back(CoordinatorOutput::Reply(denial));
        }
        let deciders = self.possible_deciders();
        if deciders.is_empty() {
            // Its steps write nothing, in any sending.
            return self.outputs.push_back(CoordinatorOutput::Reply(denial));
        }
        let mut results = self.results.take().unwrap_or_default();
        if request.has_new_keys() {
            // Another sending may have read other values of the keys outside the log.
            results = Vec::new();
        }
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
        // Results exist once the steps are executed. The log then shows what they really write.
        let writes = if self.results.is_some() {
            self.log.written_keys().next().is_some()
        } else {
            request.may_write()
        };
        self.kind.repeated_id().is_some() && writes
    }

    /// Where the transaction has read in a partition before this call.
    pub(super) fn read_point(&self, partition: PartitionId) -> Option<ReadPoint> {
        self.call.request.log.trailer.read_points.get(&partition).copied()
    }

    /// Whether a repetition may run like a first sending, because it would fail if that had been applied.
    ///
    /// This holds if it overwrites a version that it has read, since a version never recurs. A key that it
    /// creates is no proof, since that can be deleted again. With read points, the partition itself can tell.
    pub(super) fn may_commit_again(&self) -> bool {
        let mut entries = self.log.entries.values();
        entries.any(|entry| entry.write.is_some() && matches!(entry.seen, ObservedState::Version(_)))
            || self.has_read_points()
    }

    fn has_read_points(&self) -> bool {
        self.possible_deciders().into_iter().all(|partition| self.read_point(partition).is_some())
    }

    /// The partitions in which an earlier sending may have recorded the id.
    fn possible_deciders(&self) -> BTreeSet<PartitionId> {
        let request = &self.call.request;
        let writes: BTreeSet<&Key> = request.possible_writes().collect();
        let first_written = self.log.written_keys().next();
        // This repeats the choice of `plan`. With keys outside the client's log, that chooses before the steps are executed.
        // Otherwise it chooses afterwards, which is when `results` is set.
        let keys: Vec<&Key> = if request.has_new_keys() {
            self.deciding_key(|| writes.iter().copied()).into_iter().collect()
        } else if self.results.is_some() {
            first_written.into_iter().collect()
        } else {
            // A value that the log omits has changed, so it is unknown which of the steps have written. The
            // first written key decides, which is at the latest the first one that the log already writes.
            writes.into_iter().take_while(|key| first_written.is_none_or(|first| *key <= first)).collect()
        };
        keys.into_iter().map(|key| self.partition(key)).collect()
    }

    /// Fences the id of a declared repetition, which also finds out whether it has committed.
    pub(super) fn resolve(&mut self) {
        let id = self.kind.repeated_id().expect("a repetition has an id");
        let fence = |partition| {
            let read = self.read_point(partition);
            (0, partition, GatewayOp::Execute(Action::Fence { id, read }))
        };
        self.submit(Stage::Resolving, self.possible_deciders().into_iter().map(fence).collect());
    }

    pub(super) fn on_resolved(&mut self, round: &Round) -> Result<(), Failure> {
        let any_is = |answer: CommandResult| round.iter().any(|(_, result)| applied(result) == Some(&answer));
        if any_is(CommandResult::Committed) {
            self.on_committed_earlier();
        } else if let Some((_, result)) = round.iter().find(|(_, result)| applied(result).is_none()) {
            return Err(Failure::Unknown { waited: result.waited() });
        } else if !self.has_read_points() {
            // The id may have been forgotten. A written key that is still unchanged would prove otherwise.
            self.read(Stage::Rereading, self.log.written_keys().cloned().collect());
        } else if any_is(CommandResult::Forgotten) {
            return Err(Failure::CommitUnknown);
        } else {
            self.end(TxOutcome::Conflict(self.conflict_keys.clone()));
        }
        Ok(())
    }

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

    /// Reports the commit of an earlier sending. Results that rest on this call's own reads are not that commit's.
    pub(super) fn on_committed_earlier(&mut self) {
        if self.call.request.has_new_keys() {
            self.results = None;
        }
        self.end(TxOutcome::Committed(Vec::new()));
    }
}
