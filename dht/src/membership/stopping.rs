//! Stopping a durable node, which stays a member: it hands over leadership, not data.
//!
//! There is one exception. If the stop would cost a partition its quorum while R durable nodes stay, the node
//! gossips that it is leaving, so that absent members and then this node are replaced. It stops as soon as every
//! quorum can do without it. A ring can therefore be scaled down by stopping nodes.

use crate::context::Context;
use crate::context::timing::Timing;
use crate::partition::Partition;
use crate::replication::Replicas;
use core::time::Duration;
use messages::api::{Phase, Reply, RequestId};
use ring::Time;
use ring::members::{MemberState, Vote};

const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The state of a graceful stop.
#[derive(Debug, Default)]
pub(crate) struct Stopping {
    requests: Vec<RequestId>,
    since: Time,
    /// Since when there has been nothing left to hand over.
    drained_at: Option<Time>,
    next_check: Option<Time>,
}

impl Stopping {
    pub(crate) fn begin(&mut self, ctx: &mut Context, id: RequestId) {
        if !matches!(ctx.phase, Phase::Member | Phase::Leaving) {
            return ctx.reply(id, Reply::Stopped { is_clean: true });
        }
        if !core::mem::replace(&mut ctx.peers.is_stopping, true) {
            ctx.peers.revision += 1;
            ctx.recheck_placement();
        }
        self.requests.push(id);
        (self.since, self.next_check) = (ctx.now, Some(ctx.now));
    }

    /// Completes the stop when it is due. `is_idle` means that no client write is pending at this node.
    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context, replicas: &Replicas, is_idle: bool) {
        if self.next_check.is_none_or(|at| at > ctx.now) {
            return;
        }
        self.next_check = Some(ctx.now + CHECK_INTERVAL);
        let must_drain = must_drain(ctx, replicas);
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
        let is_drained =
            self.drained_at.is_some_and(|at| ctx.now.since(at) >= ctx.timeout(Timing::StopLinger));
        let is_late = ctx.now.since(self.since) >= ctx.config.operation_deadline;
        if is_drained && is_idle || is_late || ctx.phase == Phase::Left {
            if !ctx.is_disk_stalled() {
                // The next start then has less to catch up on.
                ctx.barrier();
            }
            self.next_check = None;
            for id in core::mem::take(&mut self.requests) {
                ctx.reply(id, Reply::Stopped { is_clean: self.drained_at.is_some() });
            }
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.next_check
    }
}

/// Whether a partition needs this node for its quorum, and enough durable nodes stay to change that.
fn must_drain(ctx: &Context, replicas: &Replicas) -> bool {
    let durable = ctx.members.in_ring().filter(|m| m.node.id.is_durable() && m.state == MemberState::Alive);
    let is_needed = |p: &Partition| {
        p.log.is_member(&ctx.process)
            && !ctx.has_quorum(&p.log, Vote::Reliably)
            // Without a quorum even now, waiting would not help.
            && ctx.has_quorum(&p.log, Vote::Eventually)
    };
    let staying = durable.filter(|m| ctx.member(m.node.id).votes(Vote::Reliably));
    staying.count() >= ctx.copies() && replicas.iter().any(is_needed)
}
