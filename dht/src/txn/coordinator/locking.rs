//! The first phase of a transaction's two-phase commit, at its coordinator. It ends with a lock and a write
//! intent on each key outside the decision partition.
//!
//! One participant, the decision partition (`decider`), usually needs no locks, because a single entry there,
//! the conclusion, checks and writes its keys and commits. `self.call` is the client's request. `self.log` is
//! the transaction log, not a replicated log.
//!
//! The coordinator works in *rounds*: it sends requests, and continues when all have a result. The stages
//! are:
//!
//! 1. `AllocatingId`: the transaction gets the id that its locks will carry, which also names the decision
//!    partition.
//! 2. `Locking`: each partition locks its keys and computes their intents, such as the sum for an increment.
//!    Usually the decision (`decide`, which sends the conclusion) follows at once.
//! 3. `ReadingLocked`: if a partition could not compute its intents, the coordinator sets `locks_decider` and
//!    locks the decision partition too. It then reads the missing values, and executes the steps itself.
//! 4. `WritingIntents`: it sends the resulting intents, and the decision follows.
//!
//! `locks_decider` is set from the start if a key has several changes, which no partition computes, and
//! usually if nothing is written, because there is then no conclusion to check the decision partition's keys.

use super::plan::Participant;
use super::{Coordinator, Fetched, Operations, Round, Stage, applied, not_applied};
use crate::gateway::{GatewayOp, OperationResult};
use messages::api::Failure;
use messages::message::{AttemptResult, Rejection};
use messages::tx::KeyState;
use ring::PartitionId;
use store::transaction::access::{Access, Evaluation};
use store::{Action, CommandResult, Index, Key, ObservedState, Record, TxId};

/// Why requests of a round were not granted. It is empty if all were.
#[derive(Default)]
struct Refusals {
    /// The last failure that is neither of the two cases below.
    failure: Option<Failure>,
    /// Set after a conflict, with the keys that have changed since they were read.
    changed_keys: Option<Vec<Key>>,
    /// One key for each partition in which another transaction's lock was in the way.
    blocked_keys: Vec<Key>,
}

impl Coordinator {
    /// Starts the commit, or the locking of a transaction that only reads. If no partition needs locks, the
    /// decision follows at once. If the partitions share a log, it asks for a joint entry instead of locks.
    pub(super) fn lock(&mut self) {
        // `plan` chooses the decision partition, and fills `participants`.
        if let Err(failure) = self.plan() {
            return self.fail(failure);
        }
        if !self.participants.iter().any(|participant| self.needs_locks(participant)) {
            self.decide();
        } else if !self.call.overwritten.is_empty() {
            // A local replica shows that keys have changed since they were read. The conflict is certain, so
            // locks would only delay others.
            self.on_changed(self.call.overwritten.clone());
        } else if self.fits_joint_entry() {
            self.decide_jointly();
        } else {
            self.begin_two_phases();
        }
    }

    /// Whether a participant has yet to get a lock request. The decision partition gets one only if
    /// `locks_decider` is set.
    pub(super) fn needs_locks(&self, participant: &Participant) -> bool {
        !participant.may_hold_locks
            && !participant.keys.is_empty()
            && (participant.id != self.decider || self.call.locks_decider)
    }

    pub(super) fn is_allocating_id(&self) -> bool {
        self.stage == Stage::AllocatingId
    }

    /// The partition that records the decision.
    pub(in crate::txn) fn decider(&self) -> PartitionId {
        self.decider
    }

    /// Continues with the lock requests once the transaction has its id. `has_decider_answered` says whether
    /// the decision partition has just shown that it has a quorum.
    pub(in crate::txn) fn on_id_allocated(&mut self, tx: TxId, has_decider_answered: bool) {
        self.tx = Some(tx);
        self.request_locks(has_decider_answered);
    }

    /// An undecided transaction, and the partitions that may have its locks.
    pub(in crate::txn) fn held_locks(&self) -> Option<(TxId, impl Iterator<Item = PartitionId>)> {
        let tx = self.tx?;
        let has_outcome = self.phase().is_none();
        if has_outcome {
            return None;
        }
        let locked = self.participants.iter().filter(|participant| participant.may_hold_locks);
        Some((tx, locked.map(|participant| participant.id)))
    }

    /// Sends a round of lock requests to the participants that still need one.
    fn request_locks(&mut self, has_decider_answered: bool) {
        let mut requests = self.next_lock_requests();
        // A request may take its locks even if no answer arrives.
        for (index, ..) in &requests {
            self.participants[*index].may_hold_locks = true;
        }
        if let Some(tx) = self.tx
            && !has_decider_answered
            && !self.sends_locks_to_decider()
        {
            // Nothing else shows that the decision partition has a quorum, so this read tests that. A
            // conclusion that is sent to a partition without one has an unknown outcome, and would keep the
            // locks for the whole outage.
            requests.push((self.decider_index(), self.decider, GatewayOp::TxStatus(tx)));
        }
        self.submit(Stage::Locking, requests);
    }

