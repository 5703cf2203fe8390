//! The gateway: tracks each operation from its arrival at this node to its single result.
//!
//! Other modules of this node call `begin`, and name themselves as the operation's `Waiter`. The result
//! appears in `completed`.
//!
//! In each partition, the gateway has one session for ordinary writes, and one for the commit decisions of
//! transactions (`for_decisions`). A *hint* is the leader that a node names when it rejects an attempt. In
//! this file, a *slot* is a place in the table of pending operations.
//!
//! The gateway sends an operation to the leader of its partition, and retries until it has a definite result
//! or the deadline passes. Each write has a sequence number in this node's client session in that partition,
//! so it is applied at most once however many attempts arrive.
//!
//! For example, a write has the sequence number 8, and the gateway believes that A leads its partition:
//!
//! | attempt | what happens | if the deadline passed now |
//! |---|---|---|
//! | 1, to A | A rejects it, and names B as the leader | not applied |
//! | 2, to B | B proposes it, and crashes | unknown |
//! | 3, to C | C rejects it, because the election is not over | still unknown, because of attempt 2 |
//! | 4, to C | C leads, has applied B's entry, and returns the result that it has cached for number 8 | |
//!
//! Invariants:
//! 1. A write is reported as not applied only if every attempt was rejected. If an attempt is unaccounted for
//!    at the deadline, the outcome is unknown.
//! 2. A write keeps its sequence number across leaders. It gets a new one only if every attempt was rejected,
//!    or if its result says that it changed nothing.
//! 3. The gateway acknowledges a sequence number to the session only when all operations up to it have ended.
//!    None of them is ever retried.
//! 4. A large write is sent again only to a leader that a probe has found to lack it.
//!
//! Source: Lee et al. 2015 (RIFL); `docs/design/log.md`, "Client sessions".

mod acks;
mod answers;
mod decisions;
mod follower_reads;
mod handover;
pub(crate) mod limits;
mod opening;
mod operation;
mod pending;
mod queued;
mod sessions;
mod truncated;
mod windows;

use crate::context::{Context, OwnEntry};
use crate::replication::Replicas;
use acks::Acks;
use answers::RecentAnswers;
use core::time::Duration;
use decisions::UnackedDecisions;
use messages::collections::Query;
use messages::compat::Capability;
use messages::message::{AttemptResult, Message, PartitionOp, Rejection, ResultChecksum};
use messages::options::Options;
use messages::previous_scans::FindQuery;
use messages::tx::ReservingRead;
pub(crate) use operation::{GatewayOp, OperationResult, Waiter};
use pending::PendingOperation;
use ring::backoff::Backoff;
use ring::{NodeId, NodeRef, PartitionId, Time};
pub(crate) use sessions::SessionKey;
use sessions::{GatewaySessions, Opener, Opening};
use smallvec::SmallVec;
use std::collections::{BTreeSet, VecDeque};
use store::{CommandResult, SessionSeq};
use windows::Windows;

/// The pause after a rejection.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(100));
/// After this many redirects an operation asks the next member instead. Outdated hints can form a cycle.
const REDIRECTS_MAX: usize = 4;
/// Larger operations get a longer attempt timeout, because an early retry would only slow the transfer.
const LARGE_BYTES: usize = 256 << 10;
/// An overloaded partition is assumed to decide this much, which sets the backoff of a large write.
const OVERLOADED_BYTES_PER_MS: usize = 64 << 10;

/// The pending operations of one node.
#[derive(Debug, Default)]
pub(crate) struct Gateway {
    // The table of operations.
    /// The operations, each in the slot that its id names.
    pending: Vec<Option<PendingOperation>>,
    /// The empty slots of `pending`.
    free: Vec<usize>,
    /// The number of pending operations, and the bytes of their keys and values.
    count: usize,
    bytes: usize,
    /// A counter that is part of each operation id. It is unrelated to `generation_floor`.
    generation: u32,

    // The state for each partition.
    /// The client sessions, and the cached leaders.
    sessions: GatewaySessions,
    /// To save a round trip, the gateway may choose a new session's id itself. Such a *name* has a
    /// generation, and partitions refuse old generations, so that a late duplicate cannot reopen a closed
    /// session. This is the highest generation that any partition has reported as too old.
    generation_floor: u64,
    /// How often this node had refuted a rumour of its own death at the last call of
    /// `doubt_sessions_after_outage`. A *doubted* session may have been closed by its partition, and is
    /// opened again before a transaction relies on it.
    deaths_refuted: u64,
    /// The results that the sessions still cache, and when to acknowledge them.
    acks: Acks,
    /// The partitions that have just shown that they have a quorum.
    answers: RecentAnswers,
    /// The transactions' decisions that have yet to be acknowledged.
    decisions: UnackedDecisions,
    /// Each partition's *window*, which limits the large writes in flight to it, and the queue of those that
    /// do not fit.
    windows: Windows,

