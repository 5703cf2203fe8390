//! Decides when a node that has had its stop signal may exit. The signal arrives as a request (`begin`), a
//! timer checks the conditions, and the reply to the request lets the process end. Meanwhile, the node hands
//! over its work to the others.
//!
//! A partition *needs* this node if the members that go on voting are too few for a quorum. Other nodes
//! *relieve* it by taking over its part in that quorum. The `Outlook` computes both, from gossip and from a
//! `Survey` that asks the other members which replicas they really have. A partition also needs the only
//! relay between the members of its quorum (`gaps`). A node *gives up* when it exits before its handover is
//! complete (`turns`).
//!
//! A memory-only node has no disk, so it hands over all its replicas and leaves the ring, which `Leaving`
//! carries out. A durable node stays a member, and hands over only its leadership. But if a partition needs
//! it, it gossips that it is leaving, so that the absent members and then this node are replaced. A ring can
//! therefore be scaled down by stopping nodes.
//!
//! For example, A and B of the partition {A, B, C} get their signals while C is paused, and D has no replica
//! of it. C and D have announced no stop, so both nodes wait. When C resumes, the partition replaces A with
//! D. Then C and D are a quorum, and A and B exit. Had C and D announced their own stops instead, A and B
//! would have exited at once.
//!
//! Invariants:
//! 1. A node that a partition needs stays for as long as the other members could relieve it. A durable one
//!    exits at `stop_timeout`. A memory-only one exits only if that costs no quorum and no last copy, however
//!    long it has to wait.
//! 2. Any other stop ends within [`PATIENCE`], and a stop that is requested a second time ends at once.
//! 3. A memory-only node that gives up announces that it has left. A durable node never does.
//! 4. Memory-only members of a partition give up one after another, so that it can drop each of them and keep
//!    its quorum. They do so when their time runs out, or after [`PATIENCE`] if no other node has room.
//!
//! Source: `docs/design/stopping.md`.

mod gaps;
mod outlook;
mod survey;
mod turns;

use crate::context::Context;
use crate::context::timing::Timing;
use crate::membership::leaving::Leaving;
use crate::partition::Partition;
use crate::replication::Replicas;
use core::time::Duration;
use messages::api::{Phase, Reply, RequestId, StopReason, StopReport};
use outlook::Outlook;
use paxos::Index;
use ring::members::{MemberState, Vote};
use ring::{NodeId, PartitionId, Time};
use survey::Survey;

/// The time between two checks. It is this long because each visits all replicas, and the handover needs the
/// CPU.
const CHECK_INTERVAL: Duration = Duration::from_millis(40);
/// How long a node goes on with its handover if no partition needs it. Such a stop should take at most ten
/// seconds, and the process needs the rest for its clients and its last messages.
const PATIENCE: Duration = Duration::from_secs(8);

/// The state of a graceful stop.
#[derive(Debug, Default)]
pub(crate) struct Stopping {
    /// The stop requests to answer. A second one ends the stop at once.
    requests: Vec<RequestId>,
    signal_at: Time,
    survey: Survey,
    /// Since when no partition has needed this durable node, and it has led none that another member could
    /// lead.
    drained_at: Option<Time>,
    /// Why a memory-only node has given up its handover.
    gave_up: Option<StopReason>,
    /// The batch of the write-ahead log with which a durable node saves its state, once it may exit.
    last_batch: Option<u64>,
    /// It is `None` unless a stop is in progress.
    next_check: Option<Time>,
}

impl Stopping {
    /// Handles a stop request. A node that is no member of a ring may exit at once.
    pub(crate) fn begin(&mut self, ctx: &mut Context, leaving: &mut Leaving, id: RequestId) {
        // A memory-only node loses its replicas when it exits, so it has to leave the ring.
        if !ctx.me.id.is_durable() {
            leaving.begin_for_good(ctx);
        }
        if !matches!(ctx.phase, Phase::Member | Phase::Leaving) {
            return ctx.reply(id, Reply::Stopped(StopReport::default()));
        }
        if ctx.me.id.is_durable() && !ctx.peers.is_stopping {
            // `revision` counts the changes to what this node announces. Raising it makes the node tell every
            // member of the stop.
            ctx.peers.is_stopping = true;
            ctx.peers.revision += 1;
            ctx.recheck_placement();
        }
        if self.requests.is_empty() {
            *self = Stopping { signal_at: ctx.now, survey: Survey::new(ctx), ..Stopping::default() };
        }
        self.requests.push(id);
        self.next_check = Some(ctx.now);
    }

