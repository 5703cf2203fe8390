//! The commit steps that only stored logs still hold: `Commit`, `Lock` and `Decide`. No coordinator proposes them, but replicas
//! stop at different entries, so translating them would make replicas diverge. Their effects are frozen.
//!
//! These steps belong to the commit protocol from before feature level 4, which `records::commit` has replaced. A *coordinator*
//! is the node that runs a transaction. A client's repeated request is recognised by its commit ID.
//!
//! `Resolve` dates from the same protocol, and is still proposed. So is a `Commit` without keys, which carries acknowledgements.

use super::Records;
use crate::command::{CommandResult, SessionSeq};
use crate::history::Cause;
use crate::key::Key;
use crate::record::Index;
use crate::transaction::commit_ids::IdStatus;
use crate::transaction::{CommitId, Decision, Intent, Lock, ObservedState, TxId};
use ring::PartitionId;

/// Each key, with the state in which the transaction read it and the write that it intends.
type Keys = [(Key, ObservedState, Intent)];

impl Records {
    /// The outcome that is recorded for a commit ID.
    pub(super) fn recorded_outcome(&self, commit_id: Option<CommitId>) -> Option<CommandResult> {
        match self.commits.status(&commit_id?) {
            IdStatus::Committed => Some(CommandResult::Committed),
            IdStatus::Denied => Some(CommandResult::Aborted),
            IdStatus::Missing => None,
        }
    }

    /// The conflict, if any of the keys is not in the state that the transaction has read.
    fn find_changed(&self, keys: &Keys) -> Option<CommandResult> {
        let changed = keys.iter().filter(|(key, seen, _)| !seen.matches(self.record(key)));
        let changed: Vec<Key> = changed.map(|(key, _, _)| key.clone()).collect();
        if changed.is_empty() { None } else { Some(CommandResult::Conflict(changed)) }
    }

    pub(super) fn commit(
        &mut self,
        version: Index,
        keys: &Keys,
        commit_id: Option<CommitId>,
    ) -> CommandResult {
        if let Some(conflict) = self.find_changed(keys) {
            return conflict;
        }
        for (key, _, intent) in keys {
            self.install(version, version, key, intent, Cause::Transaction(None));
        }
        if let Some(commit_id) = commit_id {
            self.commits.record(version, commit_id, true);
        }
        CommandResult::Done { version, value: None }
    }

    pub(super) fn lock(&mut self, version: Index, tx: TxId, keys: &Keys) -> CommandResult {
        if let Some(conflict) = self.find_changed(keys) {
            return conflict;
        }
        for (key, _, intent) in keys {
            self.lock_exclusively(key, Lock { tx, version, intent: intent.clone() });
        }
        CommandResult::Done { version, value: None }
    }

    pub(super) fn decide(
        &mut self,
        version: Index,
        seq: &SessionSeq,
        participants: &[PartitionId],
        commit_id: Option<CommitId>,
    ) -> CommandResult {
        let decision_key = (seq.session, seq.seq);
        // The sequence number is new, so an existing decision can only be an abort.
        if self.decisions.contains_key(&decision_key) {
            return CommandResult::Aborted;
        }
        // Another sending of the commit has an outcome, so this transaction must not apply its writes.
        if let Some(outcome) = self.recorded_outcome(commit_id) {
            self.decisions.insert(decision_key, Decision::Aborted);
            return outcome;
        }
        self.decisions.insert(decision_key, Decision::Committed(participants.to_vec()));
        if let Some(commit_id) = commit_id {
            self.commits.record(version, commit_id, true);
        }
        CommandResult::Done { version, value: None }
    }

    /// Records that the commit with this ID is aborted, unless it has an outcome. Returns the outcome that
    /// counts.
    pub(super) fn resolve(&mut self, version: Index, commit_id: CommitId) -> CommandResult {
        let was_committed = self.commits.record(version, commit_id, false);
        if was_committed { CommandResult::Committed } else { CommandResult::Aborted }
    }
}
