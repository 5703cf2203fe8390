//! Decides whether an input to a partition runs now, waits in the backlog, or is turned away.
//!
//! There are three kinds of input. The first is an attempt of a client's operation (`on_attempt`). The others
//! are Paxos messages (`on_log`) and completed disk syncs (`on_synced`), which can decide entries and so
//! cause them to be applied. An admitted input goes to the corresponding `handle_` function.
//!
//! So that expensive commands cannot stall other partitions, the node does only a slice of work at a time,
//! and then *pauses* such work to serve its other inputs. Inputs that cause work wait in the *backlog*
//! meanwhile (`super::backlog`), and `run_backlog` admits them later.
//!
//! A joined partition takes no large or expensive write. Such a write waits until the partition is released
//! from its shared log (`release_for`).
//!
//! A transaction is *long* if its conditions cover so many keys that checking them takes several slices
//! (`super::compares`). It returns to the backlog after each slice, as an `Input::Comparison`.

use super::backlog::{Backlog, Input};
use super::shared::Sharing;
use super::{Replicas, compares};
use crate::context::Context;
use crate::context::disk::space;
use crate::partition::{AttemptCaller, Partition, further_reservation_bytes};
use core::time::Duration;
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

/// The most work that an input with the entries `new` can cause: it may decide them, and all undecided
/// entries of the log.
fn work_bytes_max<'a>(replica: &'a Partition, new: impl Iterator<Item = &'a Entry<Command>>) -> usize {
    let work = |entry: &Entry<Command>| {
        if let EntryPayload::Apply(command) = &entry.command {
            replica.records.work_bytes(command)
        } else {
            0
        }
    };
    replica.log.undecided().map(|(_, entry)| entry).chain(new).map(work).sum()
}

/// The size and work of a write, or of a transaction that only reads. Other operations count as free.
#[derive(Clone, Copy)]
struct Cost {
    wire_bytes: usize,
    work_bytes: usize,
}

impl Cost {
    fn of(replica: &Partition, op: &PartitionOp) -> Cost {
        if let PartitionOp::Execute(_, action) = op {
            Cost { wire_bytes: action.wire_bytes(), work_bytes: replica.expected_work_bytes(action) }
        } else if let PartitionOp::Query(name, Query::Txn(txn)) = op {
            let work_bytes = replica.records.collections().get(name).txn_work_bytes(txn, 0);
            Cost { wire_bytes: txn.wire_bytes(), work_bytes }
        } else {
            Cost { wire_bytes: 0, work_bytes: 0 }
        }
    }
}

/// Whether the leader has to refuse an attempt for now. The tests for a write are, in order: too much is
/// undecided in the partition or its shared log, writes are throttled so that the transfer of a replica can
/// keep up, a large deletion has yet to store its tombstones, or too much waits for the next sync. A query is
/// refused only if it would have to step over the keys of such a deletion.
fn is_overloaded(
    ctx: &Context,
    sharing: &Sharing,
    replica: &Partition,
    op: &PartitionOp,
    cost: Cost,
) -> bool {
    let Cost { wire_bytes, work_bytes } = cost;
    if let PartitionOp::Execute(_, action) = op {
        replica.is_overloaded(ctx, wire_bytes, work_bytes)
            || sharing.is_overloaded(&ctx.config, replica, wire_bytes)
            || replica.lacks_write_credit(action)
            || replica.awaits_deletions(ctx, action, work_bytes)
            || ctx.is_batch_full(wire_bytes)
    } else {
        matches!(op, PartitionOp::Query(name, _) if replica.scan_awaits_deletions(ctx, name, work_bytes))
    }
}

/// Checks one slice of a long transaction's conditions, if it is the oldest such transaction of its
/// partition. Returns whether all its conditions have been checked.
fn compare_in_turn(
    ctx: &Context,
    replica: &Partition,
    backlog: &mut Backlog,
    op: &mut PartitionOp,
    arrived: Time,
) -> bool {
    compares::is_next(backlog, replica.id, op, arrived) && compares::run_slice(ctx, replica, backlog, op)
}

fn reject_as_overload(ctx: &mut Context, caller: AttemptCaller) {
    caller.respond(ctx, AttemptResult::Rejected(Rejection::Overloaded));
}

