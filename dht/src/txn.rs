//! Transactions: runs a coordinator for each transaction of this node's clients. The submodule `recovery`
//! cleans up after slow or failed coordinators.
//!
//! Invariants:
//! 1. Each call of a transaction gets exactly one reply.
//! 2. All attempts of a call have the age of its first one, so that it eventually is the oldest.

mod admission;
mod clock;
mod coordinator;
pub(crate) mod recovery;

use crate::context::Context;
use crate::gateway::{Gateway, OperationResult, Waiter};
use crate::replication::Replicas;
use clock::TxnClock;
use coordinator::{Coordinator, CoordinatorOutput, TxCall, applied};
use core::time::Duration;
use messages::api::{Failure, Reply, RequestId, TxOutcome, TxRequest, TxResponse};
use messages::message::Message;
use messages::trace::Trace;
use messages::tx::TxLog;
use messages::tx_report::{TxRecorder, TxReport};
use ring::{NodeRef, Time};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use store::{CommandResult, Key};

/// The backoff after the first conflict. It grows with the number of conflicts.
const CONFLICT_BACKOFF: Duration = Duration::from_millis(2);
/// The most unread reports. Further ones are dropped.
const REPORTS_MAX: usize = 1024;
/// A transaction checks its opening sessions at first this often, and later after a fraction of the time so far.
const SESSION_POLL_INTERVAL: Duration = Duration::from_millis(1);
const SESSION_POLL_FRACTION: u32 = 32;
/// A slow coordinator reports its progress this many times within the age at which its locks would be aborted.
const PROGRESS_REPORTS: u32 = 4;

/// The client that waits for a call.
#[derive(Debug)]
struct TxClient {
    request: RequestId,
    began: Time,
    recorder: Option<Box<TxRecorder>>,
}

/// One attempt of a call.
#[derive(Debug)]
struct TxJob {
    coordinator: Box<Coordinator>,
    /// `None` once it has been answered or passed on to the next attempt.
    client: Option<TxClient>,
    /// When it got its first lock, or last reported progress.
    reported_at: Option<Time>,
    /// The trace context of the job's operations.
    trace: Option<Trace>,
}

#[derive(Debug)]
enum TxWakeup {
    /// Starts the next attempt of a call.
    Attempt(Box<TxCall>, TxClient, Option<Trace>),
    /// Checks the sessions of this job again.
    AllocateId(u64),
}

