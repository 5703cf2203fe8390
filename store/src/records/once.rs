//! Applies a commit at most once, however often and however late its client sends it.
//!
//! A commit may write plain keys, and the keys of one collection. `Records` calls this file to apply two
//! kinds of log entry: a conclusion checks and applies the commit, and a fence only records a *denial*, the
//! outcome that the commit is not applied.
//!
//! The partition records the outcome under the commit's ID, but forgets old IDs. A forced recovery may lose
//! IDs too. It changes the recovery ID.
//!
//! A commit's ticket has its ID and a point. The ID can only have been recorded after the point. So if
//! nothing after the point is forgotten, a missing ID proves that the commit is new.
//!
//! For example, a commit has the point 500, and its ID is missing:
//!
//! | the newest forgotten ID was recorded at | result |
//! |---|---|
//! | 400 | the commit runs, and its outcome is recorded |
//! | 600 | `Forgotten`, because that may have been its own ID. Nothing is applied |
//!
//! Invariants:
//! 1. A commit and a denial need the same proof, and are both recorded. So all sendings get the same outcome,
//!    or none.
//! 2. An ID is never forgotten without raising the horizon. A restore raises it too, and a salvage changes
//!    the recovery ID.
//! 3. The plain keys and the collection change in one entry, or neither does.
//! 4. No step here is recorded as a *declared repetition*, which is how a commit without a point is sent
//!    again. That record would make slow transactions without a point conflict.
//!
//! Source: `docs/design/commits.md`.

#[cfg(test)]
mod tests;

use super::Records;
use super::commit::Validated;
use crate::collection::EditResult;
use crate::command::CommandResult;
use crate::record::Index;
use crate::recovery::recovery_id;
use crate::transaction::CommitId;
use crate::transaction::access::Evaluation;
use crate::transaction::commit_ids::IdStatus;
use crate::transaction::once::{
    CHANGED_KEYS_MAX, CollectionDenial, CollectionPart, Concluded, Guard, ONCE_IDS_MAX, OnceConclusion,
    OnceTicket,
};

/// The outcome of a commit, which all its sendings get.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Committed,
    Denied,
}

impl Records {
    /// The answer to every further sending of a commit. `None` proves that no sending has had an outcome, so
    /// the commit may run.
    ///
    /// `reached` is an index that the log has reached. The caller passes it in, because the records do not
    /// know of a salvage until an entry follows it.
    pub(super) fn find_verdict(&self, ticket: &OnceTicket, reached: Index) -> Option<CommandResult> {
        let tx_state = self.tx_state.as_ref();
        let horizon = tx_state.map_or(0, |tx_state| tx_state.horizon.ids);
        // A point that this log has not reached is from another history, such as that of a later copy of the
        // disks.
        let is_covered = ticket.point.recovery_id == recovery_id(reached)
            && (horizon..=self.version_at(reached)).contains(&ticket.point.version);
        match tx_state.map_or(IdStatus::Missing, |tx_state| tx_state.once_ids.status(&ticket.id)) {
            IdStatus::Committed => Some(CommandResult::Committed),
            IdStatus::Denied => Some(CommandResult::Conflict(Vec::new())),
            // Nothing after the point is forgotten, so a missing ID was never recorded.
            IdStatus::Missing if is_covered => None,
            IdStatus::Missing => Some(CommandResult::Forgotten),
        }
    }

    /// Denies a commit, unless it has an outcome.
    pub(super) fn fence_once(&mut self, version: Index, ticket: &OnceTicket) -> CommandResult {
        // `applied` is already the index of this entry, and a valid point lies before it.
        if let Some(verdict) = self.find_verdict(ticket, self.applied.saturating_sub(1)) {
            return verdict;
        }
        self.record_verdict(version, ticket.id, Verdict::Denied);
        CommandResult::Conflict(Vec::new())
    }

    /// The result of a conclusion that must not run: its transaction was aborted already, or `find_verdict`
    /// has an answer. `None` means that it may run.
    pub(super) fn find_prior_verdict(&self, conclusion: &OnceConclusion) -> Option<CommandResult> {
        if self.is_decided(conclusion.tx) {
            return Some(CommandResult::Aborted);
        }
        self.find_verdict(&conclusion.ticket, self.applied.saturating_sub(1))
    }

