//! Runs the multi-key transactions of this node's clients. The node passes in requests (`begin`), the results
//! of operations (`on_result`) and timeouts. The submodule `recovery` cleans up after slow or failed
//! coordinators.
//!
//! A *job* is a run in progress. Its `Coordinator` is the state machine of the commit, which is a joint entry
//! or has two phases, and says which operations to send. One log entry in one of the transaction's
//! partitions, the *decider*, commits it. This module keeps the timers, and hands the operations to the
//! `Gateway`, which delivers each to its partition's leader. All jobs share a *quota* of memory and pending
//! operations, and a run's *charge* is its part.
//!
//! For example, a call is admitted by the quota, and its first run meets a conflict. After a random backoff,
//! a second run starts as a new job, while the first job may still be releasing its locks. The second run
//! commits, and the client gets its reply.
//!
//! A client that gets no reply sends its commit to another node, with the same *commit id*. The id keeps the
//! commit from being applied twice, but partitions forget ids after a minute or two
//! (`docs/design/commits.md`). That matters after a *stall*, a time in which this process did not run. For
//! example, a commit waits in a socket while this node is frozen for five minutes. Its client commits through
//! another node, and the id is forgotten. This node must not apply the commit again when it wakes.
//!
//! Invariants:
//! 1. Each call of a transaction gets exactly one reply.
//! 2. All runs of a call have the age of its first one. Older transactions win conflicts over locks, so each
//!    eventually wins.
//! 3. A commit with an id is not applied if it may have waited here during a long stall, unless it carries an
//!    earlier position of the partition's log. From that position, the partition itself sees whether it may
//!    have forgotten the id.

mod admission;
mod coordinator;
mod forgetting;
mod inquiry;
pub(crate) mod points;
mod progress;
mod queue;
mod quota;
pub(crate) mod recovery;
mod reservations;
mod results;

use crate::context::Context;
use crate::context::check_step::CheckStep;
use crate::context::memory::MemoryUsage;
use crate::gateway::{Gateway, GatewayOp, OperationResult, Waiter};
use crate::replication::Replicas;
use coordinator::{Coordinator, CoordinatorOutput, TxCall};
use core::time::Duration;
use inquiry::Inquiry;
use messages::api::{Failure, Reply, RequestId, TxOutcome, TxRequest};
use messages::trace::Trace;
use messages::tx_report::{TxRecorder, TxReport};
use progress::Progress;
use quota::{Charge, Quota};
use results::applied;
use ring::{PartitionId, Time};
use std::collections::{BTreeMap, VecDeque};
use store::{CommandResult, Key};

/// The backoff after the first conflict. It grows with the number of conflicts.
const CONFLICT_BACKOFF: Duration = Duration::from_millis(2);
/// The backoff stops growing after this many conflicts.
const BACKOFF_CONFLICTS_MAX: u32 = 15;
/// The most reports on finished transactions that wait for `poll_report`. Further ones are dropped.
const REPORTS_MAX: usize = 1024;
/// A job that waits for its sessions to open checks them at first this often.
const SESSION_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Later, the pause between two checks is the time that the call has taken so far, divided by this.
const SESSION_POLL_FRACTION: u32 = 32;
/// A stall is *long* from `commit_id_retention / LONG_STALL_DIVISOR` on, which is 15 s by default.
const LONG_STALL_DIVISOR: u32 = 4;
/// A call that is read just after a long stall may have waited in its socket all along. That is assumed for
/// `commit_id_retention / AFTER_STALL_DIVISOR` after the stall, which is 2 s by default.
const AFTER_STALL_DIVISOR: u32 = 30;

/// The serial number of a job.
type JobId = u64;

/// The client that waits for a call.
#[derive(Debug)]
struct TxClient {
    request: RequestId,
    began: Time,
    /// How long the call had waited in the server's queues before `began`.
    waited: Duration,
    /// Collects the phases and conflicts for the call's report, if reports are enabled.
    recorder: Option<Box<TxRecorder>>,
}

/// A run that has not started yet.
#[derive(Debug)]
struct Run {
    call: TxCall,
    client: TxClient,
    trace: Option<Trace>,
    charge: Charge,
}

