//! `kvnode upgrade finish`: raises the ring's feature level, once every member supports the new one.
//!
//! The node first greets all members to learn what they support. It then raises its own level, and greets
//! them again. Members pass a higher level on, so the upgrade completes even if this node fails.

use crate::context::Context;
use crate::context::timing::Timing;
use crate::membership::greetings;
use core::time::Duration;
use messages::api::{Failure, Phase, Reply, RequestId, UpgradeReport};
use messages::compat::Level;
use ring::{NodeRef, Time};

const CHECK_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug)]
struct PendingUpgrade {
    request: RequestId,
    is_dry_run: bool,
    /// The level to reach.
    target: Level,
    level_before: Level,
    deadline: Time,
}

/// The members that keep the ring from raising its level.
#[derive(Debug, Default)]
struct Obstacles {
    /// Those that do not support the level.
    old: Vec<NodeRef>,
    /// Those that have not answered.
    silent: Vec<NodeRef>,
}

/// The upgrade that this node coordinates, if any.
#[derive(Debug, Default)]
pub(crate) struct Upgrade {
    pending: Option<PendingUpgrade>,
    next_check: Time,
}

impl Upgrade {
    /// Starts the first round of greetings for an operator's request. A dry run only reports the obstacles.
    pub(crate) fn begin(&mut self, ctx: &mut Context, request: RequestId, level: Level, is_dry_run: bool) {
        if ctx.phase != Phase::Member {
            return ctx.reply(request, Reply::Failed(Failure::NotReady { phase: ctx.phase }));
        } else if self.pending.is_some() {
            return ctx.reply(request, Reply::Failed(Failure::Busy));
        }
        // The revision numbers what this node says in its greetings. After a change, it greets every member
        // until that member has acknowledged the new revision, and is then *up to date*.
        ctx.peers.revision += 1;
        let level_before = ctx.peers.feature_level;
        let deadline = ctx.now + ctx.timeout(Timing::AdminRound);
        let level_max = ctx.config.feature_level_max();
        let target = if level_max.includes(level) { level } else { level_max };
        self.pending = Some(PendingUpgrade { request, is_dry_run, target, level_before, deadline });
        self.next_check = ctx.now;
    }

    /// Waits until all members have answered or the round has timed out. Then raises the level and starts the
    /// second round, or replies.
    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context) {
        let Some(pending) = &mut self.pending else { return };
        if ctx.now < self.next_check {
            return;
        }
        self.next_check = ctx.now + CHECK_INTERVAL;
        let is_answered =
            ctx.members.iter().all(|m| !m.is_in_ring() || ctx.peers.is_up_to_date(m.info.node.id));
        if !is_answered && ctx.now < pending.deadline && ctx.phase != Phase::Left {
            return;
        }
        let level = ctx.peers.feature_level;
        let target = pending.target;
        let is_behind = !level.includes(target);
        let Obstacles { old, silent } = if is_behind { obstacles(ctx, target) } else { Obstacles::default() };
        let may_raise =
            old.is_empty() && silent.is_empty() && !pending.is_dry_run && ctx.phase == Phase::Member;
        if is_behind && may_raise {
            // The request stays pending for a second round of greetings, which spreads the new level.
            pending.deadline = ctx.now + ctx.timeout(Timing::AdminRound);
            greetings::raise_feature_level(ctx, target);
            return;
        }
        let level_max = ctx.config.feature_level_max();
        let report = UpgradeReport { level_before: pending.level_before, level, level_max, old, silent };
        ctx.reply(pending.request, Reply::Upgrade(Box::new(report)));
        self.pending = None;
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.pending.as_ref().map(|_| self.next_check)
    }
}

/// Finds the obstacles among the members that are in the ring, and those that are down while a partition may
/// still wait for them (`is_missed`). Any other member that is down is no obstacle: it stops if it returns
/// with a release that lacks the level.
fn obstacles(ctx: &Context, target: Level) -> Obstacles {
    if target == Level::OLDEST {
        // Every member supports this level, as the level wait has already checked. But a member that is now
        // reachable only through a relay may lack the token with which peers authenticate. All others would
        // refuse it at this level, so it counts as silent.
        let live = ctx.members.in_ring().map(|m| m.node);
        let silent = live.filter(|n| ctx.members.relay_to(n.id).is_some()).collect();
        return Obstacles { old: Vec::new(), silent };
    }
    let is_old = |n: &NodeRef| ctx.peers.report(n.id).is_some_and(|r| !r.feature_level_max.includes(target));
    let is_silent = |n: &NodeRef| !ctx.peers.is_up_to_date(n.id) || ctx.peers.report(n.id).is_none();
    let members = ctx.members.iter().filter(|m| m.is_in_ring() || m.is_missed()).map(|m| m.info.node);
    let (old, silent) = members.filter(|n| is_old(n) || is_silent(n)).partition(is_old);
    Obstacles { old, silent }
}