    // The timers.
    /// The timeouts of ordinary attempts, each with its operation's id, in ascending order. Those of
    /// completed operations do not wake the node.
    timeouts: VecDeque<(Time, u64)>,
    /// The ends of backoffs, and all other timeouts.
    wakeups: BTreeSet<(Time, u64)>,

    // The outputs, which the node drains.
    /// Reads for the local replica, each with the leader's answer. The node passes them to `follower_read`.
    pub(crate) follower_reads: VecDeque<(u64, ResultChecksum)>,
    /// Results that have yet to be delivered to their waiters.
    pub(crate) completed: VecDeque<(Waiter, OperationResult)>,
}

/// The low bits of an operation id are its slot in `pending`; the next 32 are the counter `generation`.
const SLOT_BITS: u32 = 24;
/// The highest bits count this node's restarts, because a leader may still reply to an operation from before
/// the last one.
const BOOT_BITS_SHIFT: u32 = 56;

impl Gateway {
    /// The number of pending operations.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Bytes of keys and values in the pending operations.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The last known leader of a partition.
    pub(crate) fn cached_leader(&self, partition: PartitionId) -> Option<NodeRef> {
        self.sessions.leader(partition)
    }

    /// Whether any write is pending, apart from the empty ones that only acknowledge results.
    pub(crate) fn has_pending_writes(&self) -> bool {
        let is_change = |pending: &PendingOperation| {
            pending.operation.action().is_some()
                && !matches!(pending.waiter, Waiter::Ack | Waiter::DecisionAck(_))
        };
        self.pending.iter().flatten().any(is_change)
    }

    /// Frees the room that a burst of operations has left. An id names its slot, so the table shrinks only
    /// when it is empty.
    pub(crate) fn shrink(&mut self) {
        if self.count == 0 {
            (self.pending, self.free) = (Vec::new(), Vec::new());
        }
        self.timeouts.shrink_to_fit();
        self.completed.shrink_to_fit();
    }

    fn slot_of(op_id: u64) -> usize {
        usize::try_from(op_id & ((1 << SLOT_BITS) - 1)).expect("a slot has fewer bits than an address")
    }

    fn get(&mut self, op_id: u64) -> Option<&mut PendingOperation> {
        self.pending.get_mut(Gateway::slot_of(op_id))?.as_mut().filter(|pending| pending.id == op_id)
    }

    /// Ends a read whose result is no longer needed, unless it has ended already.
    pub(crate) fn cancel_read(&mut self, ctx: &mut Context, op_id: u64) {
        self.complete(ctx, op_id, OperationResult::Unavailable(Duration::ZERO));
    }

    /// Starts an operation, and returns its id.
    pub(crate) fn begin(
        &mut self,
        ctx: &mut Context,
        waiter: Waiter,
        partition: PartitionId,
        operation: GatewayOp,
    ) -> u64 {
        let timeout = operation_timeout(ctx, &operation);
        let op_id = self.allocate_id(ctx);
        let slot_index = Gateway::slot_of(op_id);
        let size = operation.wire_bytes();
        self.bytes += size;
        let pending = PendingOperation {
            id: op_id,
            waiter,
            partition,
            operation,
            size,
            seq: None,
            attempt: 0,
            early_attempts: 0,
            awaits_opening: false,
            unanswered: SmallVec::new(),
            target: None,
            backoffs: 0,
            is_overloaded: false,
            queued_attempt: 0,
            queue_wait_ms: 0,
            redirects: 0,
            distrusts_hints: false,
            began: ctx.now,
            timeout,
            sent_at: ctx.now,
            wanted_by: None,
            wake_at: ctx.now,
            trace: ctx.trace,
        };
        let replaced = self.pending[slot_index].replace(pending);
        assert!(replaced.is_none(), "a free slot is empty");
        self.count += 1;
        // Large writes queue at the gateway, because the leader would reject those beyond its limit on
        // undecided entries.
        let mut may_send = true;
        if ctx.config.is_large(size) {
            may_send = self.windows.enter(partition, slot_index, size, ctx.config.undecided_bytes_max);
        }
        if may_send {
            self.send_attempt(ctx, op_id);
        } else {
            self.wait_for_window(op_id);
        }
        op_id
    }

    /// Takes an empty slot of `pending`, and returns a new operation id that names it.
    #[inline]
    fn allocate_id(&mut self, ctx: &Context) -> u64 {
        // Slots are reused. The counter keeps a late reply from reaching the next operation in its slot.
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        let slot_index = self.free.pop().unwrap_or_else(|| {
            self.pending.push(None);
            self.pending.len() - 1
        });
        let op_id = ctx.boots.current().boot << BOOT_BITS_SHIFT
            | u64::from(self.generation) << SLOT_BITS
            | ring::to_u64(slot_index);
        assert!(
            slot_index < 1 << SLOT_BITS,
            "admission keeps the pending operations within the bits of a slot"
        );
        op_id
    }