/// One run of a call.
#[derive(Debug)]
struct TxJob {
    coordinator: Box<Coordinator>,
    /// `None` once it has been answered or passed on to the next run.
    client: Option<TxClient>,
    /// An *inquiry* holds back the reply "not applied" until a partition has checked that no other copy of
    /// the commit was applied. The coordinator releases its locks meanwhile.
    inquiry: Option<Box<Inquiry>>,
    /// Tells the leaders that the job is not stuck, so that they do not abort it for holding locks.
    progress: Progress,
    /// Its share of the quota, apart from large values.
    charge: Charge,
    /// The memory that it has reserved in the quota for large values.
    value_bytes: usize,
    /// The trace context of the job's operations.
    trace: Option<Trace>,
}

#[derive(Debug)]
enum TxWakeup {
    /// Starts the next run of a call.
    Run(Box<Run>),
    /// Checks again whether this job's sessions are open, so that it can get its transaction id.
    AllocateId(JobId),
    /// Checks the large operations of this job, and reports its progress to the leaders.
    Progress(JobId),
}

/// The transactions of this node's clients.
#[derive(Debug, Default)]
pub(crate) struct Transactions {
    jobs: BTreeMap<JobId, TxJob>,
    last_job: JobId,
    quota: Quota,
    /// The large runs that wait for room in the quota, by the time at which they are refused.
    waiting: BTreeMap<(Time, RequestId), Run>,
    /// A call that was read from its socket by this time may have been sent before a long stall, and so is
    /// suspected of being old.
    suspect_until: Option<Time>,
    /// The timers, by their time and a serial number.
    wakeups: BTreeMap<(Time, u64), TxWakeup>,
    last_wakeup: u64,
    reports: VecDeque<TxReport>,
}

impl Transactions {
    /// Whether no transaction is in progress.
    pub(crate) fn is_idle(&self) -> bool {
        self.jobs.is_empty() && self.waiting.is_empty() && self.wakeups.is_empty()
    }

    /// The number of runs in progress.
    pub(crate) fn count(&self) -> usize {
        self.jobs.len()
    }

    /// Tells the quota how much memory the rest of the node uses.
    pub(crate) fn set_core_usage(&mut self, usage: MemoryUsage) {
        self.quota.core = usage;
    }

    /// Notes that this node has not run for the time `stalled`. After a long stall, commits with ids are
    /// ended (invariant 3).
    pub(crate) fn on_stall(&mut self, ctx: &mut Context, gateway: &mut Gateway, stalled: Duration) {
        let retention = ctx.config.commit_id_retention;
        // This stall began before `suspect_until`, so the calls from before the last long stall may still be
        // unread in their sockets. Even a short stall then renews the suspicion.
        let is_continued = self.suspect_until.is_some_and(|until| ctx.now <= until + stalled);
        if is_continued || stalled >= retention / LONG_STALL_DIVISOR {
            self.suspect_until = Some(ctx.now + retention / AFTER_STALL_DIVISOR);
            // The commits at the gateway passed the check in `submit` before this stall. They cannot be left
            // to time out: a reply that has waited in a socket could make the gateway send them again before
            // their timers fire.
            gateway.end_commits_with_ids(ctx);
        }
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
        mut request: TxRequest,
    ) {
        // The *steps* are the call's operations. Their changes get the form that keeps a key's TTL.
        for step in &mut request.steps {
            step.change = step.change.take().map(store::Change::into_safe_update);
        }
        // `complete_commit` fills in the log position of invariant 3 for a commit that needs one, and refuses
        // an unusable one.
        if let Some(failure) = admission::check(ctx, &request) {
            return ctx.reply(id, Reply::Failed(failure));
        } else if let Some(refusal) = admission::complete_commit(ctx, &mut request) {
            return ctx.reply(id, refusal);
        }
        let call = new_call(ctx, replicas, request);
        let recorder = ctx.config.reports_transactions.then(Box::default);
        let client = TxClient { request: id, began: ctx.now, waited: ctx.waited, recorder };
        let charge = Charge::of(&call.request);
        // This starts the run, makes it wait for room in the quota, or refuses it.
        self.admit(ctx, gateway, Run { call, client, trace: ctx.trace, charge });
    }