    /// Runs a commit that has no outcome yet. Nothing is written until all checks have passed (invariant 3).
    pub(super) fn conclude_once(&mut self, version: Index, conclusion: &OnceConclusion) -> CommandResult {
        let OnceConclusion { ticket, tx, participants, accesses, collection } = conclusion;
        let Validated { evaluated, intents } = match self.evaluate(accesses) {
            Ok(validated) => validated,
            // A denial is recorded too, so that a later sending cannot commit (invariant 1).
            Err(changed) => {
                self.record_verdict(version, ticket.id, Verdict::Denied);
                return CommandResult::Conflict(changed);
            }
        };
        // An update of a plain key may have been refused only because the transaction read outdated data in
        // the collection. So the collection is checked in any case, and its denial is reported first.
        let mut in_collection = None;
        if let Some(part) = collection {
            if let Err(denial) = self.check_collection(part) {
                in_collection = Some(Err(denial));
            } else if evaluated.evaluation == Evaluation::Complete {
                // The edit cannot be undone, so it runs only when nothing else can deny the commit.
                in_collection = Some(self.edit_collection(version, part));
            }
        }
        // `Evaluation::TooLarge` alone takes neither branch. Nothing was evaluated, so the commit has no
        // outcome yet.
        if evaluated.evaluation == Evaluation::Refused || matches!(in_collection, Some(Err(_))) {
            self.record_verdict(version, ticket.id, Verdict::Denied);
        } else if evaluated.evaluation == Evaluation::Complete {
            self.install_commit(version, *tx, participants, accesses, &intents);
            self.record_verdict(version, ticket.id, Verdict::Committed);
        }
        match in_collection {
            Some(collection) => {
                CommandResult::Concluded(Box::new(Concluded { evaluated: *evaluated, collection }))
            }
            None => CommandResult::Evaluated(evaluated),
        }
    }

    /// Checks that the keys and ranges that were read are unchanged, and that the *guards* hold: the locks
    /// and leases that the commit requires its client to still have.
    fn check_collection(&self, part: &CollectionPart) -> Result<(), CollectionDenial> {
        let collection = self.collections.get(&part.name);
        let is_held = |guard: &&Guard| match guard {
            // A key that was deleted and created again has another revision, so it is not the same hold.
            Guard::Lock { key, token } => {
                collection.live_version(key).is_some_and(|version| version.create_revision == *token)
            }
            // A lease that a restore has brought back had ended before, so its holder must not pass.
            Guard::Lease(id) => collection.lease(*id).is_some_and(|lease| !lease.is_revived()),
            // Ranges are checked below. A changed range is a conflict and not a lost guard, because a retry
            // can succeed.
            Guard::Range(_) => true,
        };
        if let Some(lost) = part.guards.iter().find(|guard| !is_held(guard)) {
            return Err(CollectionDenial::GuardLost(lost.clone()));
        }
        let revision_of = |key| collection.live_version(key).map_or(0, |version| version.mod_revision);
        let stale_reads = part.reads.iter().filter(|(key, read_revision)| revision_of(key) != *read_revision);
        let stale_ranges = part.ranges().filter(|range| !collection.is_unchanged(range));
        // A range is reported by its first bound.
        let stale_keys = stale_reads.map(|(key, _)| key).chain(stale_ranges.map(|range| &range.span.from));
        let changed: Vec<_> = stale_keys.take(CHANGED_KEYS_MAX).cloned().collect();
        if changed.is_empty() { Ok(()) } else { Err(CollectionDenial::Changed(changed)) }
    }

    /// Runs the commit's edit of the collection, if it has one. A failed comparison denies the commit.
    fn edit_collection(
        &mut self,
        version: Index,
        part: &CollectionPart,
    ) -> Result<EditResult, CollectionDenial> {
        let Some(edit) = &part.edit else {
            return Ok(EditResult { revision: self.collections.get(&part.name).revision(), txn: None });
        };
        match self.change_collection(&part.name, |c, observer| c.edit(version, edit, observer)) {
            Ok(edited) if edited.txn.as_ref().is_none_or(|txn| txn.succeeded) => Ok(edited),
            Ok(edited) => Err(CollectionDenial::ConditionFailed(edited)),
            Err(error) => Err(CollectionDenial::Refused(error)),
        }
    }

    /// Records the outcome of a commit for its later sendings.
    pub(super) fn record_verdict(&mut self, version: Index, id: CommitId, verdict: Verdict) {
        let tx_state = self.tx_state.get_or_insert_default();
        tx_state.once_ids.record(version, id, verdict == Verdict::Committed);
        if tx_state.once_ids.len() > ONCE_IDS_MAX {
            // The horizon must pass the displaced ID, or its commit would count as new (invariant 2).
            let displaced = tx_state.once_ids.forget_oldest(1);
            tx_state.horizon.ids = tx_state.horizon.ids.max(displaced.unwrap_or(0));
        }
    }
}
