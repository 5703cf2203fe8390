//! Applies the log entries of a transaction's two-phase commit to one partition: prepare, conclude and fence.
//!
//! A transaction *prepares* in each participant partition: that checks that its keys are still as it has read
//! them, locks them, and stores their new values in the locks as write intents. One entry in the decision
//! partition, the conclusion, then checks and writes the keys there and commits. `version` is always the
//! entry's version, which rises with the log index.
//!
//! A commit's ticket has its ID and its read point. For example, with a read point of 100 and a horizon of
//! 90, a missing ID was never recorded. With a horizon of 120, it may have been recorded and forgotten, so a
//! repetition of the commit is not applied. See `docs/design/commits.md`.
//!
//! Invariants:
//! 1. A conclusion validates its keys, installs its writes and records the decision in one step, or does none
//!    of that.
//! 2. A missing commit ID proves something only to a transaction that read after the latest forgotten one was
//!    recorded.

#[cfg(test)]
mod tests;

use super::Records;
use crate::change::{ChangeOutcome, TtlEffect};
use crate::command::{Action, CommandResult};
use crate::history::Cause;
use crate::key::Key;
use crate::record::{Index, Record, RecordRef};
use crate::recovery::recovery_id;
use crate::transaction::access::{Access, Accesses, Conclusion, EVALUATED_BYTES_MAX, Evaluated, Evaluation};
use crate::transaction::commit_id::{CommitTicket, ReadPoint};
use crate::transaction::commit_ids::IdStatus;
use crate::transaction::places::{Participants, Place, Role};
use crate::transaction::{CommitId, Decision, Intent, Lock, ObservedState, TxId};
use smallvec::SmallVec;

/// A transaction usually has one key in a partition.
pub(super) type PerKey<T> = SmallVec<T, 1>;

/// The evaluation of keys that are all in their expected states.
pub(super) struct Validated {
    /// The answer to the coordinator.
    pub(super) evaluated: Box<Evaluated>,
    /// The write intent of each key, in the order of the keys.
    pub(super) intents: PerKey<Intent>,
}

impl Records {
    /// The read point of this state, whose last log entry is `index`.
    pub fn read_point(&self, index: Index) -> ReadPoint {
        ReadPoint { recovery_id: recovery_id(index), version: self.version_at(index) }
    }

    /// Whether a key has a later version than `seen`. Versions never recur, so even a lagging replica can
    /// tell.
    pub fn is_overwritten(&self, key: &Key, seen: ObservedState) -> bool {
        let ObservedState::Version(version) = seen else { return false };
        self.record(key).is_some_and(|record| record.version > version)
    }

    /// The keys that were overwritten since an action's transaction read them. With any, the leader can
    /// report the conflict without logging the action. Returns none if an earlier sending may have had an
    /// outcome. `chosen` is the index of the last decided entry.
    pub fn overwritten_keys(&self, action: &Action, chosen: Index) -> Vec<Key> {
        // An earlier sending may have overwritten the keys itself, so its recorded outcome is the answer.
        if let Action::Conclude(conclusion) = action
            && conclusion.ticket.is_some_and(|ticket| self.commits.status(&ticket.id) != IdStatus::Missing)
        {
            return Vec::new();
        }
        // `ConcludeOnce` promises that a denial holds for ever, and this one is not logged. So `find_verdict`
        // has to prove that no sending has had an outcome. A restore could also bring the key's old version
        // back, and only the horizon that it raises then refuses a late sending. A partition without
        // `tx_state` has no horizon yet.
        if let Action::ConcludeOnce(conclusion) = action
            && (self.tx_state.is_none() || self.find_verdict(&conclusion.ticket, chosen).is_some())
        {
            return Vec::new();
        }
        let keys = action.accesses().into_iter().flat_map(|accesses| &accesses.keys);
        let overwritten = keys.filter(|accessed| self.is_overwritten(&accessed.key, accessed.seen));
        overwritten.map(|accessed| accessed.key.clone()).collect()
    }

    /// Whether a commit with this ID was applied, and is not forgotten yet.
    pub fn has_committed(&self, id: &CommitId) -> bool {
        self.commits.status(id) == IdStatus::Committed
    }

    /// The number of transactions whose outcome this partition still keeps as their decision partition.
    pub fn decisions_len(&self) -> usize {
        self.decisions.len()
    }

    /// Validates a participant's keys, and locks them with their write intents. A conflict locks nothing.
    pub(super) fn prepare(&mut self, version: Index, tx: TxId, accesses: &Accesses) -> CommandResult {
        let Validated { evaluated, intents } = match self.evaluate(accesses) {
            Ok(validated) => validated,
            Err(changed) => return CommandResult::Conflict(changed),
        };
        for (accessed, intent) in accesses.keys.iter().zip(intents) {
            let holder = self.tx_state.get_or_insert_default().holders.entry(tx).or_default();
            // The start time decides which of two transactions wins a conflict over a lock.
            holder.started_us = accesses.started_us;
            if accessed.access == Access::Read {
                self.lock_shared(&accessed.key, tx);
            } else {
                self.lock_exclusively(&accessed.key, Lock { tx, version, intent });
            }
        }
        CommandResult::Evaluated(evaluated)
    }