    /// Whether the decision partition gets a lock request too. That request shows whether it has a quorum.
    fn sends_locks_to_decider(&self) -> bool {
        self.call.locks_decider && !self.participants[self.decider_index()].keys.is_empty()
    }

    /// The lock requests of the next round, each with the index of its participant.
    fn next_lock_requests(&self) -> Operations {
        let is_large = |participant: &Participant| participant.wire_bytes() >= self.large_bytes_min;
        // `seen` is the state in which the transaction has read a key, or `Any` if it has not read it.
        let has_read_keys = |participant: &Participant| {
            participant.keys.iter().any(|planned| planned.seen != ObservedState::Any)
        };
        let sends_large_values = self
            .participants
            .iter()
            .any(|participant| self.needs_locks(participant) && is_large(participant));
        let mut requests = Operations::new();
        for (index, participant) in self.participants.iter().enumerate() {
            if !self.needs_locks(participant) {
                continue;
            }
            // A round with large values is slow. A small participant whose keys were not read can have no
            // conflict to report, so its keys stay free for others meanwhile, and the next round locks them.
            let is_postponed = sends_large_values && !is_large(participant) && !has_read_keys(participant);
            if !is_postponed {
                requests.push((index, participant.id, self.lock_request(participant)));
            }
        }
        requests
    }

    /// The request that locks a participant's keys, and stores or computes their write intents.
    /// `write_intents` uses it again for keys that are already locked.
    fn lock_request(&self, participant: &Participant) -> GatewayOp {
        let tx = self.tx.expect("locks are requested with an id");
        let mut keys = participant.keys.clone();
        if participant.id == self.decider && !self.log.has_ranges() {
            // The decision partition's writes travel with the conclusion, so `Access::Reserve` locks the keys
            // without intents. A transaction that has listed ranges takes effect before its conclusion, and
            // so needs intents there too.
            for written in keys.iter_mut().filter(|planned| planned.access != Access::Read) {
                written.access = Access::Reserve;
            }
        }
        GatewayOp::Execute(Action::Prepare { tx, accesses: Box::new(self.accesses(keys)) })
    }

    /// Records a participant's answer: the version that its written keys will get, and the values that were
    /// asked for.
    pub(super) fn record_answer(&mut self, index: usize, version: Index, reads: &[Record]) {
        let keys = &mut self.participants[index].keys;
        let written = keys.iter().filter(|planned| planned.access != Access::Read);
        self.versions.extend(written.map(|planned| (planned.key.clone(), version)));
        // `reads` has one record for each key with `wants_value`, in order. The flag stays set if the values
        // were too large to return, and `on_granted` then reads them.
        for (planned, read) in keys.iter_mut().filter(|planned| planned.wants_value).zip(reads) {
            planned.wants_value = false;
            self.log.replace_read(&planned.key, KeyState::of(read.version, read.value.clone()));
        }
    }

    /// Handles the results of a round of lock requests or of write intents. A failure takes precedence over a
    /// conflict, and that over a key which another transaction has locked.
    pub(super) fn on_locked(&mut self, round: Round) -> Result<(), Failure> {
        let Refusals { failure, changed_keys, blocked_keys } = self.record_results(round);
        if let Some(failure) = failure {
            return Err(failure);
        }
        if let Some(keys) = changed_keys {
            // The transaction's reads are stale, so this ends in a conflict.
            self.on_changed(keys);
        } else if !blocked_keys.is_empty() {
            // The reads may still be valid, so this normally releases the locks and tries again.
            self.on_interrupted(blocked_keys);
        } else if self.stage == Stage::WritingIntents {
            self.decide();
        } else {
            self.on_granted();
        }
        Ok(())
    }

    /// Records the answers of the participants that have granted their requests, and returns why the others
    /// have not.
    fn record_results(&mut self, round: Round) -> Refusals {
        let mut refusals = Refusals::default();
        for (index, result) in round {
            let answer = applied(&result);
            let participant = &mut self.participants[index];
            if let Some(CommandResult::Evaluated(evaluated)) = answer {
                participant.evaluation = Some(evaluated.evaluation);
                if !self.call.request.commit {
                    // This call only reads under locks. A later call commits, and can use the position of
                    // that read.
                    self.log.trailer.read_points.insert(participant.id, evaluated.point);
                }
                self.record_answer(index, evaluated.point.version, &evaluated.reads);
                continue;
            } else if matches!(result, OperationResult::Answered(AttemptResult::TxStatus(_))) {
                // This read has only tested the decision partition for a quorum.
                continue;
            }
            // The request was not granted. It has locked nothing, unless its outcome is unknown.
            let may_have_locked = matches!(result, OperationResult::Unknown(_));
            let was_locked_earlier = self.stage == Stage::WritingIntents;
            participant.may_hold_locks = was_locked_earlier || may_have_locked;
            if let Some(CommandResult::Conflict(keys)) = answer {
                refusals.changed_keys.get_or_insert_with(Vec::new).extend_from_slice(keys);
            } else if result == OperationResult::Rejected(Rejection::Locked) {
                // The rejection names no key, so the first one stands for the partition.
                refusals.blocked_keys.extend(participant.keys.first().map(|planned| planned.key.clone()));
            } else {
                refusals.failure = Some(not_applied(&result));
            }
        }
        refusals
    }

