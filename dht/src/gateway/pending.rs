//! The gateway's state of an operation that has no result yet: what its next attempt carries, and how long
//! that may take.
//!
//! The gateway repeats attempts until it has a result or the deadline passes.
//!
//! A session has to be *opened* by a request of its own. To save a round trip, an *early* attempt is sent
//! right behind that request, without waiting for its reply (see `opening`).
//!
//! A probe saves sending a large write again. For example, attempt 1 carries a write of 1 MiB, and is not
//! answered. Attempt 2 is a probe. If the leader lacks the write, it asks for it, and attempt 3 carries it
//! again.

use super::{GatewayOp, LARGE_BYTES, OperationResult, Waiter};
use crate::context::Context;
use crate::context::timing::Timing;
use core::time::Duration;
use messages::collections::Query;
use messages::link::{Class, Lane, PAYLOAD_BYTES_MIN};
use messages::message::{PartitionOp, Rejection, WriteProbe};
use messages::trace::Trace;
use ring::{NodeId, NodeRef, PartitionId, Time};
use smallvec::SmallVec;
use store::SessionSeq;

/// The minimum throughput assumed for large operations.
const BYTES_PER_MS: usize = 4 << 10;
/// The steps of a restore get this many times the timeout. A restore saturates the ring, and each retry would
/// put its entries into the log again.
const RESTORE_TIMEOUT_FACTOR: u32 = 4;
/// Writes are probed from this fraction of the size that `Config::is_large` calls large: from a sixteenth,
/// which is 16 KiB by default.
const PROBE_SIZE_DIVISOR: usize = 16;

#[derive(Debug)]
pub(super) struct PendingOperation {
    // The operation.
    pub(super) id: u64,
    /// The client or component that gets the result.
    pub(super) waiter: Waiter,
    pub(super) partition: PartitionId,
    pub(super) operation: GatewayOp,
    /// Bytes of keys and values in the operation.
    pub(super) size: usize,
    /// A write's number in its client session, by which it is applied at most once.
    pub(super) seq: Option<SessionSeq>,

    // Its attempts, and what their replies have said.
    /// The number of the latest attempt, or 0 before the first.
    pub(super) attempt: u32,
    /// The attempts up to this number were early, or 0 if none was.
    pub(super) early_attempts: u32,
    /// Whether the next attempt must not be early. That is so after an early one has arrived before its
    /// session was open, or if a member is silent: the partition may then lack a quorum, and a write that was
    /// sent would have an unknown outcome.
    pub(super) awaits_opening: bool,
    /// Attempts that were sent and not rejected. A list instead of a count, because replies can be
    /// duplicated.
    pub(super) unanswered: SmallVec<u32, 2>,
    /// The node to which the latest attempt went.
    pub(super) target: Option<NodeRef>,
    /// How often it has paused before another attempt.
    pub(super) backoffs: u32,
    /// Whether it last had to wait because its partition was overloaded.
    pub(super) is_overloaded: bool,
    /// The last attempt that a leader has reported as queued behind other transactions that want the same
    /// keys, or 0.
    pub(super) queued_attempt: u32,
    /// How long the client lets a read wait in that queue (see `queued`).
    pub(super) queue_wait_ms: u32,
    /// How often a node has named another as the leader.
    pub(super) redirects: usize,
    /// Whether the next attempt ignores the cached leader, because there have been too many redirects.
    pub(super) distrusts_hints: bool,

    // Its timing.
    pub(super) began: Time,
    /// The time for all attempts together.
    pub(super) timeout: Duration,
    /// When the last attempt was sent, or was last seen in the send queue.
    pub(super) sent_at: Time,
    /// The leader that has answered a probe by asking for the write itself.
    pub(super) wanted_by: Option<NodeId>,
    /// When the gateway next looks at it, to send an attempt or to give up.
    pub(super) wake_at: Time,
    pub(super) trace: Option<Trace>,
}

impl PendingOperation {
    pub(super) fn deadline(&self) -> Time {
        self.began + self.timeout
    }

    /// Whether its latest attempt is unanswered.
    pub(super) fn awaits_reply(&self) -> bool {
        self.unanswered.contains(&self.attempt)
    }

    /// Records that an attempt has had no effect. Returns false if that was known, so that the reply is a
    /// duplicate.
    pub(super) fn mark_rejected(&mut self, attempt: u32) -> bool {
        let Some(position) = self.unanswered.iter().position(|sent| *sent == attempt) else { return false };
        self.unanswered.swap_remove(position);
        true
    }