    /// Whether this transaction has a decision here, which no conclusion may replace.
    pub(super) fn is_decided(&self, tx: Option<TxId>) -> bool {
        tx.is_some_and(|tx| self.decisions.contains_key(&(tx.session, tx.seq)))
    }

    /// The result of a conclusion that must not run, because its transaction is aborted, or its commit ID is
    /// recorded or may have been forgotten. `None` means that it may run.
    pub(super) fn find_prior_outcome(&self, conclusion: &Conclusion) -> Option<CommandResult> {
        if self.is_decided(conclusion.tx) {
            return Some(CommandResult::Aborted);
        }
        // A commit without an ID has no earlier sending to look for, so it may run.
        self.find_outcome(conclusion.ticket.as_ref()?, self.applied)
    }

    /// The answer to a sending whose commit ID is recorded or may have been forgotten, in a log that has
    /// `reached` this index.
    pub(super) fn find_outcome(&self, ticket: &CommitTicket, reached: Index) -> Option<CommandResult> {
        let CommitTicket { id, read, is_repeated } = *ticket;
        let horizon = self.tx_state.as_ref().map(|tx_state| tx_state.horizon).unwrap_or_default();
        // A sending that the client has marked as repeated must have read after every forgotten ID. A first
        // sending may come from a slow transaction, so only the forgotten IDs that a repetition may have
        // recorded count against it.
        let forgotten = if is_repeated { horizon.ids } else { horizon.repeated_ids };
        match self.commits.status(&id) {
            IdStatus::Committed => Some(CommandResult::Committed),
            // The ID cannot have been forgotten, so the commit is new. Without a read point, there is nothing
            // to check.
            IdStatus::Missing if read.is_none_or(|read| was_read_after(read, forgotten, reached)) => None,
            IdStatus::Denied | IdStatus::Missing => Some(CommandResult::Conflict(Vec::new())),
        }
    }

    /// Validates the keys of the decision partition, and commits if every change of them applies
    /// (invariant 1).
    pub(super) fn conclude(&mut self, version: Index, conclusion: &Conclusion) -> CommandResult {
        let Conclusion { tx, participants, ticket, accesses } = conclusion;
        let Validated { evaluated, intents } = match self.evaluate(accesses) {
            Ok(validated) => validated,
            Err(changed) => return CommandResult::Conflict(changed),
        };
        if evaluated.evaluation == Evaluation::Complete {
            self.install_commit(version, *tx, participants, accesses, &intents);
            if let Some(ticket) = ticket {
                // `true` records the ID as committed.
                self.commits.record(version, ticket.id, true);
            }
            // The first sending may still be on its way, and must not count as new once this ID is forgotten.
            if ticket.is_some_and(|ticket| ticket.is_repeated) {
                self.tx_state.get_or_insert_default().horizon.last_repetition = version;
            }
        }
        CommandResult::Evaluated(evaluated)
    }

    /// Records the decision to commit, and writes the transaction's keys in this partition. `tx` is `None` if
    /// it has taken no locks.
    pub(super) fn install_commit(
        &mut self,
        version: Index,
        tx: Option<TxId>,
        participants: &Participants,
        accesses: &Accesses,
        intents: &[Intent],
    ) {
        if let Some(tx) = tx {
            let participants = match participants {
                Participants::Unplaced(_) => participants.clone(),
                // For watches of whole transactions, the conclusion has the places in the other participants,
                // and this entry's own place completes them. `self.placed` passes them to the events that
                // `install` records below.
                Participants::Placed(others) => {
                    let places = others.and(Place {
                        partition: tx.partition,
                        role: Role::Writes,
                        index: self.applied,
                    });
                    let written =
                        accesses.keys.iter().zip(intents).filter(|(_, intent)| **intent != Intent::Keep);
                    self.placed = self.placed_entry(tx, &places, written.map(|(accessed, _)| &accessed.key));
                    Participants::Placed(places)
                }
            };
            self.decisions.insert((tx.session, tx.seq), Decision::Committed(participants));
            // Only a transaction with locks here has a start time on record. The conclusion has the final
            // writes of those keys, so the locks are released without their intents.
            if self.started_us(&tx).is_some() {
                self.finish_tx(version, &tx, false);
            }
        }
        for (accessed, intent) in accesses.keys.iter().zip(intents) {
            self.install(version, version, &accessed.key, intent, Cause::Transaction(tx));
        }
        self.placed = None;
    }