    /// Starts a run whose charge is in the quota.
    fn start(&mut self, ctx: &mut Context, gateway: &mut Gateway, run: Run) {
        let Run { call, client, trace, charge } = run;
        self.last_job += 1;
        let coordinator = Coordinator::begin(ctx, call);
        let sessions = coordinator.sessions();
        let job = TxJob {
            coordinator,
            client: Some(client),
            inquiry: None,
            progress: Progress::default(),
            charge,
            value_bytes: 0,
            trace,
        };
        self.jobs.insert(self.last_job, job);
        self.process_outputs(ctx, gateway, self.last_job);
        // The sessions open while the keys are read. They are requested after the reads, because opening one
        // takes a log entry, and a read that arrived behind that entry would wait for it.
        gateway.open_sessions(ctx, &sessions);
    }

    /// Handles the result of an operation that a job submitted.
    pub(crate) fn on_result(
        &mut self,
        ctx: &mut Context,
        gateway: &mut Gateway,
        job_id: JobId,
        op_index: usize,
        result: OperationResult,
    ) {
        let Some(job) = self.jobs.get_mut(&job_id) else { return };
        // The ages of calls (invariant 2) come from a logical clock. It catches up with the latest time that
        // the partition has seen, so that the ages from different nodes are comparable.
        if let Some(evaluated) = applied(&result).and_then(CommandResult::evaluated) {
            ctx.tx_clock.observe(ctx.now, evaluated.clock_us);
        }
        let is_answered = matches!(result, OperationResult::Answered(_));
        job.coordinator.on_result(op_index, result);
        // A timeout or a rejection is no progress. A transaction that gets nothing else should be aborted.
        if is_answered {
            job.progress.report(ctx, gateway, &job.coordinator);
        }
        self.process_outputs(ctx, gateway, job_id);
        // The job may have ended, and freed its share of the quota.
        self.start_waiting(ctx, gateway);
    }

    /// Handles the result of the sweep that checks a job's ranges.
    pub(crate) fn on_swept(&mut self, ctx: &mut Context, gateway: &mut Gateway, job_id: JobId, reply: Reply) {
        let Some(job) = self.jobs.get_mut(&job_id) else { return };
        job.coordinator.on_swept(reply);
        job.progress.report(ctx, gateway, &job.coordinator);
        self.process_outputs(ctx, gateway, job_id);
        self.start_waiting(ctx, gateway);
    }

    /// Handles a partition's answer to a job's inquiry.
    pub(crate) fn on_inquiry_result(
        &mut self,
        ctx: &mut Context,
        gateway: &mut Gateway,
        job_id: JobId,
        result: &OperationResult,
    ) {
        let Some(job) = self.jobs.get_mut(&job_id) else { return };
        let Some(inquiry) = &mut job.inquiry else { return };
        if let Some(reply) = inquiry.on_result(result) {
            job.inquiry = None;
            self.reply(ctx, gateway, job_id, reply);
            self.process_outputs(ctx, gateway, job_id);
            self.start_waiting(ctx, gateway);
        }
    }

