//! Holds clients' writes during a handover: a planned change of a partition's members or leader, which takes
//! one or two round trips. Joining a shared log and being released from it count as handovers too.
//!
//! To *hold* an attempt is to keep it unanswered in memory, which has nothing to do with a cut's hold. A
//! leader's log is *sealed* once it has proposed the next membership, a join or a release, and takes no
//! further entry.
//!
//! Without this, the node would reject the attempt, and the gateway would ask the other members in turn. Over
//! long links that takes far longer than the change.
//!
//! For example, a leader has sealed its log, and a write arrives. The leader holds the write. When the next
//! membership is in force, it proposes the write, or names the new leader to the gateway. If the change is
//! overdue, it handles the write anyway.
//!
//! Invariant: a held attempt has had no effect. It is handled as if it had just arrived, when the change ends
//! or is overdue.

use super::{PartitionNotice, Replicas};
use crate::context::Context;
use crate::context::timing::NEGLIGIBLE;
use crate::partition::{AttemptCaller, Partition};
use core::time::Duration;
use messages::link::SMALL_BYTES_MAX;
use messages::message::{AttemptResult, PartitionOp, Rejection};
use paxos::Ballot;
use ring::{NodeRef, PartitionId, Time};
use std::collections::BTreeMap;

/// A change is overdue after this many round trips to the farthest member.
const ROUND_TRIPS_MAX: u32 = 4;
/// The same for a change between a partition's own log and a shared one, whose steps also wait for syncs.
const LOG_CHANGE_ROUND_TRIPS_MAX: u32 = 12;
/// The most attempts that one node holds. That also bounds their memory, except for the large writes of
/// `hold_large_write`, which have a limit in bytes.
const HELD_MAX: usize = 256;

/// One partition's planned change: the time at which it is overdue, and the attempts that wait for it.
#[derive(Debug)]
struct Handover {
    until: Time,
    held: Vec<(AttemptCaller, PartitionOp)>,
    /// The size of the large writes among them.
    large_bytes: usize,
}

/// The planned changes in which this node takes part.
#[derive(Debug, Default)]
pub(super) struct Handovers {
    all: BTreeMap<PartitionId, Handover>,
    /// The number of held attempts in all partitions.
    held_count: usize,
    /// The size of the large writes that wait for a partition's own log.
    pub(super) large_bytes: usize,
    pub(super) next_timeout: Option<Time>,
}

/// Whether this node is a member that has nowhere to send a write: it knows no leader, or its log is sealed.
fn is_between_leaders(ctx: &Context, replica: &Partition) -> bool {
    replica.log.is_member(&ctx.process) && (replica.log.leader().is_none() || replica.log.is_sealed())
}

impl Replicas {
    /// Notes that this node has proposed a membership, or gives or takes the leadership.
    pub(crate) fn begin_handover(&mut self, ctx: &Context, id: PartitionId) {
        let round_trip = self.slowest_round_trip(ctx, id);
        // Between near nodes, with round trips below `NEGLIGIBLE` (10 ms), a gateway finds the next leader
        // quickly by itself. There, attempts are held only for a change of membership, which has sealed the
        // log.
        if round_trip >= NEGLIGIBLE || self.all.get(id).is_some_and(|replica| replica.log.is_sealed()) {
            for partition in self.partitions_of(id) {
                self.hold_for(ctx, partition, round_trip.max(NEGLIGIBLE) * ROUND_TRIPS_MAX);
            }
        }
    }

    /// Notes that a partition is about to get its next leader from another log.
    pub(super) fn begin_log_change(&mut self, ctx: &Context, id: PartitionId) {
        let step = self.slowest_round_trip(ctx, id).max(NEGLIGIBLE) + ctx.sync_latency();
        self.hold_for(ctx, id, step * LOG_CHANGE_ROUND_TRIPS_MAX);
    }

    fn slowest_round_trip(&self, ctx: &Context, id: PartitionId) -> Duration {
        let members = self.all.get(id).into_iter().flat_map(|replica| &replica.log.members().nodes);
        members.map(|n| ctx.round_trip(n.id)).max().unwrap_or_default()
    }

    /// Holds the attempts that find the partition without a leader during the next `wait`.
    fn hold_for(&mut self, ctx: &Context, id: PartitionId, wait: Duration) {
        // The wait is capped at a third of an operation's deadline, which leaves the gateway time to try
        // elsewhere.
        let until = ctx.now + wait.min(ctx.config.operation_deadline / 3);
        // Attempts that are held already keep their deadline.
        if self.handovers.all.get(&id).is_none_or(|earlier| earlier.held.is_empty()) {
            self.handovers.all.insert(id, Handover { until, held: Vec::new(), large_bytes: 0 });
        }
        self.handovers.next_timeout = Some(self.handovers.next_timeout.map_or(until, |at| at.min(until)));
    }