/// The same read without its reservation. That is safe, because a reservation affects only the time at which
/// requests are handled, and never their results.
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
    /// Bytes of the inputs that wait for a time slice or for a release from a shared log, and of
    /// reservations.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.backlog.bytes() + self.handovers.large_bytes + self.usage.reservation_bytes
    }

    /// Handles an attempt from a gateway.
    pub(crate) fn on_attempt(
        &mut self,
        ctx: &mut Context,
        id: PartitionId,
        caller: AttemptCaller,
        op: PartitionOp,
    ) {
        let may_reserve = matches!(op, PartitionOp::Reserve(_) | PartitionOp::Point(_));
        if may_reserve {
            self.run_reserving_read(ctx, id, caller, op);
        } else {
            let queued_since = None;
            self.admit_attempt(ctx, id, caller, op, queued_since);
        }
    }

    /// Runs a read that may reserve keys. It causes no work, so it never waits in the backlog. If there is no
    /// memory for its reservation, it runs as an ordinary read.
    #[inline]
    fn run_reserving_read(
        &mut self,
        ctx: &mut Context,
        id: PartitionId,
        caller: AttemptCaller,
        op: PartitionOp,
    ) {
        let op = if self.has_room_to_reserve(ctx, further_reservation_bytes(&op)) {
            op
        } else {
            without_reservation(op)
        };
        self.handle_attempt(ctx, id, caller, op);
        if let Some(replica) = self.all.get_mut(id).filter(|replica| replica.has_reservations()) {
            // Reservations take memory, so the replica's is counted again. `lock_waits` makes `txn::recovery`
            // look at the partition, and its timer lets them expire.
            self.usage.recount(replica);
            ctx.lock_waits.push(id);
        }
    }

    /// Runs an attempt, puts it into the backlog, or rejects it. `queued_since` is set if it comes from the
    /// backlog.
    fn admit_attempt(
        &mut self,
        ctx: &mut Context,
        id: PartitionId,
        caller: AttemptCaller,
        mut op: PartitionOp,
        queued_since: Option<Time>,
    ) {
        let may_be_expensive = matches!(op, PartitionOp::Execute(..) | PartitionOp::Query(_, Query::Txn(_)));
        let Some(replica) =
            self.all.get_mut(id).filter(|replica| may_be_expensive && replica.log.is_leader())
        else {
            // The operation is cheap, or this node is not the leader and will only reject it.
            return self.handle_attempt(ctx, id, caller, op);
        };
        // The retry of a write that is still undecided waits for the existing entry, and causes no further
        // work.
        if let PartitionOp::Execute(seq, _) = op
            && replica.join_proposal(caller, seq)
        {
            return;
        }
        let is_new = queued_since.is_none();
        let arrived = queued_since.unwrap_or(ctx.now);
        // A long transaction passes through here once for each slice of its conditions, and `op` records how
        // far they are checked. Only the pass that completes them gets beyond this block.
        let is_long = compares::is_long(ctx, replica, &mut op);
        if is_long {
            // Only a few may wait in one partition, and the retry of one that waits is turned away.
            if is_new && !compares::may_wait(ctx, &self.backlog, id, caller, &mut op) {
                return reject_as_overload(ctx, caller);
            }
            if !compare_in_turn(ctx, replica, &mut self.backlog, &mut op, arrived) {
                // It returns to the backlog, where its next turn counts as a whole slice of work.
                let cost = Cost { work_bytes: ctx.config.slice_work_bytes, ..Cost::of(replica, &op) };
                // This shortens the next pause if the transaction is at risk of missing its deadline.
                self.backlog.record_unfinished(&ctx.config, ctx.now.since(arrived));
                return self.queue_attempt(ctx, id, caller, Input::Comparison(caller, op, arrived), cost);
            }
        }
        let cost = Cost::of(replica, &op);
        // The record of the checked conditions has made a long transaction larger, and it may no longer fit
        // into a message.
        if is_overloaded(ctx, &self.sharing, replica, &op, cost)
            || (is_long && compares::is_too_large(ctx, &mut op))
        {
            return reject_as_overload(ctx, caller);
        }
        if matches!(op, PartitionOp::Execute(..))
            && Replicas::needs_own_log(ctx, replica, cost.wire_bytes, cost.work_bytes)
        {
            return self.release_for(ctx, id, caller, op);
        }
        // An attempt that comes from the backlog has had its wait, so only a new one waits for a pause to
        // end.
        if is_new && self.backlog.is_paused(&ctx.config, cost.work_bytes) {
            let input = if is_long {
                Input::Comparison(caller, op, arrived)
            } else {
                Input::Attempt(caller, op, arrived)
            };
            return self.queue_attempt(ctx, id, caller, input, cost);
        }
        if cost.work_bytes > 0 {
            // The work is charged now, because a partition with a single member applies the proposal without
            // any further input.
            self.backlog.charge(&ctx.config, ctx.now, cost.work_bytes);
        }
        self.handle_attempt(ctx, id, caller, op);
    }

    /// Puts an attempt into the backlog, or rejects it if that is full.
    fn queue_attempt(
        &mut self,
        ctx: &mut Context,
        id: PartitionId,
        caller: AttemptCaller,
        input: Input,
        cost: Cost,
    ) {
        let is_queued = self.backlog.push(&ctx.config, id, input, cost.wire_bytes, cost.work_bytes);
        if !is_queued {
            reject_as_overload(ctx, caller);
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

    /// Puts a message into the backlog if it has to wait, and admits it otherwise. If the backlog is full,
    /// the message is dropped.
    #[cold]
    fn defer_or_admit_log(
        &mut self,
        ctx: &mut Context,
        from: NodeRef,
        id: PartitionId,
        message: PaxosMessage<Command>,
    ) {
        if let Some(work_bytes) = self.work_to_defer(ctx, id, entries(&message.body)) {
            let wire_bytes = entries(&message.body).map(Entry::wire_bytes).sum();
            self.backlog.push(&ctx.config, id, Input::Log(from, message), wire_bytes, work_bytes);
        } else {
            self.admit_log(ctx, from, id, message);
        }
    }

    /// Handles a message, or drops it if this node has a write-ahead log (`ctx.journal`) that cannot take its
    /// entries.
    #[inline]
    fn admit_log(
        &mut self,
        ctx: &mut Context,
        from: NodeRef,
        id: PartitionId,
        message: PaxosMessage<Command>,
    ) {
        if ctx.journal.is_none() || self.admit_to_journal(ctx, id, &message.body) {
            self.handle_log(ctx, from, id, message);
        }
    }

    /// Counts a message's entries towards the next batch of the write-ahead log. Returns false if the message
    /// has to be dropped instead: the disk is full or stalled, or too much waits for the next sync.
    #[inline]
    fn admit_to_journal(&self, ctx: &mut Context, id: PartitionId, body: &PaxosBody<Command>) -> bool {
        // This charges the entries to the disk space that is left, and fails if they do not fit.
        if let Some(replica) = self.all.get(id)
            && !space::admit_entries(ctx, id, &replica.log, body)
        {
            return false;
        }
        if matches!(body, PaxosBody::Accept { .. } | PaxosBody::Decided { .. }) {
            // Entries stay in memory until they are written.
            let wire_bytes = entries(body).map(Entry::wire_bytes).sum();
            // A node whose disk has stalled accepts no entries, unless the disk is merely slow and the
            // partition needs its vote.
            let is_sidelined = match self.all.get(id) {
                Some(replica) => ctx.is_sidelined(&replica.log),
                None => ctx.is_disk_stalled(),
            };
            if is_sidelined || (wire_bytes > 0 && ctx.is_batch_full(wire_bytes)) {
                return false;
            }
            ctx.count_for_batch(wire_bytes);
        }
        true
    }

    /// Handles the news that a replica's log is on disk up to `point`. Unlike a message, that is never
    /// repeated, so it is handled at once if the backlog is full.
    pub(crate) fn on_synced(&mut self, ctx: &mut Context, id: PartitionId, point: SyncPoint) {
        if let Some(work_bytes) = self.work_to_defer(ctx, id, core::iter::empty()) {
            let wire_bytes = 0;
            let is_queued = self.backlog.push(&ctx.config, id, Input::Synced(point), wire_bytes, work_bytes);
            if is_queued {
                return;
            }
        }
        self.handle_synced(ctx, id, point);
    }

    /// The work of a Paxos message or a sync with the entries `new`, if it has to wait in the backlog. `None`
    /// if it may run now.
    #[inline]
    fn work_to_defer<'a>(
        &'a self,
        ctx: &Context,
        id: PartitionId,
        new: impl Iterator<Item = &'a Entry<Command>>,
    ) -> Option<usize> {
        // A shared log has no heavy work, and must not wait for that of other partitions.
        if self.backlog.is_idle() || id.is_shared_log() {
            return None;
        }
        let work_bytes = work_bytes_max(self.all.get(id)?, new);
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
                Input::Attempt(caller, op, arrived) => {
                    // After this time, its gateway has sent it again.
                    let wait_max = ctx.config.attempt_timeout;
                    self.resume_attempt(ctx, id, caller, op, arrived, wait_max);
                }
                Input::Comparison(caller, op, arrived) => {
                    let wait_max = compares::timeout(ctx, &op);
                    self.resume_attempt(ctx, id, caller, op, arrived, wait_max);
                }
            }
        }
    }

    /// Admits an attempt from the backlog, or rejects it if it has waited for `wait_max`.
    fn resume_attempt(
        &mut self,
        ctx: &mut Context,
        id: PartitionId,
        caller: AttemptCaller,
        op: PartitionOp,
        arrived: Time,
        wait_max: Duration,
    ) {
        if ctx.now.since(arrived) < wait_max {
            self.admit_attempt(ctx, id, caller, op, Some(arrived));
        } else {
            reject_as_overload(ctx, caller);
        }
    }
}