    /// Continues after a round in which all requested locks were granted.
    fn on_granted(&mut self) {
        // A partition computes no intents if an update does not fit its key's value, or if the values are too
        // large. The coordinator then has to execute the steps itself.
        let is_incomplete =
            |participant: &Participant| participant.evaluation.is_some_and(|e| e != Evaluation::Complete);
        self.call.locks_decider |= self.participants.iter().any(is_incomplete);
        let are_steps_executed = self.results.is_some();
        // `versions` has one entry for each key that may be written. Without any, no decision is needed,
        // except for a commit that must be applied at most once, whose outcome is always logged
        // (`always_concludes`).
        let needs_no_decision = self.versions.is_empty() && !self.kind.always_concludes();
        if self.participants.iter().any(|participant| self.needs_locks(participant)) {
            // These are the postponed participants, or the decision partition.
            let has_decider_answered = false;
            self.request_locks(has_decider_answered);
        } else if !are_steps_executed && self.call.locks_decider {
            // Every key is now locked, so the coordinator can read the values and execute the steps.
            let unread = self
                .participants
                .iter()
                .flat_map(|participant| &participant.keys)
                .filter(|planned| planned.wants_value);
            self.read(Stage::ReadingLocked, unread.map(|planned| planned.key.clone()).collect());
        } else if needs_no_decision && self.call.locks_decider {
            // Nothing is written, and all keys are locked. `confirm` only checks that no other node has
            // aborted the transaction and released those locks.
            self.confirm();
        } else {
            self.decide();
        }
    }

    /// Executes the steps with the values that were read under the locks, and sends the resulting intents.
    pub(super) fn on_read_locked(&mut self, reads: Fetched) -> Result<(), Failure> {
        for (key, state) in reads {
            self.log.replace_read(&key, state);
        }
        self.execute()?;
        // As in `on_granted`, a call that only reads needs no decision, unless its outcome is always logged.
        let needs_no_decision = !self.call.request.may_write() && !self.kind.always_concludes();
        let has_failed_step = self.log.failed.is_some();
        if has_failed_step || needs_no_decision {
            // Nothing is written. The reads were consistent only if no lock was taken away meanwhile, which
            // this checks.
            self.confirm();
            return Ok(());
        }
        self.write_intents()
    }

    /// Reduces each participant's `keys` to the writes that its partition does not have yet.
    fn retain_unsent_writes(&mut self) {
        let decider = self.decider;
        for participant in &mut self.participants {
            let is_decider = participant.id == decider;
            let has_computed_updates = participant.evaluation == Some(Evaluation::Complete);
            participant.keys.retain_mut(|planned| {
                // Whether the partition already has this key's intent, or needs none. A write's value came
                // with the lock request, but the partition had to compute that of an update.
                let has_intent = match planned.access {
                    Access::Read | Access::Write(_) | Access::Rewrite(_) => true,
                    Access::Update(_) => has_computed_updates,
                    Access::Reserve => false,
                };
                // The steps are executed now, so the log says what happens to the key.
                planned.access = self.log.access(&planned.key);
                planned.wants_value = false;
                // The key is locked, so its version needs no second comparison.
                planned.seen = ObservedState::Any;
                // The decision partition has got no intents, so all its writes stay, for the conclusion.
                planned.access != Access::Read && (is_decider || !has_intent)
            });
        }
    }

    /// Sends the write intents that the partitions do not have yet.
    fn write_intents(&mut self) -> Result<(), Failure> {
        // The decision partition gets its writes with the conclusion. It needs intents only if the
        // transaction has listed ranges, so that reads of those keys wait for the decision.
        let writes_to_decider =
            self.log.has_ranges() && self.participants[self.decider_index()].lacks_intents();
        self.retain_unsent_writes();
        self.check_sizes()?;
        let decider = self.decider;
        let writers = self.participants.iter().enumerate().filter(|(_, participant)| {
            (writes_to_decider || participant.id != decider) && !participant.keys.is_empty()
        });
        let requests = writers
            .map(|(index, participant)| (index, participant.id, self.lock_request(participant)))
            .collect();
        self.submit(Stage::WritingIntents, requests);
        Ok(())
    }
}