    /// Lets a new large write sleep until `leave_window` wakes it. If its deadline comes first, it ends as
    /// overload.
    fn wait_for_window(&mut self, op_id: u64) {
        let Some(pending) = self.get(op_id) else { return };
        let deadline = pending.deadline();
        pending.is_overloaded = true;
        pending.wake_at = deadline;
        self.wakeups.insert((deadline, op_id));
    }

    /// Takes a large write that has ended out of its partition's window, and wakes the queued writes that now
    /// fit.
    fn leave_window(&mut self, ctx: &Context, partition: PartitionId, slot_index: usize) {
        for next_slot in self.windows.leave(partition, slot_index, ctx.config.undecided_bytes_max) {
            if let Some(next) = &mut self.pending[next_slot] {
                next.wake_at = ctx.now;
                self.wakeups.insert((ctx.now, next.id));
            }
        }
    }

    /// Sends the next attempt, or waits for the client session to open.
    fn send_attempt(&mut self, ctx: &mut Context, op_id: u64) {
        let Some(mut op) = self.partition_op(ctx, op_id) else { return };
        let Some(target) = self.pick_target(ctx, op_id) else { return self.back_off(ctx, op_id) };
        let Some(pending) = self.get(op_id) else { return };
        // A write whose session is not open yet normally travels right behind the entry that opens it, which
        // saves a round trip. `partition_op` marks such an *early* attempt by setting `early_attempts` to the
        // number that it is about to get.
        let is_early = pending.early_attempts > pending.attempt && !pending.awaits_opening;
        if is_early && is_any_silent(ctx, target, pending.partition) {
            // The partition may have no quorum, and a write that was sent there would end with an unknown
            // outcome. As long as only the opening was sent, the write is certainly not applied. With the
            // flag set, the second call sends nothing, and queues the write until its session is open.
            pending.awaits_opening = true;
            return self.send_attempt(ctx, op_id);
        }
        // The repetition of a large write becomes a probe, unless the target has just asked for the write
        // (invariant 4).
        let is_probe = pending.replace_with_probe(ctx, target.id, &mut op);
        // A probe is small, so it does not add to the backlog that would hold back the write itself.
        if !is_probe && ctx.is_link_overloaded(target.id, pending.size) {
            pending.is_overloaded = true;
            return self.back_off(ctx, op_id);
        }
        pending.attempt += 1;
        pending.unanswered.push(pending.attempt);
        pending.target = Some(target);
        pending.sent_at = ctx.now;
        pending.wake_at = (ctx.now + pending.attempt_timeout(ctx)).min(pending.deadline());
        let PendingOperation { partition, attempt, wake_at, trace, .. } = *pending;
        // The count rises whenever this node votes for a successor of `target`. If it is unchanged, the
        // leader knows that this node still follows it, which can save a read the round trip that confirms
        // the leadership.
        let promise_count = ctx.process.promise_count(target.id);
        let waits_for_locks = waits_for_locks(&pending.operation);
        self.set_attempt_timer(ctx, op_id, wake_at);
        ctx.send_traced(
            trace,
            target,
            Message::Attempt { partition, operation: op_id, attempt, waits_for_locks, promise_count, op },
        );
    }

    /// Sets the timer at which an attempt counts as unanswered.
    #[inline]
    fn set_attempt_timer(&mut self, ctx: &Context, op_id: u64, wake_at: Time) {
        // `timeouts` is the better place, because `complete` removes the timers of ended operations from it.
        // But it must stay in order, so one distant timeout at its end, such as a long poll's, would force
        // all ordinary ones into `wakeups`.
        let is_ordinary = wake_at <= ctx.now + ctx.config.attempt_timeout;
        if is_ordinary && self.timeouts.back().is_none_or(|(latest, _)| *latest <= wake_at) {
            self.timeouts.push_back((wake_at, op_id));
        } else {
            self.wakeups.insert((wake_at, op_id));
        }
    }

