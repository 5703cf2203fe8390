//! The first phase of a commit, which ends with a lock and a write intent on each key outside the decision partition.
//!
//! A *write intent* is a key's new value, which its lock stores until the decision. The *decision partition* usually needs no
//! locks, because one entry there, the *conclusion*, checks and writes its keys and commits. The *steps* are the operations of
//! the call, and a *participant* is a partition with the transaction's keys in it.
//!
//! Locking usually takes one round. If a partition cannot compute its intents, the coordinator also locks the decision
//! partition, reads the missing values, executes the steps and sends the intents.

use super::plan::Participant;
use super::{Coordinator, CoordinatorOutput, Fetched, Operations, Round, Stage, applied, not_applied};
use crate::gateway::{GatewayOp, OperationResult};
use messages::api::Failure;
use messages::message::{AttemptResult, Rejection};
use messages::tx::KeyState;
use ring::PartitionId;
use store::transaction::access::{Access, Evaluation, KeyAccess};
use store::{Action, CommandResult, Index, ObservedState, Record, TxId};

impl Coordinator {
    /// Starts the commit, or the locking of a transaction that only reads.
    pub(super) fn lock(&mut self) {
        if let Err(failure) = self.plan() {
            return self.fail(failure);
        }
        if !self.participants.iter().any(|p| self.needs_locks(p)) {
            self.decide();
        } else if !self.call.overwritten.is_empty() {
            // The conflict is certain, so locks would only delay others.
            self.on_changed(self.call.overwritten.clone());
        } else {
            self.stage = Stage::AllocatingId;
            self.outputs.push_back(CoordinatorOutput::AllocateId);
        }
    }

    /// Whether a participant has yet to get a lock request.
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

    /// Takes the transaction's id, and whether the decision partition has just shown that it has a quorum.
    pub(in crate::txn) fn on_id_allocated(&mut self, tx: TxId, has_decider_answered: bool) {
        self.tx = Some(tx);
        self.request_locks(has_decider_answered);
    }

    /// An undecided transaction, and the partitions that may have its locks.
    pub(in crate::txn) fn held_locks(&self) -> Option<(TxId, impl Iterator<Item = PartitionId>)> {
        let tx = self.tx?;
        self.phase()?;
        Some((tx, self.participants.iter().filter(|p| p.may_hold_locks).map(|p| p.id)))
    }

    fn request_locks(&mut self, has_decider_answered: bool) {
        let unlocked = self.participants.iter().enumerate().filter(|(_, p)| self.needs_locks(p));
        // Keys that were not read cannot conflict, so they stay free for others while large values are sent.
        let is_large = |p: &Participant| p.size_bytes() >= self.large_bytes_min;
        let has_large = unlocked.clone().any(|(_, p)| is_large(p));
        let mut requests: Operations = unlocked
            .filter(|(_, p)| !has_large || is_large(p) || p.keys.iter().any(|k| k.seen != ObservedState::Any))
            .map(|(i, p)| (i, p.id, self.lock_request(p)))
            .collect();
        // A request may take its locks even if no answer arrives.
        for (index, ..) in &requests {
            self.participants[*index].may_hold_locks = true;
        }
        // The decision partition is tested unless it has just answered, or is locked too, which tests it anyway.
        if let Some(tx) = self.tx
            && !has_decider_answered
            && (!self.call.locks_decider || self.participants[self.decider_index()].keys.is_empty())
        {
            // This read only tests for a quorum. A decision that is sent to a partition without a
            // quorum has an unknown outcome, and would keep the locks for the whole outage.
            requests.push((self.decider_index(), self.decider, GatewayOp::TxStatus(tx)));
        }
        self.submit(Stage::Locking, requests);
    }

    fn lock_request(&self, participant: &Participant) -> GatewayOp {
        let (tx, mut keys) = (self.tx.expect("locks are requested with an id"), participant.keys.clone());
        if participant.id == self.decider {
            // The decision partition's writes travel with the conclusion, so `Access::Reserve` locks the keys without intents.
            keys.iter_mut().filter(|k| k.access != Access::Read).for_each(|k| k.access = Access::Reserve);
        }
        GatewayOp::Execute(Action::Prepare { tx, accesses: Box::new(self.accesses(keys)) })
    }

    /// Records what a partition has answered about a participant's keys.
    pub(super) fn record_answer(&mut self, index: usize, version: Index, reads: &[Record]) {
        let keys = &mut self.participants[index].keys;
        self.versions
            .extend(keys.iter().filter(|k| k.access != Access::Read).map(|k| (k.key.clone(), version)));
        for (k, read) in keys.iter_mut().filter(|k| k.wants_value).zip(reads) {
            k.wants_value = false;
            self.log.replace_read(&k.key, KeyState::of(read.version, read.value.clone()));
        }
    }