    /// Carries out all that a job's coordinator asks for, and removes the job once it is done.
    fn process_outputs(&mut self, ctx: &mut Context, gateway: &mut Gateway, job_id: JobId) {
        while let Some(job) = self.jobs.get_mut(&job_id) {
            let Some(output) = job.coordinator.poll_output() else {
                if job.coordinator.is_done() && job.inquiry.is_none() {
                    self.quota.remove(ctx, job.charge.with_values(job.value_bytes));
                    self.jobs.remove(&job_id);
                }
                break;
            };
            ctx.trace = job.trace;
            if let (Some(phase), Some(recorder)) = (job.coordinator.phase(), job.recorder()) {
                recorder.enter(phase, ctx.now);
            }
            match output {
                CoordinatorOutput::Submit(op_index, partition, operation) => {
                    self.submit(ctx, gateway, (job_id, op_index), partition, operation);
                }
                CoordinatorOutput::Reserve(value_bytes) => {
                    job.reserve_memory(ctx, &mut self.quota, value_bytes)
                }
                CoordinatorOutput::Inquire(inquiry) => {
                    inquiry.begin(ctx, gateway, job_id);
                    job.inquiry = Some(inquiry);
                }
                CoordinatorOutput::Sweep(scan) => ctx.range_checks.push_back(CheckStep::Begin(job_id, scan)),
                CoordinatorOutput::Checked { has_changed: true } => ctx.totals.ranges_changed += 1,
                CoordinatorOutput::Checked { has_changed: false } => ctx.totals.ranges_unchanged += 1,
                CoordinatorOutput::AllocateId => self.allocate_id(ctx, gateway, job_id),
                CoordinatorOutput::Reply(reply) => self.reply(ctx, gateway, job_id, reply),
                CoordinatorOutput::Retry(keys) => self.retry(ctx, job_id, keys),
                CoordinatorOutput::Restart => {
                    // The run has met no conflict, but has to be repeated in another way, so there is no
                    // backoff.
                    let new_conflicts = 0;
                    self.schedule_run(ctx, job_id, ctx.now, new_conflicts);
                }
                // The decider may now drop its record of whether the transaction has committed.
                CoordinatorOutput::ReleaseId(tx) => gateway.release_decision(ctx, &tx),
            }
        }
        ctx.trace = None;
    }

    /// Hands one operation of a job to the gateway, unless invariant 3 forbids it.
    fn submit(
        &mut self,
        ctx: &mut Context,
        gateway: &mut Gateway,
        (job_id, op_index): (JobId, usize),
        partition: PartitionId,
        mut operation: GatewayOp,
    ) {
        if let GatewayOp::FinishTx { is_deferrable, .. } = &mut operation {
            // `FinishTx` releases the locks. If it is deferrable, the leader may delay it until it has
            // another entry to replicate. The job keeps its charge for that long, so this is allowed only
            // under a light load.
            *is_deferrable &= self.is_half_free(ctx);
        }
        let Some(job) = self.jobs.get_mut(&job_id) else { return };
        // Invariant 3. The failure is `Stalled` and not overload, because generated gRPC clients do not retry
        // after overload.
        if self.suspect_until.is_some_and(|until| job.may_have_outlived_its_id(until)) {
            return job.coordinator.fail(Failure::Stalled);
        }
        // A *transfer* is an operation that is slow because of its size, and progress has to be reported
        // while it lasts. Without locks that is needless: the job blocks no other, and no leader would abort
        // it.
        let is_transfer = progress::is_transfer(&operation) && job.coordinator.held_locks().is_some();
        // A read that reserves its key queues at the leader for its turn, for as long as the client's `pace`
        // allows.
        let reserves = operation.reserves();
        let op_id = gateway.begin(ctx, Waiter::Coordinator(job_id, op_index), partition, operation);
        if reserves {
            gateway.allow_wait(op_id, job.coordinator.call().request.pace);
        }
        if is_transfer {
            job.progress.transfers.push(op_id);
            // One timer serves all transfers of a job, and renews itself while there are any.
            if job.progress.transfers.len() == 1 {
                self.wake_at(ctx.now + progress::interval(ctx), TxWakeup::Progress(job_id));
            }
        }
    }

    /// Whether at least half of the quota and half of the allowed jobs are free.
    fn is_half_free(&self, ctx: &Context) -> bool {
        self.quota.is_half_free(ctx) && 2 * self.jobs.len() <= ctx.config.transactions_max
    }

    /// Gives a job the transaction id that its locks will carry. It waits until all its sessions are open, so
    /// that it takes no lock while a partition is unavailable.
    fn allocate_id(&mut self, ctx: &mut Context, gateway: &mut Gateway, job_id: JobId) {
        let Some(TxJob { coordinator, client: Some(client), .. }) = self.jobs.get_mut(&job_id) else {
            return;
        };
        let waited = ctx.now.since(client.began);
        let are_open = gateway.open_sessions(ctx, &coordinator.sessions());
        let tx = if are_open { gateway.allocate_tx_id(coordinator.decider()) } else { None };
        if let Some(tx) = tx {
            // Before it takes locks, the coordinator need not probe a decider that has just shown to have a
            // quorum.
            coordinator.on_id_allocated(tx, gateway.has_just_answered(ctx, tx.partition));
        } else if waited < ctx.config.operation_deadline {
            self.wake_at(
                ctx.now + SESSION_POLL_INTERVAL.max(waited / SESSION_POLL_FRACTION),
                TxWakeup::AllocateId(job_id),
            );
        } else {
            coordinator.fail(Failure::Unavailable { waited });
        }
    }