    /// Holds a write that is too large or expensive for a shared log until its partition is released, so that
    /// the gateway need not send it again. The write is rejected if too much is held, or if the release is
    /// overdue.
    pub(super) fn hold_large_write(
        &mut self,
        ctx: &mut Context,
        id: PartitionId,
        caller: AttemptCaller,
        op: PartitionOp,
    ) {
        let has_room = self.handovers.held_count < HELD_MAX
            && self.handovers.large_bytes < ctx.config.undecided_bytes_max;
        if has_room
            && let Some(handover) = self.handovers.all.get_mut(&id)
            && let PartitionOp::Execute(_, action) = &op
        {
            handover.large_bytes += action.wire_bytes();
            self.handovers.large_bytes += action.wire_bytes();
            self.hold_for_handover(id, caller, op);
        } else {
            caller.respond(ctx, AttemptResult::Rejected(Rejection::Overloaded));
        }
    }

    /// Called for each Paxos `Prepare`, whose ballot is like a Raft term. If the candidate is about to depose
    /// a live leader, the transfer of leadership is probably planned, and will succeed. If the candidate is
    /// also distant, this tells the node's own gateway, which then sends its small writes straight there.
    pub(super) fn note_successor(
        &mut self,
        ctx: &Context,
        id: PartitionId,
        candidate: NodeRef,
        ballot: Ballot,
    ) {
        let will_depose_leader = |replica: &Partition| {
            ballot > replica.log.promised()
                && replica.log.members().contains(candidate.id)
                && replica.log.leader().is_some_and(|leader| ctx.member(leader.id).is_live())
        };
        if ctx.round_trip(candidate.id) >= NEGLIGIBLE && self.all.get(id).is_some_and(will_depose_leader) {
            let partitions = self.partitions_of(id).into_iter();
            self.notices.extend(partitions.map(|partition| PartitionNotice::Successor(partition, candidate)));
        }
    }

    /// Whether an attempt has to wait for the handover of its partition.
    #[inline]
    pub(super) fn awaits_handover(&self, ctx: &Context, id: PartitionId, op: &PartitionOp) -> bool {
        // Opening a session and finishing a transaction are log entries too, and always small.
        let is_small_write = || {
            matches!(
                op,
                PartitionOp::OpenSession(_)
                    | PartitionOp::OpenNamedSession(_)
                    | PartitionOp::FinishTx(..)
                    | PartitionOp::FinishPlaced(..)
            ) || matches!(op, PartitionOp::Execute(_, action) if action.wire_bytes() <= SMALL_BYTES_MAX)
        };
        self.handovers.all.contains_key(&id)
            && self.handovers.held_count < HELD_MAX
            && is_small_write()
            && self.all.get(id).is_some_and(|replica| is_between_leaders(ctx, replica))
    }

    pub(super) fn hold_for_handover(&mut self, id: PartitionId, caller: AttemptCaller, op: PartitionOp) {
        if let Some(handover) = self.handovers.all.get_mut(&id) {
            handover.held.push((caller, op));
            self.handovers.held_count += 1;
        }
    }

    /// Handles the held attempts of a partition that has a leader again.
    #[inline]
    pub(super) fn check_handover(&mut self, ctx: &mut Context, id: PartitionId) {
        if self.handovers.all.get(&id).is_some_and(|handover| !handover.held.is_empty())
            && !self.all.get(id).is_some_and(|replica| is_between_leaders(ctx, replica))
        {
            self.end_handover(ctx, id);
        }
    }

    pub(super) fn end_overdue_handovers(&mut self, ctx: &mut Context) {
        if self.handovers.next_timeout.is_some_and(|at| at <= ctx.now) {
            let overdue = self.handovers.all.iter().filter(|(_, handover)| handover.until <= ctx.now);
            for id in overdue.map(|(id, _)| *id).collect::<Vec<_>>() {
                self.end_handover(ctx, id);
            }
            self.handovers.next_timeout = self.handovers.all.values().map(|handover| handover.until).min();
        }
    }

    fn end_handover(&mut self, ctx: &mut Context, id: PartitionId) {
        let Some(Handover { held, large_bytes, .. }) = self.handovers.all.remove(&id) else { return };
        self.handovers.large_bytes -= large_bytes;
        for (caller, op) in held {
            self.handovers.held_count -= 1;
            // The handover is removed by now, so it does not hold the attempt again.
            self.on_attempt(ctx, id, caller, op);
        }
    }
}