    /// Builds what the next attempt of an operation carries, and gives a write its sequence number. Returns
    /// `None` if the operation has ended, or now waits for its session or for acknowledgements.
    #[inline]
    fn partition_op(&mut self, ctx: &mut Context, op_id: u64) -> Option<PartitionOp> {
        let pending = self.get(op_id)?;
        let session = SessionKey {
            partition: pending.partition,
            for_decisions: matches!(pending.operation, GatewayOp::ExecuteWithSeq(..)),
        };
        let needs_seq = pending.seq.is_none();
        Some(match &pending.operation {
            GatewayOp::TxRead { key, value_bytes_max, turn: Some(turn), .. } => {
                let value_bytes_max = ring::to_u64(*value_bytes_max);
                PartitionOp::Reserve(ReservingRead { key: key.clone(), value_bytes_max, turn: *turn })
            }
            GatewayOp::TxRead { key, value_bytes_max, .. } => {
                PartitionOp::TxReadUpTo(key.clone(), ring::to_u64(*value_bytes_max))
            }
            GatewayOp::Read(key) => PartitionOp::Read(key.clone()),
            GatewayOp::TxStatus(tx) => PartitionOp::TxStatus(*tx),
            GatewayOp::CommitStatus(id) => PartitionOp::CommitStatus(*id),
            GatewayOp::Point(read) => PartitionOp::Point(read.clone()),
            GatewayOp::Query(collection, query) => PartitionOp::Query(collection.clone(), query.clone()),
            GatewayOp::Keys(query) => PartitionOp::Keys(query.clone()),
            // While the ring may have nodes of release 0.9, a scan travels in that release's form if it has
            // one.
            GatewayOp::Find(scan) => match FindQuery::of(scan) {
                Some(query) if !ctx.ring_has(Capability::Scan) => PartitionOp::Find(Box::new(query)),
                Some(_) | None => PartitionOp::Scan(Options(()), scan.clone()),
            },
            GatewayOp::History(op) => PartitionOp::History(op.clone()),
            GatewayOp::FollowerRead(collection, query) => {
                PartitionOp::QueryOrChecksum(collection.clone(), query.clone())
            }
            GatewayOp::FollowerKeyRead(key) => PartitionOp::ReadOrChecksum(key.clone()),
            GatewayOp::FinishTx { tx, places: Some(places), .. } => {
                PartitionOp::FinishPlaced(Options(()), *tx, places.clone())
            }
            GatewayOp::FinishTx { tx, commits, .. } => PartitionOp::FinishTx(*tx, *commits),
            GatewayOp::Backup(_, op) => PartitionOp::Backup(op.clone()),
            GatewayOp::OpenSession(opening) => {
                let opening = *opening;
                // By this record, `on_local_result` finds the operation to which a log entry belongs.
                if let Waiter::Session(opened) = pending.waiter {
                    self.sessions.get(opened).opened_by = Some(Opener { nonce: opening.nonce(), op_id });
                }
                match opening {
                    Opening::Numbered(nonce) => PartitionOp::OpenSession(nonce),
                    Opening::Named(name) => PartitionOp::OpenNamedSession(name),
                }
            }
            GatewayOp::Execute(action) => {
                let action = action.clone();
                // A new write waits while the session caches too many unacknowledged results.
                // A write that has its number must go on, since the acknowledgements may be waiting for it.
                if needs_seq && self.is_held_back(ctx, session.partition) {
                    self.back_off(ctx, op_id);
                    return None;
                }
                PartitionOp::Execute(self.seq_for_attempt(ctx, session, op_id)?, action)
            }
            GatewayOp::ExecuteWithSeq(seq, action) => {
                // A commit decision, whose sequence number was reserved earlier as its transaction's id.
                let (seq, action) = (*seq, action.clone());
                let session = self.sessions.find(session, seq.session);
                session.assign(seq, op_id);
                let acked_up_to = session.acked_up_to(seq.session);
                PartitionOp::Execute(SessionSeq { acked_up_to, ..seq }, action)
            }
        })
    }

    /// The node for the next attempt. A retry goes to the cached leader if that is live. Otherwise retries
    /// take the target members in turn, since each of them should know the leader.
    fn pick_target(&mut self, ctx: &mut Context, op_id: u64) -> Option<NodeRef> {
        let pending = self.get(op_id)?;
        if let GatewayOp::Backup(Some(node), _) = pending.operation {
            return Some(node);
        }
        let PendingOperation { partition, target: last_target, redirects, began, .. } = *pending;
        let distrusts_hints = core::mem::take(&mut pending.distrusts_hints);
        let cached = if distrusts_hints { None } else { self.sessions.leader(partition) };
        let Some(last_target) = last_target else { return first_target(ctx, partition, cached) };
        if cached.is_some_and(|leader| ctx.member(leader.id).is_live()) {
            return cached;
        }
        // The hints have led nowhere, or the operation is older than an attempt may take. The member table
        // may then be wrong about the target members, so `nodes_to_ask` looks for a further node.
        let is_struggling = distrusts_hints || ctx.now.since(began) >= ctx.config.attempt_timeout;
        let mut candidates = ctx.nodes_to_ask(partition, is_struggling);
        if !is_struggling {
            // The leader is most likely one of the members that are best suited to lead (the lowest
            // `leader_key`).
            let best = candidates.iter().map(|node| ctx.member(node.id).leader_key()).min();
            candidates.retain(|node| Some(ctx.member(node.id).leader_key()) == best);
        }
        let next = if distrusts_hints {
            // `on_rejected` sets the flag after every `REDIRECTS_MAX` redirects, and each time the next
            // candidate is asked.
            redirects / REDIRECTS_MAX
        } else {
            candidates.iter().position(|node| node.id == last_target.id).map_or(0, |last| last + 1)
        };
        candidates.get(next % candidates.len().max(1)).copied()
    }

