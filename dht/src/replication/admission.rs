//! Decides whether an input to a partition runs now, waits in the backlog, or is turned away.
//!
//! An input's *work* is the number of bytes that a replica processes to apply it. The node does such work in time *slices*, and
//! the *backlog* holds the inputs that wait for the next slice (`super::backlog`). An *attempt* is one transmission of a client's
//! operation. A *reservation* lets a retried transaction wait for its turn at a key (`partition::reservations`).

use super::backlog::Input;
use super::{Replicas, compares};
use crate::context::Context;
use crate::context::disk::space;
use crate::partition::{AttemptCaller, Partition, further_reservation_bytes};
use messages::collections::Query;
use messages::message::{AttemptResult, PartitionOp, Rejection};
use paxos::{Entry, EntryPayload, PaxosBody, PaxosMessage, SyncPoint};
use ring::{NodeRef, PartitionId, Time};
use store::Command;

/// The entries that a message carries.
fn entries(body: &PaxosBody<Command>) -> impl Iterator<Item = &Entry<Command>> {
    let (mut plain, mut with_ballots) = (&[][..], &[][..]);
    if let PaxosBody::Accept { entries, .. } | PaxosBody::Decided { entries, .. } = body {
        plain = entries;
    } else if let PaxosBody::Promise { entries, .. } | PaxosBody::PartialPromise { entries, .. } = body {
        with_ballots = entries;
    }
    plain.iter().chain(with_ballots.iter().map(|(_, entry)| entry)).map(|entry| &**entry)
}

/// The most work that an input with these entries can cause: it may decide them, and those that are undecided.
fn work_bytes<'a>(p: &'a Partition, new: impl Iterator<Item = &'a Entry<Command>>) -> usize {
    let work = |e: &Entry<Command>| {
        if let EntryPayload::Apply(command) = &e.command { p.records.work_bytes(command) } else { 0 }
    };
    p.log.undecided().map(|(_, entry)| entry).chain(new).map(work).sum()
}

/// The size and the work of a write, or of a transaction that only reads.
fn cost_bytes(p: &Partition, op: &PartitionOp) -> (usize, usize) {
    if let PartitionOp::Execute(_, action) = op {
        (action.size_bytes(), p.expected_work_bytes(action))
    } else if let PartitionOp::Query(name, Query::Txn(txn)) = op {
        (txn.size_bytes(), p.records.collections().get(name).txn_work_bytes(txn, 0))
    } else {
        (0, 0)
    }
}

fn is_overloaded(
    ctx: &Context,
    p: &Partition,
    op: &PartitionOp,
    size_bytes: usize,
    work_bytes: usize,
) -> bool {
    if let PartitionOp::Execute(_, action) = op {
        p.is_overloaded(ctx, size_bytes, work_bytes)
            || p.lacks_write_credit(action)
            || p.awaits_deletions(ctx, action, work_bytes)
            || ctx.is_batch_full(size_bytes)
    } else {
        matches!(op, PartitionOp::Query(name, _) if p.scan_awaits_deletions(ctx, name, work_bytes))
    }
}

/// The same read without its reservation. That is safe, because a reservation changes only when a request is handled.
fn without_reservation(mut op: PartitionOp) -> PartitionOp {
    if let PartitionOp::Point(read) = &mut op {
        read.reservation = None;
    }
    if let PartitionOp::Reserve(read) = op {
        PartitionOp::TxReadUpTo(read.key, read.value_bytes_max)
    } else {
        op
    }
}

