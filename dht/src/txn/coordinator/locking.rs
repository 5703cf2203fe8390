//! How a transaction acquires and releases its locks.
//!
//! The first attempt is optimistic: it reads, and validates those reads when it locks. After a conflict, a
//! transaction whose operations are all known retries pessimistically: it waits for its locks once and then
//! reads, so that its reads cannot become stale.

use super::{Coordinator, CoordinatorStage, Participant, failure};
use crate::gateway::{GatewayOp, OperationResult};
use crate::txn::coordinator::CoordinatorOutput;
use messages::api::{Failure, Reply, TxOutcome};
use messages::message::{AttemptResult, Rejection};
use ring::PartitionId;
use std::collections::BTreeMap;
use store::{Action, CommandResult, Intent, Key, ObservedState, SessionSeq, TxId};

/// The order in which locks are requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LockOrder {
    /// In all partitions at once, since conflicts are rare. It does not wait: the key would have changed.
    Parallel,
    /// The first partition, then all others, so that one of many contending transactions succeeds.
    FirstThenParallel,
    /// One partition at a time, waiting for other locks, and before any read, so that the reads stay valid.
    BeforeReading,
}

impl Coordinator {
    /// Whether this retries, after a conflict, a self-contained transaction that writes and spans partitions.
    pub(super) fn locks_before_reading(&self) -> bool {
        let steps = &self.request.steps;
        let mut partitions = steps.iter().map(|s| self.partition(&s.key));
        let first = partitions.next();
        self.request.conflicts > 0
            && self.request.commit
            && self.request.op.is_none()
            && self.request.log.entries.is_empty()
            && steps.iter().any(|s| s.change.is_some())
            && partitions.any(|p| Some(p) != first)
    }

    pub(super) fn decision_partition(&self, keys: &[(Key, ObservedState, Intent)]) -> PartitionId {
        keys.first().map_or(PartitionId(0), |(k, _, _)| self.partition(k))
    }

    pub(super) fn begin_locking(
        &mut self,
        keys: Vec<(Key, ObservedState, Intent)>,
    ) -> Vec<CoordinatorOutput> {
        let decider = self.decision_partition(&keys);
        let mut parts: BTreeMap<PartitionId, Vec<(Key, ObservedState, Intent)>> = BTreeMap::new();
        for (key, seen, intent) in keys {
            parts.entry(self.partition(&key)).or_default().push((key, seen, intent));
        }
        if let Some(failure) = parts.values().find_map(|keys| self.check_size(keys)) {
            return self.finish(Reply::Failed(failure));
        }
        self.participants = parts
            .into_iter()
            .map(|(id, keys)| Participant { id, keys, version: 0, may_hold_lock: false })
            .collect();
        self.stage = CoordinatorStage::AllocatingId;
        vec![CoordinatorOutput::AllocateId(decider)]
    }

    /// Whether the coordinator is waiting for a transaction id.
    pub(in crate::txn) fn is_allocating_id(&self) -> bool {
        self.stage == CoordinatorStage::AllocatingId
    }

    /// Handles the allocated transaction id, or `None` if the allocation timed out.
    pub(in crate::txn) fn on_id_allocated(
        &mut self,
        partition: PartitionId,
        seq: Option<SessionSeq>,
    ) -> Vec<CoordinatorOutput> {
        let Some(t) = seq else { return self.finish(Reply::Failed(Failure::Busy)) };
        self.tx = Some(TxId { partition, session: t.session, seq: t.seq });
        self.request_next_locks()
    }

    /// Requests the next locks according to the lock order.
    fn request_next_locks(&mut self) -> Vec<CoordinatorOutput> {
        let is_one = match self.order {
            LockOrder::Parallel => false,
            LockOrder::FirstThenParallel => self.locks_requested == 0,
            LockOrder::BeforeReading => true,
        };
        let end = if is_one { self.locks_requested + 1 } else { self.participants.len() };
        let waits = self.order == LockOrder::BeforeReading;
        let requests = (core::mem::replace(&mut self.locks_requested, end)..end)
            .filter_map(|op_index| self.lock_request(op_index, waits))
            .collect();
        self.submit(CoordinatorStage::Locking, requests)
    }

    fn lock_request(&mut self, op_index: usize, waits: bool) -> Option<(usize, PartitionId, GatewayOp)> {
        let (tx, participant) = (self.tx?, self.participants.get_mut(op_index)?);
        participant.may_hold_lock = true;
        let action = Action::Lock { tx, keys: participant.keys.clone() };
        Some((
            op_index,
            participant.id,
            if waits { GatewayOp::Execute(action) } else { GatewayOp::TryExecute(action) },
        ))
    }