    /// Schedules the next attempt after a pause, which grows with each backoff.
    fn back_off(&mut self, ctx: &mut Context, op_id: u64) {
        let Some(pending) = self.get(op_id) else { return };
        // After an overload, the pause is at least the time that the partition needs to decide a write of
        // this size.
        let resend_ms =
            if pending.is_overloaded { ring::to_u64(pending.size / OVERLOADED_BYTES_PER_MS) } else { 0 };
        let backoff = BACKOFF.delay(pending.backoffs).max(Duration::from_millis(resend_ms));
        pending.backoffs += 1;
        let at = ctx.now + ctx.jitter(backoff);
        if let Some(pending) = self.get(op_id) {
            pending.wake_at = at;
            self.wakeups.insert((at, op_id));
        }
    }

    /// Handles the reply to an attempt, from the leader or from a node that was assumed to be the leader.
    pub(crate) fn on_attempt_reply(
        &mut self,
        ctx: &mut Context,
        from: NodeRef,
        op_id: u64,
        attempt: u32,
        result: AttemptResult,
    ) {
        let Some(pending) = self.get(op_id) else { return };
        let partition = pending.partition;
        match result {
            // A transaction's read may *reserve* its key against younger transactions. For such a read,
            // `Locked` is no refusal. It says that the leader has queued the read, and will answer it when
            // the older transactions are done.
            AttemptResult::Rejected(Rejection::Locked) if pending.operation.reserves() => {
                self.sessions.set_leader(partition, Some(from));
                self.on_queued(ctx, from.id, op_id, attempt);
            }
            AttemptResult::Rejected(rejection) => {
                // If a later attempt has been sent, its reply or its timeout decides what follows.
                let is_first_reply = pending.mark_rejected(attempt);
                if is_first_reply && attempt == pending.attempt {
                    self.on_rejected(ctx, from, op_id, rejection);
                }
            }
            // The next leader may still decide the entry, so the attempt stays unanswered.
            AttemptResult::LeadershipLost => {
                if attempt == pending.attempt {
                    self.sessions.set_leader(partition, None);
                    self.back_off(ctx, op_id);
                }
            }
            // The entry was decided, but its session was not open, so it has changed nothing.
            AttemptResult::Applied(CommandResult::Closed) => self.on_session_closed(ctx, op_id, attempt),
            // Only a gateway of release 0.9 asks for this answer.
            AttemptResult::ReadIndex(_) => {}
            // The leader has sent a checksum of a read's result, and the local replica is to supply the
            // result.
            AttemptResult::Checksum(leader) => {
                self.sessions.set_leader(partition, Some(from));
                self.follower_reads.push_back((op_id, leader));
            }
            AttemptResult::Applied(answer) => {
                self.sessions.set_leader(partition, Some(from));
                // This completes the operation, unless the result was truncated and the write can safely run
                // again.
                self.on_applied(ctx, op_id, answer);
            }
            AttemptResult::Read { .. }
            | AttemptResult::TxRead { .. }
            | AttemptResult::ValueOmitted { .. }
            | AttemptResult::Point(_)
            | AttemptResult::TxStatus(_)
            | AttemptResult::CommittedAt(..)
            | AttemptResult::Queried(_)
            | AttemptResult::Keys(_)
            | AttemptResult::Found(_)
            | AttemptResult::Scanned(..)
            | AttemptResult::History(_)
            | AttemptResult::Backup(_) => {
                // A backup's step may be addressed to a node that no longer leads.
                if !matches!(pending.operation, GatewayOp::Backup(Some(_), _)) {
                    self.sessions.set_leader(partition, Some(from));
                }
                self.complete(ctx, op_id, OperationResult::Answered(result));
            }
        }
    }

