//! Stopping a node whose process is about to exit.
//!
//! A memory-only node leaves its ring. A durable node stays a member, and hands over only its leadership. But if its stop would
//! cost a partition its quorum while enough durable nodes stay, it gossips that it is leaving, so that absent members and then
//! this node are replaced. A ring can therefore be scaled down by stopping nodes.
//!
//! Invariants:
//! 1. A stop ends after [`PATIENCE`], unless a partition needs this node and the handover makes progress or waits for a disk.
//! 2. It ends within `stop_timeout`, and at once when it is requested a second time.
//! 3. A memory-only node that gives up announces that it has left. A durable node never does.
//! 4. Memory-only members of a partition give up one after another, so that it can drop each of them and keep its quorum.
//!
//! Source: `docs/design/stopping.md`.

mod risk;

use crate::context::Context;
use crate::context::timing::Timing;
use crate::membership::leaving::Leaving;
use crate::partition::Partition;
use crate::replication::Replicas;
use core::time::Duration;
use messages::api::{Phase, Reply, RequestId};
use ring::members::{Impairment, MemberState, Vote};
use ring::{PartitionId, Time};

const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// The interval once a handover of data is under way. Each check visits all replicas.
const DRAINING_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long a node hands over if no partition needs it, and how long it waits for progress if one does. The process needs
/// the rest of ten seconds for its clients and its last messages.
const PATIENCE: Duration = Duration::from_secs(8);
/// How long a node that is no longer needed waits for the leaders of its former partitions, however slow the links are.
const ELECTION_WAIT_MAX: Duration = Duration::from_secs(6);
/// The last part of `stop_timeout`, in which memory-only nodes give up in turn. It is at most a quarter of that time.
const TURNS_TIME_MAX: Duration = Duration::from_secs(10);

/// The state of a graceful stop.
#[derive(Debug, Default)]
pub(crate) struct Stopping {
    requests: Vec<RequestId>,
    since: Time,
    /// When a replica was last seen to move, or a disk to stall.
    progress_at: Time,
    /// The number of replicas and the sum of their memberships' indexes, which change with each step of a handover.
    memberships: (usize, u64),
    /// When a partition last needed this node for its quorum.
    needed_at: Option<Time>,
    /// Since when a durable node has had nothing left to hand over.
    drained_at: Option<Time>,
    next_check: Option<Time>,
}

impl Stopping {
    pub(crate) fn begin(&mut self, ctx: &mut Context, leaving: &mut Leaving, id: RequestId) {
        if !ctx.me.id.is_durable() {
            leaving.begin_for_good(ctx);
        }
        if !matches!(ctx.phase, Phase::Member | Phase::Leaving) {
            return ctx.reply(id, Reply::Stopped { unfinished: None });
        }
        if ctx.me.id.is_durable() && !core::mem::replace(&mut ctx.peers.is_stopping, true) {
            ctx.peers.revision += 1;
            ctx.recheck_placement();
        }
        if self.requests.is_empty() {
            *self = Stopping { since: ctx.now, progress_at: ctx.now, ..Stopping::default() };
        }
        self.requests.push(id);
        self.next_check = Some(ctx.now);
    }