    /// Passes a member's answer to the survey. The survey has no messages of its own, and uses those of
    /// the *freshness check*, which measures how far replicas lag. Of `votes_ends`, it needs only the
    /// partitions: the member has replicas of those.
    pub(crate) fn on_check_reply(
        &mut self,
        from: NodeId,
        check_id: u64,
        votes_ends: &[(PartitionId, Index)],
    ) {
        if self.next_check.is_some() {
            self.survey.on_reply(from, check_id, votes_ends);
        }
    }

    /// Completes the stop when it is due. `is_idle` means that no client write is pending at this node.
    pub(crate) fn handle_timeout(
        &mut self,
        ctx: &mut Context,
        replicas: &Replicas,
        leaving: &mut Leaving,
        is_idle: bool,
    ) {
        // A check that is not due yet still runs if the node has just left the ring. It drops its replicas
        // after this call, and the report has to count them.
        if self.next_check.is_none_or(|at| at > ctx.now) && ctx.phase != Phase::Left {
            return;
        }
        self.survey.refresh(ctx, replicas);
        let outlook = Outlook::new(ctx, self.signal_at);
        let needs_relay = outlook.needs_relay(ctx, replicas);
        leaving.set_needed_as_relay(needs_relay);
        let must_stay = needs_relay || replicas.iter().any(|p| outlook.needs_this_node(ctx, &self.survey, p));
        let reason = if ctx.me.id.is_durable() {
            self.check_durable(ctx, replicas, &outlook, must_stay, is_idle)
        } else {
            self.check_memory_only(ctx, replicas, &outlook, must_stay, leaving)
        };
        self.next_check = Some(ctx.now + CHECK_INTERVAL);
        let Some(reason) = reason else {
            self.last_batch = None;
            return;
        };
        if !self.save_state(ctx) {
            return;
        }
        self.next_check = None;
        let report = outlook.report(ctx, replicas, reason);
        for id in core::mem::take(&mut self.requests) {
            ctx.reply(id, Reply::Stopped(report));
        }
    }

    /// Makes a durable node write its state, so that the next start has less to catch up on. Returns whether
    /// the node may exit: the state is synced, or cannot be written.
    ///
    /// The checks go on meanwhile. A reply that merely waited for the sync would hang if the disk stalled
    /// now, and could end the process much later, when a partition needs this node again.
    fn save_state(&mut self, ctx: &mut Context) -> bool {
        // A node that has left has closed its journal.
        if ctx.phase == Phase::Left || ctx.is_disk_stalled() {
            return true;
        }
        let Some(journal) = &mut ctx.journal else { return true };
        let Some(batch) = self.last_batch else {
            journal.has_node_changed = true;
            self.last_batch = Some(journal.head.batch);
            return false;
        };
        let is_synced = journal.held_for(batch).is_none();
        // A full disk skips the node's state, and then may have nothing to write.
        let is_idle = !journal.has_node_changed && journal.in_flight.is_none();
        is_synced || is_idle
    }