    /// Handles the rejection of an operation's latest attempt.
    fn on_rejected(&mut self, ctx: &mut Context, from: NodeRef, op_id: u64, rejection: Rejection) {
        let Some(pending) = self.get(op_id) else { return };
        let partition = pending.partition;
        pending.is_overloaded = rejection == Rejection::Overloaded;
        match rejection {
            Rejection::NotLeader(hint) => {
                // A hint is useless if it names the node that has just refused, or one that has not joined
                // the ring.
                let hint = hint.filter(|leader| leader.id != from.id && ctx.member(leader.id).has_joined());
                pending.redirects += usize::from(hint.is_some());
                pending.distrusts_hints = hint.is_some() && pending.redirects.is_multiple_of(REDIRECTS_MAX);
                let is_followed = hint.is_some() && !pending.distrusts_hints;
                let is_new = hint != self.sessions.leader(partition);
                self.sessions.set_leader(partition, hint);
                // Only a new hint is worth an immediate attempt. Otherwise an operation would go back
                // and forth at the speed of the network for as long as an election lasts.
                if is_new && is_followed {
                    self.send_attempt(ctx, op_id);
                } else {
                    self.back_off(ctx, op_id);
                }
            }
            // The leader has answered a probe, and lacks the write. The next attempt carries the write itself
            // (invariant 4).
            Rejection::NotReceived => {
                pending.wanted_by = Some(from.id);
                self.sessions.set_leader(partition, Some(from));
                self.send_attempt(ctx, op_id);
            }
            Rejection::Busy | Rejection::Overloaded => self.back_off(ctx, op_id),
            Rejection::Full | Rejection::Locked | Rejection::QuotaExceeded => {
                // This node counts the refusals for lack of memory. If it is the leader, it has counted this
                // one already.
                if rejection == Rejection::Full && from.id != ctx.me.id {
                    ctx.memory.record_refusal(ctx.now);
                }
                // Invariant 1: an unanswered attempt may have been applied, so a refusal is not yet final.
                if pending.unanswered.is_empty() {
                    self.complete(ctx, op_id, OperationResult::Rejected(rejection));
                } else {
                    self.back_off(ctx, op_id);
                }
            }
        }
    }

    /// Handles an attempt that has changed nothing, because its session was not open.
    fn on_session_closed(&mut self, ctx: &mut Context, op_id: u64, attempt: u32) {
        let Some(pending) = self.get(op_id) else { return };
        let is_first_reply = pending.mark_rejected(attempt);
        if !is_first_reply {
            return;
        }
        // The attempt may only have overtaken the opening of its session. It then keeps its sequence number.
        let was_early = self.retry_if_early(ctx, op_id, attempt);
        if was_early {
            return;
        }
        let Some(pending) = self.get(op_id) else { return };
        let partition = pending.partition;
        let may_be_applied = !pending.unanswered.is_empty();
        let waited = ctx.now.since(pending.began);
        let (for_decisions, seq) = if let GatewayOp::ExecuteWithSeq(seq, _) = &pending.operation {
            (true, Some(*seq))
        } else {
            (false, pending.seq.take())
        };
        if let Some(seq) = seq {
            self.sessions.on_closed(SessionKey { partition, for_decisions }, seq.session);
        }
        if may_be_applied {
            // Another attempt may have been applied, and its cached result has gone with the session.
            self.complete(ctx, op_id, OperationResult::Unknown(waited));
        } else if for_decisions {
            // The sequence number is the transaction's id, which its locks name. It cannot be replaced.
            let closed = AttemptResult::Applied(CommandResult::Closed);
            self.complete(ctx, op_id, OperationResult::Answered(closed));
        } else {
            // The write was not applied in the closed session, so it can be retried in a new one.
            self.send_attempt(ctx, op_id);
        }
    }

    /// Completes an operation that a local follower replica has applied. The leader may send no reply for it.
    pub(crate) fn on_local_result(
        &mut self,
        ctx: &mut Context,
        partition: PartitionId,
        entry: OwnEntry,
        answer: CommandResult,
    ) {
        // The entry can belong to either of this gateway's two sessions in the partition.
        let op_id = [false, true].into_iter().find_map(|for_decisions| {
            let session = SessionKey { partition, for_decisions };
            match entry {
                OwnEntry::Execute(seq) => self.sessions.find(session, seq.session).operation(seq),
                OwnEntry::OpenSession { nonce, .. } => {
                    let opener = self.sessions.get(session).opened_by?;
                    (opener.nonce == nonce).then_some(opener.op_id)
                }
            }
        });
        let Some(op_id) = op_id else { return };
        if let OwnEntry::OpenSession { leader: Some(leader), .. } = entry {
            self.sessions.set_leader(partition, Some(leader));
        }
        self.on_applied(ctx, op_id, answer);
    }

    /// Ends an operation with this result, unless it has ended already.
    fn complete(&mut self, ctx: &mut Context, op_id: u64, result: OperationResult) {
        let slot_index = Gateway::slot_of(op_id);
        if !self.is_pending(op_id) {
            return;
        }
        let Some(pending) = self.pending[slot_index].take() else { return };
        self.free.push(slot_index);
        self.count -= 1;
        self.bytes -= pending.size;
        if ctx.config.is_large(pending.size) {
            self.leave_window(ctx, pending.partition, slot_index);
        }
        #[cfg(feature = "test-hooks")]
        if !ctx.config.caches_leaders {
            self.sessions.set_leader(pending.partition, None);
        }
        // Notes whether the result shows that the partition has a quorum.
        self.answers.on_end(ctx, pending.partition, &result);
        self.end_in_session(ctx, &pending, &result);
        // Otherwise the timeout of an operation that has ended would wake the node.
        while self.timeouts.front().is_some_and(|(_, timed_id)| !self.is_pending(*timed_id)) {
            self.timeouts.pop_front();
        }
        if let (Waiter::Session(session), GatewayOp::OpenSession(opening)) =
            (pending.waiter, &pending.operation)
        {
            self.on_opening_done(ctx, session, *opening, &result);
        } else {
            self.completed.push_back((pending.waiter, result));
        }
    }

