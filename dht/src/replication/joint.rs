//! Serves joint commits at the leader of a shared log: proposes each as one entry, lets it wait, or declines
//! it.
//!
//! `store::records::joint` computes the *plan*, which is the entry's parts. If the commit cannot be one
//! entry, for example because its partitions use different logs, the leader *declines* it, and the
//! coordinator commits in two phases.
//!
//! A commit has to wait while another transaction is in the way, or while a cut holds one of its partitions.
//! It then leaves a *claim*, here a place in the lock queue, in each of its partitions. Whatever changes such
//! a partition *wakes* its claims, and the next flush tries those commits again, oldest first.
//!
//! Invariants:
//! 1. Nothing is proposed in a commit's partitions between its plan and its entry.
//! 2. A commit is declined by a log entry in its session. No other attempt of it can be applied afterwards,
//!    so its coordinator may go on in two phases.
//! 3. A waiting commit has had no effect, and is answered only from here.
//! 4. It waits only for what a lock request of its age would wait for, for undecided entries and for holds.
//! 5. Its entry follows the earlier proposals of all its partitions. The transaction's places are indexes
//!    after those proposals, so a watcher would wait for them if a failover lost them and kept the entry.
//!
//! Source: `docs/design/transactions.md`, "Joint entries".

use super::Replicas;
use crate::context::Context;
use crate::partition::joint::JointParticipant;
use crate::partition::{AttemptCaller, Partition};
use messages::message::{AttemptResult, PartitionOp, Rejection};
use messages::trace::Trace;
use ring::{PartitionId, Time};
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::records::joint::{JointParts, Obstacle, plan_joint_entry};
use store::transaction::joint::JointCommit;
use store::{Action, SessionSeq};

type PartitionIds = SmallVec<PartitionId, 4>;

/// An attempt of a joint commit.
#[derive(Debug)]
struct JointRequest {
    caller: AttemptCaller,
    /// The decision partition, to whose client session `seq` belongs.
    decider: PartitionId,
    seq: SessionSeq,
    commit: Arc<JointCommit>,
    arrived_at: Time,
    trace: Option<Trace>,
}

impl JointRequest {
    /// The start of the transaction on the logical clock, which is the same in all participants.
    fn started_us(&self) -> u64 {
        self.commit.participants.first().map_or(0, |(_, accesses)| accesses.started_us)
    }

    fn action(&self) -> Action {
        Action::ConcludeJointly(Arc::clone(&self.commit))
    }
}

/// What is to be done with a request.
#[expect(clippy::large_enum_variant, reason = "the large one is the usual one, and would need an allocation")]
enum Step {
    Propose(JointParts),
    Wait,
    Decline,
    Reject(Rejection),
}

/// The joint commits that wait at this node. Their claims count against each partition's limit on pending
/// operations.
#[derive(Debug, Default)]
pub(super) struct JointQueue {
    /// By the start of the transaction, and the serial number that identifies the commit's claims.
    waiting: BTreeMap<(u64, u64), JointRequest>,
    /// The partitions of those commits, and possibly some in which none waits any more.
    partitions: BTreeSet<PartitionId>,
    /// The serial number that was last given to a commit's claims.
    last_number: u64,
}

impl Replicas {
    /// Handles an attempt of a joint commit at the leader of its decision partition.
    pub(super) fn on_joint_commit(
        &mut self,
        ctx: &mut Context,
        (decider, seq): (PartitionId, SessionSeq),
        caller: AttemptCaller,
        commit: Arc<JointCommit>,
    ) {
        // The gateway has repeated a commit that is still waiting.
        if caller.attempt > 1
            && let Some(first) =
                self.joint.waiting.values_mut().find(|other| other.caller.is_same_operation(caller))
        {
            // The commit keeps its place. The earlier attempt is rejected, or its outcome would seem unknown.
            let (earlier, later) = if first.caller.attempt < caller.attempt {
                (first.caller, caller)
            } else {
                (caller, first.caller)
            };
            first.caller = later;
            if earlier.attempt < later.attempt {
                earlier.respond(ctx, AttemptResult::Rejected(Rejection::Busy));
            }
            return;
        }
        let request = JointRequest { caller, decider, seq, commit, arrived_at: ctx.now, trace: ctx.trace };
        let op = PartitionOp::Execute(seq, request.action());
        let is_busy = |id| {
            self.all
                .get(id)
                .is_some_and(|replica| replica.log.is_leader() && replica.is_too_busy_for(ctx, &op))
        };
        let step = if request.commit.partitions().any(is_busy) {
            Step::Reject(Rejection::Busy)
        } else {
            self.next_joint_step(ctx, &request)
        };
        self.take_joint_step(ctx, request, step);
    }

