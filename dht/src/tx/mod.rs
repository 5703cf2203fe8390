//! Transactions: runs a coordinator for each transaction of this node's clients. The submodule `recovery`
//! cleans up after slow or failed coordinators.
//!
//! Invariants:
//! 1. Each call of a transaction gets exactly one reply.
//! 2. A job ends only when none of its locks can exist, or when its locks are left to transaction recovery.

mod coordinator;
pub(crate) mod recovery;

pub use messages::tx::{LogEntry, Step, TxLog, log, report};

use crate::api::{Failure, Reply, RequestId, Transact, Transacted, TxOutcome};
use crate::context::Context;
use crate::gateway::{Asker, End, Gateway};
use crate::trace::Trace;
use coordinator::{Act, Coordinator};
use core::time::Duration;
use report::{Trail, TxReport};
use ring::{PartitionId, Time};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use store::Key;

/// The backoff after the first conflict. It grows with the number of conflicts.
const CONFLICT_PAUSE: Duration = Duration::from_millis(2);
/// The most unread reports. Further ones are dropped.
const REPORTS_MAX: usize = 1024;
/// How often a transaction retries to allocate its id while the session is opening.
const NAME_WAIT: Duration = Duration::from_millis(2);

#[derive(Debug)]
struct Job {
    coordinator: Coordinator,
    /// The request to reply to. `None` once it has been answered or passed on to a retry.
    request: Option<RequestId>,
    began: Time,
    conflicts: u32,
    trail: Option<Box<Trail>>,
    /// The trace context of the job's operations.
    trace: Option<Trace>,
}

#[derive(Debug)]
enum Wake {
    /// Retries a transaction after a conflict.
    Again(Box<Transact>, RequestId, Time, Option<Box<Trail>>),
    /// Retries to allocate a transaction id.
    Name(u64, PartitionId),
}

/// The transactions of this node's clients.
#[derive(Debug, Default)]
pub(crate) struct Transactions {
    jobs: BTreeMap<u64, Job>,
    last_job: u64,
    wakes: BTreeMap<(Time, u64), Wake>,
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
    pub(crate) fn begin(&mut self, ctx: &mut Context, gateway: &mut Gateway, id: RequestId, asked: Transact) {
        if let Some(f) = check(ctx, &asked) {
            return ctx.reply(id, Reply::Failed(f));
        }
        if self.jobs.len() >= ctx.config.transactions_max {
            return ctx.reply(id, Reply::Failed(Failure::Busy));
        }
        let trail = ctx.config.tells_transactions.then(Box::default);
        self.run(ctx, gateway, id, asked, ctx.now, trail);
    }

    fn run(
        &mut self,
        ctx: &mut Context,
        gateway: &mut Gateway,
        id: RequestId,
        asked: Transact,
        began: Time,
        trail: Option<Box<Trail>>,
    ) {
        self.last_job += 1;
        let conflicts = asked.conflicts;
        let mut coordinator = Coordinator::new(ctx.partitions, asked, ctx.config.value_bytes_max);
        let acts = coordinator.begin();
        let job = Job { coordinator, request: Some(id), began, conflicts, trail, trace: ctx.trace };
        self.jobs.insert(self.last_job, job);
        self.carry_out(ctx, gateway, self.last_job, acts);
    }

    /// Handles the result of an operation that a job submitted.
    pub(crate) fn on_end(
        &mut self,
        ctx: &mut Context,
        gateway: &mut Gateway,
        job: u64,
        part: usize,
        end: End,
    ) {
        let Some(j) = self.jobs.get_mut(&job) else { return };
        let acts = j.coordinator.on_end(part, end);
        self.carry_out(ctx, gateway, job, acts);
    }