    /// Updates a partition's sessions, and the results that they cache, for an operation that has ended.
    fn end_in_session(&mut self, ctx: &Context, ended: &PendingOperation, result: &OperationResult) {
        let mut is_session_open = false;
        if let Some(seq) = ended.seq {
            let session = self.sessions.get(SessionKey::ordinary(ended.partition));
            is_session_open = session.is_open_as(seq.session);
            // Acknowledge even an unknown outcome. The session then rejects a late attempt, which is safe.
            session.complete(seq.session, seq.seq);
        }
        // Only the results `Unavailable` and `Unknown` carry the time that was spent waiting.
        let has_timed_out = !result.waited().is_zero();
        if has_timed_out && matches!(ended.waiter, Waiter::Coordinator(..)) {
            // A transaction's operation has timed out, so the partition may be unavailable. Later
            // transactions have to open a doubted session again before they take any lock. They thus wait for
            // this partition without blocking keys in healthy ones.
            self.sessions.get(SessionKey::ordinary(ended.partition)).doubt();
            self.sessions.get(SessionKey::decisions(ended.partition)).doubt();
        }
        if ended.seq.is_some() || ended.waiter == Waiter::Ack {
            self.acks.on_end(ctx.now, ended, result, is_session_open);
        }
    }

    /// Whether an operation awaits the reply of a live node, as opposed to the end of a backoff or an
    /// election.
    pub(crate) fn is_under_way(&mut self, ctx: &Context, op_id: u64) -> bool {
        self.get(op_id).is_some_and(|pending| {
            pending.awaits_reply() && pending.target.is_some_and(|target| ctx.member(target.id).is_live())
        })
    }

    /// Whether an operation has no result yet.
    pub(crate) fn is_pending(&self, op_id: u64) -> bool {
        matches!(self.pending.get(Gateway::slot_of(op_id)), Some(Some(pending)) if pending.id == op_id)
    }

    /// Ends all operations and drops all sessions and cached leaders, because this node has changed rings.
    pub(crate) fn forget_ring(&mut self, ctx: &mut Context) {
        (self.sessions, self.acks, self.answers, self.decisions) = Default::default();
        self.end_now(ctx, self.pending.iter().flatten().map(|pending| pending.id).collect());
    }

    /// Ends the commits that only a client's commit id protects from being applied twice, so that no further
    /// attempt of them is sent. Partitions forget those ids, so such a commit must not arrive late.
    pub(crate) fn end_commits_with_ids(&mut self, ctx: &mut Context) {
        let commits = self.pending.iter().flatten().filter(|pending| pending.operation.is_commit_with_id());
        self.end_now(ctx, commits.map(|pending| pending.id).collect());
    }

    /// Ends operations as if their deadlines had passed.
    fn end_now(&mut self, ctx: &mut Context, op_ids: Vec<u64>) {
        for op_id in op_ids {
            let Some(pending) = self.get(op_id) else { continue };
            let result = pending.timeout_result(ctx, ctx.now.since(pending.began));
            self.complete(ctx, op_id, result);
        }
    }

    /// Marks all sessions for a check before their next use, if others may have considered this node dead.
    /// The signs are that it has refuted its death, or that a member has returned from a long absence, since
    /// this node may have been the absent one.
    ///
    /// Leaders close the sessions of a node that they consider dead for long. A write in a closed session has
    /// an unknown outcome if one of its attempts gets no reply, and the check avoids that.
    pub(crate) fn doubt_sessions_after_outage(&mut self, ctx: &Context, has_member_returned: bool) {
        let refuted = ctx.members.deaths_refuted();
        let has_refuted_death = self.deaths_refuted != refuted;
        self.deaths_refuted = refuted;
        if has_refuted_death || has_member_returned {
            self.sessions.doubt_all();
        }
    }

    /// Takes the leader that the local replica has begun to follow, which saves the next operation a
    /// redirect.
    #[cfg_attr(not(feature = "test-hooks"), expect(unused_variables, reason = "only the hook reads `ctx`"))]
    pub(crate) fn on_partition_changed(&mut self, ctx: &Context, replicas: &Replicas, id: PartitionId) {
        #[cfg(feature = "test-hooks")]
        if !ctx.config.caches_leaders {
            return;
        }
        if let Some(leader) = replicas.get(id).and_then(|replica| replica.log.leader()) {
            self.sessions.set_leader(id, Some(leader));
        }
    }