/// The transactions of this node's clients.
#[derive(Debug, Default)]
pub(crate) struct Transactions {
    jobs: BTreeMap<u64, TxJob>,
    last_job: u64,
    wakes: BTreeMap<(Time, u64), TxWakeup>,
    last_wake: u64,
    clock: TxnClock,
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
        replicas: &Replicas,
        gateway: &mut Gateway,
        id: RequestId,
        request: TxRequest,
    ) {
        let busy = (self.jobs.len() >= ctx.config.transactions_max).then_some(Failure::Busy);
        if let Some(failure) = admission::check(ctx, &request).or(busy) {
            return ctx.reply(id, Reply::Failed(failure));
        }
        let is_contended = admission::is_contended(ctx, replicas, &request);
        let overwritten = admission::overwritten_keys(ctx, replicas, &request);
        let call = TxCall {
            request,
            started_us: self.clock.next_us(ctx.now),
            round_trip: ctx.distance(),
            locks_decider: false,
            overwritten,
            is_contended,
        };
        let recorder = ctx.config.reports_transactions.then(Box::default);
        self.attempt(ctx, gateway, call, TxClient { request: id, began: ctx.now, recorder }, ctx.trace);
    }

    fn attempt(
        &mut self,
        ctx: &mut Context,
        gateway: &mut Gateway,
        call: TxCall,
        client: TxClient,
        trace: Option<Trace>,
    ) {
        self.last_job += 1;
        let coordinator = Coordinator::begin(ctx, call);
        let sessions = coordinator.sessions();
        self.jobs
            .insert(self.last_job, TxJob { coordinator, client: Some(client), reported_at: None, trace });
        self.process_outputs(ctx, gateway, self.last_job);
        // Sessions open during the reads. They are requested second, because a read waits for earlier entries.
        gateway.open_sessions(ctx, sessions);
    }

    /// Handles the result of an operation that a job submitted.
    pub(crate) fn on_result(
        &mut self,
        ctx: &mut Context,
        gateway: &mut Gateway,
        id: u64,
        op_index: usize,
        result: OperationResult,
    ) {
        let Some(job) = self.jobs.get_mut(&id) else { return };
        if let Some(CommandResult::Evaluated(evaluated)) = applied(&result) {
            self.clock.observe(ctx.now, evaluated.clock_us);
        }
        let is_answered = matches!(result, OperationResult::Answered(_));
        job.coordinator.on_result(op_index, result);
        if is_answered {
            job.report_progress(ctx, gateway);
        }
        self.process_outputs(ctx, gateway, id);
    }

    fn process_outputs(&mut self, ctx: &mut Context, gateway: &mut Gateway, id: u64) {
        while let Some(job) = self.jobs.get_mut(&id) {
            let Some(output) = job.coordinator.poll_output() else {
                if job.coordinator.is_done() {
                    self.jobs.remove(&id);
                }
                break;
            };
            ctx.trace = job.trace;
            if let (Some(phase), Some(recorder)) = (job.coordinator.phase(), job.recorder()) {
                recorder.enter(phase, ctx.now);
            }
            match output {
                CoordinatorOutput::Submit(op_index, partition, operation) => {
                    gateway.begin(ctx, Waiter::Coordinator(id, op_index), partition, operation);
                }
                CoordinatorOutput::AllocateId => self.allocate_id(ctx, gateway, id),
                CoordinatorOutput::Reply(reply) => self.reply(ctx, id, reply),
                CoordinatorOutput::Retry(keys) => self.retry(ctx, id, keys),
                CoordinatorOutput::Restart => self.schedule_attempt(id, ctx.now, 0),
                CoordinatorOutput::ReleaseId(tx) => gateway.release_decision(ctx, &tx),
            }
        }
        ctx.trace = None;
    }

    /// Gives a job its id once all of its sessions are open, so that it takes no lock while a partition is unavailable.
    fn allocate_id(&mut self, ctx: &mut Context, gateway: &mut Gateway, id: u64) {
        let Some(TxJob { coordinator, client: Some(client), .. }) = self.jobs.get_mut(&id) else { return };
        let waited = ctx.now.since(client.began);
        if gateway.open_sessions(ctx, coordinator.sessions())
            && let Some(tx) = gateway.allocate_txn_id(coordinator.decider())
        {
            coordinator.on_id_allocated(tx);
        } else if waited < ctx.config.operation_deadline {
            self.wake(
                ctx.now + SESSION_POLL_INTERVAL.max(waited / SESSION_POLL_FRACTION),
                TxWakeup::AllocateId(id),
            );
        } else {
            coordinator.fail(Failure::Unavailable { waited });
        }
    }

    fn wake(&mut self, at: Time, wake: TxWakeup) {
        self.last_wake += 1;
        self.wakes.insert((at, self.last_wake), wake);
    }

    fn reply(&mut self, ctx: &mut Context, id: u64, reply: Reply) {
        let Some(TxJob { coordinator, client, .. }) = self.jobs.get_mut(&id) else { return };
        let Some(TxClient { request, began, recorder }) = client.take() else { return };
        if let Some(mut recorder) = recorder.filter(|_| self.reports.len() < REPORTS_MAX) {
            let conflicts = coordinator.call().request.conflicts;
            self.reports.extend(recorder.report(began, ctx.now, conflicts, coordinator.log(), &reply));
        }
        ctx.reply(request, reply);
    }

    /// Makes another attempt after a backoff, or reports the conflict after the retry timeout.
    fn retry(&mut self, ctx: &mut Context, id: u64, keys: Vec<Key>) {
        let Some(job) = self.jobs.get_mut(&id) else { return };
        if let Some(recorder) = job.recorder() {
            recorder.record_conflict(&keys);
        }
        if job.client.as_ref().is_some_and(|c| ctx.now.since(c.began) < ctx.config.transaction_retry_timeout)
        {
            let factor = job.coordinator.call().request.conflicts.min(15) + 1;
            let pause = ctx.random_wait(CONFLICT_BACKOFF.max(ctx.distance() / 2) * factor);
            self.schedule_attempt(id, ctx.now + pause, 1);
        } else {
            let response =
                TxResponse { log: TxLog::default(), results: Vec::new(), outcome: TxOutcome::Conflict(keys) };
            self.reply(ctx, id, Reply::Transacted(Box::new(response)));
        }
    }

    fn schedule_attempt(&mut self, id: u64, at: Time, new_conflicts: u32) {
        let Some(job) = self.jobs.get_mut(&id) else { return };
        let Some(client) = job.client.take() else { return };
        let (mut call, trace) = (Box::new(job.coordinator.call().clone()), job.trace);
        call.request.conflicts = call.request.conflicts.saturating_add(new_conflicts);
        self.wake(at, TxWakeup::Attempt(call, client, trace));
    }

    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context, gateway: &mut Gateway) {
        while let Some(wake) = self.wakes.first_entry().filter(|wake| wake.key().0 <= ctx.now) {
            match wake.remove() {
                TxWakeup::Attempt(call, client, trace) => self.attempt(ctx, gateway, *call, client, trace),
                TxWakeup::AllocateId(id) => {
                    self.allocate_id(ctx, gateway, id);
                    self.process_outputs(ctx, gateway, id);
                }
            }
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.wakes.first_key_value().map(|((t, _), _)| *t)
    }

    /// A summary of the transactions in progress, for debugging a failed simulator run.
    #[cfg(feature = "test-hooks")]
    pub(crate) fn describe(&self) -> String {
        let jobs: BTreeSet<String> =
            self.jobs.values().map(|j| format!("{:?}", j.coordinator.phase())).collect();
        format!("{} jobs {jobs:?}, {} to wake", self.jobs.len(), self.wakes.len())
    }
}

impl TxJob {
    fn recorder(&mut self) -> Option<&mut TxRecorder> {
        self.client.as_mut()?.recorder.as_deref_mut()
    }

    /// Tells the participants' leaders that a transaction which has held locks for a while is not stuck.
    fn report_progress(&mut self, ctx: &mut Context, gateway: &Gateway) {
        let Some((tx, partitions)) = self.coordinator.held_locks() else { return };
        let reported_at = self.reported_at.get_or_insert(ctx.now);
        if ctx.now.since(*reported_at) >= ctx.config.lock_age_max / PROGRESS_REPORTS {
            *reported_at = ctx.now;
            let leaders: BTreeSet<NodeRef> = partitions.filter_map(|id| gateway.cached_leader(id)).collect();
            leaders.into_iter().for_each(|leader| ctx.send(leader, Message::TxnProgress(tx)));
        }
    }
}