    /// Executes the steps once all keys are locked and read, and adds the write intents to the locks.
    pub(super) fn write_intents(&mut self) -> Vec<CoordinatorOutput> {
        if self.failure.is_none() {
            match self.log.execute(&self.request.steps, self.value_bytes_max) {
                Ok(results) => self.results = results,
                Err(f) => self.failure = Some(f),
            }
        }
        if self.failure.is_some() {
            return self.on_locked();
        }
        let failed = self.log.failed.clone();
        let mut intents: BTreeMap<Key, Intent> = self.log.writes().map(|(k, _, i)| (k.clone(), i)).collect();
        if let Some(key) = failed {
            let mut outputs = self.reply(TxOutcome::Failed(key));
            outputs.extend(self.release_locks());
            return outputs;
        }
        let mut requests = Vec::new();
        for op_index in 0..self.participants.len() {
            let Some(participant) = self.participants.get_mut(op_index) else { continue };
            let mut is_written = false;
            for (key, _, intent) in &mut participant.keys {
                if let Some(new) = intents.remove(key) {
                    (*intent, is_written) = (new, true);
                }
            }
            requests.extend(if is_written { self.lock_request(op_index, false) } else { None });
        }
        self.failure = self.participants.iter().find_map(|p| self.check_size(&p.keys));
        if self.failure.is_some() {
            self.on_locked()
        } else if requests.is_empty() {
            self.decide()
        } else {
            self.submit(CoordinatorStage::WritingIntents, requests)
        }
    }

    pub(super) fn on_lock_result(&mut self, op_index: usize, result: OperationResult) {
        let Some(participant) = self.participants.get_mut(op_index) else { return };
        match result {
            OperationResult::Answered(AttemptResult::Applied(CommandResult::Done { version, .. })) => {
                participant.version = version
            }
            OperationResult::Answered(AttemptResult::Applied(CommandResult::Conflict(keys))) => {
                participant.may_hold_lock = false;
                self.is_in_conflict = true;
                self.conflict_keys.extend(keys);
            }
            OperationResult::Rejected(Rejection::Locked) => {
                participant.may_hold_lock = false;
                self.is_in_conflict = true;
                self.conflict_keys.extend(participant.keys.first().map(|(k, _, _)| k.clone()));
            }
            other @ (OperationResult::Answered(_)
            | OperationResult::Unavailable(_)
            | OperationResult::Rejected(_)
            | OperationResult::Unknown(_)) => {
                self.is_outcome_unknown |= matches!(other, OperationResult::Unknown(_));
                // Write intents are added to locks that exist already.
                participant.may_hold_lock =
                    self.is_outcome_unknown || self.stage == CoordinatorStage::WritingIntents;
                // No decision was proposed, so the transaction is not applied whatever happened to the lock.
                let failure = failure(&other);
                let waited = if let Failure::Unknown { waited } = failure { Some(waited) } else { None };
                self.failure = Some(waited.map_or(failure, |waited| Failure::Unavailable { waited }));
            }
        }
    }

    pub(super) fn on_locked(&mut self) -> Vec<CoordinatorOutput> {
        if self.is_in_conflict || self.failure.is_some() {
            let mut outputs = match self.failure.take() {
                Some(f) => vec![CoordinatorOutput::Reply(Reply::Failed(f))],
                None => self.conflict(),
            };
            if self.stage != CoordinatorStage::Resolving {
                outputs.extend(self.release_locks());
            }
            return outputs;
        }
        if self.locks_requested < self.participants.len() {
            return self.request_next_locks();
        }
        if self.order == LockOrder::BeforeReading && self.stage == CoordinatorStage::Locking {
            self.keys = self.participants.iter().flat_map(|p| &p.keys).map(|(k, _, _)| k.clone()).collect();
            return self.read(CoordinatorStage::ReadingLocked);
        }
        self.decide()
    }

    pub(super) fn decide(&mut self) -> Vec<CoordinatorOutput> {
        let Some(tx) = self.tx else { return Vec::new() };
        let parts = self.participants.iter().map(|p| p.id).collect();
        let seq = SessionSeq { session: tx.session, seq: tx.seq, acked_up_to: 0 };
        let op = self.request.op.filter(|_| !self.locks_only_to_read);
        self.submit(
            CoordinatorStage::Deciding,
            vec![(
                0,
                tx.partition,
                GatewayOp::ExecuteWithSeq(seq, Action::Decide { participants: parts, op }),
            )],
        )
    }

    pub(super) fn release_locks(&mut self) -> Vec<CoordinatorOutput> {
        let Some(tx) = self.tx else { return self.on_unlocked() };
        let commits = self.is_committed;
        let ends = self.participants.iter().enumerate().filter(|(_, p)| p.may_hold_lock);
        let ends: Vec<_> = ends.map(|(i, p)| (i, p.id, GatewayOp::FinishTxn(tx, commits))).collect();
        if ends.is_empty() { self.on_unlocked() } else { self.submit(CoordinatorStage::Unlocking, ends) }
    }

    pub(super) fn on_unlock_result(
        &mut self,
        op_index: usize,
        result: &OperationResult,
    ) -> Vec<CoordinatorOutput> {
        let Some(participant) = self.participants.get_mut(op_index) else { return Vec::new() };
        if !matches!(result, OperationResult::Answered(AttemptResult::Applied(_))) {
            // The partition has no leader at present. Retry, since the lock remains until it has one.
            self.waiting += 1;
            let (Some(tx), id) = (self.tx, participant.id) else { return Vec::new() };
            return vec![CoordinatorOutput::Submit(vec![(
                op_index,
                id,
                GatewayOp::FinishTxn(tx, self.is_committed),
            )])];
        }
        participant.may_hold_lock = false;
        if self.waiting > 0 { Vec::new() } else { self.on_unlocked() }
    }
}