    /// Schedules a retry of the attempts that were sent to a node which is now suspected or gone.
    pub(crate) fn on_node_lost(&mut self, ctx: &mut Context, node: NodeId) {
        self.sessions.forget_leader(node);
        let op_ids: Vec<u64> = self
            .pending
            .iter()
            .flatten()
            .filter(|pending| {
                pending.target.is_some_and(|target| target.id == node) && pending.awaits_reply()
            })
            .map(|pending| pending.id)
            .collect();
        for op_id in op_ids {
            self.back_off(ctx, op_id);
        }
    }

    /// Retries operations whose timeout or backoff has elapsed, and fails those that are past their deadline.
    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context) {
        self.send_acks(ctx);
        self.acknowledge_decisions(ctx);
        let now = ctx.now;
        let mut due: Vec<u64> = Vec::new();
        while let Some((_, op_id)) = self.timeouts.pop_front_if(|(at, _)| *at <= now) {
            due.push(op_id);
        }
        while self.wakeups.first().is_some_and(|(at, _)| *at <= now) {
            due.extend(self.wakeups.pop_first().map(|(_, op_id)| op_id));
        }
        for op_id in due {
            self.on_timer(ctx, op_id);
        }
    }

    /// Handles a timer of an operation: its deadline, the timeout of its attempt, or the end of its backoff.
    fn on_timer(&mut self, ctx: &mut Context, op_id: u64) {
        let now = ctx.now;
        let Some(pending) = self.get(op_id) else { return };
        let waited = now.since(pending.began);
        if waited >= pending.timeout {
            let result = pending.timeout_result(ctx, waited);
            return self.complete(ctx, op_id, result);
        }
        // Timers are never cancelled. Those before `wake_at` are outdated.
        if now < pending.wake_at {
            return;
        }
        // An attempt that the leader has reported as queued is not silent, so it is only repeated.
        if pending.awaits_reply() && pending.queued_attempt != pending.attempt {
            // The attempt gets more time if the link has a long round trip, or has not sent it yet.
            if let Some(at) = pending.extended_timeout(ctx) {
                pending.wake_at = at;
                self.wakeups.insert((at, op_id));
                return;
            }
            // The target of the last attempt has not responded, so the failure detector is asked to check it.
            let partition = pending.partition;
            if let Some(target) = pending.target {
                ctx.members.probe(now, target.id);
            }
            self.sessions.set_leader(partition, None);
        }
        self.send_attempt(ctx, op_id);
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        let timeout = self.timeouts.front().map(|(at, _)| *at);
        let wakeup = self.wakeups.first().map(|(at, _)| *at);
        timeout.into_iter().chain(wakeup).chain(self.acks.due).chain(self.decisions.due).min()
    }
}

/// The time that a new operation has for all its attempts together.
#[inline]
fn operation_timeout(ctx: &Context, operation: &GatewayOp) -> Duration {
    // A query of a collection may be a long poll, unless it is a transaction.
    let may_poll = matches!(operation, GatewayOp::Query(_, query) if !matches!(query, Query::Txn(_)));
    let poll_timeout = if may_poll { ctx.config.watch_poll_timeout } else { Duration::ZERO };
    // `ctx.waited` is the part of its deadline that the request has spent before it got here.
    ctx.config.operation_deadline.saturating_sub(ctx.waited) + poll_timeout
}

/// The node for an operation's first attempt: normally the cached leader, or else the target member that is
/// best suited to lead.
#[inline]
fn first_target(ctx: &mut Context, partition: PartitionId, mut cached: Option<NodeRef>) -> Option<NodeRef> {
    // A node is *outranked* if some member is better suited to lead, which means that it has a lower
    // `leader_key`.
    if let Some(leader) = cached {
        let condition = ctx.member(leader.id);
        if !condition.is_live() {
            cached = None;
        } else if leader.id == ctx.me.id || condition.outranked.is_none() {
            return cached;
        }
    }
    // An outranked leader has probably handed over, and would be slow to say so. It is asked only if no
    // target member is better.
    let is_struggling = false;
    let candidates = ctx.nodes_to_ask(partition, is_struggling);
    let best = ctx.presumed_leader(partition, &candidates);
    cached.into_iter().chain(best).min_by_key(|node| ctx.member(node.id).leader_key())
}

/// Whether the target of an attempt, or any target member of its partition, does not respond.
fn is_any_silent(ctx: &Context, target: NodeRef, partition: PartitionId) -> bool {
    let is_silent = |n: &NodeRef| !ctx.member(n.id).is_responsive();
    is_silent(&target) || ctx.target_members(partition).iter().any(is_silent)
}

/// Whether the leader should let an operation wait for the transactions that have locked its keys. If not, a
/// read may get the old value, and the end of a transaction may be deferred.
#[inline]
fn waits_for_locks(operation: &GatewayOp) -> bool {
    !matches!(
        operation,
        GatewayOp::Read(_)
            | GatewayOp::FollowerKeyRead(_)
            | GatewayOp::TxRead { waits_for_locks: false, .. }
            | GatewayOp::FinishTx { is_deferrable: true, .. }
    )
}
