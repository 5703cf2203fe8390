//! Applies the actions of the former commit protocol, `Commit`, `Lock`, `Decide` and `Resolve`, which logs on
//! disk may still hold.
//!
//! In that protocol, `Commit` applied a transaction within one partition. One over several partitions sent
//! `Lock` to them, which stored its writes (intents) in the locks, and then `Decide` to the partition that
//! recorded the outcome. A client could repeat a commit under the same commit ID, and `Resolve` settled the
//! outcome of such an ID.
//!
//! `records::commit` has replaced the protocol from feature level 4 on. The effects here must never change.
//! After a restart, one replica may replay an entry that another has applied under an older release, and both
//! must reach the same state.
//!
//! Two of the actions are still proposed: `Resolve`, and a `Commit` without keys. The latter is an empty
//! write with which a node acknowledges the results that its client session has received.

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

    /// Checks and writes the keys of a transaction within one partition. `version` is that of this log entry.
    pub(super) fn commit(
        &mut self,
        version: Index,
        keys: &Keys,
        commit_id: Option<CommitId>,
    ) -> CommandResult {
        if let Some(conflict) = self.find_changed(keys) {
            return conflict;
        }
        // No earlier entry has locked the keys, so their new values get this entry's version, and the
        // transaction has no ID.
        let (entry_version, value_version, tx) = (version, version, None);
        for (key, _, intent) in keys {
            self.install(entry_version, value_version, key, intent, Cause::Transaction(tx));
        }
        if let Some(commit_id) = commit_id {
            let is_committed = true;
            self.commits.record(version, commit_id, is_committed);
        }
        CommandResult::Done { version, value: None }
    }

    /// Locks all keys with their write intents, or none if one has changed since the transaction read it.
    pub(super) fn lock(&mut self, version: Index, tx: TxId, keys: &Keys) -> CommandResult {
        if let Some(conflict) = self.find_changed(keys) {
            return conflict;
        }
        for (key, _, intent) in keys {
            self.lock_exclusively(key, Lock { tx, version, intent: intent.clone() });
        }
        CommandResult::Done { version, value: None }
    }

    /// Records that a transaction commits, unless it was aborted first. `seq` is this entry's number in its
    /// client session, and also serves as the transaction's ID.
    pub(super) fn decide(
        &mut self,
        version: Index,
        seq: &SessionSeq,
        participants: &[PartitionId],
        commit_id: Option<CommitId>,
    ) -> CommandResult {
        let decision_key = (seq.session, seq.seq);
        // A session applies each number only once, so no earlier `Decide` has stored a decision here. It can
        // only be an abort.
        if self.decisions.contains_key(&decision_key) {
            return CommandResult::Aborted;
        }
        // Another copy of the client's request has an outcome, so this transaction must not apply its writes.
        if let Some(outcome) = self.recorded_outcome(commit_id) {
            self.decisions.insert(decision_key, Decision::Aborted);
            return outcome;
        }
        self.decisions.insert(decision_key, Decision::Committed(participants.to_vec().into()));
        if let Some(commit_id) = commit_id {
            let is_committed = true;
            self.commits.record(version, commit_id, is_committed);
        }
        CommandResult::Done { version, value: None }
    }

    /// Records that the commit with this ID is aborted, unless it has an outcome already. Returns the ID's
    /// outcome.
    pub(super) fn resolve(&mut self, version: Index, commit_id: CommitId) -> CommandResult {
        let is_committed = false;
        // `record` keeps an outcome that the ID already has, and returns the one that it has afterwards.
        let was_committed = self.commits.record(version, commit_id, is_committed);
        if was_committed { CommandResult::Committed } else { CommandResult::Aborted }
    }
}