    pub(super) fn on_locked(&mut self, round: Round) -> Result<(), Failure> {
        let (mut changed, mut locked, mut failure) = (None, Vec::new(), None);
        for (index, result) in round {
            let (answer, participant) = (applied(&result), &mut self.participants[index]);
            if let Some(CommandResult::Evaluated(evaluated)) = answer {
                participant.evaluation = Some(evaluated.evaluation);
                if !self.call.request.commit {
                    self.log.trailer.read_points.insert(participant.id, evaluated.point);
                }
                self.record_answer(index, evaluated.point.version, &evaluated.reads);
                continue;
            } else if matches!(result, OperationResult::Answered(AttemptResult::TxStatus(_))) {
                continue;
            }
            // A request that has failed for certain has locked nothing. But write intents are sent to
            // partitions that already have locks from an earlier round.
            participant.may_hold_locks =
                self.stage == Stage::WritingIntents || matches!(result, OperationResult::Unknown(_));
            if let Some(CommandResult::Conflict(keys)) = answer {
                changed.get_or_insert_with(Vec::new).extend_from_slice(keys);
            } else if result == OperationResult::Rejected(Rejection::Locked) {
                // The rejection names no key, so the first one stands for the partition.
                locked.extend(participant.keys.first().map(|k| k.key.clone()));
            } else {
                failure = Some(not_applied(&result));
            }
        }
        match (failure, changed) {
            (Some(failure), _) => return Err(failure),
            (None, Some(changed)) => self.on_changed(changed),
            (None, None) if !locked.is_empty() => self.on_interrupted(locked),
            (None, None) if self.stage == Stage::WritingIntents => self.decide(),
            (None, None) => self.on_granted(),
        }
        Ok(())
    }

    fn on_granted(&mut self) {
        // If a partition has refused a change, or found the values too large, the coordinator has to execute the steps itself.
        let is_incomplete = |p: &Participant| p.evaluation.is_some_and(|e| e != Evaluation::Complete);
        self.call.locks_decider |= self.participants.iter().any(is_incomplete);
        if self.participants.iter().any(|p| self.needs_locks(p)) {
            self.request_locks(false);
        } else if self.results.is_none() && self.call.locks_decider {
            // The steps are not executed yet. Every key is now locked, so the coordinator can read the values and execute them.
            let unread = self.participants.iter().flat_map(|p| &p.keys).filter(|k| k.wants_value);
            self.read(Stage::ReadingLocked, unread.map(|k| k.key.clone()).collect());
        } else if self.versions.is_empty() && self.call.locks_decider && !self.kind.always_concludes() {
            // No key is written, because `versions` has one entry for each that may be. So there is no decision to log.
            self.confirm();
        } else {
            self.decide();
        }
    }

    pub(super) fn on_read_locked(&mut self, reads: Fetched) -> Result<(), Failure> {
        for (key, state) in reads {
            self.log.replace_read(&key, state);
        }
        self.execute()?;
        // Nothing will be written if a step has failed or the call only reads, except that a commit with a point (see `once`)
        // logs even a read-only success. The reads were consistent only if no lock was taken away meanwhile, which `confirm`
        // checks.
        let request = &self.call.request;
        if self.log.failed.is_some() || !request.may_write() && !self.kind.always_concludes() {
            self.confirm();
            return Ok(());
        }
        self.write_intents()
    }

    /// Leaves each participant with the writes that its partition does not have yet, and sends them.
    fn write_intents(&mut self) -> Result<(), Failure> {
        // The decision partition gets its writes with the conclusion, and so needs no intents.
        let decider = self.decider;
        for Participant { id, keys, evaluation, .. } in &mut self.participants {
            let has_intent = |k: &KeyAccess| match k.access {
                Access::Read | Access::Write(_) | Access::Rewrite(_) => true,
                Access::Update(_) => *evaluation == Some(Evaluation::Complete),
                Access::Reserve => false,
            };
            keys.retain_mut(|k| {
                let is_missing = *id == decider || !has_intent(k);
                // The key is locked, so its version needs no second comparison.
                (k.seen, k.access, k.wants_value) = (ObservedState::Any, self.log.access(&k.key), false);
                is_missing && k.access != Access::Read
            });
        }
        self.check_sizes()?;
        let writers =
            self.participants.iter().enumerate().filter(|(_, p)| p.id != decider && !p.keys.is_empty());
        self.submit(Stage::WritingIntents, writers.map(|(i, p)| (i, p.id, self.lock_request(p))).collect());
        Ok(())
    }
}
