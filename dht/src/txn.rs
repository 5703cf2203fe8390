//! Transactions: runs a coordinator for each transaction of this node's clients. The submodule `recovery`
//! cleans up after slow or failed coordinators.
//!
//! Invariants:
//! 1. Each call of a transaction gets exactly one reply.
//! 2. A job ends only when none of its locks can exist, or when its locks are left to transaction recovery.

mod coordinator;
pub(crate) mod recovery;

use crate::context::Context;
use crate::gateway::{Gateway, OperationResult, Waiter};
use coordinator::{Coordinator, CoordinatorOutput};
use core::time::Duration;
use messages::api::{Failure, Reply, RequestId, TxOutcome, TxRequest, TxResponse};
use messages::trace::Trace;
use messages::tx::TxLog;
use messages::tx_report::{TxRecorder, TxReport};
use ring::{PartitionId, Time};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use store::Key;

/// The backoff after the first conflict. It grows with the number of conflicts.
const CONFLICT_BACKOFF: Duration = Duration::from_millis(2);
/// The most unread reports. Further ones are dropped.
const REPORTS_MAX: usize = 1024;
/// How often a transaction retries to allocate its id while the session is opening.
const ID_RETRY_INTERVAL: Duration = Duration::from_millis(2);

#[derive(Debug)]
struct TxJob {
    coordinator: Coordinator,
    /// The request to reply to. `None` once it has been answered or passed on to a retry.
    request: Option<RequestId>,
    began: Time,
    conflicts: u32,
    recorder: Option<Box<TxRecorder>>,
    /// The trace context of the job's operations.
    trace: Option<Trace>,
}

#[derive(Debug)]
enum TxWakeup {
    /// Retries a transaction after a conflict.
    Retry(Box<TxRequest>, RequestId, Time, Option<Box<TxRecorder>>),
    /// Retries to allocate a transaction id.
    AllocateId(u64, PartitionId),
}

/// The transactions of this node's clients.
#[derive(Debug, Default)]
pub(crate) struct Transactions {
    jobs: BTreeMap<u64, TxJob>,
    last_job: u64,
    wakes: BTreeMap<(Time, u64), TxWakeup>,
    last_wake: u64,
    reports: VecDeque<TxReport>,
}

impl Transactions {
    /// Whether no transaction is in progress.
    pub(crate) fn is_idle(&self) -> bool {
        self.jobs.is_empty() && self.wakes.is_empty()
    }

    /// Returns the next report on a finished transaction.
    pub(crate) fn poll_report(&mut self) -> Option<TxReport> {
        self.reports.pop_front()
    }

    /// Starts one call of a client's transaction.
    pub(crate) fn begin(
        &mut self,
        ctx: &mut Context,
        gateway: &mut Gateway,
        id: RequestId,
        tx_request: TxRequest,
    ) {
        if let Some(f) = check(ctx, &tx_request) {
            return ctx.reply(id, Reply::Failed(f));
        }
        if self.jobs.len() >= ctx.config.transactions_max {
            return ctx.reply(id, Reply::Failed(Failure::Busy));
        }
        let recorder = ctx.config.reports_transactions.then(Box::default);
        self.run(ctx, gateway, id, tx_request, ctx.now, recorder);
    }

    fn run(
        &mut self,
        ctx: &mut Context,
        gateway: &mut Gateway,
        id: RequestId,
        tx_request: TxRequest,
        began: Time,
        recorder: Option<Box<TxRecorder>>,
    ) {
        self.last_job += 1;
        let conflicts = tx_request.conflicts;
        let mut coordinator = Coordinator::new(ctx.partitions, tx_request, &ctx.config);
        let sessions = coordinator.sessions();
        let outputs = coordinator.begin();
        let job = TxJob { coordinator, request: Some(id), began, conflicts, recorder, trace: ctx.trace };
        self.jobs.insert(self.last_job, job);
        self.process_outputs(ctx, gateway, self.last_job, outputs);
        // Sessions open during the reads. They are requested second, because a read waits for earlier entries.
        for session in sessions {
            gateway.open_session(ctx, session);
        }
    }

    /// Handles the result of an operation that a job submitted.
    pub(crate) fn on_result(
        &mut self,
        ctx: &mut Context,
        gateway: &mut Gateway,
        job: u64,
        op_index: usize,
        result: OperationResult,
    ) {
        let Some(j) = self.jobs.get_mut(&job) else { return };
        let outputs = j.coordinator.on_result(op_index, result);
        self.process_outputs(ctx, gateway, job, outputs);
    }

    fn process_outputs(
        &mut self,
        ctx: &mut Context,
        gateway: &mut Gateway,
        job: u64,
        outputs: Vec<CoordinatorOutput>,
    ) {
        let mut outputs = VecDeque::from(outputs);
        while let Some(output) = outputs.pop_front() {
            let Some(j) = self.jobs.get_mut(&job) else { return };
            ctx.trace = j.trace;
            if let (Some(t), Some(phase)) = (&mut j.recorder, j.coordinator.phase()) {
                t.enter(phase, ctx.now);
            }
            match output {
                CoordinatorOutput::Submit(operations) => {
                    for (op_index, partition, operation) in operations {
                        gateway.begin(ctx, Waiter::Coordinator(job, op_index), partition, operation);
                    }
                }
                CoordinatorOutput::AllocateId(partition) => {
                    match gateway.allocate_decision_seq(ctx, partition) {
                        Some(seq) => outputs.extend(j.coordinator.on_id_allocated(partition, Some(seq))),
                        None => self.wake(ctx.now + ID_RETRY_INTERVAL, TxWakeup::AllocateId(job, partition)),
                    }
                }
                CoordinatorOutput::Reply(reply) => self.reply(ctx, job, reply),
                CoordinatorOutput::Conflict(keys) => self.on_conflict(ctx, job, keys),
                CoordinatorOutput::ReleaseId(tx) => gateway.release_decision(&tx),
            }
        }
        ctx.trace = None;
        if self.jobs.get(&job).is_some_and(|j| j.coordinator.is_done()) {
            self.jobs.remove(&job);
        }
    }

