//! Decides whether, and for how long, the leaders on this node may defer the last log entry of a transaction.
//!
//! That entry, the *finish*, applies a committed transaction's writes in one partition and releases its locks. No client waits
//! for it, so a leader *defers* it until its next entry, and the two share their messages and their disk sync.
//! `partition::finishes` keeps the deferred entries. This module has the node's timer, which proposes them if no other entry
//! comes.
//!
//! A read of one key sees a deferred write at once. Two other kinds of readers depend on the finish: watches of keys, and
//! *sweeps*, which are the listings and queries that scan all partitions.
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

/// A sweep is likely to be followed by another one within this time, for its next page.
const SWEEP_PERIOD: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct FinishTimers {
    /// When each deferred finish is due, in ascending order. Most of them have been proposed with another entry by then.
    due: VecDeque<(Time, PartitionId)>,
    /// Until this time no finish is deferred (invariant 2).
    prompt_until: Time,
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
    /// Lets the end of a committed transaction wait for the partition's next entry, if it may. Returns whether it does.
    pub(super) fn defer_finish(
        &mut self,
        ctx: &mut Context,
        id: PartitionId,
        caller: AttemptCaller,
        tx: TxId,
    ) -> bool {
        let due = ctx.now + delay_max(ctx);
        if ctx.now < self.finishes.prompt_until {
            return false;
        }
        let Some(replica) = self.all.get_mut(id) else { return false };
        let is_deferred = replica.log.is_serving() && replica.defer_finish(ctx, caller, tx, due);
        if is_deferred {
            self.finishes.due.push_back((due, id));
        }
        is_deferred
    }

    /// Stops deferring, because a watcher's node has sent a long poll for changed keys. The next poll follows when this one is
    /// answered, so twice the poll's timeout lasts until then.
    pub(crate) fn on_keys_watched(&mut self, ctx: &mut Context) {
        self.stop_deferring(ctx, ctx.config.watch_poll_timeout * 2);
    }

    /// Stops deferring, because a sweep has arrived. Each key that it finds locked costs its sender a separate read.
    pub(crate) fn on_keys_swept(&mut self, ctx: &mut Context) {
        self.stop_deferring(ctx, SWEEP_PERIOD);
    }

    /// Proposes all deferred finishes now, and defers no others for `period`.
    fn stop_deferring(&mut self, ctx: &mut Context, period: Duration) {
        self.finishes.prompt_until = self.finishes.prompt_until.max(ctx.now + period);
        self.propose_finishes_until(ctx, Time(u64::MAX));
    }

    pub(super) fn propose_due_finishes(&mut self, ctx: &mut Context) {
        if self.finishes.next_timeout().is_some_and(|at| at <= ctx.now) {
            // Those that are due soon go along, which saves wakeups and syncs.
            self.propose_finishes_until(ctx, ctx.now + delay_max(ctx) / 4);
        }
    }

    fn propose_finishes_until(&mut self, ctx: &mut Context, until: Time) {
        while let Some((_, id)) = self.finishes.due.pop_front_if(|(at, _)| *at <= until) {
            // The timer is outdated if its finish has been proposed with another entry.
            if self.all.get(id).and_then(Partition::finishes_due).is_some_and(|due| due <= until) {
                self.change(id, |replica| replica.propose_finishes(ctx));
            }
        }
    }
}