    /// The result if the gateway stops waiting now. `Rejected` and `Unavailable` both promise that nothing
    /// was applied: the first blames locks or load, and the second a missing leader or quorum. `Unknown`
    /// means that a write may have been applied.
    pub(super) fn timeout_result(&self, ctx: &Context, waited: Duration) -> OperationResult {
        // A read that was queued has not got its turn in time.
        if self.queued_attempt > 0 {
            return OperationResult::Rejected(Rejection::Locked);
        }
        let is_reading = matches!(
            self.operation,
            GatewayOp::Read(_)
                | GatewayOp::TxRead { .. }
                | GatewayOp::TxStatus(_)
                | GatewayOp::CommitStatus(_)
                | GatewayOp::Query(..)
                | GatewayOp::Keys(_)
                | GatewayOp::Find(_)
                | GatewayOp::History(_)
                | GatewayOp::FollowerRead(..)
                | GatewayOp::FollowerKeyRead(_)
                | GatewayOp::Backup(..)
        );
        // A large reply is still arriving from one of the partition's nodes, and this operation's reply may
        // be behind it.
        let waits_behind_replies =
            || ctx.target_members(self.partition).iter().any(|member| ctx.links.is_reply_arriving(member.id));
        // Overload is the cause only if no attempt is unanswered, since such an attempt may yet be applied.
        // The exception is a read-only transaction, which can compare a large range. While the leader works
        // on the first attempt, it refuses the repetitions as overload.
        let is_comparing = matches!(self.operation, GatewayOp::Query(_, Query::Txn(_)));
        let was_refused_as_overload = self.is_overloaded && (self.unanswered.is_empty() || is_comparing);
        // A ring that is only slow must not be reported as one without a quorum.
        if was_refused_as_overload || (is_reading && waits_behind_replies()) {
            OperationResult::Rejected(Rejection::Overloaded)
        } else if self.unanswered.is_empty() || is_reading {
            // Nothing was applied: every attempt was rejected, or the operation only reads.
            OperationResult::Unavailable(waited)
        } else {
            OperationResult::Unknown(waited)
        }
    }

    /// Whether the operation is so large that a probe is cheaper than sending it again.
    fn is_worth_probing(&self, ctx: &Context) -> bool {
        ctx.config.is_large(self.size * PROBE_SIZE_DIVISOR)
    }

    /// Replaces the repetition of a large write with a probe, unless the target has just asked for it.
    /// Returns whether it did.
    #[inline]
    pub(super) fn replace_with_probe(&mut self, ctx: &Context, target: NodeId, op: &mut PartitionOp) -> bool {
        // Only a write is probed, and never in place of its first attempt.
        let PartitionOp::Execute(seq, _) = *op else { return false };
        if self.attempt == 0 {
            return false;
        }
        // A leader's request for the write holds for one attempt. If that attempt is lost too, the next one
        // is a probe again.
        let wanted_by = self.wanted_by.take();
        let probes = wanted_by != Some(target) && target != ctx.me.id && self.is_worth_probing(ctx);
        if probes {
            *op = PartitionOp::Probe(WriteProbe { seq, size_bytes: ring::to_u64(self.size) });
        }
        probes
    }

    /// How long an attempt may take on a fast link.
    #[inline]
    pub(super) fn attempt_timeout(&self, ctx: &Context) -> Duration {
        let mut timeout = ctx.config.attempt_timeout;
        // This is a watch's long poll, which the leader holds until there is a change.
        if matches!(self.operation, GatewayOp::Query(_, Query::Changes { .. })) {
            timeout += ctx.config.watch_poll_timeout;
        }
        if self.size > LARGE_BYTES {
            timeout += Duration::from_millis(ring::to_u64(self.size / BYTES_PER_MS));
        }
        if self.operation.action().is_some_and(|a| a.restores_partition() || a.admin_step().is_some()) {
            timeout *= RESTORE_TIMEOUT_FACTOR;
        }
        timeout
    }

    /// Called when an attempt's timer fires. Returns a later time until which to wait for the reply, if the
    /// link has a long round trip or has not sent the attempt yet. `None` means that there is no reason to
    /// wait.
    pub(super) fn extended_timeout(&mut self, ctx: &Context) -> Option<Time> {
        let target = self.target.filter(|target| ctx.member(target.id).is_live())?.id;
        let timeout = self.attempt_timeout(ctx);
        if ctx.now < self.sent_at + timeout {
            // The attempt's timeout has not passed, so the operation was woken early because its target has
            // lost the leadership. Waiting longer is of no use.
            return None;
        }
        if self.may_be_in_send_queue(ctx, target) {
            // A repetition would only wait behind the attempt, so the timeout starts again.
            self.sent_at = ctx.now;
        }
        // `Timing::Attempt` is three round trips to the target. `timeout` includes the time for a fast link,
        // so only the rest is added.
        let extra = ctx.timeout(Timing::Attempt(target)).saturating_sub(ctx.config.attempt_timeout);
        let overdue_at = (self.sent_at + timeout + extra).min(self.deadline());
        (overdue_at > ctx.now).then_some(overdue_at)
    }

    fn may_be_in_send_queue(&self, ctx: &Context, target: NodeId) -> bool {
        // There are three cases by size. From the size that is probed, the transport reports whether it is
        // still sending an attempt for this partition. From `PAYLOAD_BYTES_MIN`, a full queue is taken as a
        // sign. Anything smaller is cheap enough to repeat anyway.
        if self.is_worth_probing(ctx) && ctx.links.is_sending(target, Lane::Attempts(self.partition)) {
            return true;
        }
        self.size >= PAYLOAD_BYTES_MIN && !ctx.links.has_room(target, Class::Small)
    }
}