    fn wake_at(&mut self, at: Time, wakeup: TxWakeup) {
        self.last_wakeup += 1;
        self.wakeups.insert((at, self.last_wakeup), wakeup);
    }

    /// Answers the job's client, unless that has been done, and files the call's report.
    fn reply(&mut self, ctx: &mut Context, gateway: &Gateway, job_id: JobId, reply: Reply) {
        let Some(TxJob { coordinator, client, .. }) = self.jobs.get_mut(&job_id) else { return };
        let Some(TxClient { request, began, recorder, .. }) = client.take() else { return };
        if let Some(mut recorder) = recorder
            && self.reports.len() < REPORTS_MAX
        {
            let call = &coordinator.call().request;
            self.reports.extend(recorder.report(began, ctx.now, call, coordinator.log(), &reply));
        }
        // After a conflict, a transaction *reserves* its keys: younger writers queue behind it, and its
        // `turn` is its place in those queues. It keeps the keys only after the reply `Open`, which means
        // that its commit is still to come.
        if !matches!(&reply, Reply::Transacted(response) if response.outcome == TxOutcome::Open) {
            reservations::release(ctx, gateway, &coordinator.call().request, coordinator.call().turn);
        }
        ctx.reply(request, reply);
    }

    /// Starts another run after a backoff, or reports the conflict after the retry timeout.
    fn retry(&mut self, ctx: &mut Context, job_id: JobId, keys: Vec<Key>) {
        let Some(job) = self.jobs.get_mut(&job_id) else { return };
        if let Some(recorder) = job.recorder() {
            recorder.record_conflict(&keys);
        }
        let retry_timeout = ctx.config.transaction_retry_timeout;
        let has_time = job.client.as_ref().is_some_and(|client| ctx.now.since(client.began) < retry_timeout);
        if has_time {
            let factor = job.coordinator.call().request.conflicts.min(BACKOFF_CONFLICTS_MAX) + 1;
            // The pause is random, so that two contenders do not meet again in the same order. It scales with
            // `distance`, the round trip to half of the ring, because the winner needs longer on a slow
            // network.
            let pause = ctx.random_wait(CONFLICT_BACKOFF.max(ctx.distance() / 2) * factor);
            let new_conflicts = 1;
            self.schedule_run(ctx, job_id, ctx.now + pause, new_conflicts);
        } else {
            job.coordinator.give_up(keys);
        }
    }

    /// Passes the call on to its next run, which starts at `at` without waiting for room in the quota.
    fn schedule_run(&mut self, ctx: &mut Context, job_id: JobId, at: Time, new_conflicts: u32) {
        let Some(job) = self.jobs.get_mut(&job_id) else { return };
        let Some(client) = job.client.take() else { return };
        let TxJob { trace, charge, .. } = *job;
        let mut call = job.coordinator.call().clone();
        call.request.conflicts = call.request.conflicts.saturating_add(new_conflicts);
        // The old job keeps its own charge until it has released its locks.
        self.quota.add(ctx, charge);
        self.wake_at(at, TxWakeup::Run(Box::new(Run { call, client, trace, charge })));
    }