    /// Computes the write intent of each key, or returns the keys that are not in their expected states.
    pub(super) fn evaluate(&mut self, accesses: &Accesses) -> Result<Validated, Vec<Key>> {
        // The partition keeps the highest time that it has seen of the logical clock which orders
        // transactions.
        let clock_us = self.clock_us().max(accesses.clock_us);
        self.tx_state.get_or_insert_default().clock_us = clock_us;

        let keys: PerKey<_> =
            accesses.keys.iter().map(|accessed| (accessed, self.record(&accessed.key))).collect();
        let mut changed = Vec::new();
        let mut wanted_bytes = 0;
        for (accessed, record) in &keys {
            if !accessed.seen.matches(*record) {
                changed.push(accessed.key.clone());
            }
            if accessed.wants_value
                && let Some(value) = record.and_then(|record| record.value)
            {
                wanted_bytes += value.as_bytes().len();
            }
        }
        if !changed.is_empty() {
            return Err(changed);
        }

        // The result is cached in case the request is repeated, so the size of its values is limited.
        let values_fit = wanted_bytes <= EVALUATED_BYTES_MAX;
        let mut evaluation = if values_fit { Evaluation::Complete } else { Evaluation::TooLarge };
        let mut reads = Vec::new();
        let mut intents = PerKey::with_capacity(keys.len());
        for (accessed, record) in keys {
            let read = if values_fit && accessed.wants_value {
                // A missing key is reported with the version of the partition's last deletion.
                let missing = Record { version: self.removed, value: None };
                Some(record.map_or(missing, RecordRef::to_record))
            } else {
                None
            };
            let ttl_ms = self.full_ttl_ms(&accessed.key);
            let intent = intent_of_access(&accessed.access, read.as_ref(), ttl_ms, accesses.value_bytes_max);
            if intent.is_none() {
                evaluation = Evaluation::Refused;
            }
            intents.push(self.unless_expired(&accessed.key, intent.unwrap_or(Intent::Keep)));
            reads.extend(read);
        }
        reads.shrink_to_fit();
        let evaluated = Evaluated { point: self.read_point(self.applied), clock_us, evaluation, reads };
        Ok(Validated { evaluated: Box::new(evaluated), intents })
    }

    /// Makes sure that the commit with this ID is not applied from now on. Returns `Committed` if it was
    /// applied before, `Aborted` if it certainly was not, and `Forgotten` if that is unknown.
    pub(super) fn fence(&mut self, version: Index, id: CommitId, read: Option<ReadPoint>) -> CommandResult {
        // As after a repetition, the first sending may still be on its way, and must not count as new once
        // this ID is forgotten.
        let horizon = &mut self.tx_state.get_or_insert_default().horizon;
        horizon.last_repetition = version;
        let forgotten = horizon.ids;
        // This records the ID as denied, unless it has an outcome already.
        let was_committed = self.commits.record(version, id, false);
        if was_committed {
            CommandResult::Committed
        } else if read.is_some_and(|read| was_read_after(read, forgotten, self.applied)) {
            CommandResult::Aborted
        } else {
            // The ID may have been recorded and then forgotten (invariant 2).
            CommandResult::Forgotten
        }
    }
}

/// Whether a read saw at least this version of a log that has `reached` this index. It does not count if an
/// operator has since forced the partition to recover without a quorum, which changes the recovery ID and may
/// have lost commit IDs.
fn was_read_after(read: ReadPoint, version: Index, reached: Index) -> bool {
    read.recovery_id == recovery_id(reached) && read.version >= version
}

/// The write intent of one key, or `None` if it fails the transaction. `read` is the key's state, if the
/// result has it, and `ttl_ms` is the TTL with which the key was written.
pub(super) fn intent_of_access(
    access: &Access,
    read: Option<&Record>,
    ttl_ms: Option<u64>,
    value_bytes_max: u64,
) -> Option<Intent> {
    let (change, record) = match (access, read) {
        // If the values do not fit into the result, no update is evaluated.
        (Access::Read | Access::Reserve, _) | (Access::Update(_), None) => return Some(Intent::Keep),
        (Access::Write(intent), _) => return Some(intent.clone()),
        (Access::Rewrite(value), _) => return Some(Intent::put(value.clone(), ttl_ms)),
        (Access::Update(change), Some(record)) => (change, record),
    };
    match change.apply(record, usize::try_from(value_bytes_max).unwrap_or(usize::MAX)) {
        ChangeOutcome::Write(Some(value)) => Some(match change.ttl_effect() {
            // `KeepOrStart` comes from `Change::AddOnNumberFor`, which no client can put into a transaction.
            // It removes the TTL here, and must go on doing so, because a logged command keeps its effect.
            TtlEffect::Remove | TtlEffect::KeepOrStart(_) => Intent::Put(value),
            TtlEffect::Start(ttl_ms) => Intent::PutFor(value, ttl_ms),
            TtlEffect::Restart => Intent::put(value, ttl_ms),
            TtlEffect::Keep => Intent::PutKeepingTtl(value),
        }),
        ChangeOutcome::Write(None) => Some(Intent::Delete),
        ChangeOutcome::Unchanged => Some(Intent::Keep),
        // Deleting a missing key does not fail a transaction.
        ChangeOutcome::Refused(_) if change.is_optional() => Some(Intent::Keep),
        ChangeOutcome::Refused(_) => None,
    }
}
