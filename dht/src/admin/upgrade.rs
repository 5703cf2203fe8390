//! `kvnode upgrade finish`: raises the ring's feature level, once every member supports the new one.
//!
//! The *feature level* decides which logged commands the ring may use. A *greeting* is the message in which two nodes exchange
//! their releases and feature levels (`membership::greetings`).
//!
//! The node first greets all members to learn what they support. It then raises its own level, and greets them
//! again. Members pass a higher level on, so the upgrade completes even if this node fails.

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
    level_before: Level,
    deadline: Time,
}

/// The upgrade that this node coordinates, if any.
#[derive(Debug, Default)]
pub(crate) struct Upgrade {
    pending: Option<PendingUpgrade>,
    next_check: Time,
}

impl Upgrade {
    pub(crate) fn begin(&mut self, ctx: &mut Context, request: RequestId, is_dry_run: bool) {
        if ctx.phase != Phase::Member {
            return ctx.reply(request, Reply::Failed(Failure::NotReady { phase: ctx.phase }));
        } else if self.pending.is_some() {
            return ctx.reply(request, Reply::Failed(Failure::Busy));
        }
        // A new revision makes this node greet every member until that member has acknowledged it.
        ctx.peers.revision += 1;
        let (level_before, deadline) = (ctx.peers.feature_level, ctx.now + ctx.timeout(Timing::AdminRound));
        self.pending = Some(PendingUpgrade { request, is_dry_run, level_before, deadline });
        self.next_check = ctx.now;
    }

    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context) {
        let Some(u) = &mut self.pending else { return };
        if ctx.now < self.next_check {
            return;
        }
        self.next_check = ctx.now + CHECK_INTERVAL;
        let is_answered =
            ctx.members.iter().all(|m| !m.is_in_ring() || ctx.peers.is_up_to_date(m.info.node.id));
        if !is_answered && ctx.now < u.deadline && ctx.phase != Phase::Left {
            return;
        }
        let is_due = !ctx.peers.feature_level.includes(ctx.config.feature_level_max());
        let (old, silent) = if is_due { obstacles(ctx) } else { Default::default() };
        // The request stays pending for a second round of greetings, which spreads the new level. After it, `is_due` is false.
        if is_due && old.is_empty() && silent.is_empty() && !u.is_dry_run && ctx.phase == Phase::Member {
            u.deadline = ctx.now + ctx.timeout(Timing::AdminRound);
            greetings::raise_feature_level(ctx, ctx.config.feature_level_max());
            return;
        }
        let (level_before, level, level_max) =
            (u.level_before, ctx.peers.feature_level, ctx.config.feature_level_max());
        ctx.reply(
            u.request,
            Reply::Upgrade(Box::new(UpgradeReport { level_before, level, level_max, old, silent })),
        );
        self.pending = None;
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.pending.as_ref().map(|_| self.next_check)
    }
}

/// The members that do not support the newest level, and those that have not answered. A member that is down is left out if it
/// is *replaced*, which means that no partition needs it. Such a member stops if it returns with a release that lacks the level.
fn obstacles(ctx: &Context) -> (Vec<NodeRef>, Vec<NodeRef>) {
    let is_old = |n: &NodeRef| {
        ctx.peers.report(n.id).is_some_and(|r| !r.feature_level_max.includes(ctx.config.feature_level_max()))
    };
    let is_silent = |n: &NodeRef| !ctx.peers.is_up_to_date(n.id) || ctx.peers.report(n.id).is_none();
    let members = ctx.members.iter().filter(|m| m.is_in_ring() || m.is_missed()).map(|m| m.info.node);
    members.filter(|n| is_old(n) || is_silent(n)).partition(is_old)
}