    /// Runs the wakeups that are due, and then starts or refuses the runs that wait for the quota.
    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context, gateway: &mut Gateway) {
        while let Some(wakeup) = self.wakeups.first_entry().filter(|wakeup| wakeup.key().0 <= ctx.now) {
            match wakeup.remove() {
                TxWakeup::Run(run) => self.start(ctx, gateway, *run),
                TxWakeup::Progress(job_id) => {
                    let Some(job) = self.jobs.get_mut(&job_id) else { continue };
                    job.progress.check_transfers(ctx, gateway, &job.coordinator);
                    if !job.progress.transfers.is_empty() {
                        self.wake_at(ctx.now + progress::interval(ctx), TxWakeup::Progress(job_id));
                    }
                }
                TxWakeup::AllocateId(job_id) => {
                    self.allocate_id(ctx, gateway, job_id);
                    self.process_outputs(ctx, gateway, job_id);
                }
            }
        }
        self.start_waiting(ctx, gateway);
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        let refusal = self.waiting.first_key_value().map(|((at, _), _)| *at);
        let wakeup = self.wakeups.first_key_value().map(|((at, _), _)| *at);
        wakeup.into_iter().chain(refusal).min()
    }

    /// A summary of the transactions in progress, for debugging a failed simulator run.
    #[cfg(feature = "test-hooks")]
    pub(crate) fn describe(&self) -> String {
        let jobs: std::collections::BTreeSet<String> =
            self.jobs.values().map(|j| format!("{:?}", j.coordinator.phase())).collect();
        format!("{} jobs {jobs:?}, {} to wake", self.jobs.len(), self.wakeups.len())
    }
}

/// The call for a request that has been accepted. Its age is fixed here, for all its runs (invariant 2).
fn new_call(ctx: &mut Context, replicas: &Replicas, request: TxRequest) -> TxCall {
    // Three hints from this node's own replicas: whether several of the keys to read are being written, which
    // keys have changed since earlier calls read them, and whether a joint entry is worth asking for.
    let is_contended = admission::is_contended(ctx, replicas, &request);
    let overwritten = admission::overwritten_keys(ctx, replicas, &request);
    let shares_log = admission::shares_log(ctx, replicas, &request);
    let started_us = ctx.tx_clock.next_us(ctx.now);
    TxCall {
        turn: reservations::turn(ctx, &request, started_us),
        request,
        started_us,
        round_trip: ctx.distance(),
        // The coordinator sets this when it finds that it has to lock the decider's keys too.
        locks_decider: false,
        overwritten,
        is_contended,
        shares_log,
    }
}

impl TxJob {
    fn recorder(&mut self) -> Option<&mut TxRecorder> {
        self.client.as_mut()?.recorder.as_deref_mut()
    }

    /// Whether this job is about to commit with a commit id, although its call may have arrived before a long
    /// stall (invariant 3). Only this call's arrival counts, so a transaction whose earlier calls came before
    /// the stall still commits.
    fn may_have_outlived_its_id(&self, suspect_until: Time) -> bool {
        let request = &self.coordinator.call().request;
        // Invariant 3 exempts two kinds of commits that carry a log position. The first kind has the position
        // and its id in `request.once`, and so has no id in `op`.
        let has_commit_id = request.op.is_some();
        // The second kind is marked as a retry by its client, and has a *read point*: the position of an
        // earlier read in the decider.
        let is_safe_when_late =
            request.is_retry && request.log.trailer.read_points.contains_key(&self.coordinator.decider());
        // The call was read from its socket at `began - waited`.
        let is_suspect = |client: &TxClient| client.began <= suspect_until + client.waited;
        self.coordinator.is_deciding()
            && has_commit_id
            && !is_safe_when_late
            && self.client.as_ref().is_some_and(is_suspect)
    }

    /// Raises the job's charge before it reads large values of this size, and tells the coordinator whether
    /// there was room. These values replace those of its earlier reads, so the sizes are not added up.
    fn reserve_memory(&mut self, ctx: &mut Context, quota: &mut Quota, value_bytes: usize) {
        let mut result = Ok(());
        if value_bytes > self.value_bytes {
            // The old charge is taken out first, so that the call does not compete with itself.
            quota.remove(ctx, self.charge.with_values(self.value_bytes));
            result = quota.check_memory(ctx, self.charge.with_values(value_bytes));
            // The values would also be returned, so they must fit the limit on the response.
            if let Some(limit_bytes) = self.coordinator.call().request.response_bytes_max
                && value_bytes > limit_bytes
                && result.is_ok()
            {
                result = Err(Failure::ResponseTooLarge { size_bytes: value_bytes, limit_bytes });
            }
            if result.is_ok() {
                self.value_bytes = value_bytes;
            }
            quota.add(ctx, self.charge.with_values(self.value_bytes));
        }
        self.coordinator.on_reserved(result);
    }
}