    fn carry_out(&mut self, ctx: &mut Context, gateway: &mut Gateway, job: u64, acts: Vec<Act>) {
        let mut acts = VecDeque::from(acts);
        while let Some(act) = acts.pop_front() {
            let Some(j) = self.jobs.get_mut(&job) else { return };
            ctx.trace = j.trace;
            if let (Some(t), Some(phase)) = (&mut j.trail, j.coordinator.phase()) {
                t.enter(phase, ctx.now);
            }
            match act {
                Act::Ask(wanted) => {
                    for (part, partition, ask) in wanted {
                        gateway.begin(ctx, Asker::Job(job, part), partition, ask);
                    }
                }
                Act::Name(partition) => match gateway.draw_decision(ctx, partition) {
                    Some(ticket) => acts.extend(j.coordinator.on_named(partition, Some(ticket))),
                    None => self.wake(ctx.now + NAME_WAIT, Wake::Name(job, partition)),
                },
                Act::Reply(reply) => self.reply(ctx, job, reply),
                Act::Conflict(keys) => self.on_conflict(ctx, job, keys),
                Act::Forget(tx) => gateway.confirm_decision(&tx),
            }
        }
        ctx.trace = None;
        if self.jobs.get(&job).is_some_and(|j| j.coordinator.is_over()) {
            self.jobs.remove(&job);
        }
    }

    fn wake(&mut self, at: Time, wake: Wake) {
        self.last_wake += 1;
        self.wakes.insert((at, self.last_wake), wake);
    }

    fn reply(&mut self, ctx: &mut Context, job: u64, reply: Reply) {
        let Some(j) = self.jobs.get_mut(&job) else { return };
        let Some(request) = j.request.take() else { return };
        let report = j
            .trail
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
        if let Some(t) = &mut j.trail {
            t.meet(&keys);
        }
        let has_time = ctx.now.since(j.began) < ctx.config.transaction_patience;
        match j.coordinator.anew().filter(|_| has_time) {
            Some(asked) => {
                let Some(request) = j.request.take() else { return };
                let (began, trail) = (j.began, j.trail.take());
                let pause = CONFLICT_PAUSE * asked.conflicts.min(16);
                let at = ctx.now + ctx.random_wait(pause);
                self.wake(at, Wake::Again(Box::new(asked), request, began, trail));
            }
            None => {
                let outcome = TxOutcome::Conflict(keys);
                let transacted = Transacted { log: TxLog::default(), results: Vec::new(), outcome };
                self.reply(ctx, job, Reply::Transacted(Box::new(transacted)));
            }
        }
    }

    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context, gateway: &mut Gateway) {
        while self.wakes.first_key_value().is_some_and(|((t, _), _)| *t <= ctx.now) {
            let Some((_, wake)) = self.wakes.pop_first() else { return };
            match wake {
                Wake::Again(asked, id, began, trail) => self.run(ctx, gateway, id, *asked, began, trail),
                Wake::Name(job, partition) => self.name(ctx, gateway, job, partition),
            }
        }
    }

    fn name(&mut self, ctx: &mut Context, gateway: &mut Gateway, job: u64, partition: PartitionId) {
        let Some(j) = self.jobs.get_mut(&job).filter(|j| j.coordinator.is_naming()) else { return };
        let ticket = gateway.draw_decision(ctx, partition);
        if ticket.is_none() && ctx.now.since(j.began) < ctx.config.operation_deadline {
            return self.wake(ctx.now + NAME_WAIT, Wake::Name(job, partition));
        }
        let acts = j.coordinator.on_named(partition, ticket);
        self.carry_out(ctx, gateway, job, acts);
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

fn check(ctx: &Context, asked: &Transact) -> Option<Failure> {
    let c = &ctx.config;
    for s in &asked.steps {
        if let Some(f) = crate::limits::check(c, &s.key, s.change.as_ref()) {
            return Some(f);
        }
    }
    // The log comes from the client and cannot be trusted.
    for (key, entry) in &asked.log.entries {
        if key.is_reserved() {
            return Some(Failure::KeyReserved);
        }
        let size_bytes = entry.write.iter().flatten().map(|v| v.as_bytes().len()).max().unwrap_or(0);
        if size_bytes > c.value_bytes_max {
            return Some(Failure::ValueTooLong { size_bytes, limit_bytes: c.value_bytes_max });
        }
    }
    let new: BTreeSet<&Key> = asked.steps.iter().map(|s| &s.key).collect();
    if asked.op.is_some() && new.iter().any(|k| !asked.log.entries.contains_key(*k)) {
        return Some(Failure::KeyNotInLog);
    }
    let keys = asked.log.entries.len() + new.iter().filter(|k| !asked.log.entries.contains_key(**k)).count();
    (keys > c.transaction_keys_max).then_some(Failure::TooManyKeys { keys, keys_max: c.transaction_keys_max })
}