    /// Makes a memory-only node give up its handover when that is due. `Leaving::give_up` lets the clients'
    /// pending writes finish before the node leaves, and `leave_now` does not. Returns the reason for the
    /// report once the node has left. `must_stay` means that a partition needs it.
    fn check_memory_only(
        &mut self,
        ctx: &mut Context,
        replicas: &Replicas,
        outlook: &Outlook,
        must_stay: bool,
        leaving: &mut Leaving,
    ) -> Option<StopReason> {
        let elapsed = ctx.now.since(self.signal_at);
        // From this time after the signal, shortly before `stop_timeout`, even needed nodes give up in turn
        // (invariant 4).
        let turns_begin = turns::start_after_signal(ctx);
        if ctx.phase == Phase::Left {
            // `Leaving` has completed the leave since the last check.
        } else if self.requests.len() > 1 {
            self.gave_up = Some(StopReason::Interrupted);
            leaving.leave_now(ctx, replicas);
        } else if replicas.iter().any(|p| outlook.awaits_salvage(ctx, p)) {
            // A partition has lost its quorum for good, and its data would end with the stopping nodes. So
            // this node waits for an operator's forced recovery (a *salvage*), which makes it the only
            // member. The handover then continues.
        } else if must_stay {
            // A needed node gives up only if it is late or stuck, and only when no other stopping member goes
            // first and each partition keeps a quorum (`is_own_turn`).
            let is_late = elapsed >= turns_begin;
            // No other node has room for the replicas. Waiting would only risk that the process is killed
            // before it announces its end, after which no partition could drop this node.
            let is_stuck = elapsed >= PATIENCE && outlook.lacks_only_room(ctx, &self.survey, replicas);
            if (is_late || is_stuck) && turns::is_own_turn(ctx, replicas, outlook) {
                let reason = if is_late { StopReason::TimedOut } else { StopReason::NotNeeded };
                self.gave_up.get_or_insert(reason);
                leaving.give_up(ctx);
            }
        } else if elapsed >= PATIENCE.min(turns_begin) || !outlook.has_relief() {
            // No partition needs this node. It has tried for long enough, or too few nodes stay to take over
            // its replicas, as when the whole ring stops.
            self.gave_up.get_or_insert(outlook.reason_to_go());
            leaving.give_up(ctx);
        }
        if ctx.phase != Phase::Left {
            return None;
        }
        Some(self.gave_up.unwrap_or(outlook.reason_to_go()))
    }

    /// Returns why a durable node may exit, once it may.
    fn check_durable(
        &mut self,
        ctx: &mut Context,
        replicas: &Replicas,
        outlook: &Outlook,
        must_stay: bool,
        is_idle: bool,
    ) -> Option<StopReason> {
        if must_stay
            && ctx.members.me().state == MemberState::Alive
            && replicas.iter().any(|p| outlook.calls_for_replacement(ctx, p))
        {
            // This makes the leaders replace the absent members at once, and then this node.
            ctx.members.update_me(ctx.now, |m| m.state = MemberState::Leaving);
            ctx.refresh_placement();
        }
        // A stopping node does not count as voting `Reliably`, so such a quorum consists of others, which can
        // take over the lead.
        let has_successor = |p: &Partition| ctx.has_quorum(&p.log, Vote::Reliably);
        if must_stay || replicas.iter().any(|p| p.log.is_leader() && has_successor(p)) {
            self.drained_at = None;
        } else {
            self.drained_at.get_or_insert(ctx.now);
        }
        let elapsed = ctx.now.since(self.signal_at);
        let has_lingered =
            self.drained_at.is_some_and(|at| ctx.now.since(at) >= ctx.timeout(Timing::StopLinger));
        // With nothing left to hand over, the node stays for `StopLinger`, to answer the operations that are
        // on their way to it. It also waits until the members know of its stop and its clients' writes have
        // ended, but only until `operation_deadline` after the signal.
        let has_nothing_to_await = || is_announced(ctx) && (is_idle || has_lost_all_quorums(ctx, replicas));
        let is_done = has_lingered && (elapsed >= ctx.config.operation_deadline || has_nothing_to_await());
        let is_out_of_patience = !must_stay && elapsed >= PATIENCE;
        if ctx.phase == Phase::Left || is_done || is_out_of_patience {
            Some(outlook.reason_to_go())
        } else if self.requests.len() > 1 {
            Some(StopReason::Interrupted)
        } else if elapsed >= ctx.config.stop_timeout {
            Some(StopReason::TimedOut)
        } else {
            None
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.next_check
    }
}

/// Whether every member that answers has acknowledged this node's latest announcement, and so knows of this
/// stop. One that did not would wait for this node during its own stop.
fn is_announced(ctx: &Context) -> bool {
    let mut others = ctx.members.iter().map(|m| m.info.node.id);
    others.all(|id| ctx.peers.is_up_to_date(id) || !ctx.member(id).is_responsive())
}

/// Whether the rest of the ring has gone, so that it is of no use to wait for the clients' writes.
fn has_lost_all_quorums(ctx: &Context, replicas: &Replicas) -> bool {
    !replicas.is_empty() && !replicas.iter().any(|p| ctx.has_quorum(&p.log, Vote::Possibly))
}
