//! Decides whether, and for how long, the leaders on this node may defer the last log entry of a transaction.
//!
//! That entry, the *finish*, applies a committed transaction's writes in one partition and releases its
//! locks. No client waits for it, so a leader *defers* it until its next entry, and the two share their
//! messages and their disk sync. `partition::finishes` keeps the deferred entries. This module has the node's
//! timer, which proposes them if no other entry comes.
//!
//! A read of one key sees a deferred write at once. Two other kinds of readers are slowed by a deferral. A
//! watch reports the write only after its finish. A sweep finds the key still locked. So each watch or sweep
//! that arrives turns deferring off for a while.
//!
//! Invariants:
//! 1. A finish is deferred for at most half of `leader_tick_interval`. No request waits for that timer.
//! 2. Nothing is deferred while keys are watched or swept here.

use super::Replicas;
use crate::context::Context;
use crate::partition::{AttemptCaller, Partition};
use core::time::Duration;
use ring::{PartitionId, Time};
use std::collections::VecDeque;
use store::TxId;
use store::transaction::places::Places;

/// A sweep is likely to be followed by another one within this time, for its next page.
const SWEEP_PERIOD: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct FinishTimers {
    /// When each deferred finish is due, in ascending order. Most of them have been proposed with another
    /// entry by then.
    due: VecDeque<(Time, PartitionId)>,
    /// Until this time, finishes are proposed at once, because a watch or a sweep has been here recently
    /// (invariant 2).
    no_deferral_until: Time,
}

impl FinishTimers {
    pub(super) fn next_timeout(&self) -> Option<Time> {
        self.due.front().map(|(at, _)| *at)
    }
}

fn delay_max(ctx: &Context) -> Duration {
    ctx.config.leader_tick_interval / 2
}

impl Replicas {
    /// Defers the finish of a committed transaction, if this node leads the partition and nothing needs the
    /// finish sooner. Returns whether it did. If not, the caller proposes it.
    pub(super) fn defer_finish(
        &mut self,
        ctx: &mut Context,
        id: PartitionId,
        caller: AttemptCaller,
        finish: (TxId, Option<&Places>),
    ) -> bool {
        let due = ctx.now + delay_max(ctx);
        if ctx.now < self.finishes.no_deferral_until {
            return false;
        }
        let Some(replica) = self.all.get_mut(id) else { return false };
        let is_deferred = replica.log.is_serving() && replica.defer_finish(ctx, caller, finish, due);
        if is_deferred {
            self.finishes.due.push_back((due, id));
        }
        is_deferred
    }

    /// Stops deferring, because a watcher's node has sent a long poll for changed keys. This poll ends within
    /// its timeout, and the next one follows and extends the period. Twice the timeout leaves no gap between
    /// them.
    pub(crate) fn on_keys_watched(&mut self, ctx: &mut Context) {
        self.stop_deferring(ctx, ctx.config.watch_poll_timeout * 2);
    }

    /// Stops deferring, because a sweep has arrived. Each key that it finds locked costs its sender a
    /// separate read.
    pub(crate) fn on_keys_swept(&mut self, ctx: &mut Context) {
        self.stop_deferring(ctx, SWEEP_PERIOD);
    }

    /// Proposes all deferred finishes now, and defers no others for `period`.
    fn stop_deferring(&mut self, ctx: &mut Context, period: Duration) {
        self.finishes.no_deferral_until = self.finishes.no_deferral_until.max(ctx.now + period);
        let end_of_time = Time(u64::MAX);
        self.propose_finishes_until(ctx, end_of_time);
    }

    pub(super) fn propose_due_finishes(&mut self, ctx: &mut Context) {
        if self.finishes.next_timeout().is_some_and(|at| at <= ctx.now) {
            // Those that are due soon go along, which saves wakeups and syncs.
            self.propose_finishes_until(ctx, ctx.now + delay_max(ctx) / 4);
        }
    }

    /// Proposes the deferred finishes of each partition whose oldest one is due by `until`.
    fn propose_finishes_until(&mut self, ctx: &mut Context, until: Time) {
        while let Some((_, id)) = self.finishes.due.pop_front_if(|(at, _)| *at <= until) {
            // The timer is outdated if its finish has been proposed with another entry.
            if self.all.get(id).and_then(Partition::finishes_due).is_some_and(|due| due <= until) {
                self.change(id, |replica| replica.propose_finishes(ctx));
            }
        }
    }
}