    fn wake(&mut self, at: Time, wake: TxWakeup) {
        self.last_wake += 1;
        self.wakes.insert((at, self.last_wake), wake);
    }

    fn reply(&mut self, ctx: &mut Context, job: u64, reply: Reply) {
        let Some(j) = self.jobs.get_mut(&job) else { return };
        let Some(request) = j.request.take() else { return };
        let report = j
            .recorder
            .take()
            .and_then(|mut t| t.report(j.began, ctx.now, j.conflicts, j.coordinator.log(), &reply));
        if self.reports.len() < REPORTS_MAX {
            self.reports.extend(report);
        }
        ctx.reply(request, reply);
    }

    /// Retries a self-contained transaction until the retry timeout. Otherwise reports the conflict.
    fn on_conflict(&mut self, ctx: &mut Context, job: u64, keys: Vec<Key>) {
        let Some(j) = self.jobs.get_mut(&job) else { return };
        if let Some(t) = &mut j.recorder {
            t.record_conflict(&keys);
        }
        let has_time = ctx.now.since(j.began) < ctx.config.transaction_retry_timeout;
        match j.coordinator.retry_request().filter(|_| has_time) {
            Some(tx_request) => {
                let Some(request) = j.request.take() else { return };
                let (began, recorder) = (j.began, j.recorder.take());
                let pause = CONFLICT_BACKOFF.max(ctx.distance() / 2) * tx_request.conflicts.min(16);
                let at = ctx.now + ctx.random_wait(pause);
                self.wake(at, TxWakeup::Retry(Box::new(tx_request), request, began, recorder));
            }
            None => {
                let outcome = TxOutcome::Conflict(keys);
                let transacted = TxResponse { log: TxLog::default(), results: Vec::new(), outcome };
                self.reply(ctx, job, Reply::Transacted(Box::new(transacted)));
            }
        }
    }

    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context, gateway: &mut Gateway) {
        while self.wakes.first_key_value().is_some_and(|((t, _), _)| *t <= ctx.now) {
            let Some((_, wake)) = self.wakes.pop_first() else { return };
            match wake {
                TxWakeup::Retry(tx_request, id, began, recorder) => {
                    self.run(ctx, gateway, id, *tx_request, began, recorder)
                }
                TxWakeup::AllocateId(job, partition) => self.allocate_id(ctx, gateway, job, partition),
            }
        }
    }

    fn allocate_id(&mut self, ctx: &mut Context, gateway: &mut Gateway, job: u64, partition: PartitionId) {
        let Some(j) = self.jobs.get_mut(&job).filter(|j| j.coordinator.is_allocating_id()) else { return };
        let seq = gateway.allocate_decision_seq(ctx, partition);
        if seq.is_none() && ctx.now.since(j.began) < ctx.config.operation_deadline {
            return self.wake(ctx.now + ID_RETRY_INTERVAL, TxWakeup::AllocateId(job, partition));
        }
        let outputs = j.coordinator.on_id_allocated(partition, seq);
        self.process_outputs(ctx, gateway, job, outputs);
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.wakes.first_key_value().map(|((t, _), _)| *t)
    }

    /// A summary of the transactions in progress, for debugging a failed simulator run.
    pub(crate) fn describe(&self) -> String {
        let jobs: BTreeSet<String> =
            self.jobs.values().map(|j| format!("{:?}", j.coordinator.phase())).collect();
        format!("{} jobs {jobs:?}, {} to wake", self.jobs.len(), self.wakes.len())
    }
}

fn check(ctx: &Context, tx_request: &TxRequest) -> Option<Failure> {
    let c = &ctx.config;
    for s in &tx_request.steps {
        if let Some(f) = crate::gateway::limits::check(c, &s.key, s.change.as_ref()) {
            return Some(f);
        }
    }
    // The log comes from the client and cannot be trusted.
    for (key, entry) in &tx_request.log.entries {
        if key.is_reserved() {
            return Some(Failure::KeyReserved);
        }
        let size_bytes = entry.write.iter().flatten().map(|v| v.as_bytes().len()).max().unwrap_or(0);
        if size_bytes > c.value_bytes_max {
            return Some(Failure::ValueTooLong { size_bytes, limit_bytes: c.value_bytes_max });
        }
    }
    let new: BTreeSet<&Key> = tx_request.steps.iter().map(|s| &s.key).collect();
    if tx_request.op.is_some() && new.iter().any(|k| !tx_request.log.entries.contains_key(*k)) {
        return Some(Failure::KeyNotInLog);
    }
    let keys = tx_request.log.entries.len()
        + new.iter().filter(|k| !tx_request.log.entries.contains_key(**k)).count();
    (keys > c.transaction_keys_max).then_some(Failure::TooManyKeys { keys, keys_max: c.transaction_keys_max })
}
