//! The coordinator of one transaction. It reads, then commits with one log entry if all keys are in one
//! partition, or else by two-phase commit: lock, decide, unlock.
//!
//! It takes operation results as inputs and returns the next operations. It knows nothing of nodes or time.
//!
//! Invariants:
//! 1. *Committed* is reported only once the decision is in the log, and *not committed* only if it never can
//!    be.
//! 2. A transaction that waits for locks takes them in ascending partition order, so there is no deadlock.
//! 3. A transaction's id is released only when none of its locks can exist.
//!
//! Source: `docs/design/transactions.md`.

mod locking;

use crate::config::Config;
use crate::gateway::{GatewayOp, OperationResult, SessionKey, limits};
use locking::LockOrder;
use messages::api::{Failure, Reply, TxOutcome, TxRequest, TxResponse};
use messages::message::{AttemptResult, Rejection};
use messages::tx::TxLog;
use messages::tx_report::TxPhase;
use ring::{PartitionId, Partitions};
use std::collections::{BTreeMap, BTreeSet};
use store::command::intents_bytes;
use store::{Action, CommandResult, Intent, Key, ObservedState, TxId};

/// A read-only transaction locks its keys after this many validation rounds have failed.
const VALIDATION_ROUNDS_MAX: u32 = 4;

/// What a coordinator asks its driver to do next.
#[derive(Debug)]
pub(super) enum CoordinatorOutput {
    /// Submit these operations, and report each result with the given index.
    Submit(Vec<(usize, PartitionId, GatewayOp)>),
    /// Allocate a transaction id in this partition, which will hold the decision.
    AllocateId(PartitionId),
    /// Reply to the client.
    Reply(Reply),
    /// There was a conflict on these keys: retry the transaction or report the conflict.
    Conflict(Vec<Key>),
    /// None of the transaction's locks can exist any more, so its id and decision can be released.
    ReleaseId(TxId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CoordinatorStage {
    Reading,
    /// Reading the same keys again, to validate the previous reads.
    Validating,
    AllocatingId,
    Locking,
    /// Reading the keys while holding their locks.
    ReadingLocked,
    /// Adding the write intents to locks that were taken before reading.
    WritingIntents,
    Installing,
    Deciding,
    /// Finding out whether an earlier attempt of this commit succeeded.
    Resolving,
    /// Releasing the locks, which applies their write intents after a commit.
    Unlocking,
    Done,
}

/// The transaction's keys in one partition.
#[derive(Debug)]
struct Participant {
    id: PartitionId,
    keys: Vec<(Key, ObservedState, Intent)>,
    /// The version that its writes get.
    version: u64,
    /// Whether the partition may hold locks of this transaction.
    may_hold_lock: bool,
}

/// The state of one call of a client's transaction.
#[derive(Debug)]
pub(super) struct Coordinator {
    partitions: Partitions,
    request: TxRequest,
    log: TxLog,
    results: Vec<Reply>,
    stage: CoordinatorStage,
    /// The number of outstanding operations.
    waiting: usize,
    keys: Vec<Key>,
    validation_rounds: u32,
    /// The keys on which there was a conflict.
    conflict_keys: Vec<Key>,
    is_in_conflict: bool,
    failure: Option<Failure>,
    participants: Vec<Participant>,
    tx: Option<TxId>,
    order: LockOrder,
    /// The number of participants from which locks have been requested.
    locks_requested: usize,
    /// Whether the locks only serve to read a consistent snapshot.
    locks_only_to_read: bool,
    is_committed: bool,
    /// The outcome of a lock request or of the decision is unknown, so the id must not be released.
    is_outcome_unknown: bool,
    value_bytes_max: usize,
    /// The size limit of the keys and values in one partition, which travel in one entry.
    participant_bytes_max: usize,
}

impl Coordinator {
    pub(super) fn new(partitions: Partitions, request: TxRequest, config: &Config) -> Coordinator {
        Coordinator {
            partitions,
            log: request.log.clone(),
            order: if request.conflicts > 0 { LockOrder::FirstThenParallel } else { LockOrder::Parallel },
            locks_requested: 0,
            request,
            results: Vec::new(),
            stage: CoordinatorStage::Reading,
            waiting: 0,
            keys: Vec::new(),
            validation_rounds: 0,
            conflict_keys: Vec::new(),
            is_in_conflict: false,
            failure: None,
            participants: Vec::new(),
            tx: None,
            locks_only_to_read: false,
            is_committed: false,
            is_outcome_unknown: false,
            value_bytes_max: config.value_bytes_max,
            participant_bytes_max: config.payload_bytes_max(),
        }
    }

    /// The request for a retry, if this call contains the whole transaction so that the server can retry it.
    pub(super) fn retry_request(&self) -> Option<TxRequest> {
        let is_self_contained = self.request.log.entries.is_empty() && self.request.op.is_none();
        is_self_contained.then(|| TxRequest { conflicts: self.request.conflicts + 1, ..self.request.clone() })
    }

    /// The transaction's current log.
    pub(super) fn log(&self) -> &TxLog {
        &self.log
    }

    /// Whether nothing is left to do.
    pub(super) fn is_done(&self) -> bool {
        self.stage == CoordinatorStage::Done
    }

    /// The phase to report. `None` from the release of the locks on.
    pub(super) fn phase(&self) -> Option<TxPhase> {
        Some(match self.stage {
            CoordinatorStage::Reading => TxPhase::Read,
            CoordinatorStage::Validating | CoordinatorStage::ReadingLocked => TxPhase::Validate,
            CoordinatorStage::Installing => TxPhase::Install,
            CoordinatorStage::AllocatingId | CoordinatorStage::Locking | CoordinatorStage::WritingIntents => {
                TxPhase::Lock
            }
            CoordinatorStage::Resolving => TxPhase::LookUp,
            CoordinatorStage::Deciding => TxPhase::Decide,
            CoordinatorStage::Unlocking | CoordinatorStage::Done => return None,
        })
    }

    fn partition(&self, key: &Key) -> PartitionId {
        self.partitions.locate(key.as_bytes()).0
    }

    fn submit(
        &mut self,
        stage: CoordinatorStage,
        operations: Vec<(usize, PartitionId, GatewayOp)>,
    ) -> Vec<CoordinatorOutput> {
        self.stage = stage;
        self.waiting = operations.len();
        vec![CoordinatorOutput::Submit(operations)]
    }

    fn read(&mut self, stage: CoordinatorStage) -> Vec<CoordinatorOutput> {
        // After a conflict, wait for pending writers: a value that is about to change would conflict again.
        let waits_for_locks = stage == CoordinatorStage::Reading && self.request.conflicts > 0;
        let ask = |k: &Key| {
            if waits_for_locks { GatewayOp::ReadAfterLock(k.clone()) } else { GatewayOp::Read(k.clone()) }
        };
        let read = |(i, k): (usize, &Key)| (i, self.partition(k), ask(k));
        let reads = self.keys.iter().enumerate().map(read).collect();
        self.submit(stage, reads)
    }

    /// The client sessions that the commit will need if all its writes take place.
    pub(super) fn sessions(&self) -> Vec<SessionKey> {
        let (steps, log) = (&self.request.steps, &self.request.log);
        let written = steps.iter().filter(|s| s.change.is_some()).map(|s| &s.key);
        let first = written.chain(log.writes().map(|(key, _, _)| key)).min();
        let Some(first) = first.filter(|_| self.request.commit) else { return Vec::new() };
        let keys = steps.iter().map(|s| &s.key).chain(log.entries.keys());
        let participants: BTreeSet<PartitionId> = keys.map(|key| self.partition(key)).collect();
        let decisions = SessionKey { partition: self.partition(first), for_decisions: true };
        let writes = participants.iter().map(|&partition| SessionKey { partition, for_decisions: false });
        writes.chain((participants.len() > 1).then_some(decisions)).collect()
    }

    /// Starts the call.
    pub(super) fn begin(&mut self) -> Vec<CoordinatorOutput> {
        self.keys = self.log.keys_to_read(&self.request.steps);
        if self.locks_before_reading() {
            self.order = LockOrder::BeforeReading;
            let all: BTreeSet<&Key> = self.request.steps.iter().map(|s| &s.key).collect();
            let keys = all.into_iter().map(|k| (k.clone(), ObservedState::Any, Intent::Keep)).collect();
            return self.begin_locking(keys);
        }
        if self.keys.is_empty() { self.execute() } else { self.read(CoordinatorStage::Reading) }
    }

    /// Handles the result of the submitted operation with index `at`.
    pub(super) fn on_result(&mut self, op_index: usize, outcome: OperationResult) -> Vec<CoordinatorOutput> {
        self.waiting = self.waiting.saturating_sub(1);
        match self.stage {
            CoordinatorStage::Reading | CoordinatorStage::Validating | CoordinatorStage::ReadingLocked => {
                self.on_read_result(op_index, outcome)
            }
            CoordinatorStage::Locking | CoordinatorStage::WritingIntents => {
                self.on_lock_result(op_index, outcome)
            }
            CoordinatorStage::Installing => return self.on_installed(outcome),
            CoordinatorStage::Deciding => return self.on_decided(outcome),
            CoordinatorStage::Resolving => return self.on_resolved(&outcome),
            CoordinatorStage::Unlocking => return self.on_unlock_result(op_index, &outcome),
            CoordinatorStage::AllocatingId | CoordinatorStage::Done => return Vec::new(),
        }
        if self.waiting > 0 {
            return Vec::new();
        }
        match self.stage {
            CoordinatorStage::Reading => self.on_all_read(),
            CoordinatorStage::Validating => self.on_validated(),
            CoordinatorStage::ReadingLocked if self.locks_only_to_read => self.decide(),
            CoordinatorStage::ReadingLocked => self.write_intents(),
            CoordinatorStage::AllocatingId
            | CoordinatorStage::Locking
            | CoordinatorStage::WritingIntents
            | CoordinatorStage::Installing
            | CoordinatorStage::Deciding
            | CoordinatorStage::Resolving
            | CoordinatorStage::Unlocking
            | CoordinatorStage::Done => self.on_locked(),
        }
    }

    fn on_read_result(&mut self, op_index: usize, outcome: OperationResult) {
        let Some(key) = self.keys.get(op_index) else { return };
        let OperationResult::Answered(AttemptResult::Read { version, value }) = outcome else {
            self.failure = self.failure.take().or(Some(failure(&outcome)));
            return;
        };
        let is_unchanged = if self.stage == CoordinatorStage::Reading {
            self.log.record_read(key, version, value)
        } else {
            self.log.replace_read(key, version, value)
        };
        if !is_unchanged && self.stage != CoordinatorStage::ReadingLocked {
            self.is_in_conflict = true;
            self.conflict_keys.push(key.clone());
        }
    }

    fn on_all_read(&mut self) -> Vec<CoordinatorOutput> {
        if let Some(f) = self.failure.take() {
            return self.finish(Reply::Failed(f));
        }
        if self.is_in_conflict {
            return self.conflict();
        }
        // A new read-only transaction gets a consistent snapshot by reading until two rounds agree.
        let is_reader = self.request.is_read_only || self.request.steps.iter().all(|s| s.change.is_none());
        if is_reader
            && self.request.log.entries.is_empty()
            && (self.request.commit || self.request.is_read_only)
        {
            if self.keys.len() > 1 {
                return self.read(CoordinatorStage::Validating);
            }
            self.log.is_consistent_snapshot = true;
        }
        self.execute()
    }

    fn on_validated(&mut self) -> Vec<CoordinatorOutput> {
        if let Some(f) = self.failure.take() {
            return self.finish(Reply::Failed(f));
        }
        // Reads that the client has seen must still be valid. Reads made only in this call can be repeated.
        let is_fresh = self.request.log.entries.is_empty() && self.results.is_empty();
        if !core::mem::take(&mut self.is_in_conflict) {
            self.log.is_consistent_snapshot = true;
            return if is_fresh { self.execute() } else { self.committed(Vec::new()) };
        }
        if !is_fresh {
            return self.conflict();
        }
        self.conflict_keys.clear();
        self.validation_rounds += 1;
        if self.validation_rounds < VALIDATION_ROUNDS_MAX {
            return self.read(CoordinatorStage::Validating);
        }
        // The keys keep changing, so lock them briefly.
        self.locks_only_to_read = true;
        self.order = LockOrder::BeforeReading;
        let held = self.log.reads().map(|(k, _)| (k.clone(), ObservedState::Any, Intent::Keep)).collect();
        self.begin_locking(held)
    }

    /// Executes the steps, once all their keys have been read.
    fn execute(&mut self) -> Vec<CoordinatorOutput> {
        match self.log.execute(&self.request.steps, self.value_bytes_max) {
            Ok(results) => self.results = results,
            Err(f) => return self.finish(Reply::Failed(f)),
        }
        if !self.request.commit {
            return self.reply(TxOutcome::Open);
        }
        match self.log.failed.clone() {
            Some(key) => self.reply(TxOutcome::Failed(key)),
            None => self.commit(),
        }
    }

    fn commit(&mut self) -> Vec<CoordinatorOutput> {
        let writes = self.log.writes().map(|(k, s, i)| (k.clone(), s, i));
        let reads = self.log.reads().map(|(k, s)| (k.clone(), s, Intent::Keep));
        let all: Vec<(Key, ObservedState, Intent)> = writes.chain(reads).collect();
        let is_reader = all.first().is_none_or(|(_, _, i)| *i == Intent::Keep);
        if is_reader {
            if all.len() <= 1 || self.log.is_consistent_snapshot {
                return self.committed(Vec::new());
            }
            self.keys = all.into_iter().map(|(k, _, _)| k).collect();
            return self.read(CoordinatorStage::Validating);
        }
        let first = self.decision_partition(&all);
        if all.iter().all(|(k, _, _)| self.partition(k) == first) {
            if let Some(failure) = self.check_size(&all) {
                return self.finish(Reply::Failed(failure));
            }
            let action = Action::Commit { keys: all, op: self.request.op };
            return self.submit(CoordinatorStage::Installing, vec![(0, first, GatewayOp::Execute(action))]);
        }
        self.begin_locking(all)
    }

    /// The reason why these keys of one partition cannot be committed or locked, if there is one.
    fn check_size(&self, keys: &[(Key, ObservedState, Intent)]) -> Option<Failure> {
        limits::check_action_size(intents_bytes(keys), self.participant_bytes_max)
    }

    fn on_decided(&mut self, outcome: OperationResult) -> Vec<CoordinatorOutput> {
        let mut outputs = match outcome {
            OperationResult::Answered(AttemptResult::Applied(CommandResult::Done { .. }))
                if self.locks_only_to_read =>
            {
                self.is_committed = true;
                self.log.is_consistent_snapshot = true;
                if self.failure.is_some() { self.failed() } else { Vec::new() }
            }
            OperationResult::Answered(AttemptResult::Applied(CommandResult::Done { .. })) => {
                self.is_committed = true;
                let written_versions = |p: &Participant| {
                    let written = p.keys.iter().filter(|(_, _, i)| *i != Intent::Keep);
                    written.map(|(k, _, _)| (k.clone(), p.version)).collect::<Vec<_>>()
                };
                let versions = self.participants.iter().flat_map(written_versions).collect();
                self.committed(versions)
            }
            // An earlier attempt of this commit succeeded, under another transaction id.
            OperationResult::Answered(AttemptResult::Applied(CommandResult::Committed)) => {
                self.committed(Vec::new())
            }
            OperationResult::Answered(AttemptResult::Applied(_)) => {
                // The transaction was aborted, because it held its locks for too long.
                self.conflict_keys.clear();
                self.conflict()
            }
            OperationResult::Unavailable(_) | OperationResult::Rejected(_) => {
                self.failure = Some(failure(&outcome));
                self.failed()
            }
            OperationResult::Unknown(_) | OperationResult::Answered(_) => {
                // Transaction recovery resolves the remaining locks.
                self.is_outcome_unknown = true;
                return self.finish(Reply::Failed(failure(&outcome)));
            }
        };
        if self.stage != CoordinatorStage::Resolving {
            outputs.extend(self.release_locks());
        }
        outputs
    }

    fn failed(&mut self) -> Vec<CoordinatorOutput> {
        self.failure.take().map(|f| CoordinatorOutput::Reply(Reply::Failed(f))).into_iter().collect()
    }

    fn on_unlocked(&mut self) -> Vec<CoordinatorOutput> {
        self.stage = CoordinatorStage::Done;
        let mut outputs: Vec<CoordinatorOutput> = self
            .tx
            .take()
            .filter(|_| !self.is_outcome_unknown)
            .map(CoordinatorOutput::ReleaseId)
            .into_iter()
            .collect();
        if core::mem::take(&mut self.locks_only_to_read) && self.is_committed {
            self.is_committed = false;
            outputs.extend(self.execute());
        }
        outputs
    }

    fn on_installed(&mut self, outcome: OperationResult) -> Vec<CoordinatorOutput> {
        match outcome {
            OperationResult::Answered(AttemptResult::Applied(CommandResult::Done { version, .. })) => {
                let versions = self.log.writes().map(|(k, _, _)| (k.clone(), version)).collect();
                self.committed(versions)
            }
            OperationResult::Answered(AttemptResult::Applied(CommandResult::Committed)) => {
                self.committed(Vec::new())
            }
            OperationResult::Answered(AttemptResult::Applied(CommandResult::Conflict(keys))) => {
                self.conflict_keys = keys;
                self.conflict()
            }
            OperationResult::Rejected(Rejection::Locked)
            | OperationResult::Answered(AttemptResult::Applied(_)) => {
                self.conflict_keys = self.log.writes().map(|(k, _, _)| k.clone()).collect();
                self.conflict()
            }
            other @ (OperationResult::Answered(_)
            | OperationResult::Unavailable(_)
            | OperationResult::Rejected(_)
            | OperationResult::Unknown(_)) => self.finish(Reply::Failed(failure(&other))),
        }
    }

    /// Handles a conflict. For a retried commit, the cause may be that the earlier attempt succeeded.
    fn conflict(&mut self) -> Vec<CoordinatorOutput> {
        let may_write = self.request.steps.iter().any(|s| s.change.is_some());
        if self.request.is_retry && may_write && self.results.is_empty() {
            // The steps have not run, so it is unknown which partition has the id.
            return self.finish(Reply::Failed(Failure::Unknown { waited: Default::default() }));
        }
        let written = self.log.writes().next().map(|(k, _, _)| self.partition(k));
        if self.request.is_retry
            && let (Some(op), Some(id)) = (self.request.op, written)
        {
            return self.submit(
                CoordinatorStage::Resolving,
                vec![(0, id, GatewayOp::Execute(Action::Resolve { op }))],
            );
        }
        let conflict_keys = core::mem::take(&mut self.conflict_keys);
        self.stage = CoordinatorStage::Done;
        vec![CoordinatorOutput::Conflict(conflict_keys)]
    }

    fn on_resolved(&mut self, outcome: &OperationResult) -> Vec<CoordinatorOutput> {
        let mut outputs = match outcome {
            OperationResult::Answered(AttemptResult::Applied(CommandResult::Committed)) => {
                self.committed(Vec::new())
            }
            OperationResult::Answered(AttemptResult::Applied(_)) => {
                vec![CoordinatorOutput::Conflict(core::mem::take(&mut self.conflict_keys))]
            }
            other @ (OperationResult::Answered(_)
            | OperationResult::Unavailable(_)
            | OperationResult::Rejected(_)
            | OperationResult::Unknown(_)) => {
                let waited = if let OperationResult::Unavailable(w) | OperationResult::Unknown(w) = other {
                    *w
                } else {
                    Default::default()
                };
                vec![CoordinatorOutput::Reply(Reply::Failed(Failure::Unknown { waited }))]
            }
        };
        outputs.extend(self.release_locks());
        outputs
    }

    /// Fills in the version of each write, and replies that the transaction has committed.
    fn committed(&mut self, versions: Vec<(Key, u64)>) -> Vec<CoordinatorOutput> {
        let version_by_key: BTreeMap<&Key, u64> = versions.iter().map(|(k, v)| (k, *v)).collect();
        for (step, result) in self.request.steps.iter().zip(&mut self.results) {
            if let Reply::Changed { version, .. } = result {
                *version = version_by_key.get(&step.key).copied().unwrap_or(*version);
            }
        }
        self.reply(TxOutcome::Committed(versions))
    }

    fn reply(&mut self, outcome: TxOutcome) -> Vec<CoordinatorOutput> {
        let log = if outcome == TxOutcome::Open { self.log.clone() } else { TxLog::default() };
        let results = core::mem::take(&mut self.results);
        self.finish(Reply::Transacted(Box::new(TxResponse { log, results, outcome })))
    }

    fn finish(&mut self, reply: Reply) -> Vec<CoordinatorOutput> {
        self.stage = CoordinatorStage::Done;
        vec![CoordinatorOutput::Reply(reply)]
    }
}

fn failure(outcome: &OperationResult) -> Failure {
    match outcome {
        OperationResult::Unavailable(waited) => Failure::Unavailable { waited: *waited },
        OperationResult::Unknown(waited) => Failure::Unknown { waited: *waited },
        OperationResult::Rejected(Rejection::Full) => Failure::Full,
        OperationResult::Rejected(_) | OperationResult::Answered(_) => Failure::Busy,
    }
}