    /// Handles a leader's notice that it is sending snapshots of these partitions.
    pub(crate) fn on_leader_hint(&mut self, ctx: &Context, replicas: &Replicas, partitions: &[PartitionId]) {
        if self.next_check.is_some() && partitions.iter().any(|id| replicas.get(*id).is_some()) {
            self.progress_at = ctx.now;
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
        if self.next_check.is_none_or(|at| at > ctx.now) && ctx.phase != Phase::Left {
            return;
        }
        let indexes = replicas.iter().map(|p| p.log.members().index).fold(0, u64::wrapping_add);
        let memberships = (replicas.iter().count(), indexes);
        // A handover can itself stall a disk, and continues when that recovers.
        let awaits_disk = ctx.live_members().any(|m| ctx.impairment(m) == Some(Impairment::DiskStalled));
        if core::mem::replace(&mut self.memberships, memberships) != memberships || awaits_disk {
            self.progress_at = ctx.now;
        }
        let unfinished = if ctx.me.id.is_durable() {
            let is_over = self.check_durable(ctx, replicas, is_idle);
            is_over.then(|| self.drained_at.is_none().then(|| risk::unfinished(ctx, replicas)))
        } else {
            self.check_memory_only(ctx, replicas, leaving);
            (ctx.phase == Phase::Left)
                .then(|| leaving.is_unfinished().then(|| risk::unfinished(ctx, replicas)))
        };
        let Some(unfinished) = unfinished else {
            let is_draining = self.needed_at.is_some();
            self.next_check =
                Some(ctx.now + if is_draining { DRAINING_CHECK_INTERVAL } else { CHECK_INTERVAL });
            return;
        };
        if !ctx.is_disk_stalled() {
            // The next start then has less to catch up on.
            ctx.barrier();
        }
        self.next_check = None;
        for id in core::mem::take(&mut self.requests) {
            ctx.reply(id, Reply::Stopped { unfinished });
        }
    }

    /// Makes the node give up its handover when that is due.
    fn check_memory_only(&mut self, ctx: &mut Context, replicas: &Replicas, leaving: &mut Leaving) {
        if ctx.phase == Phase::Left {
            return;
        }
        let (elapsed, timeout) = (ctx.now.since(self.since), ctx.config.stop_timeout);
        let turns_time = TURNS_TIME_MAX.min(timeout / 4);
        let is_needed = self.is_needed(ctx, replicas, |p, how| risk::lacks_staying_quorum(ctx, p, how));
        let is_worthwhile = is_needed && self.is_advancing(ctx) && elapsed < timeout - turns_time;
        // Nodes that were stopped together and still wait for their turns must not reach their limits together.
        let limit = || timeout - risk::lead_in_turns(ctx, turns_time / 2);
        if self.requests.len() > 1 || elapsed >= timeout - turns_time && elapsed >= limit() {
            leaving.leave_now(ctx, replicas);
        } else if elapsed >= PATIENCE.min(timeout - turns_time)
            && !is_worthwhile
            && !replicas.iter().any(|p| risk::awaits_turn(ctx, p))
        {
            leaving.give_up(ctx);
        }
    }

    /// Whether a durable node may exit.
    fn check_durable(&mut self, ctx: &mut Context, replicas: &Replicas, is_idle: bool) -> bool {
        let is_at_risk =
            |p: &Partition, how| risk::lacks_staying_quorum(ctx, p, how) && risk::can_be_saved(ctx, p);
        let must_drain = has_durable_takers(ctx) && self.is_needed(ctx, replicas, is_at_risk);
        if must_drain && ctx.members.me().state == MemberState::Alive {
            ctx.members.update_me(ctx.now, |m| m.state = MemberState::Leaving);
            ctx.refresh_placement();
        }
        // This node is stopping, so it does not vote reliably itself.
        let has_successor = |p: &Partition| ctx.has_quorum(&p.log, Vote::Reliably);
        if must_drain || replicas.iter().any(|p| p.log.is_leader() && has_successor(p)) {
            self.drained_at = None;
        } else {
            self.drained_at.get_or_insert(ctx.now);
        }
        // Of two members that stop together, at least one then knows of the other.
        let is_unaware = |id| ctx.member(id).is_responsive() && !ctx.peers.is_up_to_date(id);
        let is_announced = || !ctx.members.iter().any(|m| is_unaware(m.info.node.id));
        let has_lingered = |at: Time| ctx.now.since(at) >= ctx.timeout(Timing::StopLinger);
        let elapsed = ctx.now.since(self.since);
        let is_done = self.drained_at.is_some_and(has_lingered)
            && (is_idle && is_announced() || elapsed >= ctx.config.operation_deadline);
        let is_worthwhile = (must_drain || self.was_just_needed(ctx)) && self.is_advancing(ctx);
        is_done
            || elapsed >= PATIENCE && !is_worthwhile
            || elapsed >= ctx.config.stop_timeout
            || self.requests.len() > 1
            || ctx.phase == Phase::Left
    }

    /// Whether a partition needs this node. After a change of members it does until the new ones have a leader.
    fn is_needed(
        &mut self,
        ctx: &Context,
        replicas: &Replicas,
        is_at_risk: impl Fn(&Partition, Vote) -> bool,
    ) -> bool {
        // Behind a busy link, members are silent again and again. That keeps this node only while it lasts.
        if replicas.iter().any(|p| is_at_risk(p, Vote::Now)) {
            self.needed_at = Some(ctx.now);
        }
        replicas.iter().any(|p| is_at_risk(p, Vote::Promptly))
            || self.was_just_needed(ctx) && !replicas.iter().all(|p| risk::is_settled(ctx, p))
    }

    fn was_just_needed(&self, ctx: &Context) -> bool {
        self.needed_at
            .is_some_and(|at| ctx.now.since(at) < ctx.timeout(Timing::Failover).min(ELECTION_WAIT_MAX))
    }

    fn is_advancing(&self, ctx: &Context) -> bool {
        ctx.now.since(self.progress_at) < PATIENCE
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.next_check
    }
}

/// Whether enough durable members stay to hold all copies.
fn has_durable_takers(ctx: &Context) -> bool {
    let alive = ctx.members.in_ring().filter(|m| m.state == MemberState::Alive).map(|m| m.node.id);
    alive.filter(|id| id.is_durable() && !ctx.is_stopping(*id)).count() >= ctx.copies()
}