impl Replicas {
    /// Bytes of the inputs that wait for a time slice, and of reservations.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.backlog.bytes() + self.usage.reservation_bytes
    }

    /// Handles an attempt from a gateway.
    pub(crate) fn on_attempt(
        &mut self,
        ctx: &mut Context,
        id: PartitionId,
        caller: AttemptCaller,
        op: PartitionOp,
    ) {
        // Only these two reads can reserve keys, which takes memory. If that is short, they run as ordinary reads.
        if !matches!(op, PartitionOp::Reserve(_) | PartitionOp::Point(_)) {
            return self.admit_attempt(ctx, id, caller, op, None);
        }
        let op = if self.has_room_to_reserve(ctx, further_reservation_bytes(&op)) {
            op
        } else {
            without_reservation(op)
        };
        self.handle_attempt(ctx, id, caller, op);
        if let Some(p) = self.all.get_mut(id).filter(|p| p.has_reservations()) {
            self.usage.recount(p);
            ctx.lock_waits.push(id);
        }
    }

    /// `arrived` is set if the attempt has waited in the backlog.
    fn admit_attempt(
        &mut self,
        ctx: &mut Context,
        id: PartitionId,
        caller: AttemptCaller,
        mut op: PartitionOp,
        arrived: Option<Time>,
    ) {
        let may_be_expensive = matches!(op, PartitionOp::Execute(..) | PartitionOp::Query(_, Query::Txn(_)));
        let Some(p) = self.all.get_mut(id).filter(|p| may_be_expensive && p.log.is_leader()) else {
            return self.handle_attempt(ctx, id, caller, op);
        };
        // The retry of a write that is still undecided waits for the existing entry, and causes no further work.
        if matches!(op, PartitionOp::Execute(seq, _) if p.join_proposal(caller, seq)) {
            return;
        }
        let overloaded = AttemptResult::Rejected(Rejection::Overloaded);
        // A transaction is long if its comparisons take several slices (`super::compares`).
        let is_long = compares::is_long(ctx, p, &mut op);
        if is_long && arrived.is_none() && !compares::may_wait(ctx, &self.backlog, id, caller, &mut op) {
            return caller.respond(ctx, overloaded);
        }
        let since = arrived.unwrap_or(ctx.now);
        // It has to wait again unless it is the next one in its partition and this slice completes its comparisons.
        let is_comparing = is_long
            && !(compares::is_next(&self.backlog, id, &op, since)
                && compares::run_slice(ctx, p, &mut self.backlog, &mut op));
        let (size_bytes, mut work_bytes) = cost_bytes(p, &op);
        if is_comparing {
            work_bytes = ctx.config.slice_work_bytes;
            self.backlog.record_unfinished(&ctx.config, ctx.now.since(since));
        } else if is_overloaded(ctx, p, &op, size_bytes, work_bytes)
            || is_long && compares::is_too_large(ctx, &mut op)
        {
            return caller.respond(ctx, overloaded);
        }
        // An attempt that comes from the backlog has had its wait, so only a new one waits for a pause to end.
        if is_comparing || arrived.is_none() && self.backlog.is_paused(&ctx.config, work_bytes) {
            let input = if is_long {
                Input::Comparison(caller, op, since)
            } else {
                Input::Attempt(caller, op, since)
            };
            if self.backlog.push(&ctx.config, id, input, size_bytes, work_bytes).is_some() {
                caller.respond(ctx, overloaded);
            }
        } else {
            if work_bytes > 0 {
                // A sole member applies its proposals without any further input.
                self.backlog.charge(&ctx.config, ctx.now, work_bytes);
            }
            self.handle_attempt(ctx, id, caller, op);
        }
    }

    /// Handles a Paxos message from another replica. The sender repeats one that is dropped here.
    #[inline]
    pub(crate) fn on_log(
        &mut self,
        ctx: &mut Context,
        from: NodeRef,
        id: PartitionId,
        message: PaxosMessage<Command>,
    ) {
        if self.backlog.is_idle() {
            self.admit_log(ctx, from, id, message);
        } else {
            self.defer_or_admit_log(ctx, from, id, message);
        }
    }

    #[cold]
    fn defer_or_admit_log(
        &mut self,
        ctx: &mut Context,
        from: NodeRef,
        id: PartitionId,
        message: PaxosMessage<Command>,
    ) {
        if let Some(work_bytes) = self.work_to_defer(ctx, id, entries(&message.body)) {
            let size_bytes = entries(&message.body).map(Entry::size_bytes).sum();
            self.backlog.push(&ctx.config, id, Input::Log(from, message), size_bytes, work_bytes);
        } else {
            self.admit_log(ctx, from, id, message);
        }
    }

    #[inline]
    fn admit_log(
        &mut self,
        ctx: &mut Context,
        from: NodeRef,
        id: PartitionId,
        message: PaxosMessage<Command>,
    ) {
        if ctx.journal.is_some()
            && self.all.get(id).is_some_and(|p| !space::admit_entries(ctx, id, &p.log, &message.body))
        {
            return;
        }
        if ctx.journal.is_some()
            && matches!(message.body, PaxosBody::Accept { .. } | PaxosBody::Decided { .. })
        {
            // Entries stay in memory until they are written.
            let size_bytes = entries(&message.body).map(Entry::size_bytes).sum();
            // A node is sidelined if its disk has stalled, and it then accepts no entries.
            let is_sidelined =
                self.all.get(id).map_or_else(|| ctx.is_disk_stalled(), |p| ctx.is_sidelined(&p.log));
            if is_sidelined || size_bytes > 0 && ctx.is_batch_full(size_bytes) {
                return;
            }
            ctx.count_for_batch(size_bytes);
        }
        self.handle_log(ctx, from, id, message);
    }

    /// Handles the sync of a replica's update.
    pub(crate) fn on_synced(&mut self, ctx: &mut Context, id: PartitionId, point: SyncPoint) {
        let is_deferred = self.work_to_defer(ctx, id, core::iter::empty()).is_some_and(|work_bytes| {
            self.backlog.push(&ctx.config, id, Input::Synced(point), 0, work_bytes).is_none()
        });
        if !is_deferred {
            self.handle_synced(ctx, id, point);
        }
    }

    /// The work of an input to a partition's log, if that input has to wait.
    #[inline]
    fn work_to_defer<'a>(
        &'a self,
        ctx: &Context,
        id: PartitionId,
        new: impl Iterator<Item = &'a Entry<Command>>,
    ) -> Option<usize> {
        if self.backlog.is_idle() {
            return None;
        }
        let work_bytes = work_bytes(self.all.get(id)?, new);
        // An input must not overtake those that already wait in its partition.
        (self.backlog.has_queue(id) || self.backlog.is_paused(&ctx.config, work_bytes)).then_some(work_bytes)
    }

    /// Runs waiting inputs until the slices are used up.
    pub(super) fn run_backlog(&mut self, ctx: &mut Context) {
        self.backlog.handle_timeout(ctx.now);
        while let Some((id, input)) = self.backlog.pop(&ctx.config) {
            match input {
                Input::Log(from, message) => self.admit_log(ctx, from, id, message),
                Input::Synced(point) => self.handle_synced(ctx, id, point),
                // Its gateway sends it again after this time.
                Input::Attempt(caller, op, at) if ctx.now.since(at) < ctx.config.attempt_timeout => {
                    self.admit_attempt(ctx, id, caller, op, Some(at));
                }
                Input::Comparison(caller, op, at) if ctx.now.since(at) < compares::timeout(ctx, &op) => {
                    self.admit_attempt(ctx, id, caller, op, Some(at));
                }
                Input::Attempt(caller, ..) | Input::Comparison(caller, ..) => {
                    caller.respond(ctx, AttemptResult::Rejected(Rejection::Overloaded));
                }
            }
        }
    }
}