    /// Decides what to do with a commit now. It proposes nothing but deferred finishes.
    fn next_joint_step(&mut self, ctx: &mut Context, request: &JointRequest) -> Step {
        let JointRequest { decider, seq, ref commit, .. } = *request;
        match self.all.get(decider) {
            Some(replica) if replica.log.is_serving() => {}
            Some(replica) if replica.log.is_leader() => return Step::Reject(Rejection::Busy),
            Some(_) | None => return Step::Reject(Rejection::NotLeader(self.likely_leader(ctx, decider))),
        }
        let ids: PartitionIds = commit.partitions().collect();
        // Deferred finishes would otherwise enter the log just before the parts, and shift their versions
        // (invariant 1).
        for id in &ids {
            if self.all.get(*id).and_then(Partition::finishes_due).is_some() {
                self.change(*id, |replica| replica.propose_finishes(ctx));
            }
        }
        if !self.can_propose_together(&ids) {
            return Step::Decline;
        }
        if let Some((_, accesses)) = commit.participants.first() {
            ctx.tx_clock.observe(ctx.now, accesses.clock_us);
        }
        let (started_us, clock_us) = (request.started_us(), ctx.tx_clock.next_us(ctx.now));
        let is_overdue = ctx.now.since(request.arrived_at) >= ctx.config.lock_age_max;
        let (shared_ctx, replicas) = (&*ctx, ids.iter().filter_map(|id| self.all.get(*id)));
        let led: SmallVec<JointParticipant<'_>, 4> = replicas
            .map(|replica| JointParticipant { ctx: shared_ctx, replica, started_us, is_overdue })
            .collect();
        if led.iter().any(|led| led.replica.is_held()) {
            return Step::Wait;
        }
        let plan = plan_joint_entry((decider, seq), commit, &led, clock_us);
        drop(led);
        match plan {
            Ok(parts) => {
                // A commit that does not fit is declined, and not refused. The two-phase commit knows the
                // exceptions to the limits on memory, and fences the commit ID before it reports a full ring.
                let adds_data = parts.iter().any(|(_, part)| part.adds_data());
                let is_refused = adds_data && self.admit(ctx, decider, &seq, &request.action()).is_some();
                if is_refused { Step::Decline } else { Step::Propose(parts) }
            }
            Err(Obstacle::Wait) => Step::Wait,
            Err(Obstacle::Decline) => Step::Decline,
        }
    }

    fn take_joint_step(&mut self, ctx: &mut Context, request: JointRequest, step: Step) {
        let JointRequest { caller, decider, seq, .. } = request;
        match step {
            Step::Propose(parts) => {
                ctx.totals.joint_entries += 1;
                // Invariant 5, also for the partitions that get no part.
                for id in request.commit.partitions() {
                    self.draft_proposals(ctx, id);
                }
                let ids: PartitionIds = parts.iter().map(|(id, _)| *id).collect();
                let mut parts = parts.into_iter();
                self.propose_together(ctx, &ids, |ctx, replica| {
                    if let Some((id, part)) = parts.next() {
                        assert_eq!(id, replica.id, "the parts are proposed in the order of their partitions");
                        replica.propose_part(ctx, caller, part);
                    }
                });
            }
            Step::Wait => {
                self.joint.last_number += 1;
                let number = self.joint.last_number;
                for (id, accesses) in &request.commit.participants {
                    self.joint.partitions.insert(*id);
                    self.change(*id, |replica| replica.add_claim(ctx, number, accesses.clone()));
                }
                self.joint.waiting.insert((request.started_us(), number), request);
            }
            Step::Decline => {
                ctx.totals.joint_declines += 1;
                // A commit without participants only records the refusal in the session (invariant 2).
                let declined = Action::ConcludeJointly(Arc::default());
                self.pass_to_leader(ctx, decider, caller, PartitionOp::Execute(seq, declined));
            }
            Step::Reject(rejection) => caller.respond(ctx, AttemptResult::Rejected(rejection)),
        }
    }

    /// Whether a partition with waiting joint commits has changed since they were last tried.
    #[inline]
    pub(super) fn has_joint_commits_to_resume(&self) -> bool {
        self.joint.partitions.iter().any(|id| self.all.get(*id).is_none_or(Partition::are_claims_awake))
    }

    /// Tries the waiting commits again whose partitions have changed, until none can proceed.
    pub(super) fn resume_joint_commits(&mut self, ctx: &mut Context) {
        while self.has_joint_commits_to_resume() {
            // The partitions that have woken their claims, or whose replica is gone.
            let mut changed = BTreeSet::new();
            for id in core::mem::take(&mut self.joint.partitions) {
                if self.all.get(id).is_none_or(Partition::are_claims_awake) {
                    changed.insert(id);
                }
                if let Some(replica) = self.all.get_mut(id) {
                    replica.put_claims_to_sleep();
                }
            }
            // The partitions from which this pass removes a claim, which may unblock younger commits and lock
            // requests.
            let mut freed = BTreeSet::new();
            for (place, request) in core::mem::take(&mut self.joint.waiting) {
                let is_due =
                    request.commit.partitions().any(|id| changed.contains(&id) || freed.contains(&id));
                let step =
                    if is_due { self.next_step_after_wait(ctx, &request, place.1) } else { Step::Wait };
                if matches!(step, Step::Wait) {
                    self.joint.partitions.extend(request.commit.partitions());
                    self.joint.waiting.insert(place, request);
                    continue;
                }
                for id in request.commit.partitions() {
                    self.change(id, |replica| replica.remove_claim(place.1));
                    freed.insert(id);
                }
                ctx.trace = request.trace;
                self.take_joint_step(ctx, request, step);
                ctx.trace = None;
            }
            for id in freed {
                self.change(id, |replica| replica.grant_locks(ctx));
            }
        }
    }

    /// Like `next_joint_step`, for a waiting commit whose claims have this `number`.
    fn next_step_after_wait(&mut self, ctx: &mut Context, request: &JointRequest, number: u64) -> Step {
        let step = self.next_joint_step(ctx, request);
        let has_claim = |id| self.all.get(id).is_some_and(|replica| replica.has_claim(number));
        // The lock queue drops a claim that has waited for too long.
        let has_timed_out = matches!(step, Step::Wait) && !request.commit.partitions().all(has_claim);
        if has_timed_out { Step::Reject(Rejection::Locked) } else { step }
    }
}
